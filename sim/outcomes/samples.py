"""Periodic measurements of nodes and links, from which metrics over time are computed.

`samples_of` turns a `Census` into samples. `NodeCensus` takes the census of the nodes in this
process, and `census_of` combines `NodeSnapshot`s from several processes. `TrafficSampler` and
`link_totals` measure the traffic on a simulator's links.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

import msgspec

from meshd.core.roster import Roster
from meshd.node.node import Node
from meshd.orbits.contacts import ContactPlan
from meshd.scheduler.power.solar_supply import SolarSupply
from meshd.scheduler.power.spacecraft import ZERO_CELSIUS_K
from protocols.types import SECOND, Instant, LinkId, NodeId, PacketId
from sim.engine.host import Host
from sim.engine.medium import Link
from sim.outcomes.outcome import Sample
from sim.outcomes.recorder import packets_held_by

_NOBODY: frozenset[NodeId] = frozenset()
"""The empty set of nodes, shared to avoid an allocation for each node in a census."""


class Census(NamedTuple):
    """Statistics of a mesh's running nodes at one instant.

    The mappings are keyed by node name, and omit nodes whose count is zero.
    """

    alive: int
    links_planned: int
    links_up: int
    known_share: float
    held: Mapping[str, int]
    """Number of packets in each node's custody."""
    shards: Mapping[str, int]
    supplies: Mapping[str, tuple[float, float]]
    """State of charge (0 to 1) and temperature in kelvins of each solar-powered node."""


class NodeSnapshot(msgspec.Struct, frozen=True):
    """The state of one running node at one instant, as far as a `Census` needs it."""

    name: str
    node: NodeId
    packets_held: tuple[PacketId, ...]
    """Ids of the packets in this node's custody."""
    linked: frozenset[str]
    """Names of the neighbours planned for this instant to which this node has a ready link."""
    unknown_nodes: frozenset[NodeId]
    """The nodes of the mesh, running or not, that this node has not heard of."""
    shards: int
    """Number of shards whose lease this node holds."""
    charge: float | None = None
    """State of charge of the node's battery, from 0 to 1; None on mains power."""
    temperature_k: float = 0.0


def snapshot_nodes(
    nodes: Mapping[str, Node],
    plan: ContactPlan | None,
    ids: Mapping[str, NodeId],
    now: Instant,
) -> Iterator[NodeSnapshot]:
    """Yield a snapshot of each node in `nodes`, which is keyed by name.

    Args:
        ids: The ids of all nodes of the mesh by name, including those in other processes.
    """
    linked: dict[str, list[str]] = {name: [] for name in nodes}
    names = plan.names if plan is not None else ()
    for a, b in plan.open_at(now) if plan is not None else ():
        ends = names[a], names[b]
        for here, there in (ends, ends[::-1]):
            if here in nodes and there in ids and nodes[here].neighbours.ready_link(ids[there]):
                linked[here].append(there)
    everyone = frozenset(ids.values())
    for name, node in nodes.items():
        yield NodeSnapshot(
            name=name,
            node=node.config.node,
            packets_held=packets_held_by(node),
            linked=frozenset(linked[name]),
            unknown_nodes=node.router.directory.unknown_among(everyone) - {node.config.node},
            shards=len(node.scheduler.runner.view()),
            **_supply(node, now),
        )


def _supply(node: Node, now: Instant) -> dict[str, float]:
    supply = node.scheduler.runner.supply
    if not isinstance(supply, SolarSupply):
        return {}
    state = supply.view(now)
    charge = state.charge_j / supply.craft.battery_j
    return {"charge": charge, "temperature_k": state.temperature_k}


def census_of(snapshots: Sequence[NodeSnapshot], plan: ContactPlan | None, now: Instant) -> Census:
    """Combine the snapshots of all running nodes into a census of the mesh."""
    return Census(
        len(snapshots),
        *count_links({snapshot.name: snapshot for snapshot in snapshots}, plan, now),
        known_share({snapshot.node: snapshot.unknown_nodes for snapshot in snapshots}),
        held={each.name: len(each.packets_held) for each in snapshots if each.packets_held},
        shards={each.name: each.shards for each in snapshots if each.shards},
        supplies={
            each.name: (each.charge, each.temperature_k)
            for each in snapshots
            if each.charge is not None
        },
    )


