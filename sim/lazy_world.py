"""`LazyWorld`, which simulates a lattice of any size by creating nodes only where they are needed.

A satellite starts as a row of the arrays in `SiteArrays`. It gets a *dormant* host, which has an
identity but no node, when a neighbour has to know it. It becomes a *whole* node when a packet
reaches it or a scenario acts on it, and starts with its links ready, as if it had always run. A
node that has only relayed packets becomes dormant again when it has been idle for a while.

`docs/simulation/million.md` lists how the results can differ from a run of whole nodes.
"""

from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import ClassVar

import msgspec
import numpy as np
from numpy.typing import ArrayLike

import protocols
from meshd.cluster.tolerances import CLOCK_TOLERANCE_NS
from meshd.core import (
    AddressesChanged,
    CloseLink,
    Effect,
    Event,
    FrameReceived,
    JobSubmitted,
    LivenessHinted,
    OpenLink,
    PayloadOffered,
    RequestMade,
    RollCallModelled,
    ServiceWanted,
    StatementAccepted,
)
from meshd.core.commits import split_commit
from meshd.network.blobs.disk_effects import started_with
from meshd.node.node import Node, work_at
from meshd.orbits.lattice.lattice import light_times_ns
from meshd.routing.lattice_router import NEIGHBOURHOOD_HOPS
from meshd.scheduler.jobs.holder.admission import WorkPolicy
from meshd.scheduler.services.guarded.groups import SERVICE_GUARD_PORT
from meshd.scheduler.zones.layout import ROUND_NS, layout_of
from protocols.children import CHILD_PORT
from protocols.errors import ProtocolError
from protocols.features import MODEL
from protocols.forward import Packet
from protocols.types import MINUTE, SECOND, Duration, Instant
from sim.engine.dormant_links import DormantLinks
from sim.engine.fleet import LatticeMedium, SiteArrays
from sim.engine.host import Host, SkewedClock
from sim.engine.modelled_roll_calls import modelled_tallies
from sim.engine.trace import Trace
from sim.invariants.tags import PACKET_TAGS, message_tag
from sim.outcomes.outcome import PacketOutcome
from sim.scenario.errors import ScenarioError
from sim.world import World
from sim.world_options import WorldOptions

WHOLE_NODES_MAX = 100_000
"""Maximum number of nodes that are whole at one time, which take about 8 GB."""

RELAY_IDLE_NS = 30 * SECOND
"""Time without a packet after which a node that has only relayed packets becomes dormant again."""

NEIGHBOURHOOD_MAX = 1_024
"""Maximum number of nodes that are introduced to a coordinator. Only a station has more nearby."""


INTRODUCTION_NS = MINUTE
"""Interval at which a coordinator is told its neighbourhood anew, because links change."""

MODEL_GOSSIP_NS = SECOND
"""Interval at which a node with applications is told of the models that are served near it."""

QUEUE_REVIEW_NS = 2 * SECOND
"""Time after which a node's queue is shown to an idle satellite, as its beacons would have done."""

LONG_WAIT_NS = 10 * SECOND
"""Shortest queue wait for which a dormant satellite becomes whole, so that it can steal work."""

_COORDINATOR_PORTS = tuple(map(msgspec.msgpack.encode, (CHILD_PORT, "guard", SERVICE_GUARD_PORT)))
"""The encoded ports on which a node is asked to lead a child job, or to guard a job or service."""


def _may_coordinate(host: Host, frame: bytes) -> bool:
    """Return whether a packet may make this host's node the coordinator of a job."""
    if host.node is None or not any(port in frame for port in _COORDINATOR_PORTS):
        return False
    try:
        packet = protocols.LINK.decode(frame)
    except ProtocolError:
        return False
    return isinstance(packet, Packet) and host.node.router.is_mine(packet.destination)


def _models_known(observer: Host, subject: Host) -> list[str]:
    """Return the models that one node controls, as far as a running node knows."""
    member = observer.running.cluster.directory.members.get(subject.id)
    return [each for each in member.presence.features if each.startswith(MODEL)] if member else []


class _Hosts(dict[str, Host]):
    """The hosts by name, where looking up a site that has no host yet creates one."""

    def __init__(self, create: Callable[[str], Host]) -> None:
        super().__init__()
        self._create = create

    def __missing__(self, name: str) -> Host:
        return self._create(str(name))  # A script may pass a string of NumPy.


