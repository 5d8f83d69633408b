"""Predicts the life of a shard as a chain of earliest arrivals in the contact plan.

The offer and the inputs go up, the shard queues and runs, and its result comes down from the time
at which it exists. Each link of that chain may have to wait for a pass.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from meshd.cluster.tolerances import PLACEMENT
from meshd.routing.route_rates import measured_byte_ns
from meshd.routing.router import Prediction, Router
from meshd.scheduler.placement.gaps import REUSE_NS, Gaps
from meshd.scheduler.placement.request import Lot
from protocols.bounds import PUSHED_BYTES_MAX
from protocols.record import BookedRun
from protocols.types import HOUR, MINUTE, Cid, Duration, Instant, NodeId

ASSUMED_NS_A_BYTE = 8.0
"""Time in which a byte is taken to cross links without a known rate, which is 1 Gbit/s."""

TRANSFERS_MAX = 8
"""Number of a shard's largest transfers from other nodes that are followed through the contacts."""

UNPLANNED_NS = 24 * HOUR
"""Wait that is assumed after the end of the contact plan, if the plan has no further contact."""


class Booking(NamedTuple):
    """The predicted times of one shard on its node, and the bytes for which it needs a contact."""

    ready_at: Instant
    """Time at which the node has the offer and all inputs."""
    ends_at: Instant
    arrives_at: Instant
    """Time at which the result is at the sink."""
    input_bytes: int = 0
    output_bytes: int = 0
    priority: int = 5
    offer_at: Instant = 0
    """Time before which the offer must not be sent, or 0 if it may be sent at once."""
    brought: tuple[Cid, ...] = ()
    """The large blobs that the node has to fetch for the shard."""
    slots: int = 1
    """Number of the node's slots that the shard occupies."""
    gpu_share: float = 0.0
    """The shard's share of the node's GPUs, from 0 to 1."""
    has_other_sources: bool = False
    """Whether `ready_at` may depend on blobs from other nodes than the coordinator."""


class Transfer(NamedTuple):
    """The bytes that a shard's node fetches from one other node."""

    source: NodeId
    size_bytes: int
    available_at: Instant
    """Time from which the source has the bytes itself."""