class NodeCensus:
    """Takes the census of simulated hosts directly, in time linear in their nodes and links.

    If `has_work` is false, shards and batteries are not read.
    """

    def __init__(self, hosts: Sequence[Host], plan: ContactPlan | None, *, has_work: bool) -> None:
        self._hosts = hosts
        self._plan = plan
        self._has_work = has_work

    def take(self, now: Instant) -> Census:
        nodes = {host.config.name: host.node for host in self._hosts if host.node}
        held = {name: len(node.forwarder.tables().custody.packets) for name, node in nodes.items()}
        workers = nodes if self._has_work else {}
        shards = {name: len(node.scheduler.runner.view()) for name, node in workers.items()}
        supplies = {name: _supply(node, now) for name, node in workers.items()}
        return Census(
            len(nodes),
            *self._count_links(nodes, now),
            self._known_share(),
            held={name: count for name, count in held.items() if count},
            shards={name: count for name, count in shards.items() if count},
            supplies={n: (s["charge"], s["temperature_k"]) for n, s in supplies.items() if s},
        )

    def _count_links(self, nodes: Mapping[str, Node], now: Instant) -> tuple[int, int]:
        if (plan := self._plan) is None:
            return 0, 0
        at_site = [nodes.get(name) for name in plan.names]
        rows = plan.open_rows(now)
        planned = up = 0
        for a, b in zip(plan.a[rows].tolist(), plan.b[rows].tolist(), strict=True):
            near = at_site[a]
            far = at_site[b]
            if near is not None and far is not None:
                planned += 1
                if near.neighbours.ready_link(far.config.node):
                    up += far.neighbours.ready_link(near.config.node) is not None
        return planned, up

    def _known_share(self) -> float:
        everyone = frozenset(host.config.node for host in self._hosts)
        is_whole: dict[Roster, bool] = {}
        unknown: dict[NodeId, frozenset[NodeId]] = {}
        for node in (host.node for host in self._hosts if host.node):
            roster = node.router.directory.roster
            me = node.config.node
            if roster not in is_whole:
                is_whole[roster] = everyone <= roster.members.keys()
            lacking = (
                _NOBODY
                if is_whole[roster]
                else node.router.directory.unknown_among(everyone) - {me}
            )
            unknown[me] = lacking
        return known_share(unknown)


def samples_of(census: Census, now: Instant) -> Iterator[Sample]:
    """Yield the samples of a census.

    The mesh-wide samples are:

    - `alive`: the number of running nodes
    - `links_planned`, `links_up`: the links planned between running nodes, and those that are up
    - `held`, `held_max`: the packets in custody, in total and at the fullest node
    - `known_share`: the fraction of ordered pairs of running nodes in which one knows the other
    - `shards_held`: the shards leased to nodes
    - `charge_share_least`, `temperature_c_most`: the extremes among solar-powered nodes

    `held` and `shards_held` are also given for each node where they are not 0. Each solar-powered
    node has a `charge_share` and a `temperature_c`.
    """
    yield Sample(now, "alive", "", census.alive)
    yield Sample(now, "links_planned", "", census.links_planned)
    yield Sample(now, "links_up", "", census.links_up)
    yield Sample(now, "held", "", sum(census.held.values()))
    yield Sample(now, "held_max", "", max(census.held.values(), default=0))
    yield Sample(now, "known_share", "", census.known_share)
    yield Sample(now, "shards_held", "", sum(census.shards.values()))
    for metric, counts in (("held", census.held), ("shards_held", census.shards)):
        yield from (Sample(now, metric, name, count) for name, count in counts.items())
    if census.supplies:
        charges = {name: charge for name, (charge, _) in census.supplies.items()}
        heats = {name: kelvins - ZERO_CELSIUS_K for name, (_, kelvins) in census.supplies.items()}
        yield Sample(now, "charge_share_least", "", min(charges.values()))
        yield Sample(now, "temperature_c_most", "", max(heats.values()))
        yield from (Sample(now, "charge_share", name, value) for name, value in charges.items())
        yield from (Sample(now, "temperature_c", name, value) for name, value in heats.items())


