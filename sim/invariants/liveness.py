"""Liveness properties, which must hold once the mesh has been free of faults for some time.

By then all nodes must know each other and have good routes, all work must be finished, and no queue
may have anything left in it.
"""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING

from msgspec.structs import replace

from meshd.core import Started
from meshd.core.roster import Member
from meshd.network.forwarding.dialing import DIAL_TIMEOUT_NS
from meshd.network.forwarding.neighbours import HANDSHAKE_NS
from meshd.network.gossip.scope import NEIGHBOURHOOD_TTL_NS
from meshd.network.letters.numbering import COUNT_ROW, EPOCH_ROW
from meshd.network.letters.outbox import LETTER_ROW
from meshd.node.node import Node
from meshd.orbits.contacts.plan import Contact
from meshd.scheduler.jobs.states import JobStatus, JobView
from protocols.features import COMMIT, FILES, MODEL, SERVICES
from protocols.gpus import GPUS
from protocols.letter import STREAM_PASSED
from protocols.record import Beacon, LinkState, Presence, Statement, kind_of
from protocols.types import MICROSECOND, SECOND, Duration, Instant, NodeId, PacketId
from sim.engine.archived_jobs import recorded_job
from sim.engine.host import Host
from sim.engine.identity import modelled_verifier
from sim.engine.random_streams import random_stream
from sim.engine.simulator import Simulator
from sim.invariants.bounds import check_running_sums
from sim.invariants.invariant import Violation, require
from sim.invariants.leftovers import Leftovers
from sim.invariants.letters import had_mail, has_report
from sim.invariants.packets import count_packets
from sim.invariants.sky import check_versions_spread
from sim.invariants.stuck_jobs import jobs_awaiting_room
from sim.invariants.survival import JobSurvival
from sim.invariants.waivers import Waiver, waive
from sim.outcomes.outcome import LetterOutcome
from sim.outcomes.recorder import OutcomeRecorder

if TYPE_CHECKING:  # Functions import networkx late: it takes 0.2 s, and most runs never need it.
    import networkx as nx

SLACK_NS = 2 * SECOND
"""Margin at both ends of a contact, within which its link need not be up or usable for routes."""

NEWS_NS = 30 * SECOND
"""Time allowed for a gossip statement to reach all nodes.

News of an additional path is delayed by two seconds at every hop, and the longest line topology has
eleven hops.
"""


def check_liveness(simulator: Simulator, recorder: OutcomeRecorder, reached: Counter[str]) -> None:
    """Check that the mesh has fully recovered: links, membership, routes, queues, letters and jobs.

    If a link state is still spreading, the simulation first runs on until it has reached all nodes.

    Args:
        reached: The run's coverage counters, in which waivers are counted.

    Raises:
        Violation: For the first property that does not hold.
    """
    for host in simulator.hosts.values():
        is_down = host.node is None and host.incarnation > 0 and not host.is_dormant
        is_lost = host.name in simulator.destroyed
        require(not is_down or is_lost, "every crashed node has restarted", host.name)
    check_versions_spread(simulator, living_hosts(simulator))
    is_lattice = any(host.config.lattice for host in living_hosts(simulator))
    if not is_lattice:
        _check_whole_mesh(simulator, reached)
    survival = JobSurvival(simulator, recorder, reached)
    without_majority = survival.jobs_without_majority()
    without_majority |= survival.followers_of(without_majority)
    without_room = set(jobs_awaiting_room(simulator, recorder))
    for log in recorder.jobs.values():
        if log.reports["accepted"]:
            has_majority = log.job not in without_majority
            survival.check(log, has_majority=has_majority, has_room=log.job not in without_room)
    stuck = {
        Waiver.LOST_MAJORITY: without_majority | survival.jobs_with_lost_removal(),
        Waiver.FULL_DISK: without_room,
        Waiver.LOST_RESULTS: survival.jobs_awaiting_makers(),
    }
    leftovers = Leftovers(simulator, reached, stuck)
    for host in living_hosts(simulator):
        leftovers.check(host)
        check_running_sums(host)
        _check_recoverable(simulator, host)
    counts = count_packets(recorder, simulator.hosts.values())
    require(counts["held"] == 0, "no packet is held forever", counts)
    for name, letter in recorder.letters.items():
        if name in recorder.kept_letters:
            _delivered(simulator, reached, name, letter)
    if is_lattice:  # This comes last, so that its wait gives the work no more time.
        _await_neighbourhoods(simulator, reached)


