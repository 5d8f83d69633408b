"""This node's view of every node's load: its latest beacon plus the work sent to it since.

`LoadTable` lists the candidate nodes for a kind of work, nearest first, and gives the reason why
any other node is not a candidate. `LoadReports` keeps the nodes' reports for it, and
`CandidateSearch` caches its assessments.
"""

from collections.abc import Callable, Collection, Hashable, Mapping, Sequence
from functools import cache, partial
from itertools import islice, takewhile

import numpy as np
from msgspec.structs import replace

from meshd.cluster.cluster import Cluster
from meshd.cluster.conditions import Role
from meshd.cluster.tolerances import PLACEMENT
from meshd.core.gpus import GPUS_RESERVED
from meshd.core.roster import Roster
from meshd.orbits.sunlight import ALWAYS_SUNLIT, LAST
from meshd.routing.router import Router
from meshd.scheduler.placement.candidate_search import CandidateSearch, SchedulerDelays
from meshd.scheduler.placement.candidates import (
    NEVER_NS,
    Candidate,
    CandidateTable,
    DelayBetween,
    Longs,
)
from meshd.scheduler.placement.constraints import advertised_by
from meshd.scheduler.placement.eligibility import offers_kind
from meshd.scheduler.placement.forecast import Booking, Forecast
from meshd.scheduler.placement.gaps import Gaps
from meshd.scheduler.placement.horizon import LoadHorizon
from meshd.scheduler.placement.load_beacon import FORECAST_GRID_NS, FORECAST_SPAN_NS
from meshd.scheduler.placement.load_reports import BEACON_AGE_MAX_NS, LoadReports
from meshd.scheduler.placement.queue_room import OWED_ROOM, QUEUE_MAX, REFILL_MIN, TURN_ROOM, ranked
from meshd.scheduler.placement.reported_load import KnownCondition, NodeLoad
from meshd.scheduler.placement.reputation import Reputation
from meshd.scheduler.placement.request import PlacementRequest
from meshd.scheduler.placement.shared_bookings import SharedBookings
from meshd.scheduler.placement.slots import STOP_NS
from meshd.scheduler.placement.speeds import NodeSpeeds
from protocols.bounds import SPEED_MIN
from protocols.gpus import gpus_in
from protocols.job import Bid
from protocols.record import Beacon, BookedRun, Condition
from protocols.types import SECOND, Duration, Instant, JobId, NodeId

SUSPENDED_NS = 60 * SECOND
"""Time after which an unresponsive node with a known idle load is offered work again.

Normally its next beacon or request for work ends the suspension, but it may never send either.
"""