class _WholeTrace(Trace):
    """A trace that numbers only the hosts that have been whole, in the order of their start."""

    def __init__(self, lines_max: int = 0) -> None:
        super().__init__(lines_max)
        self.numbers: dict[int, int] = {}
        """The number of each host in the trace, by the host's index."""

    def add_event(self, at: Instant, node: int, event: Event) -> None:
        super().add_event(at, self.numbers[node], event)

    def add_effects(self, at: Instant, node: int, effects: list[Effect]) -> None:
        super().add_effects(at, self.numbers[node], effects)


class LazyWorld(World):
    """A simulated lattice in which every site is alive from the start, but few have a node.

    `host` and `node` make a site whole. `hosts` holds only the sites that have a host so far.

    Args:
        span: The start of the simulation, and the time until which contacts are followed.
        work: The work policies of a satellite and of a ground station.
        speed: Speed at which every host runs shards.
    """

    medium: LatticeMedium
    links: DormantLinks
    trace: _WholeTrace
    trace_type = _WholeTrace
    link_layer_type: ClassVar[type[DormantLinks]] = DormantLinks

    def __init__(
        self,
        seed: int,
        span: tuple[Instant, Instant],
        options: WorldOptions,
        work: tuple[WorkPolicy, WorkPolicy],
        speed: float = 1.0,
    ) -> None:
        assert options.lattice is not None
        self._spec = options.lattice
        self.lattice = options.lattice.lattice
        self._span = span
        super().__init__(seed, None, span[0], options)
        self.hosts = _Hosts(lambda name: self._host_at(self.lattice.index_of(name)))
        self.links.plan_ids = (self.lattice.sky.digest, self.lattice.policy.code)
        self.fleet = SiteArrays(self.lattice)
        self.whole_peak = 0
        """The greatest number of nodes that have been whole at one time."""
        self._work = work
        self._liveness: LivenessHinted | None = None
        self._speed = speed
        self._by_site: dict[int, Host] = {}
        self._sites: list[int] = []
        """The site of each host, by the host's index."""
        self._whole: dict[int, Host] = {}
        """The hosts that run a node, by index."""
        self._relayed_at: dict[int, Instant] = {}
        """The time of the latest packet at each whole host that may become dormant again."""
        self._introduced_at: dict[tuple[int, int], Instant] = {}
        """The time at which each node was told its neighbourhood, by (host index, incarnation)."""
        self._queued: set[int] = set()
        """The indices of the hosts whose queues are due for a review."""
        self._with_applications: dict[int, Host] = {}
        """The hosts that have started applications, by index. They stay whole."""
        self._reach: dict[tuple[int, int], tuple[int, frozenset[int]]] = {}
        """The latest result of `_within_hops` and its second, by (host index, hops)."""
        self._layout = layout_of(self.lattice.shells)
        self.call_after(ROUND_NS, self._call_the_roll)

    def _new_medium(self) -> LatticeMedium:
        resends = not self.options.drops_lost_frames
        loss = self.options.loss
        return LatticeMedium(self.seed, self.lattice, self._span[1], loss, resends=resends)

    # --- hosts ----------------------------------------------------------------------------------

    def _host_at(self, site: int) -> Host:
        """Return the host of a site, which is created from the site's row on first use."""
        host = self._by_site.get(site)
        if host is not None:
            return host
        name = self.lattice.name_of(site)
        work = work_at(self._spec, name, self._work[self.lattice.is_station(site)])
        host = self._by_site[site] = self.add(name, name, work, self._speed)
        host.config = replace(host.config, roll_calls=False)
        host.waived.add("neighbourhood")  # Dormant satellites do not gossip.
        self._sites.append(site)
        self.medium.set_site(host.index, site)
        host.is_dormant = bool(self.fleet.alive[site])
        if offset_ns := int(self.fleet.clock_offset_ns[site]):
            host.clock = SkewedClock(self.now, offset_ns)
        if self.checker and not host.is_dormant:
            self.checker.on_killed(host)
        return host

    def host(self, name: str) -> Host:
        """Return the host of a site, whose node is whole from now on unless it is dead."""
        return self._keep_whole(self.hosts[name])

    def node(self, name: str) -> Node:
        return super().node(self.host(name).name)

    @property
    def whole_names(self) -> tuple[str, ...]:
        """The names of the sites that have been whole at some time, in the order of their start."""
        return tuple(self.hosts_by_index[index].name for index in self.trace.numbers)

    def _keep_whole(self, host: Host) -> Host:
        if host.is_dormant:
            self._make_whole(host)
        self._relayed_at.pop(host.index, None)
        return host

    # --- events ---------------------------------------------------------------------------------

    def deliver(self, host: Host, event: Event) -> None:
        if type(event) is FrameReceived and message_tag(event.frame) in PACKET_TAGS:
            if host.is_dormant:
                self._make_whole(host)
                self.call_after(RELAY_IDLE_NS, self._retire_if_idle, host, host.incarnation)
                self._relayed_at[host.index] = self.now
            elif host.index in self._relayed_at:
                self._relayed_at[host.index] = self.now
            if event.link in host.links and _may_coordinate(host, event.frame):
                self._introduce_neighbourhood(host)
            if event.link not in host.links:  # Waking up or meeting others may have closed it.
                return
        if host.is_dormant:
            self.links.answer(host, event)
            return
        super().deliver(host, event)
        has_surplus = host.node and len(host.node.scheduler.runner.held) > host.config.work.slots
        if has_surplus and host.index not in self._queued:
            self._queued.add(host.index)
            self.call_after(QUEUE_REVIEW_NS, self._show_queue, host)

    def _arrive_from_outside(self, host: Host, event: Event) -> None:
        self._keep_whole(host)
        if isinstance(event, JobSubmitted | ServiceWanted | RequestMade):
            self._introduce_neighbourhood(host)
        super()._arrive_from_outside(host, event)

    def _offer(self, host: Host, offer: PayloadOffered, sent: PacketOutcome) -> None:
        super()._offer(self._keep_whole(host), offer, sent)

    # --- becoming whole -------------------------------------------------------------------------

    def _make_whole(self, host: Host) -> None:
        """Create a dormant host's node, in the state in which it would be had it always run."""
        self.links.release(host)
        host.is_dormant = False
        node = host.node = self._new_node(host)
        self._observe_queues(host, node)
        host.incarnation += 1
        self._count_whole(host)
        started = started_with(tuple(sorted(host.rows.items())), host.blobs, (host.address,))
        self.trace.add_event(self.now, host.index, started)
        effects = self._catch_up(host, started) + self._catch_up_on_links(host, node)
        host.disk.apply(split_commit(effects)[0])
        self.execute(host, [each for each in effects if isinstance(each, OpenLink | CloseLink)])
        self.schedule_wake(host, node.next_deadline())
        self._report_if_aggregator(self._sites[host.index])
        self._await_contacts(host)

    def _catch_up_on_links(self, host: Host, node: Node) -> list[Effect]:
        """Introduce a new node's peers, and make its links to the live ones ready at once."""
        local_time = host.local_time(self.now)
        planned = self._planned_hosts(host)
        before = self._linked_hosts(host)
        for other in planned:
            if other.is_dormant and other.index not in before and self._clocks_agree(host, other):
                self.links.establish(host, other)
        linked = self._linked_hosts(host)
        unlinked = [other for other in planned if other.index not in linked]
        self._record_blocked_links(host, unlinked)
        # The node as a whole would review all its links for each presence, and may have hundreds.
        for presence in map(self._presence_of, (*linked.values(), *unlinked)):
            node.trust.handle(presence, local_time)
            node.router.handle(presence, local_time)
        peers = (self.links.peer_of(host, link).index for link in host.links.values())
        places = self.lattice.positions([self._sites[i] for i in (host.index, *peers)], self.now)
        lights_ns = light_times_ns(np.linalg.norm(places[1:] - places[0], axis=1)).tolist()
        effects = []
        for link, light_ns in zip(host.links.values(), lights_ns, strict=True):
            for event in self.links.adopt(host, link, local_time, light_ns):
                effects += self._catch_up(host, event)
        if unlinked or host.clock is not None:  # one review, to dial the peers that are missing
            effects += self._catch_up(host, AddressesChanged((host.address,)))
        return effects

    def _record_blocked_links(self, host: Host, peers: list[Host]) -> None:
        """Tell the invariants of the dials that would fail if a node's dormant peers were whole."""
        if self.checker is None:
            return
        for other in peers:
            if other.is_dormant and not self.medium.is_connected(host.index, other.index):
                self.checker.on_link_blocked(host, other.id)

    def _linked_hosts(self, host: Host) -> dict[int, Host]:
        peers = (self.links.peer_of(host, link) for link in host.links.values())
        return {other.index: other for other in peers}

    def _catch_up(self, host: Host, event: Event) -> list[Effect]:
        """Let a node handle an event from before it was whole, and return its effects unsent."""
        if self.checker:
            self.checker.before_event(host, event, self.now)
        effects = host.running.handle(event, host.local_time(self.now))
        if self.checker:
            self.checker.after_event(host, event, effects)
        return effects

    def _count_whole(self, host: Host) -> None:
        self._whole[host.index] = host
        self._hint_liveness(host)
        self.trace.numbers.setdefault(host.index, len(self.trace.numbers))
        self.whole_peak = max(self.whole_peak, len(self._whole))
        if len(self._whole) > WHOLE_NODES_MAX:
            raise ScenarioError(
                f"more than {WHOLE_NODES_MAX:,} nodes would be whole at once: send fewer packets "
                "in a second, or name fewer nodes in the timeline"
            )

    def _clocks_agree(self, host: Host, other: Host) -> bool:
        """Return whether the contact of two hosts is open by each of their clocks."""
        ends = self._sites[host.index], self._sites[other.index]
        times = (each.local_time(self.now) for each in (host, other) if each.clock is not None)
        return all(self.lattice.path_until(ends, at, at + SECOND) > at for at in times)

    # --- what gossip would have told a node -----------------------------------------------------

    def _presence_of(self, host: Host) -> StatementAccepted:
        if host.index in self._with_applications:  # Its presence lists its models.
            return host.introduction(host, self._span[0])
        return StatementAccepted(host.id, host.presence, self._span[0])

    def _planned_hosts(self, host: Host) -> list[Host]:
        """Return the hosts to which a whole node expects links now, by its own clock."""
        sites = host.running.router.planned_peers(host.local_time(self.now)).sites
        return [self._host_at(site) for site in sites]

    def _satellite_peers(self, host: Host) -> list[int]:
        peers = self.lattice.peers_of(self._sites[host.index], self.now)
        return [site for site in peers if not self.lattice.is_station(site)]

    def _neighbourhood(self, host: Host) -> list[int]:
        """Return the sites of the satellites that a host's gossip reaches, the nearest first."""
        near = self.fleet.within_hops(self._satellite_peers(host), NEIGHBOURHOOD_HOPS - 1, self.now)
        return near[:NEIGHBOURHOOD_MAX]

    def _introduce_neighbourhood(self, host: Host) -> None:
        """Tell a node about the satellites within the reach of gossip, to place shards there."""
        life = host.index, host.incarnation
        if life in self._introduced_at and self.now < self._introduced_at[life] + INTRODUCTION_NS:
            return
        self._introduced_at[life] = self.now
        for other in map(self._host_at, self._neighbourhood(host)):
            if host.node is not None and not host.node.gossip.presence(other.id):
                self.deliver(host, self._presence_of(other))

    def prepare_for_applications(self, host: Host) -> None:
        self._with_applications[host.index] = self._keep_whole(host)
        self._gossip_models(host, host.incarnation)

    def _gossip_models(self, host: Host, incarnation: int) -> None:
        """Keep a node informed of the nearby satellites, and of the models that they control."""
        if host.incarnation != incarnation:
            return
        self._introduce_neighbourhood(host)
        for other in list(self._with_applications.values()):
            if host.node is None or other.node is None:
                continue
            has_news = _models_known(host, other) != _models_known(other, other)
            if has_news and self._hears_gossip(host, other):
                self.deliver(host, self._presence_of(other))
        self.call_after(MODEL_GOSSIP_NS, self._gossip_models, host, incarnation)

    def _hears_gossip(self, host: Host, author: Host) -> bool:
        """Return whether a node's gossip would reach a host through the live satellites."""
        if not self.medium.is_connected(host.index, author.index):
            return False
        relays = self._within_hops(author, NEIGHBOURHOOD_HOPS - 1)
        return not relays.isdisjoint(self._within_hops(host, 1))

    def _within_hops(self, host: Host, hops: int) -> frozenset[int]:
        """Return the satellites within some hops of a host, searching at most once a second.

        A station has thousands, and every node with applications asks for them.
        """
        key = host.index, hops
        second = self.now // SECOND
        if key not in self._reach or self._reach[key][0] != second:
            sites = self.fleet.within_hops(self._satellite_peers(host), hops - 1, self.now)
            self._reach[key] = second, frozenset(sites)
        return self._reach[key][1]

    def _show_queue(self, host: Host) -> None:
        """Give the beacon of a long queue to the nearest idle satellite, which may then steal."""
        self._queued.remove(host.index)
        if host.node is None:
            return
        now = host.local_time(self.now)
        load = host.node.scheduler.runner.current_load(now)
        if not load.queued or load.wait_ns < LONG_WAIT_NS:
            return
        for other in map(self._host_at, self._neighbourhood(host)):
            is_idle = other.is_dormant or (other.node and not other.node.scheduler.runner.held)
            if is_idle and other.config.work.slots:
                if host.id not in self._keep_whole(other).running.cluster.directory.members:
                    self.deliver(other, self._presence_of(host))
                self.deliver(other, StatementAccepted(host.id, load, now))
                return

    def announce_liveness(self) -> None:
        """Tell all nodes, present and future, which satellites are alive now, as roll calls do."""
        alive = self.fleet.alive[: self.lattice.n_satellites]
        self._liveness = LivenessHinted(np.packbits(alive, bitorder="little").tobytes())
        for host in list(self._whole.values()):
            self._hint_liveness(host)

    def _hint_liveness(self, host: Host) -> None:
        """Pass the bitmap to a node directly, because the trace would hash it for every node."""
        if host.node is not None and self._liveness is not None:
            host.node.router.handle(self._liveness, host.local_time(self.now))

    def _await_contacts(self, host: Host) -> None:
        until = host.running.router.planned_peers(host.local_time(self.now)).until
        if until is not None:
            at = until if host.clock is None else host.clock.true_time_of(until)
            self.schedule(max(at, self.now + 1), self._meet_peers, (host, host.incarnation))

    def _meet_peers(self, host: Host, incarnation: int) -> None:
        """Introduce a node's new peers, and let the dormant ones dial whose turn it is."""
        if host.incarnation != incarnation or host.node is None:
            return
        peers = self._planned_hosts(host)
        for other in peers:
            if host.node is not None and other.id not in host.node.cluster.directory.members:
                self.deliver(host, self._presence_of(other))
        self._record_blocked_links(host, peers)
        linked = self._linked_hosts(host)
        for other in peers:
            if other.is_dormant and other.id < host.id and other.index not in linked:
                self.links.open(other, OpenLink(host.id, (host.address,)))
        if host.node is not None:
            self._await_contacts(host)

    # --- roll calls -----------------------------------------------------------------------------

    def _call_the_roll(self) -> None:
        """Give every aggregator that is whole the outcome of another round of roll calls."""
        for district in range(self._layout.n_districts):
            for site in self._layout.aggregators(district, self.now):
                self._report_if_aggregator(site)
        self.call_after(ROUND_NS, self._call_the_roll)

    def _report_if_aggregator(self, site: int) -> None:
        host = self._by_site.get(site)
        if host is None or host.node is None or self.lattice.is_station(site):
            return
        district = self._layout.district_of(site)
        if site not in self._layout.aggregators(district, self.now):
            return
        hosts = {each: self._by_site.get(each) for each in self._layout.district(district)}
        loads = {
            each: other.node.scheduler.runner.current_load(other.local_time(self.now))
            for each, other in hosts.items()
            if other is not None and other.node is not None
        }
        idle = host.config.work.idle
        tallies = modelled_tallies(self._layout, district, self.fleet.alive, idle, loads)
        self.deliver(host, RollCallModelled(tallies))

    # --- becoming dormant -----------------------------------------------------------------------

    def _retire_if_idle(self, host: Host, incarnation: int) -> None:
        """Discard the node of a relay that holds nothing. Its neighbours do not notice."""
        relayed_at = self._relayed_at.get(host.index)
        if host.incarnation != incarnation or host.node is None or relayed_at is None:
            return
        custody, _, delivered = host.node.forwarder.tables()
        if delivered:
            del self._relayed_at[host.index]
        elif custody.packets or host.disk.unsynced or self.now < relayed_at + RELAY_IDLE_NS:
            self.call_after(RELAY_IDLE_NS, self._retire_if_idle, host, incarnation)
        else:
            self._retire(host)

    def retire_idle_nodes(self) -> None:
        """Make every node dormant that has no packet or application, since idle nodes take time.

        Raises:
            ScenarioError: If a job or a letter has been submitted, whose nodes must stay whole.
        """
        if self.recorder.jobs or self.recorder.letters:
            raise ScenarioError("nodes can be retired only before the first job or letter")
        for host in list(self._whole.values()):
            node = None if host.index in self._with_applications else host.node
            has_services = node and (node.services.view() or node.guarded.view())
            if node and not (node.forwarder.view() or has_services or host.disk.unsynced):
                self._retire(host)

    def _retire(self, host: Host) -> None:
        if self.checker:
            self.checker.on_dormant(host)
        self.power.on_node_ended(host.running, self.now)
        links = dict(host.links)
        self.crash(host)
        host.links.update(links)
        host.is_dormant = True
        self.links.release(host)
        self._relayed_at.pop(host.index, None)
        del self._whole[host.index]

    # --- faults ---------------------------------------------------------------------------------

    def kill(self, name: str, *, torn: bool = False) -> None:
        site = self.lattice.index_of(name)
        if self.fleet.alive[site]:
            self._kill_site(site, torn=torn)

    def kill_sites(self, sites: ArrayLike) -> None:
        """Crash the satellites with these site numbers, without making any of them whole."""
        for site in np.asarray(sites, np.int64).tolist():
            self._kill_site(site, torn=False)

    def _kill_site(self, site: int, *, torn: bool) -> None:
        self.fleet.alive[site] = False
        host = self._by_site.get(site)
        if host is None:
            return
        if host.is_dormant:
            self.links.host_died(host)
            self.crash(host)
            host.is_dormant = False
            if self.checker:
                self.checker.on_killed(host)
        self._whole.pop(host.index, None)
        self._relayed_at.pop(host.index, None)
        super().kill(host.name, torn=torn)

    def start(self, *names: str) -> None:
        """Start the named sites that are dead, or all dead sites if none is named."""
        sites = [self.lattice.index_of(name) for name in names] or np.flatnonzero(~self.fleet.alive)
        self.start_sites(sites)

    def start_sites(self, sites: ArrayLike) -> None:
        """Start those of some sites that are dead. One that has never been whole stays dormant."""
        for site in np.asarray(sites, np.int64).tolist():
            host = self._by_site.get(site)
            if self.fleet.alive[site] or (host is not None and host.name in self.destroyed):
                continue
            if self.kept_down:
                self.kept_down.discard(self.lattice.name_of(site))
            if host is not None and self.postpones_start(host):
                continue
            self.fleet.alive[site] = True
            if host is not None and (
                host.rows
                or host.name in self._unconfigured
                or host.index in self._with_applications
            ):
                self._start(host)
            elif host is not None:
                host.is_dormant = True

    def _first_events(self, host: Host, rows: tuple[tuple[str, bytes], ...]) -> Iterator[Event]:
        self._count_whole(host)
        self.call_after(0, self._meet_peers, host, host.incarnation)
        return super()._first_events(host, rows)

    def fail_links(self, share: float) -> None:
        """Silently drop all frames on a random share of all links, until `heal`."""
        self.medium.partitions.fail(share)
        self.links.reachability_changed()

    def set_clocks(self, sites: ArrayLike, offset_ns: Duration) -> None:
        """Offset the clocks of some sites from the true time, without making any of them whole."""
        numbers = np.asarray(sites, np.int64)
        self.fleet.clock_offset_ns[numbers] = offset_ns
        if np.ptp(np.append(self.fleet.clock_offset_ns, 0)) > CLOCK_TOLERANCE_NS:
            self.injector.waive_clocks()
        for host in filter(None, map(self._by_site.get, numbers.tolist())):
            shown = host.local_time(self.now) if host.node else None  # it never goes back
            is_wrong = offset_ns or (shown or 0) > self.now
            host.clock = SkewedClock(self.now, offset_ns, 0, shown) if is_wrong else None
            if host.node is not None:
                self.schedule_wake(host, host.deadline)

    def recover(self) -> None:
        self.set_clocks(np.flatnonzero(self.fleet.clock_offset_ns), 0)
        self.start()
        super().recover()
