"""The fluid model of blob transfers that the `flows` mode uses.

Nodes still decide what to fetch, from where, in which order and over which paths. Once a piece of a
fetch has arrived in a packet, the rest moves as a flow at a max-min fair rate, and is copied from
the source's store without events. Large flows take turns on their source's slow link, as their
pieces would. A fetch goes back to requesting pieces whenever its best path is not up, or has a
fault that only packets can show. The large transfers of scripts share the same capacities.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from functools import partial
from math import ceil

from meshd.core import BlobRejected, BlobStored, Effect, Event, PieceWritten
from meshd.network.blobs.blobs import Blobs
from meshd.network.blobs.fetch import BlobFetch
from meshd.network.blobs.packs.negotiation import PackStage
from meshd.network.blobs.paths import (
    MULTIPATH_BYTES_MIN,
    PATHS_NS,
    RTT_MAX_NS,
    WINDOW_FIRST,
    disjoint_paths,
)
from meshd.network.blobs.turns import Rank, shared_link
from meshd.node.node import Node
from meshd.routing.route_cache import DeadLinks
from protocols.bounds import CHUNK_BYTES_MAX
from protocols.pack import PACKED_BPS_MAX
from protocols.types import SECOND, Cid, Duration, Instant, NodeId
from sim.engine.flow_arcs import Arc, FlowArcs, Resource, Subflow
from sim.engine.flow_rates import share_fairly
from sim.engine.host import Host
from sim.engine.medium import Medium
from sim.engine.memory_meter import MemoryMeter
from sim.engine.simulator import Simulator
from sim.engine.transfer_flow import TransferFlow

STEP_NS = SECOND
"""Longest time for which flows keep their rates, and their paths go unchecked."""

FULL_SHARE = 1e-9
"""The part of an arc's capacity below which what is left of it is a rounding error."""


class FlowBlobs(Blobs):
    """A node's blob state machine that hands its fetches to `BlobFlows` instead of requesting."""

    take_over: Callable[[BlobFetch], bool]
    """Starts or continues a fetch's flow, and returns False if it has to request pieces."""
    on_scheduled: Callable[[], None]
    """Reports that fetches may have been suspended or removed."""

    def _request_more(self, fetch: BlobFetch, now: Instant) -> list[Effect]:
        has_answered = fetch.response_ns > 0
        if has_answered and fetch.gaps and self.is_running(fetch) and self.take_over(fetch):
            return []
        return super()._request_more(fetch, now)

    def _schedule(self, now: Instant) -> list[Effect]:
        self.on_scheduled()
        return super()._schedule(now)

    def arrival_of(self, peer: NodeId, cid: Cid) -> int | None:
        """Return the order in which a peer's transfer arrived at this node's server, if known."""
        return self._server.turns.arrival_of(peer, cid)

    def keep_pack(self, name: Cid, now: Instant) -> None:
        """Keep a pack that is flowing from this node, as the requests for its pieces would."""
        self._server.packs.keep_pinned(name, now)

    def is_open(self, fetch: BlobFetch) -> bool:
        """Return whether a fetch still takes pieces, as a suspended one does until a gap."""
        return fetch.opened and self._fetches.get(fetch.cid) is fetch

    def is_running(self, fetch: BlobFetch) -> bool:
        return fetch.opened and self._running.get(fetch.cid) is fetch

    def window_max(self, fetch: BlobFetch) -> int:
        """Return the largest request window that a running fetch can reach, in pieces."""
        return self._requests.window_max(fetch)

    def share(self, fetch: BlobFetch) -> int:
        """Return the window, in pieces, that a fetch may reach before its rate is measured."""
        return self._requests.share(fetch)

    def review_budgets(self, fetch: BlobFetch, now: Instant) -> None:
        self._requests.review_budgets(fetch, now)

    def review_at(self, fetch: BlobFetch) -> Instant | None:
        """Return when the node will next decide whether a fetch's source is behind a gap."""
        return self._sources[fetch.source].review_at

    def on_flowed(self, fetch: BlobFetch, now: Instant) -> None:
        """Restart the idle timeouts of a fetch and its source, as the arrival of a piece does."""
        self._sources[fetch.source].on_answer(now)
        fetch.advance(now)