def _check_whole_mesh(simulator: Simulator, reached: Counter[str]) -> None:
    """Check the links, members and routes of a mesh in which every node knows all others."""
    graph = _await_link_states(simulator, reached)
    for names in _components(graph):
        _members([simulator.host(name) for name in names], simulator.now - NEWS_NS)
        for name in names:
            _routes(simulator, graph, name, names)
            node = simulator.host(name).running
            linked = filter(node.neighbours.ready_link, node.membership.missing)
            require(not any(linked), "no linked neighbour is still missed", name)


def living_hosts(simulator: Simulator) -> list[Host]:
    """Return the hosts that run a node, except those that are revoked or retired."""
    running = (host for host in simulator.hosts.values() if host.node is not None)
    excluded = simulator.revoked | simulator.absent
    return [host for host in running if host.name not in excluded]


# --- links, members, routes -------------------------------------------------------------------


def _is_pass(host: Host, other: Host, now: Instant) -> bool:
    """Return whether the link between two nodes may outlast its contact by either one's rules."""
    has_wrong_clock = host.clock is not None or other.clock is not None
    is_tolerated = has_wrong_clock and not host.config.lattice
    return is_tolerated or host.running.router.is_intermittent(other.id, now)


def _links(simulator: Simulator, living: list[Host]) -> nx.DiGraph:
    """Return the graph of links that are ready at both ends, with the delay of each direction.

    Also check that every standing link and every planned link is up.
    """
    import networkx as nx

    graph = nx.DiGraph()
    by_id = {host.id: host for host in living}
    for host in living:
        graph.add_node(host.name)
        for neighbour in host.running.neighbours.view():
            other = by_id.get(neighbour.node)
            if (
                other is not None
                and neighbour.ready
                and other.running.neighbours.ready_link(host.id)
            ):
                contact = _contact(simulator, host, other, simulator.now)
                is_planned = contact is not None or neighbour.standing
                now = host.local_time(simulator.now)
                if not is_planned and _is_pass(host, other, now):
                    continue  # Its pass is over, and the two ends are still probing it.
                delay = _delay(simulator, host, other, contact)
                # The contact ends before a packet from a distant node could use it.
                ending = contact is not None and contact.finish < simulator.now + SLACK_NS
                # The report that a pass was missing may not have been withdrawn everywhere yet.
                # A late pass begins when its link opens.
                is_young = contact is not None and (
                    contact.begin > simulator.now - SLACK_NS or neighbour.opened_at > now - SLACK_NS
                )
                ending = ending or (is_young and _is_pass(host, other, now))
                graph.add_edge(host.name, other.name, delay=delay, ending=ending)
    _check_links_are_up(simulator, by_id, graph)
    return graph


