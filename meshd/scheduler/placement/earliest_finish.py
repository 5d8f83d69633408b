"""Earliest-finish-time list scheduling, as in HEFT (Topcuoglu 2002).

`EarliestFinish` assigns shards one at a time, each to the node whose result would reach the sink
first. `place_pipelines` does the same for shards that feed each other. Their outputs cross the
links between the chosen nodes, so the best node for one stage alone may not be the best for the
pipeline, and a beam search is used.
"""

import heapq
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import groupby
from typing import NamedTuple, TypeAlias

import numpy as np

from meshd.scheduler.placement.candidates import (
    NEVER_NS,
    CandidateTable,
    DelayBetween,
    Floats,
    Longs,
)
from meshd.scheduler.placement.fetches import Fetch, HolderRoutes
from meshd.scheduler.placement.forecast import Booking
from meshd.scheduler.placement.request import Lot
from protocols.bounds import PUSHED_BYTES_MAX
from protocols.types import MILLISECOND, Duration, NodeId

SLACK_MIN = 0.1
"""Minimum safety margin for putting a shard on a slower node, as a fraction of its run time.

The shard's result must arrive this much before the job's last result. The margin rises to the
fraction of idle slots if that is larger: fast slots are then plentiful, so it is not worth risking
a wrong estimate.
"""

SPEED_WEIGHT = 2
"""Weight of the penalty for using a fast slot for a shard that is off the critical path.

The penalty is `SPEED_WEIGHT * work * speed`, added to the shard's finish time.
"""

ENERGY_WEIGHT = 3
"""Additional weight of the battery and heat penalty for a shard that is off the critical path."""

MOVE_GAIN_MIN = 0.1
"""Fraction of its run time that a shard must gain by leaving the holder of its published input."""

OVERTAKING_NS = 50 * MILLISECOND
"""Transmission time up to which the blobs that travel with an offer ignore a link's backlog."""


