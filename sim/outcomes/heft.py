"""HEFT, the list scheduler that is the baseline for workflows, and a lower bound on their time.

Heterogeneous Earliest Finish Time is from Topcuoglu, Hariri and Wu (IEEE TPDS 13(3), 2002). Tasks
are taken in the order of their upward rank, and each goes to the computer that finishes it first,
into a gap of its schedule if one is long enough.

This version has full knowledge, and pays neither for messages nor for light time. It adds what the
paper's model lacks: slots, memory, and one uplink and one downlink that carry a file at a time. A
file crosses them once, and is then available to all computers on the other side. The links between
those computers are never busy.
"""

from bisect import bisect_right
from collections.abc import Sequence
from dataclasses import dataclass
from math import inf
from statistics import fmean

from sim.scenario.hardware import Computer
from sim.scenario.wfformat import DataFile, Task, Workflow


@dataclass(frozen=True, slots=True)
class Platform:
    """The computers and links on which a workflow runs. Rates are in bits per second."""

    home: Computer
    """The node that has the inputs and receives the final outputs."""
    others: tuple[Computer, ...]
    """The nodes at the far end of the uplink."""
    up_bps: float
    down_bps: float
    laser_bps: float
    """The rate between any two of `others`."""

    @property
    def workers(self) -> list[Computer]:
        """The computers that have slots."""
        return [each for each in (self.home, *self.others) if each.slots]


def lower_bound_s(workflow: Workflow, platform: Platform) -> float:
    """Return the larger of the critical path and the work divided by the slots, in seconds.

    The path runs at the speed of the fastest computer, and a task's work counts once for each core.
    """
    workers = platform.workers
    if not workers:
        return inf
    ends: list[float] = []
    for task in workflow:
        ends.append(task.seconds + max((ends[parent] for parent in task.parents), default=0.0))
    work_s = sum(task.seconds * task.cores for task in workflow)
    capacity = sum(each.slots * each.speed for each in workers)
    return max(max(ends) / max(each.speed for each in workers), work_s / capacity)


def heft_s(workflow: Workflow, platform: Platform) -> float:
    """Return the seconds until HEFT has brought all final outputs home; infinite if it cannot.

    A greedy choice can be worse for having the slots at home, so the better time of those with and
    without them counts.
    """
    if not platform.workers:
        return inf
    ranks = _upward_ranks(workflow, platform)
    order = sorted(range(len(workflow)), key=lambda number: (-ranks[number], number))
    homes = dict.fromkeys((platform.home, platform.home._replace(slots=0)))
    return min(_Schedule(workflow, platform, home).makespan_s(order) for home in homes)


def _upward_ranks(workflow: Workflow, platform: Platform) -> list[float]:
    """Return the length of the longest path from each task to the end, at the mean speed."""
    slowness = fmean(1 / each.speed for each in platform.workers)
    ranks = [8 * task.final_bytes / platform.down_bps for task in workflow]
    for number in reversed(range(len(workflow))):
        task = workflow[number]
        ranks[number] += task.seconds * slowness
        sizes = dict.fromkeys(task.parents, 0)
        for file in task.reads:
            if file.producer is not None:
                sizes[file.producer] += file.size_bytes
        for parent, size in sizes.items():
            ranks[parent] = max(ranks[parent], 8 * size / platform.laser_bps + ranks[number])
    return ranks


class _Timeline:
    """The use over time of a computer's slots and memory, or of a link, as a step function."""

    def __init__(self, computer: Computer) -> None:
        self.computer = computer
        self.times = [0.0]
        self.used = [(0, 0)]
        """The slots and the memory in use from each of the times until the next."""

    def copy(self) -> _Timeline:
        other = _Timeline(self.computer)
        other.times = self.times.copy()
        other.used = self.used.copy()
        return other

    def earliest(self, ready: float, seconds: float, cores: int = 1, memory_mb: int = 0) -> float:
        """Return the first time from `ready` at which there is room for so long; inf for never."""
        slots_max = self.computer.slots - cores
        memory_max = (self.computer.memory_mb or inf) - memory_mb
        if slots_max < 0 or memory_max < 0:
            return inf
        start = ready
        for step in range(bisect_right(self.times, ready) - 1, len(self.times) - 1):
            if self.times[step] > start and self.times[step] >= start + seconds:
                break
            slots, memory = self.used[step]
            if slots > slots_max or memory > memory_max:
                start = self.times[step + 1]
        return start

    def book(self, start: float, seconds: float, cores: int = 1, memory_mb: int = 0) -> None:
        for step in range(self._split(start), self._split(start + seconds)):
            slots, memory = self.used[step]
            self.used[step] = (slots + cores, memory + memory_mb)

    def _split(self, at: float) -> int:
        """Return the index of the step that begins at a time, after creating it if necessary."""
        step = bisect_right(self.times, at)
        if self.times[step - 1] == at:
            return step - 1
        self.times.insert(step, at)
        self.used.insert(step, self.used[step - 1])
        return step


