"""The order in which the waiting rows of one job are placed: by upward rank, as in HEFT.

A shard's upward rank is the estimated run time of the longest chain of shards that begins with it
(Topcuoglu 2002). Placing the highest first gives the links and the slots to the critical path.
"""

import heapq
from collections import Counter
from collections.abc import Callable, Sequence

from meshd.scheduler.placement.estimates import claimed_ns
from protocols.jobspec import JobSpec, image_cids, wheel_cids
from protocols.types import Cid, Duration, NodeId


class ReadyRows:
    """A priority queue of the rows that may be ready for placement.

    A row must be added whenever it begins to wait, and whenever one of its inputs appears. It is
    removed lazily, so finding the first rows costs the same in a job of any size.
    """

    def __init__(self) -> None:
        self._ranks: list[Duration] = []
        """The upward rank of each shard. Without stages it is empty, and shards go by number."""
        self._turns: dict[int, int] = {}
        """The position of each shard with a published input among those of the same holder."""
        self._heap: list[tuple[Duration, int, int, int]] = []
        """A min-heap of (negated rank, turn, shard, row number)."""
        self._queued: set[int] = set()

    def rank(self, spec: JobSpec, consumers: Sequence[Sequence[int]]) -> None:
        """Compute the upward ranks of a job with stages, before any row is added."""
        ranks = self._ranks = [0] * len(spec.shards)
        for shard in reversed(range(len(ranks))):  # Consumers have higher numbers.
            own = spec.shards[shard]
            tail_ns = max((ranks[consumer] for consumer in consumers[shard]), default=0)
            ranks[shard] = claimed_ns(spec.work(own), own) + tail_ns

    def interleave(self, spec: JobSpec) -> None:
        """Let the holders of published inputs take turns, before any row is added.

        A large job is placed in rounds, and each of them should have work for every holder.
        """
        counts: Counter[NodeId] = Counter()
        for index, shard in enumerate(spec.shards):
            if shard.held_by:
                self._turns[index] = counts[shard.held_by]
                counts[shard.held_by] += 1

    def rank_ns(self, shard: int) -> Duration:
        """Return a shard's upward rank, or 0 in a job without stages."""
        return self._ranks[shard] if self._ranks else 0

    def add(self, number: int, shard: int) -> None:
        """Queue row `number`, which runs `shard`, unless it is queued already."""
        if number not in self._queued:
            self._queued.add(number)
            turn = self._turns.get(shard, 0) if self._turns else 0
            heapq.heappush(self._heap, (-self.rank_ns(shard), turn, shard, number))

    def first(
        self, count: int, is_ready: Callable[[int], bool], is_due: Callable[[int], bool]
    ) -> list[int]:
        """Return the first `count` rows that are ready and due, with at most one of each shard.

        Args:
            is_ready: Tells whether a row waits and has its inputs. Any other row is removed.
            is_due: Tells whether a ready row may be placed now. Any other row stays queued.
        """
        kept = []
        rows: dict[int, int] = {}
        while self._heap and len(rows) < count:
            _, _, shard, number = entry = heapq.heappop(self._heap)
            if not is_ready(number):
                self._queued.remove(number)
                continue
            kept.append(entry)
            if shard not in rows and is_due(number):
                rows[shard] = number
        for entry in kept:
            heapq.heappush(self._heap, entry)
        return list(rows.values())


def blobs_in_order(spec: JobSpec) -> list[Cid]:
    """Return the blobs that a job's guardians store, in the order in which its shards need them.

    The guardians' copies share the uplink with the shards' own fetches. In this order they never
    delay the critical path, and bring the inputs of later stages into orbit ahead of time.
    """
    consumers: list[list[int]] = [[] for _ in spec.shards]
    for number, shard in enumerate(spec.shards):
        for producer in shard.takes:
            consumers[producer].append(number)
    if not any(consumers):
        return spec.cids
    ready = ReadyRows()
    ready.rank(spec, consumers)
    needed: list[Cid | None] = [*wheel_cids(spec.environments or {})]
    stages: set[int] = set()
    for number in sorted(range(len(consumers)), key=lambda number: -ready.rank_ns(number)):
        shard = spec.shards[number]
        if shard.stage not in stages:
            stages.add(shard.stage)
            work = spec.work(shard)
            needed += [work.model, *(f.cid for f in work.files), *image_cids(work.image or {})]
        more = () if shard.gathered else shard.more_inputs or ()
        needed += [None if shard.held_by else shard.input, *more]
    parts = spec.parts or {}
    ordered = (each for cid in needed if cid for each in (cid, *parts.get(cid, ())))
    return list(dict.fromkeys((*ordered, *spec.cids)))