class EarliestFinish:
    """A tentative schedule of the candidates' slots, filled one shard at a time.

    Args:
        table: The candidates. The arrays below have one entry for each of its rows.
        wait_ns: Time until each candidate has free slots.
        free: Number of slots that each candidate has free after `wait_ns`.
        speed: The speed of each candidate.
        begin_ns: Additional delay before work can begin.
        since_ns: Age of the table. All times are relative to the end of this interval.
        known: Exact free times of the slots of some rows, each as a heap. These override `wait_ns`
            and `free`. An empty heap means that the candidate takes no work.
    """

    def __init__(
        self,
        table: CandidateTable,
        wait_ns: Longs,
        free: Longs,
        speed: Floats,
        begin_ns: Duration | Longs = 0,
        since_ns: Duration = 0,
        known: Mapping[int, list[int]] | None = None,
    ) -> None:
        self.speed = speed
        self.after_ns = table.after_ns
        self._cost_ns = table.cost_ns
        self._wait = wait_ns
        self._free = free
        self._known = dict(known or {})
        self._ready = table.ready_ns + begin_ns
        self._over = table.over
        self._ns_a_byte = table.ns_a_byte
        self._queue = np.maximum(table.queue_ns - since_ns, 0)
        self._room = table.room.copy()
        self._first: Longs = np.where((free > 0) & (self._room > 0), wait_ns, NEVER_NS)
        for row, times in self._known.items():
            self._first[row] = times[0] if times and self._room[row] > 0 else NEVER_NS
        self._slack = max(SLACK_MIN, 1 - table.busy)
        self._asked: tuple[Duration, int] | None = None
        self._begin = self._ends = self._first
        self._nodes = table.nodes
        self._in_contact = table.in_contact
        self._holder_row: int | None = None
        """The row that holds the input of the lot that `holders_first` has just yielded, if any."""
        self._fetches = table.fetches and table.fetches.copy()
        self._now = since_ns + (table.fetches.now if table.fetches else 0)
        self.fetch: Fetch | None = None
        """The transfers that the current lot needs, if the table knows the holders of blobs."""
        self.booking: Booking | None = None
        """The predicted times of the shard that was placed last, if the table has a forecast."""

    def holders_first(self, lots: Sequence[Lot], order: Sequence[int]) -> Iterable[int]:
        """Return the order in which to place lots, so that each holder first gets its own.

        As with Hadoop's node-local tasks, the holder whose slot is free first gets the next turn.
        Otherwise one node's files would take the slots of another, whose files would then have to
        move too. The caller must place each lot before it takes the next.

        Args:
            order: The indices of the lots to place. This order is kept among the lots of one
                holder, and for all lots unless at least two holders are candidates in contact.
        """
        holders = {lot.held_by for lot in lots}
        nodes = self._nodes[: self._in_contact] if len(holders) > 1 else ()
        rows: dict[NodeId | None, int] = {n: row for row, n in enumerate(nodes) if n in holders}
        if len(rows) < 2:
            return order
        return self._in_turns({index: rows.get(lots[index].held_by) for index in order})

    def _in_turns(self, holder_rows: Mapping[int, int | None]) -> Iterator[int]:
        """Yield the lots as `holders_first` describes. One without a holder keeps its position."""
        queues: dict[int, deque[int]] = {}
        for index, row in holder_rows.items():
            if row is not None:
                queues.setdefault(row, deque()).append(index)
        for index, row in holder_rows.items():
            if row is None:
                yield index
                continue
            free_ns = np.maximum(self._first, self._ready) + self.after_ns
            _, turn = min((int(free_ns[each]), each) for each, left in queues.items() if left)
            self._holder_row = turn
            yield queues[turn].popleft()
            self._holder_row = None

    def consider(self, lot: Lot) -> None:
        """Make a lot the current one, whose blobs all following calls take as given."""
        if self._fetches is not None:
            home = HolderRoutes(self._ready + self._queue, self._ns_a_byte)
            self.fetch = self._fetches.plan(lot, home, self._now)
            self._asked = None

    def sent_bytes(self, row: int, size_bytes: int) -> int:
        """Return how much the current lot, with inputs of `size_bytes`, fetches from this node."""
        return size_bytes if self.fetch is None else int(self.fetch.sent_bytes[row])

    def ends_of(self, lot: Lot, refused: Sequence[int] = (), *, is_exact: bool = False) -> Longs:
        """Return `ends_ns` for a lot. Without `is_exact`, entries may be lower bounds."""
        self.consider(lot)
        return self.ends_ns(lot.work_ns, refused, lot.size_bytes)

    def ends_ns(self, work_ns: Duration, refused: Sequence[int] = (), size_bytes: int = 0) -> Longs:
        """Return, for each candidate, the time until a shard's result would reach the sink.

        The entry is at least `NEVER_NS` for a candidate that is full or refused. The array may be
        cached, so the caller must not modify it.

        Args:
            work_ns: The shard's run time at speed 1.
            refused: Rows of the candidates that must not get the shard.
            size_bytes: Size of the inputs that must be transferred first.
        """
        if self._asked != (work_ns, size_bytes):
            self._asked = (work_ns, size_bytes)
            run = np.rint(work_ns / self.speed).astype(np.int64)
            self._begin = self.starts_ns(size_bytes)
            self._ends = self._begin + run + self.after_ns
        if not refused:
            return self._ends
        ends = self._ends.copy()
        ends[list(refused)] = NEVER_NS
        return ends

    def starts_ns(self, size_bytes: int = 0) -> Longs:
        """Return, for each candidate, the time until a shard with `size_bytes` of input can start.

        The entry is `NEVER_NS` for a candidate that is full.
        """
        starts: Longs = np.maximum(self.inputs_ns(size_bytes), self._first)
        return starts

    def inputs_ns(self, size_bytes: int = 0) -> Longs:
        """Return, for each candidate, the time until it has a shard's offer and all its blobs."""
        if self.fetch is None and not size_bytes:
            return self._ready
        sent = size_bytes if self.fetch is None else self.fetch.sent_bytes
        haul = np.rint(sent * self._ns_a_byte).astype(np.int64)
        queue = self._queue
        if self.fetch is not None or size_bytes <= PUSHED_BYTES_MAX:
            queue = np.where((sent > PUSHED_BYTES_MAX) | (haul > OVERTAKING_NS), queue, 0)
        ready: Longs = self._ready + queue + haul
        return ready if self.fetch is None else np.maximum(ready, self.fetch.ready_ns)

    def assign(
        self, work_ns: Duration, ends_ns: Longs, size_bytes: int = 0, last_ns: Duration = 0
    ) -> int | None:
        """Reserve a slot for a shard and return the chosen row, or None if no candidate has room.

        The candidate with the earliest result is chosen. If several would deliver well before
        `last_ns`, the one that other shards need least is chosen instead.

        Args:
            work_ns: The shard's run time at speed 1.
            ends_ns: The array that `ends_ns` has just returned for this shard.
            size_bytes: Size of the shard's inputs.
            last_ns: Time until the job's latest result so far reaches the sink.
        """
        row = self.choose(work_ns, ends_ns, last_ns)
        holder = self._holder_row
        if row is not None and holder is not None and holder != row:
            latest_ns = int(ends_ns[row]) + round(MOVE_GAIN_MIN * work_ns)
            row = holder if self._delivers_by(holder, work_ns, ends_ns, latest_ns) else row
        return None if row is None else self.reserve(row, work_ns, size_bytes)

    def _delivers_by(self, row: int, work_ns: Duration, ends_ns: Longs, by_ns: Duration) -> bool:
        """Return whether a result from `row` would be in time, once `choose` has corrected it."""
        if ends_ns[row] > by_ns:
            return False
        alone = np.full_like(ends_ns, NEVER_NS)
        alone[row] = ends_ns[row]
        is_usable = self.choose(work_ns, alone) == row
        ends_ns[row] = alone[row]
        return is_usable and int(alone[row]) <= by_ns

    def choose(self, work_ns: Duration, ends_ns: Longs, last_ns: Duration = 0) -> int | None:
        """Return the row that `assign` gives the shard, without reserving anything."""
        row = int(ends_ns.argmin()) if len(ends_ns) else -1
        if row < 0 or ends_ns[row] >= NEVER_NS:
            return None
        if ends_ns[row] < last_ns:
            costs = self._costs_ns(work_ns, ends_ns, last_ns)
            cheapest = int(costs.argmin())
            row = cheapest if costs[cheapest] < NEVER_NS else row
        return row

    def runner_up(self, ends_ns: Longs, chosen: int) -> tuple[int, Duration]:
        """Return the best row besides `chosen`, and the time until its result would arrive."""
        others = ends_ns.copy()
        others[chosen] = NEVER_NS
        row = int(others.argmin())
        return row, int(others[row])

    def reserve(self, row: int, work_ns: Duration, size_bytes: int) -> int:
        """Give `row` the shard that `ends_ns` was last asked about, and return the row."""
        run = round(work_ns / float(self.speed[row]))
        self.occupy(row, int(self._begin[row]) + run, size_bytes)
        self._begin[row] = max(int(self._ready[row]), int(self._first[row]))
        self._ends = self._ends.copy()  # the caller still holds the previous array
        self._ends[row] = int(self._begin[row]) + run + int(self.after_ns[row])
        return row

    def _costs_ns(self, work_ns: Duration, ends_ns: Longs, last_ns: Duration) -> Longs:
        """Return each candidate's opportunity cost for a shard that may finish by `last_ns`.

        Fast slots cost more, which saves them for shards on the critical path. The cost is
        `NEVER_NS` where the shard would not finish in time.
        """
        run = work_ns / self.speed
        worth = np.rint(SPEED_WEIGHT * work_ns * self.speed).astype(np.int64)
        taken = ends_ns + worth + ENERGY_WEIGHT * self._cost_ns
        costs: Longs = np.where(ends_ns + self._slack * run <= last_ns, taken, NEVER_NS)
        return costs

    def occupy(self, row: int, ends_ns: Duration, size_bytes: int = 0) -> None:
        """Reserve the first free slot of `row` until `ends_ns`, and queue the lot's transfers."""
        if self._fetches is not None and self.fetch is not None:
            ready_at = self._now + int(self.inputs_ns()[row])
            ready_at = self.booking.ready_at if self.booking else ready_at
            self._fetches.add(self.fetch, self._nodes[row], ready_at)
        size_bytes = self.sent_bytes(row, size_bytes)
        if row not in self._known:
            self._known[row] = [int(self._wait[row])] * int(self._free[row])
        times = self._known[row]
        heapq.heapreplace(times, ends_ns)
        self._room[row] -= 1
        self._first[row] = times[0] if self._room[row] > 0 else NEVER_NS
        if size_bytes and self._over[row] >= 0:
            haul_ns = round(size_bytes * float(self._ns_a_byte[row]))
            self._queue[self._over == self._over[row]] += haul_ns
            self._asked = None  # drop the cache: every node behind that link now starts later