@dataclass(slots=True)
class _Crossing:
    """The uplink or the downlink, with the time at which each file has crossed it."""

    rate_bps: float
    timeline: _Timeline
    arrivals: dict[DataFile, float]

    def send(self, ready: float, size_bytes: int) -> float:
        """Book the first gap that is long enough for a transfer, and return the transfer's end."""
        if not size_bytes:
            return ready
        seconds = 8 * size_bytes / self.rate_bps
        start = self.timeline.earliest(ready, seconds)
        self.timeline.book(start, seconds)
        return start + seconds


class _Schedule:
    """A schedule under construction. Computer 0 is the home node."""

    def __init__(self, workflow: Workflow, platform: Platform, home: Computer) -> None:
        self._workflow = workflow
        self._platform = platform
        self._computers = [_Timeline(home)]
        self._unused: dict[Computer, int] = {}
        """The number of further computers of each type. One idle computer stands for them all."""
        for computer in filter(lambda each: each.slots, platform.others):
            if computer not in self._unused:
                self._computers.append(_Timeline(computer))
            self._unused[computer] = self._unused.get(computer, -1) + 1
        self._busy: set[int] = {0}
        self._up = _Crossing(platform.up_bps, _Timeline(Computer(1)), {})
        self._down = _Crossing(platform.down_bps, _Timeline(Computer(1)), {})
        self._places: dict[int, int] = {}
        self._ends: dict[int, float] = {}

    def makespan_s(self, order: Sequence[int]) -> float:
        """Place the tasks in this order, and return when the last final output is home."""
        for number in order:
            if not self._place(number):
                return inf
        arrivals = list(self._ends.values())
        for number in sorted(self._ends, key=self._ends.__getitem__):
            if self._places[number]:
                size = self._workflow[number].final_bytes
                arrivals.append(self._down.send(self._ends[number], size))
        return max(arrivals)

    def _place(self, number: int) -> bool:
        """Put a task where it ends first. Return False if it fits no computer."""
        task = self._workflow[number]
        up, ready_far = self._crossed(task, self._up, is_home=False)
        down, ready_home = self._crossed(task, self._down, is_home=True)
        laser_arrivals = self._laser_arrivals(task)
        best = (inf, 0, 0.0)
        for place, timeline in enumerate(self._computers):
            ready = ready_home
            if place:
                fetched = next((at for at, source in laser_arrivals if source != place), 0.0)
                ready = max(ready_far, fetched)
            seconds = task.seconds / timeline.computer.speed
            if ready + seconds < best[0]:
                start = timeline.earliest(ready, seconds, task.cores, task.memory_mb)
                best = min(best, (start + seconds, place, start))
        end, place, start = best
        if end == inf:
            return False
        timeline = self._computers[place]
        timeline.book(start, task.seconds / timeline.computer.speed, task.cores, task.memory_mb)
        self._places[number] = place
        self._ends[number] = end
        self._up = up if place else self._up
        self._down = self._down if place else down
        if place not in self._busy and self._unused[timeline.computer]:
            self._unused[timeline.computer] -= 1
            self._computers.append(_Timeline(timeline.computer))
        self._busy.add(place)
        return True

    def _crossed(self, task: Task, link: _Crossing, *, is_home: bool) -> tuple[_Crossing, float]:
        """Return a link as it would be with the files that a task needs on one side of it.

        The second result is the time at which these have arrived and all parents have ended.
        """
        ready = max((self._ends[parent] for parent in task.parents), default=0.0)
        if is_home and not self._computers[0].computer.slots:
            return link, inf
        made = {
            file: 0.0 if file.producer is None else self._ends[file.producer]
            for file in task.reads
            if (file.producer is not None and self._places[file.producer] > 0) == is_home
        }
        if missing := [file for file in made if file not in link.arrivals]:
            link = _Crossing(link.rate_bps, link.timeline.copy(), link.arrivals.copy())
            for file in sorted(missing, key=made.__getitem__):
                link.arrivals[file] = link.send(made[file], file.size_bytes)
        return link, max([ready, *(link.arrivals[file] for file in made)])

    def _laser_arrivals(self, task: Task) -> list[tuple[float, int]]:
        """Return when each file from orbit could be at another computer, the latest first."""
        arrivals = (
            (
                self._ends[source] + 8 * file.size_bytes / self._platform.laser_bps,
                self._places[source],
            )
            for file in task.reads
            if (source := file.producer) is not None and self._places[source]
        )
        return sorted(arrivals, reverse=True)
