"""Auctions that probe nodes for their start times and assign each shard to the best bidder.

Load beacons are seconds old, so a slot that was reported free may be taken by the time an offer
arrives. An auction therefore probes some of the best candidates, much like Sparrow's batch
sampling. The sample is random so that coordinators with the same information do not all pick the
same node. Each probed node reserves a slot briefly and bids the exact times at which its slots are
free. If probing would cost more time than it saves, shards are placed from beacons alone.

`Auctioneer` runs all auctions of one coordinator, and `Auction` holds the state of one. A lot is
the work of one shard, and a row is a node's index in the `CandidateTable`.
"""

import heapq
import math
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from random import Random
from typing import Any, TypeAlias

import numpy as np

from meshd.base.waits import REAL_TIME, Pace
from meshd.scheduler.placement.across_passes import AcrossPasses, away_slots, schedule_of
from meshd.scheduler.placement.candidates import CROWDED_NS, NEVER_NS, CandidateTable, Longs
from meshd.scheduler.placement.earliest_finish import (
    EarliestFinish,
    PlacementRound,
    from_beacons,
    place_pipelines,
)
from meshd.scheduler.placement.forecast import Booking
from meshd.scheduler.placement.request import Lot
from protocols.bounds import WORK_NS_MAX
from protocols.job import Bid, Probe
from protocols.jobspec import Kind
from protocols.types import MILLISECOND, SECOND, Duration, Instant, NodeId

PROBES_PER_SHARD = 4
"""Number of nodes that an auction probes for each shard that it places."""

PROBES_PER_SHORT_SHARD = 2
"""Number of nodes probed for each shard if all shards are shorter than `SHORT_NS`."""

PROBES_PER_GPU_SHARD = 24
"""Number of nodes probed for each shard that needs GPUs, whose use no beacon shows.

If each node's GPUs are busy for 80% of the time, 24 probes miss all idle ones once in 200 times.
"""

SHORT_NS = SECOND
"""Run time below which a shard counts as short and gets fewer probes.

Each probe reserves a slot, and for a short shard that reservation lasts as long as the work itself.
"""

PROBES_MAX = 62
"""Maximum number of nodes that one auction probes."""

SPREAD = 0.4
"""Softmax temperature for sampling the nodes to probe, as a fraction of the shard's run time.

A candidate whose result would arrive later by this fraction is sampled 1/e times as often.
"""

SPREAD_WORK_NS = (50 * MILLISECOND, 4 * SECOND)
"""Range to which a shard's run time is clamped before it is multiplied by `SPREAD`."""

AUCTIONS_MAX = 1_024
"""Maximum number of open auctions. Further shards are placed from beacons, without probing."""

PATIENCE_NS = 40 * MILLISECOND
"""Time that an auction waits for bids beyond the round trip to its farthest probed node."""

REACH = 0.125
"""Maximum one-way delay to a probed node, as a fraction of the longest shard's run time.

The radius is widened if it contains fewer nodes than the auction needs to probe.
"""

RISK = 1.0
"""Weight of the expected delay from placing a shard on a slot that has been taken meanwhile.

That delay is estimated as `RISK * sqrt(utilization) * run time`. The square root raises the
estimate at low utilization: beacons are older than a short shard lasts, so a node that looks idle
may be busy.
"""

_GUMBEL = np.array(
    [round(-1024 * math.log(-math.log((i + 0.5) / 4096))) for i in range(4096)], np.int64
)
"""Quantiles of the Gumbel distribution in units of 1/1024, for Gumbel-top-k sampling.

Taking the minimum of `score - spread * noise` samples a candidate with weight `exp(-score /
spread)`, and taking the k smallest gives k samples without replacement. The values are rounded to
integers so that they are identical on every CPU.
"""


Choose: TypeAlias = Callable[[int, EarliestFinish, Longs], int | None]
"""A function that replaces the built-in choice of a row, or returns None to leave a lot unplaced.

It takes the lot's index, the schedule so far, and each row's time until the lot's result arrives.
"""