def _check_links_are_up(simulator: Simulator, by_id: dict[NodeId, Host], graph: nx.DiGraph) -> None:
    """Check that a graph has every standing and every planned link between the living hosts."""
    for host in by_id.values():
        for wanted in sorted(host.running.neighbours.standing_links()):
            if wanted in by_id and host.running.neighbours.keeps_standing_link(wanted):
                there = graph.has_edge(host.name, by_id[wanted].name)
                require(there, "a standing link is re-established", host.name, by_id[wanted].name)
    plan = simulator.plan
    now = simulator.now
    if plan is not None:
        for a, b in plan.open_at(now):
            one, other = (simulator.hosts.get(plan.names[site]) for site in (a, b))
            contact = plan.open_contact(a, b, now)
            if one is None or other is None or one.id not in by_id or other.id not in by_id:
                continue
            # A handshake whose frames are dropped is repeated only after its timeout.
            is_greeting = any(each.node == other.id for each in one.running.neighbours.view())
            setup_ns = SLACK_NS + (HANDSHAKE_NS if is_greeting else 0)
            setup_ns += 2 * DIAL_TIMEOUT_NS if one.clock or other.clock else 0
            young = contact is None or now - contact.begin < setup_ns
            there = young or graph.has_edge(one.name, other.name)
            is_excused = there or _has_ended_early(simulator, one, other)
            require(is_excused, "a planned link is up", one.name, other.name)


def _has_ended_early(simulator: Simulator, one: Host, other: Host) -> bool:
    """Return whether an open contact is over by the clock of one end, which then closes its link.

    That does not apply if the plan has no other route, because such a link outlasts its contact.
    """
    finish = simulator.now
    while (contact := _contact(simulator, one, other, finish)) is not None:
        finish = contact.finish  # A link has one contact for each of its rates.
    return any(
        host.local_time(simulator.now) >= finish
        and not host.running.router.predicts_gap(peer.id, finish)
        for host, peer in ((one, other), (other, one))
    )


def settled_links(simulator: Simulator, age_ns: Duration) -> nx.DiGraph:
    """Return the graph of the cables, and of the links whose contact is older than `age_ns`."""
    graph = _links(simulator, living_hosts(simulator))
    for here, there in list(graph.edges):
        contact = _contact(simulator, simulator.hosts[here], simulator.hosts[there], simulator.now)
        if contact is not None and simulator.now - contact.begin <= age_ns:
            graph.remove_edge(here, there)
    return graph


def are_connected(simulator: Simulator, graph: nx.DiGraph, one: str, other: str) -> bool:
    """Return whether a graph has a path between two nodes on which no station has to relay."""
    import networkx as nx

    relays = graph.subgraph(graph.nodes - (_stations(simulator) - {one, other}))
    return bool(nx.has_path(relays, one, other))


def _contact(simulator: Simulator, host: Host, other: Host, at: Instant) -> Contact | None:
    """Return the planned contact between two hosts that is open at a true time, or None."""
    plan = simulator.plan
    if plan is None or not (host.config.site and other.config.site):
        return None
    a = plan.index_of(host.config.site)
    b = plan.index_of(other.config.site)
    return plan.open_contact(a, b, at)


def _delay(simulator: Simulator, host: Host, other: Host, contact: Contact | None) -> Duration:
    """Return a link's delay as routers see it: the plan's light time, or else the
    measured delay.
    """
    if simulator.plan is None or contact is None:
        return host.running.router.standing_delay_ns(other.id)
    ends = sorted((simulator.plan.index_of(host.config.site), contact.peer))
    return simulator.plan.light_time_ns(ends[0], ends[1], simulator.now)