def from_beacons(table: CandidateTable, wanted: int, begin_ns: Duration = 0) -> EarliestFinish:
    """Build a schedule from the loads that the candidates have published, without bids.

    Args:
        table: The candidates.
        wanted: Maximum number of free slots counted per candidate. Further shards queue there.
        begin_ns: Additional delay before work can begin.
    """
    return EarliestFinish(
        table, table.wait_ns, np.minimum(table.free, wanted), table.speed, begin_ns
    )


# --- pipelines ------------------------------------------------------------------------------------

PREFIXES_MAX = 4
"""Beam width for placing a pipeline: the number of partial placements kept after each stage.

Each of them ends at a different node.
"""

PlacementRound: TypeAlias = tuple[int, Longs, int | None]
"""The placement of one lot (the work of one shard).

The tuple holds the lot's index, the time until its result would reach the sink from each candidate,
and the chosen candidate's row, or None if no candidate can take it.
"""


class PipelinePrefix(NamedTuple):
    """A placement of the first stages of a pipeline, as one state of the beam search."""

    ends_ns: Duration
    """Time until the output of the last stage placed so far would reach the sink."""
    rows: tuple[int, ...]
    """The row of the candidate chosen for each stage."""
    arrivals: tuple[Longs, ...]
    """One array per stage: the time until its output would reach the sink from each candidate."""