@dataclass(slots=True)
class Auction:
    """The state of one auction: the shards (lots) to place, the nodes probed, and their bids."""

    subject: Any
    """An opaque value by which the caller recognizes the auction when it is decided."""
    lots: Sequence[Lot]
    candidates: CandidateTable
    asked: dict[NodeId, int] = field(default_factory=dict)
    """The nodes that were probed, each with its row in `candidates`."""
    asked_at: Instant = 0
    """Time at which the auction was opened and its probes were sent."""
    until: Instant = 0
    """Deadline for bids. After it, the auction stops waiting for nodes that have not answered."""
    bids: dict[int, Bid] = field(default_factory=dict)
    """The bids received so far, keyed by the bidder's row in `candidates`."""
    silent: set[int] = field(default_factory=set)
    """The rows in `candidates` of the probed nodes that have not answered yet."""
    best_expected: tuple[int, Instant] | None = None
    """The node whose outstanding bid the next lot is waiting for, or None.

    The pair is the node's row and the time at which that lot's result would reach the sink.
    """
    decided_at: Instant = 0
    """Time of the latest round of assignments."""
    left: Sequence[int] = ()
    """Indices of the lots that were unassigned before the latest round, in assignment order.

    The lot that begins the longest chain of work comes first. Of lots that no others follow, the
    shortest comes first if this node's links are congested.
    """
    assigned: dict[int, int | None] = field(default_factory=dict)
    """The row chosen for each lot in the latest round, or None if no node can take the lot."""
    ends_at: dict[int, Instant] = field(default_factory=dict)
    """The expected end of the run of each lot that was assigned in the latest round."""
    bookings: dict[int, Booking | None] = field(default_factory=dict)
    """The predicted times of each lot that was assigned in the latest round."""
    earlier: list[tuple[int, Instant]] = field(default_factory=list)
    """The row and expected end time of each lot that was assigned in an earlier round."""
    last_at: Instant = 0
    """Time at which the last result of the lots assigned so far is expected at the sink."""
    links_ns: Duration = 0
    """Backlog of this node's busiest link when the auction opened.

    It is subtracted from the slack of lots off the critical path, because later lots need that link
    too.
    """
    choose: Choose | None = None
    """The choice of a user's placement rule, or None for the built-in one."""

    @property
    def nodes(self) -> dict[int, NodeId | None]:
        """The node chosen for each lot in the latest round, or None if no node can take it now."""
        return {
            lot: None if row is None else self.candidates.nodes[row]
            for lot, row in self.assigned.items()
        }

    def rounds(
        self, places: EarliestFinish | None = None, explained: int | None = None
    ) -> Iterator[PlacementRound]:
        """Choose a node for each unassigned lot in turn, without changing the auction.

        A lot goes to the node from which its result reaches the sink first. If the job has to wait
        for a later result anyway, the lot may go to a slower node instead.

        Args:
            places: The schedule to fill. By default it is a new one.
            explained: The lot for which the time from every candidate must be exact.

        Yields:
            The lot's index, the time until its result would reach the sink from each candidate, and
                the chosen row (None if no candidate can take the lot).
        """
        table = self.candidates
        lots = self.lots
        places = places or self.schedule()
        has_refusals = any(lot.refused for lot in lots)
        rows = {node: row for row, node in enumerate(table.nodes)} if has_refusals else {}

        def refused(index: int) -> list[int]:
            return [rows[node] for node in lots[index].refused if node in rows]

        if table.between_ns is not None:
            yield from place_pipelines(places, lots, self.left, refused, table.between_ns)
            return
        last_ns = self.last_at - self.decided_at
        for index in self.left if self.choose else places.holders_first(lots, self.left):
            lot = lots[index]
            is_exact = index == explained or self.choose is not None
            ends = places.ends_of(lot, refused(index), is_exact=is_exact)
            is_decided = index in self.assigned
            if self.choose is None and not (is_exact and is_decided):
                due_ns = last_ns - lot.tail_ns - self.links_ns
                row = places.assign(lot.work_ns, ends, lot.size_bytes, due_ns)
            else:  # An explanation repeats the rounds, but keeps the choice that was made.
                if self.choose is None or is_decided:
                    row = self.assigned[index]
                else:
                    row = self.choose(index, places, ends)
                row = None if row is None else places.reserve(row, lot.work_ns, lot.size_bytes)
            last_ns = last_ns if row is None else max(last_ns, int(ends[row]) + lot.tail_ns)
            yield index, ends, row

    def schedule(self) -> EarliestFinish:
        """Build the schedule of free slots from the beacons and the bids received so far.

        The published wait of a node that was not probed is increased by the run time of the longest
        lot, because its beacon may be stale. A probed node that has not answered is assumed to
        match its beacon until the deadline, and gets no work after it.

        With too few probes for its lots, an auction halves that penalty. A node that looks idle
        then beats a place behind another lot on a bidder.
        """
        table = self.candidates
        if not self.bids:
            return schedule_of(table, len(self.lots))
        since_ns = self.decided_at - self.asked_at
        penalty_ns = max(lot.work_ns for lot in self.lots)
        if 2 * len(self.lots) > PROBES_MAX:
            penalty_ns //= 2
        wait = table.wait_ns + penalty_ns
        free = np.minimum(table.free, len(self.lots))
        speed = table.speed.copy()
        begin = np.zeros(len(wait), np.int64)
        known = away_slots(table)
        for row in self.silent:
            answers_ns = max(0, 2 * int(table.to_ns[row]) - since_ns)
            begin[row] = answers_ns
            first_ns = int(table.wait_ns[row]) + answers_ns
            slots = int(free[row])
            known[row] = [first_ns] * slots if self.awaits(row) else []
        for row, bid in self.bids.items():
            probed_ns = int(table.to_ns[row]) - since_ns
            known[row] = [max(0, probed_ns + free_ns) for free_ns in bid.free_ns]
            speed[row] = bid.speed
        for row, ends_at in self.earlier:
            known.setdefault(row, [int(wait[row])] * int(free[row]))
            heapq.heapreplace(known[row], max(0, ends_at - self.decided_at))
        kind = EarliestFinish if table.forecast is None else AcrossPasses
        return kind(table, wait, free, speed, begin, since_ns, known)

    def rest(
        self, candidates: CandidateTable, earlier: list[tuple[int, Instant]], last_at: Instant
    ) -> Auction | None:
        """Return the auction of the lots that this round has left, or None if there are none."""
        left = [index for index in self.left if index not in self.assigned]
        if not left:
            return None
        if (forecast := candidates.forecast) is not None:
            booked = dict(forecast.bookings)
            for index, node in self.nodes.items():
                if node is not None and (booking := self.bookings[index]):
                    booked[node] = (*booked.get(node, ()), booking)
            candidates = candidates._replace(forecast=replace(forecast, bookings=booked))
        return replace(
            self,
            candidates=candidates,
            bids=dict(self.bids),
            silent=set(self.silent),
            left=left,
            assigned={},
            ends_at={},
            bookings={},
            earlier=earlier,
            last_at=last_at,
        )

    def awaits(self, row: int | None) -> bool:
        """Return whether the node in `row` was probed and still has time to answer."""
        return self.decided_at < self.until and row in self.silent

    def can_decide(self, row: int) -> bool:
        """Return whether the new bid from `row` may let the auction assign more lots.

        It cannot if the next lot is waiting for another node that still promises an earlier result.
        """
        if self.best_expected is None or self.best_expected[0] == row or not self.silent:
            return True
        table = self.candidates
        bid = self.bids[row]
        lot = self.lots[self.left[0]]
        if not bid.free_ns:
            return False
        free_at = self.asked_at + int(table.to_ns[row]) + bid.free_ns[0]
        begins_at = max(free_at, self.decided_at + int(table.ready_ns[row]))
        arrives_at = begins_at + lot.work_ns / bid.speed + int(table.after_ns[row])
        return arrives_at < self.best_expected[1]