@dataclass(slots=True, eq=False)
class BlobFlow:
    """The rest of one fetch, which moves as a fluid."""

    host: Host
    blobs: FlowBlobs
    fetch: BlobFetch
    source: Host
    began_at: Instant
    subflows: list[Subflow] = field(default_factory=list)
    """The paths of the flow, best first."""
    routed_until: Instant = 0
    credit_bytes: float = 0.0
    """The bytes that have arrived, but do not fill a piece yet."""
    pieces: int = 1
    """Number of pieces that have arrived since the packet that began the flow, including it."""
    window: int = 0
    """The request window in pieces, which grows as in slow start."""
    side_window: int = WINDOW_FIRST
    """The window of each path but the best, which has no initial burst."""
    grows_at: Instant = 0
    arrival: int | None = None
    """The order of arrival at the source, or None unless the flow takes turns on its first link."""
    uncharged: Counter[tuple[NodeId, ...]] = field(default_factory=Counter)
    """The bytes on each path that the node's account of traffic does not have yet."""

    @property
    def rank(self) -> Rank:
        return -self.fetch.priority, self.arrival or 0

    @property
    def left_bytes(self) -> int:
        """The bytes that are neither on disk nor on their way in packets."""
        fetch = self.fetch
        asked = sum(piece.length for piece in fetch.asked.values())
        return (fetch.size or 0) - fetch.received_bytes - asked - sum(fetch.writing.values())

    @property
    def is_alive(self) -> bool:
        """Whether the node that began the fetch is still running."""
        return self.host.node is not None and self.host.node.blobs is self.blobs

    @property
    def is_open(self) -> bool:
        """Whether the node still takes this flow's pieces, and the source still has them."""
        fetch = self.fetch
        is_served = fetch.source == self.source.id and self.source.blobs.size(fetch.name)
        return bool(self.is_alive and is_served) and self.blobs.is_open(fetch)

    @property
    def awaits_wider_window(self) -> bool:
        """Whether the flow is limited by a window that is still growing."""
        if all(subflow.rate < subflow.limit for subflow in self.subflows):
            return False
        paths = len(self.subflows)
        is_uneven = paths > 1 and self.side_window * paths < self.window
        return is_uneven or self.window < self.blobs.window_max(self.fetch)

    def charge_traffic(self) -> None:
        """Update the node's account of traffic, which is too costly to do in every step."""
        for path, size in self.uncharged.items() if self.is_alive else ():
            self.host.running.context.blob_traffic.add(self.fetch.cid, path, size)
        self.uncharged.clear()

    def report_sent(self, size_bytes: int, now: Instant) -> None:
        """Tell the source that pieces have left, since it measures the rate of its link by them."""
        if (node := self.source.node) is not None:
            assert isinstance(node.blobs, FlowBlobs)
            at = self.source.local_time(now)
            node.router.link_load.on_sent(self.host.id, size_bytes, at)
            node.blobs.keep_pack(self.fetch.name, at)

    def set_limits(self, now: Instant) -> None:
        """Divide the request window among the paths, and clear their rates."""
        if now >= self.grows_at:
            self._grow(now)
        best, *others = self.subflows
        side = min(self.side_window, self.window / len(self.subflows))
        for subflow in self.subflows:
            pieces = self.window - side * len(others) if subflow is best else side
            subflow.limit = pieces * CHUNK_BYTES_MAX / subflow.rtt_ns
            subflow.rate = 0.0

    def _grow(self, now: Instant) -> None:
        """Widen the windows as slow start does.

        Beyond its first share, a fetch's window is twice the measured delivery rate. That rate lags
        by a round trip, so the window then doubles only in every second one.
        """
        share = self.blobs.share(self.fetch)
        earned = self.fetch.first_window + self.pieces
        fitting = share if self.window < share else 2 * self.window
        self.window = min(earned, fitting, self.blobs.window_max(self.fetch))
        rtt_ns = self.subflows[0].rtt_ns
        self.grows_at = now + rtt_ns * (1 if self.window < share else 2)
        doublings = min((now - self.began_at) // rtt_ns, self.window.bit_length())
        self.side_window = WINDOW_FIRST << doublings

    def tail_ns(self, now: Instant) -> Duration:
        """Return how much later than the fluid, which ends at `now`, the last piece would arrive.

        The fluid moves as soon as it is requested, while a piece takes a round trip. But pieces
        that wait for the request window leave early in each round trip, as one burst.
        """
        best = self.subflows[0]
        if best.rate < best.limit:
            return best.rtt_ns
        idle_share = max(0.0, 1 - best.rate / min(arc.link_rate(now) for arc in best.arcs))
        return best.rtt_ns - round(idle_share * ((now - self.began_at) % best.rtt_ns))


class BlobFlows:
    """Moves the flows of all nodes, and sets new rates whenever a flow or a path changes.

    Frames have priority: flows get only the capacity that frames have left unused.
    """

    def __init__(self, simulator: Simulator, medium: Medium, meter: MemoryMeter) -> None:
        self._simulator = simulator
        self._medium = medium
        self._meter = meter
        self._flows: dict[tuple[int, Cid], BlobFlow] = {}
        self._transfers: list[TransferFlow] = []
        self.arcs = FlowArcs(medium)
        self.on_faulty_path: Callable[[], None] = lambda: None
        """Reports that a transfer crosses a fault that is only modelled in part."""
        self._capacities: dict[Arc, float] = {}
        """The rate of each arc that flows cross, in bytes per nanosecond."""
        self._moved_at = simulator.now
        self._step_at: Instant | None = None
        self.tick_ns: Duration = 1
        """Time to whose multiples steps are delayed. Each step visits every flow, so a longer tick
        saves CPU time among many flows. Each of them starts and ends up to a tick late.
        """
        self.moved_bytes = 0
        """Total size of the pieces and the whole transfers that flows have delivered."""

    def attach(self, host: Host, node: Node) -> None:
        """Let the fetches of a host's node become flows, even if the node is already running."""
        blobs = node.blobs
        blobs.__class__ = FlowBlobs  # Its only state of its own is the two callbacks.
        assert isinstance(blobs, FlowBlobs)
        blobs.take_over = partial(self._take_over, host, blobs)
        blobs.on_scheduled = self._step_now

    def add_transfer(self, transfer: TransferFlow) -> None:
        """Move a transfer from now until it ends."""
        self._transfers.append(transfer)
        self._step_now()

    def settle(self) -> None:
        """Deliver what has flowed until now, before a fault is injected or links are measured."""
        self._move()
        self._step_now()

    def _take_over(self, host: Host, blobs: FlowBlobs, fetch: BlobFetch) -> bool:
        flow = self._flows.get((host.index, fetch.cid))
        if flow is not None and flow.fetch is fetch:
            return True
        source = self._simulator.host_of(fetch.source)
        if source is None:
            return False
        flow = BlobFlow(host, blobs, fetch, source, self._simulator.now)
        if not flow.is_open or not self._route(flow) or self._awaits_pack(flow):
            return False
        self._flows[host.index, fetch.cid] = flow
        self._step_now()
        return True

    def _awaits_pack(self, flow: BlobFlow) -> bool:
        """Return whether a node needs more pieces to find its route slow and ask for a pack."""
        if flow.fetch.negotiation.stage in (PackStage.DECLINED, PackStage.DOWNLOADING):
            return False
        rate = min(arc.link_rate(self._simulator.now) for arc in flow.subflows[0].arcs)
        is_slow = 8 * SECOND * rate <= PACKED_BPS_MAX
        return is_slow and self._simulator.packs.may_shrink(flow.source, flow.fetch.cid)

    # --- steps ----------------------------------------------------------------------------------

    def _step_now(self) -> None:
        if self._flows or self._transfers:
            self._step_by(self._simulator.now)

    def _step_by(self, at: Instant) -> None:
        at += -at % self.tick_ns
        if self._step_at is None or at < self._step_at:
            self._step_at = at
            self._simulator.schedule(at, self._step, (at,))

    def _step(self, now: Instant) -> None:
        if self._step_at != now:
            return
        self._step_at = None
        self._move()
        down = {arc for arc in self._capacities if not self._is_up(arc, now)}
        for flow in list(self._flows.values()):
            arcs = (arc for subflow in flow.subflows for arc in subflow.arcs)
            is_routed = now < flow.routed_until and (not down or down.isdisjoint(arcs))
            is_running = flow.is_open and flow.blobs.is_running(flow.fetch)
            if not is_running or not (is_routed or self._route(flow)):
                self._fall_back(flow)
        self._transfers = [each for each in self._transfers if each.step(now)]
        self._set_rates(now)
        if self._flows or self._transfers:
            self._step_by(self._next_change(now))

    def _fall_back(self, flow: BlobFlow) -> None:
        """End a flow, and make its fetch request pieces until the next one has arrived."""
        flow.fetch.response_ns = 0
        self._end(flow, PieceWritten(flow.fetch.name, 0, 0))

    def _end(self, flow: BlobFlow, event: Event) -> None:
        self._remove(flow)
        self._simulator.post(flow.host, event)

    def _remove(self, flow: BlobFlow) -> None:
        flow.charge_traffic()
        del self._flows[flow.host.index, flow.fetch.cid]

    def _set_rates(self, now: Instant) -> None:
        pushed = [subflow for each in self._transfers for subflow in each.subflows]
        if any(self.arcs.is_faulty(arc) for subflow in pushed for arc in subflow.arcs):
            self.on_faulty_path()
        subflows = list(pushed)
        for flow in self._flows.values():
            flow.set_limits(now)
            subflows += flow.subflows
        arcs = dict.fromkeys(arc for subflow in subflows for arc in subflow.arcs)
        self.arcs.keep(arcs)
        self._capacities = {arc: self.arcs.capacity(arc, now) for arc in arcs}
        for arc in arcs:
            arc.sent_bytes = arc.link.sent_bytes(arc.side, now)
        left: dict[Resource, float] = dict(self._capacities.items())
        for tier in _tiers(self._flows.values()) or [[]]:
            served = [each for flow in tier if self._has_room(flow, left) for each in flow.subflows]
            if served or pushed:
                left = share_fairly(served + pushed, left.items())
            pushed = []  # Transfers take no turns, so they belong to the first tier.

    def _has_room(self, flow: BlobFlow, left: dict[Resource, float]) -> bool:
        first = flow.subflows[0].arcs[0]
        return left[first] > FULL_SHARE * self._capacities[first]

    def _next_change(self, now: Instant) -> Instant:
        """Return when a flow completes, a window grows, a contact ends or a gap may begin."""
        times = [now + STEP_NS] if self._capacities else []
        times += [arc.link.channel.finish or 0 for arc in self._capacities]
        times += [at for each in self._transfers for at in each.changes(now)]
        for flow in self._flows.values():
            begin = flow.subflows[0].free_at(now)
            rate = sum(subflow.rate for subflow in flow.subflows)
            if rate > 0:
                times.append(begin + max(1, ceil((flow.left_bytes - flow.credit_bytes) / rate)))
            times.append((flow.blobs.review_at(flow.fetch) or 0) - 1)
            if flow.awaits_wider_window:
                times.append(flow.grows_at)
        return min(at for at in times if at > now)

    # --- moving data ----------------------------------------------------------------------------

    def _move(self) -> None:
        """Move all flows on at their rates from the previous call until now."""
        now = self._simulator.now
        since = self._moved_at
        self._moved_at = now
        if now == since:
            return
        shares = self._unused_shares(since, now)
        faulty = set(filter(self.arcs.is_faulty, shares))
        carried: defaultdict[Arc, float] = defaultdict(float)

        def size_of(subflow: Subflow) -> float:
            return subflow.rate * (now - since) * min(map(shares.__getitem__, subflow.arcs))

        for subflow, size in (moved for each in self._transfers for moved in each.move(size_of)):
            self._meter.add(subflow.path, size, is_fetch=False)
            for arc in subflow.arcs:
                carried[arc] += size
        for flow in list(self._flows.values()):
            if not flow.is_open:
                continue
            for subflow in (each for each in flow.subflows if each.rate):
                size = size_of(subflow) if faulty.isdisjoint(subflow.arcs) else 0.0
                flow.credit_bytes += size
                flow.fetch.byte_hops += round(size * len(subflow.arcs))
                flow.uncharged[subflow.path] += round(size)
                self._meter.add(subflow.path, size)
                for arc in subflow.arcs:
                    carried[arc] += size
            if flow.blobs.is_running(flow.fetch):
                flow.blobs.on_flowed(flow.fetch, now)
            if now // STEP_NS > since // STEP_NS:
                flow.charge_traffic()
            self._deliver(flow)
        self._count_on_links(carried, now)

    def _count_on_links(self, carried: dict[Arc, float], now: Instant) -> None:
        for arc, size in carried.items():
            self._medium.count_flow(arc.link, arc.side, round(size), now)
        for arc in self._capacities:
            arc.sent_bytes = arc.link.sent_bytes(arc.side, now)

    def _unused_shares(self, since: Instant, now: Instant) -> dict[Arc, float]:
        """Return the fraction of its flows' rates for which each arc had room beside its frames.

        It is 0 for an arc that has failed since the previous step.
        """
        loads: defaultdict[Arc, float] = defaultdict(float)
        flows: list[BlobFlow | TransferFlow] = [*self._flows.values(), *self._transfers]
        for flow in flows:
            for subflow in flow.subflows:
                for arc in subflow.arcs if subflow.rate else ():
                    loads[arc] += subflow.rate * (now - since)
        shares = {}
        for arc, load in loads.items():
            frames = arc.link.sent_bytes(arc.side, now) - arc.sent_bytes
            room = max(0.0, self._capacities[arc] * (now - since) - frames)
            shares[arc] = min(1.0, room / load) if self.arcs.is_open(arc, since) else 0.0
        return shares

    def _deliver(self, flow: BlobFlow) -> None:
        """Copy the whole pieces that have arrived, and end the flow after the last one."""
        fetch = flow.fetch
        size = fetch.size or 0
        left_bytes = flow.left_bytes
        code = "partial"
        if flow.host.disk.hangs or not flow.source.blobs.verify(fetch.name):
            self._fall_back(flow)
            return
        # The extra byte absorbs the rounding of rates and times.
        while fetch.gaps and flow.credit_bytes + 1 >= min(CHUNK_BYTES_MAX, left_bytes):
            pieces = max(1, int(flow.credit_bytes + 1) // CHUNK_BYTES_MAX)
            low, high = fetch.gaps.take(pieces * CHUNK_BYTES_MAX)
            data = flow.source.blobs.piece(fetch.name, low, high - low)
            code = flow.host.blobs.write(fetch.name, low, data, size)
            if code not in ("partial", "stored"):
                self._end(flow, BlobRejected(fetch.name, code))
                return
            left_bytes -= high - low
            flow.credit_bytes -= high - low
            flow.pieces += ceil((high - low) / CHUNK_BYTES_MAX)
            fetch.received_bytes += high - low
            self.moved_bytes += high - low
            flow.report_sent(high - low, self._simulator.now)
        if code == "stored":
            now = self._simulator.now
            self._remove(flow)
            self._simulator.schedule(now + flow.tail_ns(now), self._report_stored, (flow,))
        elif not fetch.gaps:
            self._fall_back(flow)

    def _report_stored(self, flow: BlobFlow) -> None:
        """Tell a node that its blob is whole, unless it has since crashed or lost the blob."""
        size = flow.host.blobs.size(flow.fetch.name)
        if flow.is_alive and size is not None:
            self._simulator.post(flow.host, BlobStored(flow.fetch.name, size))

    # --- paths ----------------------------------------------------------------------------------

    def _route(self, flow: BlobFlow) -> bool:
        """Give a flow the paths that its pieces would take; return False if the best is down."""
        now = self._simulator.now
        best = self._subflow(flow, ())
        if best is None:
            return False
        flow.subflows = [best]
        flow.routed_until = now + PATHS_NS
        flow.blobs.review_budgets(flow.fetch, now)
        flow.arrival = _arrival_of(flow, now)
        if (flow.fetch.size or 0) >= MULTIPATH_BYTES_MIN:
            avoided = disjoint_paths(
                flow.host.running.router,
                flow.host.running.cluster,
                flow.source.id,
                flow.host.id,
                now,
            )
            flow.subflows += filter(None, (self._subflow(flow, avoid) for avoid in avoided[1:]))
        return True

    def _subflow(self, flow: BlobFlow, avoid: DeadLinks) -> Subflow | None:
        """Return the path that the source's router predicts, or None if a flow cannot take it."""
        now = self._simulator.now
        if flow.source.node is None:
            return None
        router = flow.source.node.router
        route = router.predict(flow.source.id, flow.host.id, now, CHUNK_BYTES_MAX, avoid)
        if route is None or route.wait_ns > RTT_MAX_NS:
            return None
        arcs = self.arcs.along(map(self._simulator.host_of, route.path), now)
        if not arcs or not all(self._is_up(arc, now) for arc in arcs):
            return None
        light_ns = 2 * sum(arc.light_ns for arc in arcs)
        sending_ns = ceil(sum(CHUNK_BYTES_MAX / arc.link_rate(now) for arc in arcs))
        rtt_ns = light_ns + sending_ns
        # On a slower path, pieces hold up control messages for long enough to expire leases.
        if rtt_ns > RTT_MAX_NS:
            return None
        return Subflow(arcs, rtt_ns, windows=self.arcs.fetch_windows(arcs))

    def _is_up(self, arc: Arc, at: Instant) -> bool:
        """Return whether an arc is open at `at`, and has no fault that only packets can show."""
        return self.arcs.is_open(arc, at) and not self.arcs.is_faulty(arc)


def _arrival_of(flow: BlobFlow, now: Instant) -> int | None:
    """Return a flow's order of arrival at its source, or None if it does not take turns there."""
    node = flow.source.running
    link = shared_link(
        node.router, node.cluster, flow.source.id, flow.host.id, flow.fetch.size or 0, now
    )
    if link is None or not isinstance(node.blobs, FlowBlobs):
        return None
    return node.blobs.arrival_of(flow.host.id, flow.fetch.name)


def _tiers(flows: Iterable[BlobFlow]) -> list[list[BlobFlow]]:
    """Group flows so that each group gets the capacity that the earlier groups leave unused.

    The first group has the best-ranked flow of each link, and all flows that take no turns.
    """
    tiers: defaultdict[int, list[BlobFlow]] = defaultdict(list)
    ahead: Counter[Arc] = Counter()
    for flow in sorted(flows, key=lambda flow: flow.rank):
        first = flow.subflows[0].arcs[0]
        tiers[0 if flow.arrival is None else ahead[first]].append(flow)
        ahead[first] += flow.arrival is not None
    return [tiers[place] for place in sorted(tiers)]