def _members(hosts: list[Host], lately: Instant) -> None:
    """Check that membership and gossip have converged among hosts that can reach each other.

    Each host must know every other one correctly, suspect none, and hold their newest statements.
    Statements issued at or after `lately` are exempt, because they may still be spreading.
    """
    newest: dict[tuple[NodeId, str], int] = {}
    for host in hosts:
        for statement in host.running.gossip.view():
            if (
                statement.author == host.id
                and statement.issued_at < lately
                and isinstance(statement.body, Presence | LinkState)
            ):
                newest[host.id, type(statement.body).__name__] = statement.sequence
    spoken: dict[tuple[NodeId, str, int], Statement] = {}
    for host in hosts:
        for statement in host.running.gossip.view():
            if statement.issued_at < lately and not isinstance(statement.body, Beacon):
                number = (statement.author, kind_of(statement.body), statement.sequence)
                same = spoken.setdefault(number, statement) == statement
                require(
                    same,
                    "all nodes hold the same statement for a sequence number",
                    host.name,
                    *number,
                )
    for host in hosts:
        members = host.running.cluster.directory.members
        for other in hosts:
            known = members.get(other.id)
            require(
                known is not None, "every node knows all reachable nodes", host.name, other.name
            )
            assert known is not None
            same = _is_current(known, other, lately)
            require(
                same, "every node's presence is up to date", host.name, other.name, known.presence
            )
            verdict = host.running.membership.verdict(other.id)
            require(verdict is None, "no live node is suspected", host.name, other.name, verdict)
        held = {(s.author, type(s.body).__name__): s.sequence for s in host.running.gossip.view()}
        for key, sequence in newest.items():
            level = held.get(key, 0) == sequence
            require(level, "gossip has converged", host.name, *key, held.get(key), sequence)


def _is_current(known: Member, host: Host, lately: Instant) -> bool:
    """Return whether a record has a host's presence, with the features that it has added itself.

    A model's controller changes with every gap between contacts, and a node adds `FILES` with its
    first file. A guardian advertises its services, a slow disk its commit time, a sick GPU is
    withdrawn, and a renewal changes a certificate. Changes since `lately` need not have spread
    yet.
    """
    own = host.running.cluster.directory.members[host.id]
    settled = own if own.issued_at < lately else known
    presence = known.presence
    features = settled.presence.features
    prefixes = (MODEL, SERVICES, COMMIT, GPUS)
    added = (each for each in features if each.startswith(prefixes) or each == FILES)
    fixed = (each for each in host.presence.features if not each.startswith(GPUS))
    has_features = set(presence.features) == {*fixed, *added}
    expected = replace(host.presence, features=presence.features)
    if expected.certificate:
        expected = replace(expected, certificate=settled.presence.certificate)
    return has_features and presence == expected


def _await_link_states(simulator: Simulator, reached: Counter[str]) -> nx.DiGraph:
    """Run on until connected nodes agree on all link states, and return the graph of the links."""
    give_up_at = simulator.now + NEWS_NS
    while True:
        graph = _links(simulator, living_hosts(simulator))
        groups = ([simulator.host(name) for name in names] for names in _components(graph))
        if not any(_is_link_state_spreading(hosts, simulator.now - NEWS_NS) for hosts in groups):
            return graph
        require(simulator.now < give_up_at, "a link state reaches all connected nodes")
        reached["the check of routes waited for a link state"] += 1
        simulator.run_for(SECOND)


def _components(graph: nx.DiGraph) -> list[list[str]]:
    """Return the sorted names of each group of nodes that can all reach each other."""
    import networkx as nx

    return sorted(sorted(component) for component in nx.strongly_connected_components(graph))


def _is_link_state_spreading(hosts: list[Host], lately: Instant) -> bool:
    """Return whether some hosts still lack a recent link state, so that their routes may differ."""
    authors = {host.id for host in hosts}
    held = {
        frozenset(
            (each.author, each.sequence)
            for each in host.running.gossip.view()
            if isinstance(each.body, LinkState)
            and each.author in authors
            and each.issued_at >= lately
        )
        for host in hosts
    }
    return len(held) > 1