class Auctioneer:
    """Runs a coordinator's auctions: probes nodes, collects bids and assigns shards.

    An auction waits at most for the round trip to its farthest probed node plus `PATIENCE_NS`.
    `pace` stretches that margin.
    """

    def __init__(self, rng: Random, pace: Pace = REAL_TIME) -> None:
        self._rng = rng
        self._patience_ns = pace.stretch(PATIENCE_NS)
        self._open: dict[int, Auction] = {}
        self._decided: list[Auction] = []
        self._last_id = 0

    def __len__(self) -> int:
        return len(self._open)

    def next_deadline(self) -> Instant | None:
        """Return the earliest bid deadline of the open auctions, or None if none is open."""
        return min(auction.until for auction in self._open.values()) if self._open else None

    def open(
        self,
        subject: Any,
        lots: Sequence[Lot],
        table: CandidateTable,
        now: Instant,
        kind: Kind = "onnx",
        priority: int = 5,
    ) -> list[tuple[NodeId, Probe]]:
        """Open an auction for `lots` among the candidates in `table`.

        Args:
            subject: An opaque value that is returned with the results, as `Auction.subject`.

        Returns:
            The probes to send, each with its destination. The list is empty if probing is not
                worthwhile; the lots are then assigned at once and appear in `take_results`.
        """
        auction = Auction(subject, lots, table, asked_at=now, decided_at=now)
        auction.left = sorted(range(len(lots)), key=lambda i: -lots[i].work_ns - lots[i].tail_ns)
        auction.links_ns = table.busy_ns
        if auction.links_ns > CROWDED_NS and not any(lot.tail_ns for lot in lots):
            auction.left.reverse()  # shortest first, so that more lots avoid the congested links
        if table.between_ns is not None:
            auction.left = range(len(lots))  # pipelines are placed in stage order
        if len(self._open) < AUCTIONS_MAX and worth_asking(table, lots):
            auction.asked = self._sample(table, lots)
        if not auction.asked:
            self._assign(auction)
            return []
        auction.silent = set(auction.asked.values())
        slowest_ns = 2 * int(table.to_ns[list(auction.asked.values())].max())
        auction.until = now + slowest_ns + self._patience_ns
        self._last_id = max(now, self._last_id + 1)
        self._open[self._last_id] = auction
        total_ns = sum(lot.work_ns for lot in lots)
        held_ns = min(total_ns // len(auction.asked), WORK_NS_MAX)
        hold_ns = max(slowest_ns, self._patience_ns)  # a longer hold would block other work
        probe = Probe(self._last_id, kind, priority, held_ns, hold_ns)
        return [(node, probe) for node in auction.asked]

    def assign_by(
        self, choose: Choose, subject: Any, lots: Sequence[Lot], table: CandidateTable, now: Instant
    ) -> None:
        """Assign lots at once by a user's rule, longest first, without probing any node."""
        auction = Auction(subject, lots, table, asked_at=now, decided_at=now, choose=choose)
        auction.left = sorted(range(len(lots)), key=lambda i: -lots[i].work_ns - lots[i].tail_ns)
        self._assign(auction)

    def on_bid(self, source: NodeId, bid: Bid, now: Instant) -> None:
        """Record a bid, and assign every lot that no outstanding bid is expected to improve.

        Duplicate bids, late bids and bids from nodes that were not probed are ignored.
        """
        auction = self._open.get(bid.ask)
        if auction is None or source not in auction.asked:
            return
        row = auction.asked[source]
        if row not in auction.silent:
            return
        auction.bids[row] = bid
        auction.decided_at = now
        if bid.behind_ns:
            queue = auction.candidates.queue_ns.copy()
            to_ns = int(auction.candidates.to_ns[row])
            queue[row] = max(queue[row], to_ns + bid.behind_ns)
            auction.candidates = auction.candidates._replace(queue_ns=queue)
        auction.silent.discard(row)
        if auction.can_decide(row):
            self._decide(bid.ask)

    def wake(self, now: Instant) -> None:
        """Decide every auction whose bid deadline has passed."""
        for ask in [ask for ask, auction in self._open.items() if auction.until <= now]:
            self._open[ask].decided_at = now
            self._decide(ask)

    def take_results(self) -> list[Auction]:
        """Return and clear the rounds of assignments made since the last call.

        Each entry is a snapshot of an auction at that round, so one auction may appear several
        times.
        """
        decided = self._decided
        self._decided = []
        return decided

    # --- one auction ----------------------------------------------------------------------------

    def _sample(self, table: CandidateTable, lots: Sequence[Lot]) -> dict[NodeId, int]:
        """Sample the nodes to probe, favouring those with an early result, and return their rows.

        Nodes are scored for the longest lot. Unless the lots are short, about half of the probes go
        to nodes scored for a lot of median length instead.
        """
        largest_ns = max(lot.work_ns for lot in lots)
        size_bytes = max(lot.size_bytes for lot in lots)
        excluded = set(lots[0].refused).intersection(*(lot.refused for lot in lots))
        refused = (
            [row for row, node in enumerate(table.nodes) if node in excluded] if excluded else []
        )
        places = from_beacons(table, 1)
        places.consider(max(lots, key=lambda lot: lot.work_ns))
        ends = places.ends_ns(largest_ns, refused, size_bytes)
        reach_ns = max(round(REACH * largest_ns), _farthest_ns(table, lots))
        near = min(int(np.searchsorted(table.to_ns, reach_ns, "right")), table.in_contact)
        low_ns, high_ns = SPREAD_WORK_NS
        spread = round(SPREAD * min(max(largest_ns, low_ns), high_ns))
        quantiles = np.frombuffer(self._rng.randbytes(2 * near), np.uint16) & 4095
        noise = spread * _GUMBEL[quantiles] >> 10
        count = _probe_count(table, lots)
        sampled = _first_rows(ends[:near], noise, count)
        if largest_ns >= SHORT_NS and len(lots) > 1:
            kept = sampled[: max(PROBES_PER_SHARD, count // 2)]
            median_ns = sorted(lot.work_ns for lot in lots)[(len(lots) - 1) // 2]
            ends = places.ends_ns(median_ns, refused, size_bytes)[:near].copy()
            ends[kept] = NEVER_NS
            sampled = [*kept, *_first_rows(ends, noise, count - len(kept)), *sampled[len(kept) :]]
        return {table.nodes[row]: row for row in list(dict.fromkeys(sampled))[:count]}

    def _decide(self, ask: int) -> None:
        """Run a round of assignments in auction `ask`, and keep it open if lots remain."""
        rest = self._assign(self._open.pop(ask))
        if rest is not None:
            self._open[ask] = rest

    def _assign(self, auction: Auction) -> Auction | None:
        """Assign lots in order, stopping at the first whose best node has yet to answer.

        Return the auction for the remaining lots, or None if no lot remains.
        """
        table = auction.candidates
        now = auction.decided_at
        earlier = list(auction.earlier)
        if table.between_ns is not None and auction.silent and now < auction.until:
            return auction  # a pipeline is placed as a whole, so it waits for every bid
        queue = table.queue_ns
        room = table.room.copy()
        fetches = table.fetches and table.fetches.copy()
        expected = None
        last_at = auction.last_at
        places = auction.schedule()
        for index, ends, row in auction.rounds(places):
            if row is None:
                auction.assigned[index] = None
                continue
            arrives_at = now + int(ends[row])
            if auction.awaits(row):
                expected = (row, arrives_at)
                break
            auction.assigned[index] = row
            booking = auction.bookings[index] = places.booking
            ends_at = booking.ends_at if booking else arrives_at - int(table.after_ns[row])
            auction.ends_at[index] = ends_at
            earlier.append((row, ends_at))
            lot = auction.lots[index]
            last_at = max(last_at, arrives_at + lot.tail_ns)
            room[row] -= 1
            if fetches and places.fetch and booking:
                fetches.add(places.fetch, table.nodes[row], booking.ready_at)
            haul_ns = round(places.sent_bytes(row, lot.size_bytes) * float(table.ns_a_byte[row]))
            if haul_ns:
                behind = np.maximum(queue, now - auction.asked_at) + haul_ns
                queue = np.where(table.over == table.over[row], behind, queue)
        auction.best_expected = expected
        if not auction.assigned:
            return auction
        self._decided.append(auction)
        table = table._replace(queue_ns=queue, room=room, fetches=fetches)
        return auction.rest(table, earlier, last_at)


def worth_asking(table: CandidateTable, lots: Sequence[Lot]) -> bool:
    """Return whether the expected cost of stale beacons exceeds the round trip of probing."""
    if table.in_contact < 2:
        return False
    mean_ns = sum(lot.work_ns for lot in lots) / len(lots)
    busy = 1.0 if table.needs_gpus else table.busy
    if RISK * math.sqrt(busy) * mean_ns <= 2 * _farthest_ns(table, lots):
        return False
    if table.fetches is None:
        return True
    places = from_beacons(table, 1)
    places.consider(lots[0])
    inputs_ns = np.sort(places.inputs_ns()[: table.in_contact])
    # If few nodes have the blobs, a late bid must not rule them out.
    return int(inputs_ns[len(inputs_ns) // 2] - inputs_ns[0]) <= mean_ns


def _first_rows(ends: Longs, noise: Longs, count: int) -> list[int]:
    """Return up to `count` available rows with the earliest finish after subtracting `noise`."""
    order = np.argsort(ends - noise, kind="stable")[:count].tolist()
    return [row for row in order if ends[row] < NEVER_NS]


def _probe_count(table: CandidateTable, lots: Sequence[Lot]) -> int:
    is_short = max(lot.work_ns for lot in lots) < SHORT_NS
    if table.needs_gpus and not is_short:
        return min(PROBES_MAX, PROBES_PER_GPU_SHARD * len(lots))
    return min(PROBES_MAX, (PROBES_PER_SHORT_SHARD if is_short else PROBES_PER_SHARD) * len(lots))


def _farthest_ns(table: CandidateTable, lots: Sequence[Lot]) -> Duration:
    """Return the one-way delay of the smallest radius that holds enough nodes to probe."""
    return int(table.to_ns[min(_probe_count(table, lots), table.in_contact) - 1])
