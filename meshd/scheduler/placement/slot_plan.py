"""The sizes of shards, and the prediction of when a node has room for one more."""

import heapq
from collections.abc import Iterable
from typing import NamedTuple

from protocols.types import Duration


class Size(NamedTuple):
    """An amount of a node's slots, memory and GPUs."""

    slots: int = 1
    memory_mb: int = 0
    gpu_mb: int = 0
    """The memory of GPUs, of which a whole GPU takes all. Only predictions add it up."""

    def plus(self, other: Size) -> Size:
        return Size(
            self.slots + other.slots, self.memory_mb + other.memory_mb, self.gpu_mb + other.gpu_mb
        )

    def minus(self, other: Size) -> Size:
        return Size(
            self.slots - other.slots, self.memory_mb - other.memory_mb, self.gpu_mb - other.gpu_mb
        )

    def fits_in(self, room: Size) -> bool:
        """Return whether the slots and the memory fit. For GPUs, `GpuPool.choose` is the test."""
        return self.slots <= room.slots and self.memory_mb <= room.memory_mb


ONE_SLOT = Size()
"""The size of a shard that declares neither cores nor memory."""


def total_size(sizes: Iterable[Size]) -> Size:
    """Return the sum of some sizes."""
    total = Size(0, 0)
    for size in sizes:
        total = total.plus(size)
    return total


def left_ns(expected_ns: Duration, done_ns: Duration) -> Duration:
    """Estimate the remaining time of a run that should take `expected_ns` and has run `done_ns`.

    The estimate is pessimistic: never less than the mean of the two arguments. This offsets the
    winner's curse. A coordinator picks the earliest of many bids, which is the one most likely to
    be too optimistic.
    """
    return max(expected_ns - done_ns, (expected_ns + done_ns) // 2)


class SlotPlan:
    """Predicts the starts of tasks on one node by list scheduling, in the order of `place`.

    A task that waits only for GPUs does not hold up the tasks behind it that need none.

    Args:
        room: The slots and memory that are free now.
        busy: The time until each running task ends, with the size that it then frees.
    """

    def __init__(self, room: Size, busy: Iterable[tuple[Duration, Size]]) -> None:
        self._ends = sorted(busy)
        self.at_ns: Duration = 0
        """The time that the plan has reached, counted from now."""
        self.starts_ns: Duration = 0
        """The start of the size that was last given to `advance`, with any wait for GPUs."""
        self.gpus_at_ns: Duration = 0
        """The start of the last task with GPUs, before which no further one starts."""
        # Plain integers, because a plan is made for every bid and every beacon.
        self._slots = self._spare_slots = room.slots
        self._memory_mb = self._spare_mb = room.memory_mb
        self._gpu_mb = room.gpu_mb

    @property
    def room(self) -> Size:
        """The slots and memory that are free at `at_ns`."""
        return Size(self._slots, self._memory_mb)

    def advance(self, size: Size) -> bool:
        """Move on to the first time with slots and memory for `size`; return if it ever fits."""
        slots, memory_mb, gpu_mb = size
        ends = self._ends
        while ends and (
            slots > self._slots or memory_mb > self._memory_mb or ends[0][0] <= self.at_ns
        ):
            self.at_ns, freed = heapq.heappop(ends)
            self._slots += freed.slots
            self._memory_mb += freed.memory_mb
            self._gpu_mb += freed.gpu_mb
        self.starts_ns = self.at_ns
        has_gpus = not gpu_mb or self._await_gpus(gpu_mb)
        return has_gpus and slots <= self._slots and memory_mb <= self._memory_mb

    def _await_gpus(self, gpu_mb: int) -> bool:
        """Put `starts_ns` off until enough GPUs are free, and return whether they ever are."""
        self.starts_ns = max(self.at_ns, self.gpus_at_ns)
        free_mb = self._gpu_mb
        for ends_ns, freed in sorted(self._ends):
            if ends_ns > self.starts_ns and free_mb >= gpu_mb:
                break
            self.starts_ns = max(self.starts_ns, ends_ns)
            free_mb += freed.gpu_mb
        return free_mb >= gpu_mb

    def place(self, size: Size, run_ns: Duration) -> Duration:
        """Start a task as early as it fits, and return the time until it ends."""
        self.advance(size)
        self._take(size)
        heapq.heappush(self._ends, (self.starts_ns + run_ns, size))
        return self.starts_ns + run_ns

    def place_all(self, tasks: Iterable[tuple[Size, Duration]]) -> None:
        """Start some tasks in order, each given by its size and run time."""
        ends = self._ends
        for size, run_ns in tasks:
            if not self._slots and ends and ends[0][1] == size and not size.gpu_mb:
                self.at_ns = ends[0][0]  # fast path: it takes over the room of the next to end
                heapq.heapreplace(ends, (self.at_ns + run_ns, size))
            else:
                self.place(size, run_ns)

    def openings(self, size: Size, count_max: int) -> list[Duration]:
        """Return when each of the further tasks of `size` that can run at once would start.

        Tasks that fit in the room that the whole plan leaves unused start now, as backfill. The
        plan cannot be used afterwards.
        """
        times: list[Duration] = []
        while len(times) < count_max and self.advance(size):
            is_spare = size.slots <= self._spare_slots and size.memory_mb <= self._spare_mb
            times.append(0 if is_spare and not size.gpu_mb else self.starts_ns)
            self._spare_slots -= size.slots
            self._spare_mb -= size.memory_mb
            self._take(size)
        return times

    def _take(self, size: Size) -> None:
        """Occupy room from `starts_ns`. Room that is taken later is an end of negative size."""
        if size.gpu_mb:
            self.gpus_at_ns = self.starts_ns
        if self.starts_ns > self.at_ns:
            heapq.heappush(self._ends, (self.starts_ns, Size(0).minus(size)))
            return
        self._gpu_mb -= size.gpu_mb
        self._slots -= size.slots
        self._memory_mb -= size.memory_mb
        self._spare_slots = min(self._spare_slots, self._slots)
        self._spare_mb = min(self._spare_mb, self._memory_mb)
