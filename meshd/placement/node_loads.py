"""What every node can take on: the newest beacon of each, and the work sent there since.

`LoadTable` answers which nodes are candidates for some work, the nearest first, and why others are
none. It is asked for each placement, so what it finds out of a node is kept until something
changes.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import cache
from itertools import islice
from typing import NamedTuple, TypeAlias

import numpy as np

from meshd.contacts.plan import ContactPlan
from meshd.core.roster import EMPTY_ROSTER, Roster
from meshd.placement.candidates import (
    CROWDED_NS,
    NEVER_NS,
    Candidate,
    CandidateTable,
    DelayBetween,
    Longs,
    utilization,
)
from meshd.placement.reputation import Reputation
from meshd.placement.sunlight import sunlight_at_node
from meshd.power.sunlight import ALWAYS_SUNLIT, LAST
from meshd.routing.route_cache import NOWHERE, Delays
from meshd.routing.router import Router
from protocols.bounds import BID_SLOTS_MAX
from protocols.job import Bid
from protocols.record import Beacon
from protocols.types import SECOND, Duration, Instant, NodeId

QUEUE_MAX = 64
"""Shards a node takes on beyond its slots."""

NEAREST_MAX = 168
"""Candidates for one shard: those within some eight hops of a grid. Farther work costs more links
than it gains time."""

FARTHER_MAX = 3 * NEAREST_MAX
"""As many where those are full, and others are not."""

FULL = 0.9
LESS = 0.1
"""So much of their slots is in use; and so much less of those that are farther away."""

BEACON_AGE_MAX_NS = 25 * SECOND
"""Two and a half beacons missed: such a node gets no new work; or, where its presence or a roster
has its idle load, it is taken to be idle."""

BID_AGE_MAX_NS = 2 * SECOND
"""A bid counts until a later beacon comes, and no longer than it takes one to come: slots held for
others are never published."""

SUSPENDED_NS = 60 * SECOND
"""A node whose idle load is known may have no reason to beacon: in the end it is tried again."""

Assessment: TypeAlias = tuple[Candidate | str, Instant]
"""A candidate, or the reason why a node is none, and until when that holds by itself."""

NOT_ASSESSED: Assessment = ("", 0)


@dataclass(slots=True)
class NodeLoad:
    beacon: Beacon
    issued_at: Instant
    sent: dict[Hashable, tuple[Instant, Duration]] = field(default_factory=dict)
    """When each shard that this node has sent arrives there, and its estimate: those that came
    after the beacon was issued, and have not ended.
    """


class SchedulerDelays(NamedTuple):
    """A kind of work, and the delays from the scheduler to all nodes, and from the sink."""

    kind: str
    to: Delays
    back: Delays

    def same(self, other: SchedulerDelays) -> bool:
        """Whether these are the very tables of the other: a router makes new ones each second."""
        return self.kind == other.kind and self.to is other.to and self.back is other.back


class LoadTable:
    """The newest beacon of every node, or else the idle load of its presence or the roster."""

    def __init__(self, me: NodeId, router: Router, own_kinds: tuple[str, ...] = ()) -> None:
        self._me = me
        self._router = router
        self._own_kinds = own_kinds
        """What this node runs for itself, even where it takes no work from others."""
        self._roster = EMPTY_ROSTER
        self._idle: dict[NodeId, tuple[Beacon, Instant]] = {}
        """The load of nodes while they send no beacon, and when that was published."""
        self._loads: dict[NodeId, NodeLoad] = {}
        self._bids: dict[NodeId, tuple[Instant, Bid]] = {}
        """The last bid of each node, and when it was made."""
        self._suspended: dict[NodeId, Instant] = {}
        self.reputation = Reputation()

        self._delays = SchedulerDelays("", NOWHERE, NOWHERE)
        """Those last asked for. What follows was made with them."""
        self._nearest: list[NodeId] = []
        self._assessed: dict[NodeId, Assessment] = {}
        self._assessed_before: dict[NodeId, Assessment] = {}
        """The same with the delays of the second before."""
        self._plan: ContactPlan | None = None
        self._looks_farther = (0, False)
        """Whether nodes farther away have less to do, and when that was looked at."""

    # --- what happens ---------------------------------------------------------------------------

    def load_roster(self, roster: Roster) -> None:
        self._roster = roster
        self._idle |= roster.beacons
        self._assessed = {}
        self._assessed_before = {}

    def set_idle_beacon(self, author: NodeId, idle: Beacon | None, issued_at: Instant) -> None:
        """A presence has its author's load for as long as that sends no beacon."""
        self._reassess(author)
        if idle is not None:
            self._idle[author] = (idle, issued_at)
        elif author not in self._roster.beacons:
            self._idle.pop(author, None)

    def on_beacon(self, author: NodeId, beacon: Beacon, issued_at: Instant) -> None:
        self._reassess(author)
        load = self._loads.get(author)
        sent = load.sent.items() if load else ()
        later = {shard: entry for shard, entry in sent if entry[0] > issued_at}
        self._loads[author] = NodeLoad(beacon, issued_at, later)
        if self._suspended.get(author, issued_at) < issued_at:
            del self._suspended[author]

    def on_bid(self, node: NodeId, bid: Bid, now: Instant) -> None:
        if bid.free_ns and (node in self._loads or node in self._idle):
            self._reassess(node)
            self._bids[node] = (now - self.trip_ns(node, now), bid)

    def on_sent(self, node: NodeId, shard: Hashable, estimate_ns: Duration, now: Instant) -> None:
        """Count work sent to a node until its beacons do, or the work has ended."""
        self._reassess(node)
        if node not in self._loads and node in self._idle:
            self._loads[node] = NodeLoad(*self._idle[node])
        if node in self._loads:
            self._loads[node].sent[shard] = (now + self.trip_ns(node, now), estimate_ns)

    def on_ended(self, node: NodeId, shard: Hashable) -> None:
        if node in self._loads and shard in self._loads[node].sent:
            del self._loads[node].sent[shard]
            self._reassess(node)

    def suspend(self, node: NodeId, now: Instant) -> None:
        """Give this node nothing until it beacons again: it did not answer."""
        self._reassess(node)
        self._suspended[node] = now

    def penalize(self, node: NodeId, now: Instant) -> None:
        """Give this node nothing for a while: its result was outvoted."""
        self._reassess(node)
        self.reputation.on_wrong(node, now)

    def exclude(self, node: NodeId) -> None:
        """Give this node nothing: what it published of its load is void."""
        self._bids.pop(node, None)
        self._reassess(node)
        self._loads.pop(node, None)
        self._idle.pop(node, None)

    # --- what is known --------------------------------------------------------------------------

    def view(self, now: Instant) -> dict[NodeId, tuple[Beacon, Instant]]:
        """Beacons young enough to place work by, or idle ones, with their instants of issue."""
        idle = self._idle
        young = {
            node: (load.beacon, load.issued_at)
            for node, load in self._loads.items()
            if now - load.issued_at <= BEACON_AGE_MAX_NS
        }
        return {node: young.get(node) or idle[node] for node in sorted({**idle, **young})}

    def idle_beacon(self, node: NodeId) -> Beacon | None:
        """The load of a node while it sends no beacon."""
        entry = self._idle.get(node)
        return entry[0] if entry else None

    def trip_ns(self, node: NodeId, now: Instant) -> Duration:
        """One way to a node; 0 where no way is known."""
        trip_ns: Duration = self._router.delays_from(self._me, now).get(node, 0)
        return trip_ns

    def unslowed_ns(self, node: NodeId, wall_ns: Duration, now: Instant) -> Duration:
        """What a run that took so long at a node, as fast as that is now, takes at speed 1."""
        beacon, _ = self._current(node, now)
        return wall_ns if beacon is None else round(wall_ns * beacon.speed)

    def delay_between(self, table: CandidateTable, now: Instant) -> DelayBetween:
        """From the end of a part of a pipeline to its output at the next: the report to here and on
        to that node, then the output asked for and sent. Links beyond our own are taken to be as
        fast.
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

    # --- candidates -----------------------------------------------------------------------------

    def candidates(
        self, kind: str, sink: NodeId, now: Instant, count: int | None = None
    ) -> list[Candidate]:
        """The nearest nodes that offer this kind of work and that routes reach: so many, or as many
        as are worth a look.

        The way back is taken as the way from the sink now: light takes either way equally long.
        """
        self._set_delays(self._delays_for(kind, sink, now))
        return list(islice(self._able(now), count or self._count(now)))

    def accepts(self, node: NodeId, kind: str, sink: NodeId, now: Instant) -> bool:
        """Whether a node may be given such work."""
        return self.candidate(node, kind, sink, now) is not None

    def candidate(self, node: NodeId, kind: str, sink: NodeId, now: Instant) -> Candidate | None:
        found = self.assess(node, self._delays_for(kind, sink, now), now)
        return None if isinstance(found, str) or node in self._router.suspects else found

    def voters(
        self, nodes: Sequence[NodeId], kind: str, sink: NodeId, now: Instant
    ) -> list[Candidate]:
        """Those of these nodes that have room for a copy of a shard, whatever their reputation."""
        delays = self._delays_for(kind, sink, now)
        suspects = self._router.suspects
        found = (
            self.assess(node, delays, now, checked=True) for node in nodes if node not in suspects
        )
        return [each for each in found if isinstance(each, Candidate) and each.room > 0]

    def _delays_for(self, kind: str, sink: NodeId, now: Instant) -> SchedulerDelays:
        router = self._router
        return SchedulerDelays(
            kind, router.delays_from(self._me, now), router.delays_from(sink, now)
        )

    def _set_delays(self, delays: SchedulerDelays) -> None:
        """Go by these tables. What lasts is taken over from those of the second before."""
        if delays.to is not self._delays.to:
            self._nearest = delays.to.nearest()
        if not delays.same(self._delays):
            is_same_kind = delays.kind == self._delays.kind
            if not is_same_kind:
                self._looks_farther = (0, False)
            lasts = is_same_kind and self._router.plan is self._plan
            self._delays, self._plan = delays, self._router.plan
            self._assessed, self._assessed_before = {}, self._assessed if lasts else {}

    def _able(self, now: Instant) -> Iterator[Candidate]:
        """Candidates, the nearest first."""
        assessed = self._assessed
        suspects = self._router.suspects
        trusts = self.reputation.trusts
        for node in self._nearest:
            candidate, until = assessed.get(node, NOT_ASSESSED)
            if now >= until:
                candidate = self._assess(node, now)
            if isinstance(candidate, Candidate) and node not in suspects and trusts(node, now):
                yield candidate

    def _assess(self, node: NodeId, now: Instant) -> Candidate | str:
        """Assess a node, and keep that. Mostly nothing has changed but the delays."""
        delays = self._delays
        candidate, until = self._assessed_before.get(node, NOT_ASSESSED)
        to_ns = delays.to.get(node)
        back_ns = to_ns if delays.back is delays.to else delays.back.get(node)
        if now >= until or isinstance(candidate, str) or to_ns is None or back_ns is None:
            candidate = self.assess(node, delays, now)
            until = self._holds_until(candidate, now)
        else:
            candidate = Candidate(*candidate[:4], to_ns, back_ns, *candidate[6:])
        self._assessed[node] = (candidate, until)
        return candidate

    def assess(
        self, node: NodeId, delays: SchedulerDelays, now: Instant, *, checked: bool = False
    ) -> Candidate | str:
        """A node as a candidate, or the reason why it is none. It changes nothing.

        `checked`: other nodes must confirm its result, so its reputation does not count.
        """
        to_ns = delays.to.get(node)
        back_ns = delays.back.get(node)
        if to_ns is None or back_ns is None:
            return "out of reach"
        beacon, since = self._current(node, now)
        if beacon is None:
            return "silent: it has not said lately what it can take on"
        if beacon.slots == 0:
            return "it takes no work"
        if delays.kind not in (self._own_kinds if node == self._me else beacon.kinds):
            return f"it does not run work of kind {delays.kind!r}"
        if not checked and not self.reputation.trusts(node, now):
            return "it has put out other results than others did"
        if self._is_suspended(node, now):
            return "it did not answer, and has not been heard of since"
        busy = beacon.running + beacon.queued
        wait_ns = beacon.wait_ns
        if sent := self._sent_since(since, node, now):
            busy += len(sent)
            if busy >= beacon.slots:
                wait_ns += sum(sent) // beacon.slots
        power = beacon.power
        light = ALWAYS_SUNLIT
        if power is not None:
            wait_ns = max(wait_ns, power.begins_at - now)
            light = sunlight_at_node(self._router, node) or ALWAYS_SUNLIT
        return Candidate(
            node=node,
            slots=beacon.slots,
            wait_ns=wait_ns,
            speed=max(beacon.speed, 1e-3),
            to_ns=to_ns,
            back_ns=back_ns,
            room=beacon.slots + QUEUE_MAX - busy,
            free=max(1, beacon.slots - busy),
            power=power,
            light=light,
        )

    def _count(self, now: Instant) -> int:
        """How many of the nearest candidates are worth a look. Where a link is crowded, farther
        ones are behind other links; and around a node where much work comes in all are busy, while
        those behind them are not.
        """
        if self._router.link_load.longest_ns(now) > CROWDED_NS:
            return FARTHER_MAX
        if now - self._looks_farther[0] >= SECOND:
            is_worth_it = False
            if (busy := _utilization(list(islice(self._able(now), NEAREST_MAX)))) > FULL:
                far = list(islice(self._able(now), NEAREST_MAX, FARTHER_MAX))
                is_worth_it = bool(far) and _utilization(far) < busy - LESS
            self._looks_farther = (now, is_worth_it)
        return FARTHER_MAX if self._looks_farther[1] else NEAREST_MAX

    # --- one node -------------------------------------------------------------------------------

    def _reassess(self, node: NodeId) -> None:
        """Its load has changed, or may have."""
        self._assessed.pop(node, None)
        self._assessed_before.pop(node, None)

    def _holds_until(self, candidate: Candidate | str, now: Instant) -> Instant:
        """When an assessment may change although no message comes; at once if it always may."""
        if isinstance(candidate, str):
            return LAST  # or until the tables change
        if candidate.power is not None and candidate.power.begins_at > now:
            return now
        node = candidate.node
        ends = [LAST]
        if load := self._loads.get(node):
            instants = (load.issued_at, *(at for at, _ in load.sent.values()))
            ends += [at + BEACON_AGE_MAX_NS for at in instants]
        if node in self._bids:
            ends.append(self._bids[node][0] + BID_AGE_MAX_NS)
        if node in self._suspended:
            ends.append(self._suspended[node] + SUSPENDED_NS)
        return min(end for end in ends if end >= now)

    def _current(self, node: NodeId, now: Instant) -> tuple[Beacon | None, Instant]:
        """The newest load that a node has published, if young enough to place work by, or its idle
        load; with its instant of issue.
        """
        load = self._loads.get(node)
        entry = self._bids.get(node)
        beacon = self.idle_beacon(node)
        since = 0
        if load is not None and now - load.issued_at <= BEACON_AGE_MAX_NS:
            beacon = load.beacon
            since = load.issued_at
        if beacon is None or entry is None or entry[0] <= max(since, now - BID_AGE_MAX_NS):
            return beacon, since
        made_at, bid = entry
        return _with_bid(beacon, bid), made_at

    def _is_suspended(self, node: NodeId, now: Instant) -> bool:
        since = self._suspended.get(node)
        if since is None:
            return False
        return node not in self._idle or now - since < SUSPENDED_NS

    def _sent_since(self, since: Instant, node: NodeId, now: Instant) -> list[Duration]:
        """Estimates of the work that came there later than its load was published. Where the idle
        load is known, that may never be followed by a beacon.
        """
        load = self._loads.get(node)
        if load is None or not load.sent:
            return []
        lasts_ns = BEACON_AGE_MAX_NS if node in self._idle else now
        sent = load.sent.values()
        return [estimate for at, estimate in sent if at > since and now - at <= lasts_ns]


def _utilization(candidates: Sequence[Candidate]) -> float:
    idle = sum(c.slots if c.free is None else c.free for c in candidates if not c.wait_ns)
    return utilization(sum(c.slots for c in candidates), idle)


def _with_bid(beacon: Beacon, bid: Bid) -> Beacon:
    """A beacon with what its author has bid since."""
    idle = bid.free_ns.count(0)
    running = beacon.slots - idle
    if idle == BID_SLOTS_MAX:  # there may be more
        running = min(beacon.running, running)
    return Beacon(
        slots=beacon.slots,
        running=running,
        queued=0 if idle else beacon.queued,
        wait_ns=bid.free_ns[0],
        speed=bid.speed,
        kinds=beacon.kinds,
        power=beacon.power,
    )