def place_pipelines(
    places: EarliestFinish,
    lots: Sequence[Lot],
    left: Sequence[int],
    refused: Callable[[int], list[int]],
    between_ns: DelayBetween,
) -> Iterator[PlacementRound]:
    """Place pipelines with gang scheduling: every stage of a pipeline gets a node, or none does.

    Args:
        places: The schedule in which slots are reserved.
        lots: All lots of the auction.
        left: Indices of the lots to place, with the stages of each pipeline adjacent and in order.
        refused: Returns the rows that must not get the lot with a given index.
        between_ns: The delay from one stage to the next.
    """
    groups = (list(group) for _, group in groupby(left, key=lambda index: lots[index].gang))
    pipelines = {parts[0]: parts for parts in groups}
    for first in places.holders_first(lots, list(pipelines)):
        parts = pipelines[first]
        steps = _place_pipeline(
            places, [lots[i] for i in parts], [refused(i) for i in parts], between_ns
        )
        for index, (ends, row) in zip(parts, steps, strict=True):
            if row is not None:
                ends_ns = int(ends[row]) - int(places.after_ns[row])
                places.consider(lots[index])
                places.occupy(row, ends_ns, lots[index].size_bytes)
            yield index, ends, row


def _place_pipeline(
    places: EarliestFinish,
    lots: Sequence[Lot],
    refused: Sequence[list[int]],
    between_ns: DelayBetween,
) -> list[tuple[Longs, int | None]]:
    """Find nodes for the stages of one pipeline by beam search.

    Return, for each stage, the time until its output would reach the sink from each candidate and
    the chosen row. All rows are None if any stage cannot be placed.
    """
    prefixes = [PipelinePrefix(0, (), ())]
    for number, (lot, refused_rows) in enumerate(zip(lots, refused, strict=True)):
        places.consider(lot)
        starts = places.starts_ns(lot.size_bytes)
        run = np.rint(lot.work_ns / places.speed).astype(np.int64)
        best: dict[int, PipelinePrefix] = {}
        for _, rows, arrivals in prefixes:
            begins = starts
            if rows:
                last = rows[-1]
                ended = int(arrivals[-1][last]) - int(places.after_ns[last])
                inputs_at = ended + between_ns(last, lots[number - 1].output_bytes)
                begins = np.maximum(starts, inputs_at)
            ends = np.minimum(begins + run + places.after_ns, NEVER_NS)
            ends[refused_rows] = NEVER_NS
            for row in np.argsort(ends, kind="stable")[:PREFIXES_MAX].tolist():
                prefix = PipelinePrefix(int(ends[row]), (*rows, row), (*arrivals, ends))
                is_better = row not in best or prefix[:2] < best[row][:2]
                if prefix.ends_ns < NEVER_NS and is_better:
                    best[row] = prefix
        prefixes = sorted(best.values(), key=lambda prefix: prefix[:2])[:PREFIXES_MAX]
        if not prefixes:
            full = np.full(len(starts), NEVER_NS, np.int64)
            return [(full, None)] * len(lots)
    _, rows, arrivals = prefixes[0]
    return list(zip(arrivals, rows, strict=True))