@dataclass(slots=True)
class Forecast:
    """The predictions for one placement request, which are computed on demand and then kept."""

    me: NodeId
    sink: NodeId
    router: Router
    now: Instant
    priority: int = 5
    bookings: Mapping[NodeId, Sequence[Booking]] = field(default_factory=dict)
    """The undelivered shards that this node has leased to each node."""
    slot_times: Mapping[NodeId, Sequence[Duration]] = field(default_factory=dict)
    """The time until each slot is free, in ascending order, for every node out of contact."""
    others: Callable[[NodeId], Sequence[BookedRun]] = lambda node: ()
    """Returns the shards of other coordinators that go first on a node."""
    fillable: Mapping[NodeId, float] = field(default_factory=dict)
    """The summed speed of the slots of each node in contact whose queue this request can fill."""
    backlog_ns: Duration = 0
    """The run time of all shards of the job that have no node yet."""
    deadline: Instant | None = None
    gaps: Gaps | None = None
    """The node's own predictions, which spare the searches for short shards. Queries give None."""
    _is_near: dict[NodeId, bool] = field(default_factory=dict)
    _routes: dict[tuple[NodeId, NodeId], Prediction] = field(default_factory=dict)
    _arrivals: dict[tuple[NodeId, NodeId, Instant, int], Instant] = field(default_factory=dict)

    def is_connected(self, node: NodeId, for_ns: Duration) -> bool:
        """Return whether it is known without a search that a node and the sink stay in contact."""
        if self.gaps is None or for_ns > REUSE_NS:
            return False
        for each in (node, self.sink):
            if each not in self._is_near:
                self._is_near[each] = self.gaps.latest_arrival(each, self.now) is None
        return self._is_near[node] and self._is_near[self.sink]

    def depends_on_rates(self, lot: Lot) -> bool:
        """Return whether a lot has large data, which a thin standing link could hold up."""
        is_large = max(lot.size_bytes, lot.delivered_bytes) > PUSHED_BYTES_MAX
        return is_large and bool(self.router.thin_links)

    def ready_at(
        self,
        node: NodeId,
        sent_bytes: int,
        transfers: Sequence[Transfer],
        booked: Sequence[Booking],
        at: Instant,
        backlog_ns: Duration = 0,
    ) -> Instant:
        """Return when a node has all that it needs to run a shard that is offered at `at`.

        Args:
            sent_bytes: The bytes that the node fetches from this one.
            transfers: The node's fetches from other nodes, largest first.
            booked: The node's other shards. The inputs of those of at least this priority go first.
            backlog_ns: The time that the links to the node need for transfers that are under way.
        """
        offered_at = ready_at = self.arrival(self.me, node, at)
        if sent_bytes > PUSHED_BYTES_MAX:
            turn_at, ahead_bytes = self._uplink(node, booked, max(offered_at, at + backlog_ns))
            ready_at = self._fetched_at(node, self.me, turn_at, sent_bytes + ahead_bytes)
        for source, size_bytes, available_at in transfers[:TRANSFERS_MAX]:
            asked_at = max(offered_at, available_at)
            fetched_at = self._fetched_at(node, source, asked_at, size_bytes)
            if fetched_at == self._fetched_at(node, source, asked_at, 0):
                fetched_at += round(size_bytes * ASSUMED_NS_A_BYTE)
            ready_at = max(ready_at, fetched_at)
        return ready_at

    def _uplink(self, node: NodeId, booked: Sequence[Booking], at: Instant) -> tuple[Instant, int]:
        """Return when other coordinators' inputs have gone up, and the own bytes that follow."""
        turn_at = max([at, *(run.ready_at for run in self.others(node))])
        ahead = (b for b in booked if b.ready_at > turn_at and b.priority >= self.priority)
        return turn_at, sum(booking.input_bytes for booking in ahead)

    def offer_at(self, node: NodeId, booked: Sequence[Booking], ready_at: Instant) -> Instant:
        """Return when to offer a shard whose inputs have their turn in a later pass, or else 0.

        A node fetches inputs as their offers arrive, so an earlier offer would let them overtake
        those that the next pass was promised to.
        """
        offered_at = self.arrival(self.me, node, self.now)
        is_late = PLACEMENT.is_gap(ready_at - offered_at)
        if not is_late or not self._has_gap(node, offered_at, ready_at):
            return 0
        turn_at, ahead_bytes = self._uplink(node, booked, offered_at)
        if ahead_bytes:
            turn_at = self._fetched_at(node, self.me, turn_at, ahead_bytes)
        return turn_at - PLACEMENT.limit_ns if PLACEMENT.is_gap(turn_at - offered_at) else 0

    def _has_gap(self, node: NodeId, begin: Instant, end: Instant) -> bool:
        """Return whether a node is out of contact at any of a few times between two instants."""
        times = (begin + (end - begin) * quarter // 4 for quarter in (1, 2, 3))
        return any(PLACEMENT.is_gap(self.arrival(self.me, node, at) - at) for at in times)

    def arrives_at(
        self, node: NodeId, lot: Lot, booked: Sequence[Booking], ends_at: Instant
    ) -> Instant:
        """Return when the sink has the result of a shard that ends on a node at `ends_at`.

        An output that stays on its node counts as a result of no size. Its report must still come
        down, so a node that will have no contact gets no shard that others wait for.
        """
        reported_at = self.arrival(node, self.me, ends_at)
        announced_at = self.arrival(self.me, self.sink, reported_at)
        if lot.delivered_bytes <= PUSHED_BYTES_MAX:
            return max(announced_at, self.arrival(node, self.sink, ends_at))
        waiting = (b for b in booked if b.ends_at <= ends_at and b.arrives_at > announced_at)
        ahead_bytes = sum(b.output_bytes for b in waiting if b.priority >= self.priority)
        if self.sink == self.me:  # Its fetches include the results of other coordinators' jobs.
            awaited_bytes = self.router.link_load.awaited_bytes(node, self.priority, announced_at)
            ahead_bytes = max(ahead_bytes, awaited_bytes)
        return self._fetched_at(self.sink, node, announced_at, lot.delivered_bytes + ahead_bytes)

    def safe_arrival(
        self, node: NodeId, lot: Lot, booked: Sequence[Booking], booking: Booking
    ) -> Instant:
        """Return a booking's arrival, or a later one if an overrun would make it miss its pass.

        The overrun itself is not counted, because it would delay the result on any node.
        """
        overrun_ns = round(lot.overrun * (booking.ends_at - booking.ready_at))
        late_at = booking.ends_at + overrun_ns
        if self.arrival(node, self.sink, booking.ends_at) >= late_at:
            return booking.arrives_at
        return max(booking.arrives_at, self.arrives_at(node, lot, booked, late_at) - overrun_ns)

    def _fetched_at(self, node: NodeId, source: NodeId, at: Instant, size_bytes: int) -> Instant:
        """Return when a node has a blob that it requests from `source` at `at`."""
        return self.arrival(source, node, self.arrival(node, source, at), size_bytes)

    def arrival(self, source: NodeId, target: NodeId, at: Instant, size_bytes: int = 0) -> Instant:
        """Return the earliest arrival of a message, or of the last of `size_bytes` bytes."""
        if source == target:
            return at
        key = (source, target, at, size_bytes)
        if key not in self._arrivals:
            if size_bytes:
                found = self.router.transfer_arrival(source, target, at, size_bytes)
                if found and self.router.thin_links and (route := self.route(source, target, at)):
                    sending_ns = round(size_bytes * measured_byte_ns(self.router, route))
                    found = max(found, route.arrive + sending_ns)
            else:
                found = route.arrive if (route := self.route(source, target, at)) else None
            self._arrivals[key] = found or self._unplanned_arrival(source, target, at)
        return self._arrivals[key]

    def route(self, source: NodeId, target: NodeId, at: Instant) -> Prediction | None:
        """Return the path of a message. One search serves all that wait for the same contact."""
        route = self._routes.get((source, target))
        if route is None or not route.at <= at <= route.hops[0].depart:
            route = self.router.predict(source, target, at)
        if route is not None and route.hops:
            self._routes[source, target] = route
        return route

    def _unplanned_arrival(self, source: NodeId, target: NodeId, at: Instant) -> Instant:
        """Guess the arrival where the plan has none. Nodes in contact at its end remain so."""
        end = self.router.plan_end
        if end is None:
            return at
        last_at = max(self.now, end - MINUTE)
        route = self.route(source, target, last_at)
        if route is not None and not PLACEMENT.is_gap(route.arrive - last_at):
            return max(at, end)
        return max(at, end) + UNPLANNED_NS
