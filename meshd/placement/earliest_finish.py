"""Gives each shard to the node where its result arrives first, as HEFT does (Topcuoglu 2002).

`EarliestFinish` fills the slots of candidates one shard after the other. `place_pipelines` does the
same for shards that feed each other: there the best node for each part alone is not the best for
all, since outputs go over the links between their nodes.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import groupby
from typing import NamedTuple, TypeAlias

import numpy as np

from meshd.placement.candidates import NEVER_NS, CandidateTable, DelayBetween, Floats, Longs
from meshd.placement.request import Lot
from protocols.types import Duration

SPARE = 0.1
"""A result is in time if it arrives sooner than the last one by this part of its run, or by the
part of all slots that are idle: where many are, the fast ones are not scarce, and estimates may be
wrong.
"""

WORTH = 2
CARE = 3
"""Where there is time, a slot counts by so much of the work for each unit of its speed, and what a
run costs a battery or a radiator counts so many times."""


class EarliestFinish:
    """Slots of candidates, filled one shard after the other.

    So many slots of each candidate (`free`) are free after `wait_ns`, but for those rows whose
    slots are `known` one by one: as a heap of when each is free, or as an empty one, which is full.
    Times count from `since_ns` after the table was made; no work begins before `begin_ns`.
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
        self._spare = max(SPARE, 1 - table.busy)
        self._asked: tuple[Duration, int] | None = None
        self._begin = self._ends = self._first

    def ends_ns(self, work_ns: Duration, refused: Sequence[int] = (), size_bytes: int = 0) -> Longs:
        """When the result of so much work on so many bytes would be at the sink, by candidate;
        `NEVER_NS` for those that are full or in `refused`. Not to be changed.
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
        """When work on so many bytes could begin, by candidate; `NEVER_NS` where all is full."""
        ready = self._ready
        if size_bytes:
            ready = ready + self._queue + np.rint(size_bytes * self._ns_a_byte).astype(np.int64)
        starts: Longs = np.maximum(ready, self._first)
        return starts

    def assign(
        self, work_ns: Duration, ends_ns: Longs, size_bytes: int = 0, last_ns: Duration = 0
    ) -> int | None:
        """Fill a slot where so much work ends first; or, of those where it ends well before
        `last_ns`, the one that other work needs least. None when no candidate has room.
        """
        row = int(ends_ns.argmin()) if len(ends_ns) else -1
        if row < 0 or ends_ns[row] >= NEVER_NS:
            return None
        if ends_ns[row] < last_ns:
            costs = self._costs_ns(work_ns, ends_ns, last_ns)
            cheapest = int(costs.argmin())
            row = cheapest if costs[cheapest] < NEVER_NS else row
        run = round(work_ns / float(self.speed[row]))
        self.occupy(row, int(self._begin[row]) + run, size_bytes)
        self._begin[row] = max(int(self._ready[row]), int(self._first[row]))
        self._ends = self._ends.copy()  # the caller still reads the times of before
        self._ends[row] = int(self._begin[row]) + run + int(self.after_ns[row])
        return row

    def _costs_ns(self, work_ns: Duration, ends_ns: Longs, last_ns: Duration) -> Longs:
        """What work that has time until `last_ns` takes away from other work, by candidate;
        `NEVER_NS` where it would be later. Fast slots are for work that something waits for.
        """
        run = work_ns / self.speed
        worth = np.rint(WORTH * work_ns * self.speed).astype(np.int64)
        taken = ends_ns + worth + CARE * self._cost_ns
        costs: Longs = np.where(ends_ns + self._spare * run <= last_ns, taken, NEVER_NS)
        return costs

    def occupy(self, row: int, ends_ns: Duration, size_bytes: int = 0) -> None:
        """A candidate's first free slot is taken until then."""
        if row not in self._known:
            self._known[row] = [int(self._wait[row])] * int(self._free[row])
        times = self._known[row]
        heapq.heapreplace(times, ends_ns)
        self._room[row] -= 1
        self._first[row] = times[0] if self._room[row] > 0 else NEVER_NS
        if size_bytes and self._over[row] >= 0:
            haul_ns = round(size_bytes * float(self._ns_a_byte[row]))
            self._queue[self._over == self._over[row]] += haul_ns
            self._asked = None  # all behind that link begin later


def from_beacons(table: CandidateTable, wanted: int, begin_ns: Duration = 0) -> EarliestFinish:
    """Slots as beacons publish them, for work that can begin after `begin_ns`. At most `wanted` of
    a candidate count: more work than that queues there.
    """
    return EarliestFinish(
        table, table.wait_ns, np.minimum(table.free, wanted), table.speed, begin_ns
    )


# --- pipelines ------------------------------------------------------------------------------------

PREFIXES_MAX = 4
"""Ways to place the first parts of a pipeline that are followed, one for each node they end at."""

PlacementRound: TypeAlias = tuple[int, Longs, int | None]
"""A lot's index, when its result would be at the sink from each node, and the row it goes to."""


class PipelinePrefix(NamedTuple):
    """A way to place the first parts of a pipeline."""

    ends_ns: Duration
    """When the output of the last of them would be at the sink."""
    rows: tuple[int, ...]
    """The candidate of each part."""
    arrivals: tuple[Longs, ...]
    """Of each part, when its output would be at the sink from each candidate."""


def place_pipelines(
    places: EarliestFinish,
    lots: Sequence[Lot],
    left: Sequence[int],
    refused: Callable[[int], list[int]],
    between_ns: DelayBetween,
) -> Iterator[PlacementRound]:
    """Each pipeline that is left, part by part: all parts have a place, or none has."""
    for _, group in groupby(left, key=lambda index: lots[index].gang):
        parts = list(group)
        steps = _place_pipeline(
            places, [lots[i] for i in parts], [refused(i) for i in parts], between_ns
        )
        for index, (ends, row) in zip(parts, steps, strict=True):
            if row is not None:
                ends_ns = int(ends[row]) - int(places.after_ns[row])
                places.occupy(row, ends_ns, lots[index].size_bytes)
            yield index, ends, row


def _place_pipeline(
    places: EarliestFinish,
    lots: Sequence[Lot],
    refused: Sequence[list[int]],
    between_ns: DelayBetween,
) -> list[tuple[Longs, int | None]]:
    """Of each part, when its output would be at the sink from each node, and where it goes."""
    prefixes = [PipelinePrefix(0, (), ())]
    for number, (lot, refused_rows) in enumerate(zip(lots, refused, strict=True)):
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