def _await_neighbourhoods(simulator: Simulator, reached: Counter[str]) -> None:
    """Check a lattice. No digest repairs its gossip, so a dropped frame may need a renewal."""
    graph = _links(simulator, living_hosts(simulator))
    try:
        _neighbourhoods(simulator, graph, reached)
    except Violation:
        if not any(host.has_lost_gossip for host in simulator.hosts.values()):
            raise
        reached["the check of a lattice waited for a renewal"] += 1
        simulator.run_for(NEIGHBOURHOOD_TTL_NS // 2)
        _neighbourhoods(simulator, _links(simulator, living_hosts(simulator)), reached)


def _neighbourhoods(simulator: Simulator, graph: nx.DiGraph, reached: Counter[str]) -> None:
    """Check that each satellite of a lattice knows those in its neighbourhood, and can reach them.

    Links that have only just come up do not count, because gossip is still crossing them.
    """
    import networkx as nx

    stations = _stations(simulator)

    def is_settled(here: str, there: str) -> bool:
        contact = _contact(simulator, simulator.host(here), simulator.host(there), simulator.now)
        return contact is not None and simulator.now - contact.begin > NEWS_NS

    settled = nx.DiGraph(e for e in graph.edges if stations.isdisjoint(e) and is_settled(*e))
    for name in sorted(settled):
        host = simulator.host(name)
        router = host.running.router
        for near in sorted(nx.ego_graph(settled, name, router.gossip_hops)):
            other = simulator.host(near)
            known = host.running.cluster.directory.members.get(other.id)
            # No digest in a lattice shows a liar the false presence that it has signed itself.
            is_liar = "presence" in other.waived
            is_known = known is not None and (
                _is_current(known, other, simulator.now - NEWS_NS)
                or waive(reached, Waiver.LYING_NODE, is_liar)
            )
            require(is_known, "every node knows its neighbourhood", name, near)
            way = router.predict(host.id, other.id, simulator.now)
            require(way is not None, "every reachable node has a route", name, near)


def _routes(simulator: Simulator, graph: nx.DiGraph, name: str, names: list[str]) -> None:
    """Check that node `name` has a loop-free, nearly optimal route to every reachable node."""
    import networkx as nx

    source = simulator.host(name)
    drained = {each for each in names if simulator.host(each).running.is_drained}
    ends = (_stations(simulator) | drained) - {name}

    def weight(here: str, there: str, edge: dict[str, Duration]) -> Duration | None:
        return None if here in ends or edge["ending"] else edge["delay"]

    best = nx.single_source_dijkstra_path_length(graph, name, weight=weight)
    for target in names:
        to = simulator.host(target).id
        if target not in best or target == name:
            continue
        way = source.running.router.predict(source.id, to, simulator.now)
        require(way is not None, "every reachable node has a route", name, target)
        assert way is not None
        excess = way.arrive - simulator.now - best[target]
        near = excess <= MICROSECOND * len(names)
        require(near, "routes are near the optimum", name, target, excess)
        _walk(simulator, source, to, len(names))


def _stations(simulator: Simulator) -> set[str]:
    """Return the names of the ground stations that do not relay packets."""
    plan = simulator.plan
    if plan is None:
        return set()
    return {name for name, relays in zip(plan.names, plan.relays, strict=True) if not relays}


def _walk(simulator: Simulator, host: Host, to: NodeId, hops_max: int) -> None:
    """Follow each router's next hop from `host` to node `to`, and check that no node repeats."""
    at = simulator.now
    met = [host.name]
    while host.id != to:
        router = host.running.router
        router.forget_searches()
        hop = router.next_hop(to, at)
        require(hop is not None, "every hop has a route to the destination", *met)
        assert hop is not None
        there = simulator.host_of(hop.node)
        assert there is not None
        host = there
        at = max(at, hop.depart) + hop.hop_ns
        require(
            host.name not in met and len(met) <= hops_max, "routes are loop-free", *met, host.name
        )
        met.append(host.name)


# --- letters and stored state -----------------------------------------------------------------


def _delivered(
    simulator: Simulator, reached: Counter[str], name: PacketId, letter: LetterOutcome
) -> None:
    """Check that a letter which its sender stored has arrived, and is known to its receiver."""
    sender = simulator.host(letter.source)
    receiver = simulator.host(letter.destination)
    if not (simulator.revoked | simulator.absent).isdisjoint((sender.name, receiver.name)):
        return  # The mesh has been told to carry nothing for a revoked or retired node.
    there = receiver.node is not None and receiver.node.letters.mailbox.knows(sender.id, name)
    # `LetterDelivery` has checked that a letter which a report has replaced was readable.
    there = there or (letter.state == "ok" and has_report(receiver.rows, sender.id))
    # The state stays "sending" if the sender crashed between deleting the row and reporting.
    reported = letter.state in ("ok", "sending")
    is_fine = there and reported
    is_fine = is_fine or waive(reached, Waiver.LOST_LETTERS, _is_lost(simulator, name, letter))
    require(is_fine, "a stored letter is delivered", letter, there)


def _is_lost(simulator: Simulator, name: PacketId, letter: LetterOutcome) -> bool:
    """Return whether a lost disk held this letter, or something that its delivery needs."""
    sender = simulator.host(letter.source).id
    receiver = simulator.host(letter.destination).id
    losses = simulator.disk_faults
    if any(had_mail(loss, sender, name) for loss in losses if loss.node == receiver):
        return True
    if letter.state == "ok":
        return False
    lost = [loss.rows for loss in losses if loss.node == sender]
    # Only a rollback that nobody has declared sets the count back and keeps the epoch.
    reuses_numbers = any(COUNT_ROW.prefix in rows and EPOCH_ROW.prefix not in rows for rows in lost)
    return (
        any(LETTER_ROW.prefix + name in rows for rows in lost)
        or (letter.state == STREAM_PASSED and reuses_numbers)
        or letter.destination in simulator.destroyed
    )


def _check_recoverable(simulator: Simulator, host: Host) -> None:
    """Check that a node restarted from this host's disk would recover the running node's state.

    The comparison covers jobs, results, standing links and the gossip sequence number.
    """
    node = host.running
    keys = host.sign, modelled_verifier(), host.authenticate
    fresh = Node(host.config, random_stream(0, "fresh"), *keys)
    fresh.handle(Started(tuple(sorted(host.rows.items()))), simulator.now)
    about = "a restarted node recovers its state"
    require(fresh.scheduler.sink.view() == node.scheduler.sink.view(), about, host.name, "results")
    wanted = [_stored_links(each) for each in (fresh, node)]
    require(wanted[0] == wanted[1], about, host.name, "links")
    numbered = fresh.gossip.tables().own_sequence >= node.gossip.tables().own_sequence
    require(numbered, about, host.name, "sequence")
    jobs = {view.job: view for view in _recorded_jobs(fresh, host)}
    for view in _recorded_jobs(node, host):
        there = jobs.pop(view.job, None)
        same = there is not None and _durable_state(there) == _durable_state(view)
        active = node.scheduler.coordinator.store.jobs.get(view.job)
        if active and active.split and view.row.status is not JobStatus.COMPLETED:
            same = there is not None and there.row == view.row  # Leases of children are not stored.
        require(same, about, host.name, there, view)
    require(not jobs, about, host.name, jobs)


def _recorded_jobs(node: Node, host: Host) -> list[JobView]:
    """Return a node's jobs, and check that each archived one can be read from the disk."""
    views = list(node.scheduler.coordinator.view())
    for name in node.scheduler.archive.stubs.by_name:
        view = recorded_job(host, node, name)
        require(view is not None, "a restarted node recovers its state", host.name, name)
        views += [view] if view else []
    return views


def _stored_links(node: Node) -> dict[NodeId, tuple[str, ...]]:
    """Return the standing links that users have requested, without those that serve to join."""
    links = node.neighbours.standing_links()
    return {peer: links[peer] for peer in links if node.neighbours.keeps_standing_link(peer)}


def _durable_state(view: JobView) -> object:
    """Return the part of a job's state that must be the same after a restart."""
    if view.row.status is JobStatus.COMPLETED:
        return view.row, view.shards
    return view.row, [shard.row.epoch for shard in view.shards]