def count_links(
    snapshots: Mapping[str, NodeSnapshot], plan: ContactPlan | None, now: Instant
) -> tuple[int, int]:
    """Count the links planned now between running nodes, and those of them ready at both ends."""
    if plan is None:
        return 0, 0
    planned = up = 0
    for a, b in plan.open_at(now):
        near = snapshots.get(plan.names[a])
        far = snapshots.get(plan.names[b])
        if near is None or far is None:
            continue
        planned += 1
        up += far.name in near.linked and near.name in far.linked
    return planned, up


def known_share(unknown: Mapping[NodeId, frozenset[NodeId]]) -> float:
    """Return the mean fraction of the other running nodes that a running node knows, from 0 to 1.

    Args:
        unknown: For each running node, the nodes that it has not heard of.
    """
    alive = frozenset(unknown)
    pairs = len(unknown) * (len(unknown) - 1)
    if not pairs:
        return 1.0
    return 1.0 - sum(len(nodes & alive) for nodes in unknown.values() if nodes) / pairs


class TrafficSampler:
    """Measures throughput and link utilisation from the bytes sent since the previous sample."""

    def __init__(self, start: Instant) -> None:
        self._at = start
        self._left: dict[LinkId, tuple[float, float]] = {}

    def sample(self, links: Iterable[Link], now: Instant) -> Iterator[Sample]:
        """Yield the mesh's throughput and link utilisation since the previous sample.

        The samples are `traffic_bytes_s`, `link_utilisation_mean` and `link_utilisation_worst`. A
        link's utilisation is the fraction of its capacity that its busier direction has used, and
        only links whose channel is open count. Frames still in a send buffer do not count as sent.
        """
        since = self._at
        span_s = (now - self._at) / SECOND
        self._at = now
        if span_s <= 0:
            return
        bytes_sent = 0.0
        shares = [0.0]
        open_count = 0
        for link in links:
            (out, back) = link.transmitters
            finish = link.channel.finish
            is_open = finish is None or now < finish
            open_count += is_open
            if out.free_at < since and back.free_at < since and link.id in self._left:
                continue  # skip idle links, which are the majority in a large mesh
            left = (link.sent_bytes(0, now), link.sent_bytes(1, now))
            before = self._left.get(link.id, (0.0, 0.0))
            sent = (left[0] - before[0], left[1] - before[1])
            self._left[link.id] = left
            bytes_sent += sum(sent)
            if is_open:
                rates = (link.channel.rate_at(now, side) * span_s for side in (0, 1))
                shares.append(max(n * 8 / rate for n, rate in zip(sent, rates, strict=True)))
        yield Sample(now, "traffic_bytes_s", "", bytes_sent / span_s)
        if open_count:
            yield Sample(now, "link_utilisation_mean", "", sum(shares) / open_count)
            yield Sample(now, "link_utilisation_worst", "", max(shares))


def link_totals(
    links: Iterable[Link], name: Callable[[int], str], now: Instant
) -> Iterator[Sample]:
    """Yield a `link_bytes` sample for each pair of nodes that ever had a link, the busiest first.

    The value is the total of both directions. `name` maps a host index to its node name.
    """
    total: dict[tuple[str, str], float] = {}
    for link in links:
        a, b = sorted(map(name, link.ends))
        total[a, b] = total.get((a, b), 0.0) + link.sent_bytes(0, now) + link.sent_bytes(1, now)
    for a, b in sorted(total, key=lambda pair: (-total[pair], pair)):
        yield Sample(now, "link_bytes", f"{a}|{b}", round(total[a, b]))