class LoadTable:
    """Tracks the load of every node and lists the candidates for a shard.

    A node's load is its latest beacon, corrected by its recent bid and by the work sent to it
    since. Without a fresh beacon, the idle load from its presence or the roster is used, with the
    power that the node has forecast for now. The load of a node that is out of contact is what it
    last said, plus the shards that are booked on it.
    """

    def __init__(
        self, me: NodeId, router: Router, cluster: Cluster, own_kinds: tuple[str, ...] = ()
    ) -> None:
        self._me = me
        self._router = router
        self._cluster = cluster
        self._own_kinds = own_kinds
        """The kinds of work that this node runs for its own jobs, even if it accepts no others."""
        self._reports = LoadReports(cluster)
        self._horizon = LoadHorizon(me, router, cluster, self._reports)
        self._wide_asks: dict[NodeId, int] = {}
        """The id of the latest probe for wide shards that was sent to each node."""
        self._reserved_at: dict[NodeId, Instant] = {}
        """The time at which each node has last said that claims leave no GPUs for a shard."""
        self._suspended: dict[NodeId, Instant] = {}
        self.reputation = Reputation()
        self.speeds = NodeSpeeds()
        self.local_health = cluster.local_health
        self.gaps = Gaps(me, router, cluster)
        self._bookings: dict[NodeId, dict[Hashable, Booking]] = {}
        """The predicted times of the unfinished shards that this node has leased to each node."""
        self.shared = SharedBookings(me)
        self.queues: dict[NodeId, tuple[int, Instant]] = {}
        """The (queue length, issue time) in the latest beacon of each other node with a queue."""
        self.queues_begun = 0
        """A counter that increases whenever a node is added to `queues`."""
        self.measure_own: Callable[[Instant], Condition] | None = None
        """Returns this node's own condition, once the part that runs its shards exists."""

        self._search = CandidateSearch(
            router, cluster, self.reputation, self.assess, self._holds_until
        )

    # --- updates --------------------------------------------------------------------------------

    def load_roster(self, roster: Roster) -> None:
        """Adopt the idle loads that the roster lists, and discard all cached assessments."""
        self._reports.load_roster(roster)
        self._search.clear()

    def set_idle_beacon(self, author: NodeId, idle: Beacon | None, issued_at: Instant) -> None:
        """Record the idle load in a node's presence, which applies while it sends no beacons.

        None removes the idle load, unless the roster lists one for the node.
        """
        self._search.reassess(author)
        self._reports.set_idle(author, idle, issued_at)
        if idle is not None:
            self._lift_suspension(author, issued_at)

    def on_beacon(self, author: NodeId, beacon: Beacon, issued_at: Instant) -> None:
        """Record a node's load beacon."""
        self._search.reassess(author)
        self._reports.on_beacon(author, beacon, issued_at)
        self._lift_suspension(author, issued_at)
        if beacon.queued and author != self._me:
            self.queues_begun += author not in self.queues
            self.queues[author] = (beacon.queued, issued_at)
        else:
            self.queues.pop(author, None)

    def expire_queues(self, now: Instant) -> None:
        """Remove the entries of `queues` whose beacons are stale."""
        oldest = now - BEACON_AGE_MAX_NS
        self.queues = {node: queue for node, queue in self.queues.items() if queue[1] >= oldest}

    def on_wide_probe(self, node: NodeId, ask: int) -> None:
        """Disregard the times that a node bids up to probe `ask`, as they are for wide shards."""
        self._wide_asks[node] = ask

    def on_bid(self, node: NodeId, bid: Bid, now: Instant) -> None:
        """Record a node's `corrected` bid, which is more recent than its beacon."""
        if bid.code == GPUS_RESERVED:
            self.on_gpus_reserved(node, now)
        has_slot_times = bid.free_ns and bid.ask > self._wide_asks.get(node, -1)
        if has_slot_times and (node in self._reports.loads or self._reports.idle(node)):
            self._search.reassess(node)
            if (slowness := self.speeds.slowness(node, now)) != 1:  # `assess` corrects it again.
                free_ns = tuple(round(each / slowness) for each in bid.free_ns)
                bid = replace(bid, free_ns=free_ns, speed=bid.speed * slowness)
            self._reports.bids[node] = (now - self.trip_ns(node, now), bid)

    def on_gpus_reserved(self, node: NodeId, now: Instant) -> None:
        """Record that a node has declined work because programs have claimed its GPUs."""
        self._reserved_at[node] = now

    def on_sent(
        self,
        node: NodeId,
        shard: Hashable,
        estimate_ns: Duration,
        now: Instant,
        booking: Booking | None = None,
    ) -> None:
        """Add a shard to a node's load until a beacon includes it or the shard ends."""
        self._search.reassess(node)
        if booking is not None:
            self._bookings.setdefault(node, {})[shard] = booking
            waits_ns = max(booking.ready_at - now, booking.arrives_at - booking.ends_at)
            times = (booking.ends_at, (now + booking.ready_at) // 2)
            meets_gap = (self.gaps.meets_gap(node, now, at) for at in times)
            if booking.offer_at or (PLACEMENT.is_gap(waits_ns) and any(meets_gap)):
                self.shared.add(node, shard, booking)
        if node not in self._reports.loads and (idle := self._reports.idle(node)):
            self._reports.loads[node] = NodeLoad(*idle)
        if node in self._reports.loads:
            self._reports.loads[node].sent[shard] = (now + self.trip_ns(node, now), estimate_ns)

    def rebook(self, node: NodeId, shard: Hashable, booking: Booking) -> None:
        """Replace the predicted times of a booked shard."""
        self._bookings[node][shard] = booking
        self.shared.replace(node, shard, booking)

    def on_output_made(self, node: NodeId, shard: Hashable, now: Instant) -> None:
        """Take a finished shard out of the node's last reports. Call this before `on_ended`."""
        booking = self._bookings.get(node, {}).get(shard)
        if booking is not None and node in self._reports.loads:
            self._search.reassess(node)
            self._reports.loads[node].deduct(shard, booking.slots, now - self.trip_ns(node, now))
            self._reports.bids.pop(node, None)

    def on_ended(self, node: NodeId, shard: Hashable) -> None:
        """Stop adding a shard that has ended to the node's load."""
        self.shared.remove(node, shard)
        if self._bookings.get(node, {}).pop(shard, None) and not self._bookings[node]:
            del self._bookings[node]
        if node in self._reports.loads and shard in self._reports.loads[node].sent:
            del self._reports.loads[node].sent[shard]
            self._search.reassess(node)

    def suspend(self, node: NodeId, now: Instant) -> None:
        """Stop placing work on a node that did not answer, until it reports its load again."""
        self._search.reassess(node)
        self._suspended[node] = now

    def on_work_requested(self, node: NodeId, now: Instant) -> None:
        """End the suspension of a node that has since asked a holder for work.

        An idle node sends no beacon, and its presence may predate the suspension, so this request
        can be its only sign of life.
        """
        if node in self._suspended:
            self._search.reassess(node)
            self._lift_suspension(node, now - self.trip_ns(node, now))

    def _lift_suspension(self, node: NodeId, reported_at: Instant) -> None:
        if self._suspended.get(node, reported_at) < reported_at:
            del self._suspended[node]

    def penalize(self, node: NodeId, now: Instant) -> None:
        """Stop placing work on a node for a while because its result was outvoted in
        verification.
        """
        self._search.reassess(node)
        self.reputation.on_wrong(node, now)

    def on_ran(
        self,
        node: NodeId,
        sort: Hashable,
        claimed_ns: Duration,
        wall_ns: Duration,
        now: Instant,
        job: JobId | None = None,
    ) -> None:
        """Judge the speeds of nodes by a successful run, as `NodeSpeeds.on_finished` does."""
        took_ns = round(wall_ns * self.advertised_speed(node, now))
        for each in self.speeds.on_finished(sort, claimed_ns, node, took_ns, now, job):
            self._search.reassess(each)

    def on_overtaken(self, node: NodeId, ran_ns: Duration, took_ns: Duration, now: Instant) -> None:
        """Judge a node's speed by a backup copy that has won, as `NodeSpeeds` does."""
        self._search.reassess(node)
        self.speeds.on_overtaken(node, ran_ns, took_ns, now)

    def exclude(self, node: NodeId) -> None:
        """Discard everything known about a node's load, so that it gets no work."""
        self._wide_asks.pop(node, None)
        self._reserved_at.pop(node, None)
        self._bookings.pop(node, None)
        self.shared.forget(node)
        self.speeds.forget(node)
        self._search.reassess(node)
        self._reports.forget(node)
        self.queues.pop(node, None)

    # --- queries --------------------------------------------------------------------------------

    def view(self, now: Instant) -> dict[NodeId, tuple[Beacon, Instant]]:
        """Return each node's current load, or else its idle load, with the time it was issued."""
        return self._reports.view(now)

    def private_queues(self, count: int, now: Instant) -> list[tuple[NodeId, Duration, Duration]]:
        """Return the (node, queue wait, one-way delay) of queues at nodes that take no remote work.

        Such a node is never a candidate, but the shards of its own jobs may be stolen from it. Only
        the `count` nearest nodes are considered.
        """
        oldest = now - BEACON_AGE_MAX_NS
        private = {
            node: self._reports.loads[node].beacon.wait_ns
            for node, (_, issued_at) in self.queues.items()
            if issued_at >= oldest and not self._reports.loads[node].beacon.kinds
            if node not in self._cluster.directory.suspects
        }
        if not private:
            return []
        delays = self._router.delays_from(self._me, now)
        nearest = (node for node in delays.nearest()[: count + 1] if node in private)
        return [(node, private[node], delays.get(node)) for node in nearest]

    def condition_of(self, node: NodeId, now: Instant) -> KnownCondition:
        """Return this node's present condition, or the last that another node has announced."""
        if node == self._me and self.measure_own is not None:
            return KnownCondition(True, self.measure_own(now), 0)
        if node not in self._reports.conditions:
            return KnownCondition(node == self._me)
        condition, issued_at = self._reports.conditions[node]
        return KnownCondition(node == self._me, condition, max(0, now - issued_at))

    def idle_beacon(self, node: NodeId) -> Beacon | None:
        """Return the load assumed for a node while it sends no beacons, or None if unknown."""
        entry = self._reports.idle(node)
        return entry[0] if entry else None

    def forecast_end(self, now: Instant) -> Instant:
        """Return the time up to which this node may forecast its power instead of reporting it.

        It is the same for all nodes, so that their renewals share frames.
        """
        span_ns = FORECAST_SPAN_NS if self._router.gossip_hops is None else FORECAST_GRID_NS
        soonest = now + span_ns // 2
        return soonest - soonest % -span_ns

    def lacks_power(self, node: NodeId, now: Instant) -> bool:
        """Return whether a node has reported that its battery or heat lets no shard start now."""
        beacon, _ = self._reports.current(node, now)
        return beacon is not None and beacon.power is not None and beacon.power.begins_at > now

    def trip_ns(self, node: NodeId, now: Instant) -> Duration:
        """Return the one-way delay to a node, or 0 if no route is known."""
        if node == self._me:
            return 0
        trip_ns: Duration = self._router.delays_from(self._me, now).get(node, 0)
        return trip_ns

    def booked_on(self, node: NodeId) -> Mapping[Hashable, Booking]:
        """Return this node's unfinished shards on a node, in the order of their placement."""
        return self._bookings.get(node, {})

    def reported_at(self, node: NodeId, now: Instant) -> Instant:
        """Return when a node has measured the load that `beacon_of` gives."""
        return self._reports.current(node, now)[1]

    def beacon_of(self, node: NodeId, now: Instant) -> Beacon | None:
        """Return the best known load of a node, or None if it is unknown."""
        return self._reports.current(node, now)[0]

    def has_reserved_gpus(self, node: NodeId, now: Instant) -> bool:
        """Return whether a node has recently declined work because its GPUs are claimed."""
        return node in self._reserved_at and now - self._reserved_at[node] <= BEACON_AGE_MAX_NS

    def queued_for_gpus(self, node: NodeId, now: Instant) -> int:
        """Return the number of shards that seem to wait for a node's GPUs, as it has free slots.

        A beacon does not tell, because its wait is that of a shard without GPUs.
        """
        load = self.beacon_of(node, now)
        has_gpus = gpus_in(advertised_by(self._cluster, node)).gpus
        return load.queued if has_gpus and load and load.running < load.slots else 0

    def advertised_speed(self, node: NodeId, now: Instant) -> float:
        """Return the speed that a node has last reported, or 1 if it is unknown."""
        beacon, _ = self._reports.current(node, now)
        return 1.0 if beacon is None else beacon.speed

    def unslowed_ns(self, node: NodeId, wall_ns: Duration, now: Instant) -> Duration:
        """Normalize a run time measured on `node` to speed 1, using the node's current speed."""
        return round(wall_ns * self.advertised_speed(node, now) / self.speeds.slowness(node, now))

    def corrected(self, node: NodeId, bid: Bid, now: Instant) -> Bid:
        """Return a bid as its node would have made it if it knew its true speed."""
        slowness = self.speeds.slowness(node, now)
        if slowness == 1:
            return bid
        beacon = self.beacon_of(node, now)
        # A node with a battery may be waiting for the sun, which no speed brings forward.
        factor = max(1.0, slowness) if beacon and beacon.power else slowness
        free_ns = tuple(min(round(each * factor), NEVER_NS // 4) for each in bid.free_ns)
        return replace(bid, free_ns=free_ns, speed=max(SPEED_MIN, bid.speed / slowness))

    def delay_between(self, table: CandidateTable, now: Instant) -> DelayBetween:
        """Return a function that estimates the delay between pipeline stages on two candidates.

        The delay has four parts: the first stage reports to this node, this node notifies the next
        stage, that stage requests the output, and the output is transferred. Remote links are
        assumed to be as fast as this node's own.
        """
        nodes = table.nodes

        @cache
        def trips(row: int) -> Longs:
            delays = self._router.peek_delays_from(nodes[row], now)
            trip: Longs = np.array([delays.get(node, NEVER_NS // 4) for node in nodes], np.int64)
            return 2 * trip + int(table.to_ns[row]) + table.to_ns

        def between_ns(row: int, size_bytes: int) -> Longs:
            haul = np.rint(size_bytes * table.ns_a_byte).astype(np.int64)
            haul[row] = 0
            return trips(row) + haul

        return between_ns

    def forecast(
        self, request: PlacementRequest, candidates: Sequence[Candidate], now: Instant
    ) -> Forecast:
        """Return the forecast with which to place the requested shards among `candidates`."""
        priority = request.spec.priority
        away = (each.node for each in candidates if each.is_away)
        return Forecast(
            self._me,
            request.sink,
            self._router,
            now,
            priority,
            bookings={node: tuple(shards.values()) for node, shards in self._bookings.items()},
            slot_times={node: self._slot_times(node, now, priority) for node in away},
            others=partial(self.shared.runs_on, priority=priority, now=now),
            fillable={
                each.node: each.slots * each.speed
                for each in candidates
                if each.room < len(request.shards) or each.node in request.full_nodes
                if not each.is_away
            },
        )

    def _slot_times(self, node: NodeId, now: Instant, priority: int = 0) -> list[Duration]:
        """Return the time until each slot of a node that is out of contact is free, soonest first.

        This node's own shards end as predicted, as do those of at least `priority` that other
        coordinators have booked. If the node's last beacon counted other work too, no slot is free
        before that beacon said.
        """
        said = self._reports.last_said(node, now)
        assert said is not None
        beacon, issued_at = said
        booked: list[Booking | BookedRun] = [*self._bookings.get(node, {}).values()]
        booked += self.shared.runs_on(node, priority, now)
        own = sum(booking.ready_at <= issued_at for booking in booked)
        is_shared = beacon.running + beacon.queued > own
        first_at = max(now, issued_at + beacon.wait_ns if is_shared else now)
        slots = min(beacon.slots, QUEUE_MAX)
        widths = [run.slots if isinstance(run, Booking) else 1 for run in booked]
        taken = [
            run.ends_at for run, width in zip(booked, widths, strict=True) for _ in range(width)
        ]
        ends = sorted([*taken, *[first_at] * slots])
        return [at - now for at in ends[-slots:]]

    # --- candidates -----------------------------------------------------------------------------

    def candidates(
        self, kind: str, sink: NodeId, now: Instant, count: int | None = None
    ) -> list[Candidate]:
        """Return the reachable nodes that accept work of `kind`, nearest first.

        The delay from a node to the sink is taken to be the current delay from the sink to the
        node, since light time is symmetric.

        Args:
            count: Maximum number of candidates. By default it is `NEAREST_MAX`, or `FARTHER_MAX` if
                the nearest nodes are saturated or a link is congested.
        """
        self._search.set_delays(self._delays_for(kind, sink, now))
        nearest = list(islice(self._search.able(now), count or self._search.count(now)))
        return self._horizon.with_local_mean(nearest, self._bookings, now)

    def candidates_in_contact(self, kind: str, now: Instant, count: int) -> list[Candidate]:
        """Return up to `count` of the `candidates`, without assessing any that is behind a gap."""
        delays = self._delays_for(kind, self._me, now)
        self._search.set_delays(delays)
        near = takewhile(lambda node: not PLACEMENT.is_gap(delays.to[node]), self._search.nearest)
        return list(islice(self._search.able(now, near), count))

    def named_candidates(
        self, nodes: Collection[NodeId], kind: str, sink: NodeId, now: Instant
    ) -> list[Candidate]:
        """Return those of the `candidates` that are in `nodes`, without assessing any others."""
        self._search.set_delays(self._delays_for(kind, sink, now))
        return list(
            self._search.able(now, [node for node in self._search.nearest if node in nodes])
        )

    def with_room_for(
        self,
        request: PlacementRequest,
        candidates: list[Candidate],
        now: Instant,
        *,
        counts_fair_share: bool = True,
    ) -> list[Candidate]:
        """Return the candidates with the room and the wait that they have for a request.

        A node starts a shard before those of a lower priority, and hands them back to make room.

        Args:
            counts_fair_share: Whether to count the room that a full node may make for a user who
                has had little, which only an offer or a probe can confirm.
        """
        busy = self.queues.keys() | self._bookings.keys() | {self._me}
        return [
            self._with_room_for(request, each, now, counts_fair_share)
            if each.node in busy or each.wait_ns > STOP_NS
            else each
            for each in candidates
        ]

    def _with_room_for(
        self, request: PlacementRequest, node: Candidate, now: Instant, counts_fair_share: bool
    ) -> Candidate:
        if not node.wait_ns and node.room >= QUEUE_MAX:
            return node
        own = self._bookings.get(node.node, {})
        priorities = [booking.priority for booking in own.values()]
        beacon = None if node.is_away else self._reports.current(node.node, now)[0]
        is_owed = counts_fair_share and (request.is_owed or len(own) < OWED_ROOM)
        priority = request.spec.priority
        if request.is_turn:
            node = node._replace(room=node.room + TURN_ROOM)
        return ranked(node, beacon, priorities, priority, is_owed=is_owed)

    def has_room(self, node: NodeId, now: Instant) -> bool:
        """Return whether a node has room for enough shards to be worth a round of offers."""
        beacon, since = self._reports.current(node, now)
        if beacon is None:
            return False
        busy = beacon.running + beacon.queued + len(self._sent_since(since, node, now))
        return beacon.slots + QUEUE_MAX - busy >= REFILL_MIN

    def accepts(self, node: NodeId, kind: str, sink: NodeId, now: Instant) -> bool:
        """Return whether `node` may be given work of `kind` whose results go to `sink`."""
        return self.candidate(node, kind, sink, now) is not None

    def candidate(self, node: NodeId, kind: str, sink: NodeId, now: Instant) -> Candidate | None:
        """Return `node` as a candidate for work of `kind`, or None if it may not get that work."""
        found = self.assess(node, self._delays_for(kind, sink, now), now)
        if isinstance(found, str) or self._cluster.obstacle(node, Role.SHARD_HOLDER):
            return None
        return found

    def voters(
        self, nodes: Sequence[NodeId], kind: str, sink: NodeId, now: Instant
    ) -> list[Candidate]:
        """Return those of `nodes` that have room to run a verification copy of a shard.

        Reputation is ignored, because other nodes must confirm the result anyway.
        """
        delays = self._delays_for(kind, sink, now)
        suspects = self._cluster.directory.suspects
        found = (
            self.assess(node, delays, now, checked=True) for node in nodes if node not in suspects
        )
        return [each for each in found if isinstance(each, Candidate) and each.room > 0]

    def _delays_for(self, kind: str, sink: NodeId, now: Instant) -> SchedulerDelays:
        router = self._router
        return SchedulerDelays(
            kind, router.delays_from(self._me, now), router.delays_from(sink, now)
        )

    def assess(
        self, node: NodeId, delays: SchedulerDelays, now: Instant, *, checked: bool = False
    ) -> Candidate | str:
        """Return a node's `Candidate`, or a human-readable reason why it cannot be given work.

        This method has no side effects. Pass `checked=True` to ignore the node's reputation when
        other nodes will verify its result.
        """
        to_ns = delays.to.get(node)
        back_ns = delays.back.get(node)
        if to_ns is None or back_ns is None:
            return "out of reach"
        beacon, since = self._reports.current(node, now)
        is_away = PLACEMENT.is_gap(to_ns)
        if is_away:
            beacon, since = self._reports.last_said(node, now) or (None, 0)
        if beacon is None:
            return "it has not reported its load recently"
        if reason := self._refusal(node, beacon, delays.kind, now, checked=checked):
            return reason
        busy = beacon.running + beacon.queued
        wait_ns = beacon.wait_ns
        if is_away:
            busy = len(self._bookings.get(node, ()))
            wait_ns = self._slot_times(node, now)[0]
        elif sent := self._sent_since(since, node, now):
            busy += len(sent)
            if busy >= beacon.slots:
                wait_ns += min(int(sum(sent) / beacon.speed) // beacon.slots, NEVER_NS // 4)
        slowness = self.speeds.slowness(node, now)
        if slowness != 1 and not is_away:
            wait_ns = min(round(wait_ns * slowness), NEVER_NS // 4)
        power = beacon.power
        light = ALWAYS_SUNLIT
        if power is not None:
            wait_ns = max(wait_ns, power.begins_at - now)
            site = self._cluster.directory.site(node)
            light = self._cluster.geometry.sunlight(site).profile_at(now)
        return Candidate(
            node=node,
            slots=beacon.slots,
            wait_ns=wait_ns,
            speed=max(beacon.speed / slowness, SPEED_MIN),
            to_ns=to_ns,
            back_ns=back_ns,
            room=beacon.slots + QUEUE_MAX - busy,
            free=max(1, beacon.slots - busy),
            power=power,
            light=light,
        )

    def _refusal(
        self, node: NodeId, beacon: Beacon, kind: str, now: Instant, *, checked: bool
    ) -> str:
        """Return why a node with this load gets no work of `kind`, or "" if it may."""
        if obstacle := self._cluster.directory.announced_obstacle(node, Role.SHARD_HOLDER):
            return obstacle.sentence
        if not offers_kind(beacon, kind, is_own=node == self._me and kind in self._own_kinds):
            return f"it does not run work of kind {kind!r}" if beacon.slots else "it takes no work"
        if not checked and not self.reputation.trusts(node, now):
            return "its results were recently outvoted"
        if self._is_suspended(node, now):
            return "it did not answer, and has not reported its load since"
        return ""

    # --- one node -------------------------------------------------------------------------------

    def _holds_until(self, candidate: Candidate | str, now: Instant) -> Instant:
        """Return when an assessment expires if no message arrives; `now` if it cannot be cached."""
        if isinstance(candidate, str):
            return LAST  # new delay tables also invalidate it
        if candidate.is_away or (candidate.power is not None and candidate.power.begins_at > now):
            return now
        node = candidate.node
        ends = self._reports.expiries(node)
        if node in self._suspended:
            ends.append(self._suspended[node] + SUSPENDED_NS)
        return min(end for end in ends if end >= now)

    def _is_suspended(self, node: NodeId, now: Instant) -> bool:
        since = self._suspended.get(node)
        if since is None:
            return False
        return self._reports.idle(node) is None or now - since < SUSPENDED_NS

    def _sent_since(self, since: Instant, node: NodeId, now: Instant) -> list[Duration]:
        """Return the estimated run times of the shards that reached `node` after `since`.

        A shard is listed once for each slot that it occupies.

        If the node has a known idle load it may never send another beacon, so these shards stop
        counting after `BEACON_AGE_MAX_NS`. Beyond the horizon, they count until they end.
        """
        load = self._reports.loads.get(node)
        if load is None or not load.sent:
            return []
        would_report = self._reports.idle(node) and not self._horizon.is_beyond(node, now)
        lasts_ns = BEACON_AGE_MAX_NS if would_report else now
        booked = self._bookings.get(node, {})
        return [
            estimate
            for shard, (at, estimate) in load.sent.items()
            if at > since and now - at <= lasts_ns
            for _ in range(booked[shard].slots if shard in booked else 1)
        ]
