"""The coordinator's queue of the jobs whose shards wait for a node.

Jobs that need the same nodes stand in one line, ordered by priority, then by their user's recent
use, then by age. Only the first job of a line has a timer and looks for room. The others cost
nothing until they are called.
"""

import heapq
from bisect import bisect_left, insort
from collections.abc import Container, Hashable, Iterator, Mapping
from dataclasses import dataclass, field
from itertools import islice, repeat
from types import MappingProxyType
from typing import NamedTuple

from meshd.scheduler.jobs.coordinator.job import ActiveJob
from meshd.scheduler.jobs.states import JobWait, WaitReason
from meshd.scheduler.placement.fair_share import FairShare
from protocols.types import SECOND, Duration, Instant, JobId, NodeId

CALLED_PER_SUCCESS = 2
"""Number of jobs that are called when one has found room, so that a line drains ever faster."""

CALL_GAP_NS = SECOND // 10
"""Minimum time between a failed search and the next one that new room triggers."""

SUCCESSOR_NS = SECOND
"""Time after which a job that has become the first of its line looks for room, unless called."""


class NodeShortage(NamedTuple):
    """The state of the nodes that a line needs, when one of its jobs last found no room."""

    reason: WaitReason
    nodes: frozenset[NodeId] = frozenset()
    """The nodes that could run the shards, all of which are full."""
    free_at: Instant | None = None
    """Time at which the first of those nodes has a slot for one more shard."""
    speeds: Mapping[NodeId, float] = MappingProxyType({})
    """The rate at which each node that could run the shards gets through this node's work."""


class QueuePlace(NamedTuple):
    """The key that orders the jobs of one user in a line."""

    negative_priority: int
    submitted_at: Instant
    job: JobId


class QueuedJob(NamedTuple):
    """A job in a line."""

    job: ActiveJob
    shards: int
    """Number of the job's shards that had no node when it last looked for one."""
    shard_ns: Duration
    """The slot time that each of them is expected to take."""


class Ahead(NamedTuple):
    """The waiting work that gets a node before a job does."""

    jobs: int
    shards: int
    work_ns: Duration
    """The slot time that those shards are expected to take on the nodes that the job needs."""


@dataclass(slots=True)
class Line:
    """The jobs that wait for the same nodes."""

    shortage: NodeShortage
    searched_at: Instant
    members: dict[JobId, QueuedJob] = field(default_factory=dict)
    places: dict[str, list[QueuePlace]] = field(default_factory=dict)
    """The sorted places of each user's jobs."""
    shards: dict[int, int] = field(default_factory=dict)
    """The number of waiting shards at each priority."""

    def add(self, member: QueuedJob) -> None:
        job = member.job
        self.members[job.name] = member
        insort(self.places.setdefault(job.user, []), _place_of(job))
        priority = job.row.spec.priority
        self.shards[priority] = self.shards.get(priority, 0) + member.shards

    def remove(self, job: ActiveJob) -> None:
        member = self.members.pop(job.name)
        places = self.places[job.user]
        del places[bisect_left(places, _place_of(job))]
        if not places:
            del self.places[job.user]
        self.shards[job.row.spec.priority] -= member.shards


class JobQueue:
    """Orders the waiting jobs of a coordinator, and decides which of them may look for a node."""

    def __init__(self) -> None:
        self.shares = FairShare()
        self._lines: dict[Hashable, Line] = {}
        self._needs: dict[JobId, dict[Hashable, None]] = {}
        """The keys of the lines in which each job stands: one for each stage that waits."""
        self._called: set[JobId] = set()
        """The jobs that may look for room although they are not the first of their line."""
        self._ahead: dict[Hashable, dict[JobId, Ahead]] = {}
        """Cache of the work ahead of each job, by the key of its line."""

    def __len__(self) -> int:
        return len(self._needs)

    def rank(self, job: ActiveJob) -> tuple[int, Duration, Instant, JobId]:
        """Return the key by which jobs are served, the lowest first."""
        negative_priority, submitted_at, name = _place_of(job)
        return negative_priority, self.shares.used_ns(job.user), submitted_at, name

    def must_wait(self, job: ActiveJob, need: Hashable) -> bool:
        """Return whether another job goes first among those that wait for the same nodes."""
        line = self._lines.get(need)
        return line is not None and self.rank(self._first(line)) < self.rank(job)

    def defer_to_rivals(self, job: ActiveJob, now: Instant) -> bool:
        """Put off a job's search if jobs that go first in other lines may want the same room.

        Those jobs are called. Otherwise room would go to the line that searches most often.
        """
        rivals = [
            first
            for need in self._needs.get(job.name, ())
            for line in self._sharing_nodes(self._lines[need])
            if line.searched_at + SUCCESSOR_NS <= now and job.name not in line.members
            if self.rank(first := self._first(line)) < self.rank(job)
        ]
        for rival in rivals:
            rival.place_by(now)
            job.place_by(now + CALL_GAP_NS)
        return bool(rivals)

    def shards_beside(self, job: ActiveJob, need: Hashable) -> int:
        """Return the number of other jobs' shards that wait for these nodes at a job's priority."""
        line = self._lines.get(need)
        return line.shards.get(job.row.spec.priority, 0) if line else 0

    def join(
        self, member: QueuedJob, need: Hashable, now: Instant, shortage: NodeShortage | None = None
    ) -> bool:
        """Put a job in a line, and return whether it is the first, which must set its own timer.

        Args:
            shortage: The result of the job's own search, or None if it has had to wait without one.
        """
        job = member.job
        if shortage is not None:
            line = self._lines.setdefault(need, Line(shortage, now))
            line.shortage = shortage
            line.searched_at = now
        line = self._lines[need]
        if job.name in line.members:
            line.remove(job)
        line.add(member)
        self._ahead.clear()
        self._needs.setdefault(job.name, {})[need] = None
        first = self._first(line)
        if first is not job and first.place_at is None:
            first.place_by(max(now, line.searched_at + CALL_GAP_NS))
        return first is job

    def remove(self, job: ActiveJob, now: Instant) -> bool:
        """Take a job out of all lines, and return whether it had been called.

        The job behind it gets a timer, in case this one does not return.
        """
        for need in self._needs.pop(job.name, ()):
            line = self._lines[need]
            line.remove(job)
            self._ahead.clear()
            if not line.members:
                del self._lines[need]
            elif (first := self._first(line)).place_at is None:
                first.place_by(now + SUCCESSOR_NS)
        was_called = job.name in self._called
        self._called.discard(job.name)
        return was_called

    def call_next(self, need: Hashable, now: Instant) -> None:
        """Let the next jobs of a line look for a node, because the shortage may be over."""
        line = self._lines.get(need)
        jobs = (member.job for _, member in self._in_order([line])) if line else ()
        uncalled = (job for job in jobs if job.name not in self._called)
        for job in list(islice(uncalled, CALLED_PER_SUCCESS)):
            self._called.add(job.name)
            job.place_by(now)

    def on_room(self, node: NodeId, now: Instant) -> None:
        """Let the first job of each line that waits for a node try again, because it has room."""
        for line in self._lines.values():
            if node in line.shortage.nodes:
                line.shortage = line.shortage._replace(nodes=line.shortage.nodes - {node})
                self._first(line).place_by(max(now, line.searched_at + CALL_GAP_NS))

    def wait_of(self, job: ActiveJob, now: Instant) -> JobWait | None:
        """Return a job's place in the first line in which it stands, or None if there is none."""
        if job.name not in self._needs:
            return None
        need = next(iter(self._needs[job.name]))
        line = self._lines[need]
        if need not in self._ahead:
            self._ahead[need] = self._count_ahead(line)
        jobs, shards, work_ns = self._ahead[need][job.name]
        reason, _, free_at, speeds = line.shortage
        if free_at is None:
            return JobWait(reason, jobs, shards)
        starts_at = max(now, free_at) + round(work_ns / sum(speeds.values()))
        return JobWait(reason, jobs, shards, starts_at)

    def _first(self, line: Line) -> ActiveJob:
        return min((line.members[each[0].job].job for each in line.places.values()), key=self.rank)

    def _sharing_nodes(self, line: Line) -> list[Line]:
        """Return a line and the others that wait for some of the same nodes."""
        nodes = line.shortage.speeds.keys()
        return [
            other
            for other in self._lines.values()
            if other is line or not nodes.isdisjoint(other.shortage.speeds)
        ]

    def _count_ahead(self, line: Line) -> dict[JobId, Ahead]:
        """Return what is ahead of each job of a line, in all lines that share nodes with it."""
        nodes = line.shortage.speeds.keys()
        rivals = self._sharing_nodes(line)
        overlaps = [1.0 if other is line else _overlap(other.shortage, nodes) for other in rivals]
        ahead: dict[JobId, Ahead] = {}
        jobs: set[JobId] = set()
        shards = 0
        work_ns = 0
        for number, member in self._in_order(rivals):
            name = member.job.name
            ahead.setdefault(name, Ahead(len(jobs), shards, work_ns))
            if name not in jobs:
                jobs.add(name)
                shards += member.shards
                work_ns += round(member.shards * member.shard_ns * overlaps[number])
        return ahead

    def _in_order(self, lines: list[Line]) -> Iterator[tuple[int, QueuedJob]]:
        """Yield the jobs of lines in the order in which they begin, as their users' use grows.

        Each comes with the index of its line.
        """
        runs: dict[str, list[Iterator[tuple[QueuePlace, int]]]] = {}
        for number, line in enumerate(lines):
            for user, places in line.places.items():
                runs.setdefault(user, []).append(zip(places, repeat(number)))
        turns = {user: heapq.merge(*each) for user, each in runs.items()}
        heap: list[tuple[int, Duration, QueuePlace, int, str]] = []

        def push_next(user: str, used_ns: Duration) -> None:
            for place, number in islice(turns[user], 1):
                heapq.heappush(heap, (place.negative_priority, used_ns, place, number, user))

        for user in turns:
            push_next(user, self.shares.used_ns(user))
        while heap:
            _, used_ns, place, number, user = heapq.heappop(heap)
            member = lines[number].members[place.job]
            yield number, member
            push_next(user, used_ns + member.shards * member.shard_ns)


def _overlap(shortage: NodeShortage, nodes: Container[NodeId]) -> float:
    """Return the part of a line's work that is expected to run on some of `nodes`."""
    speeds = shortage.speeds
    return sum(speed for node, speed in speeds.items() if node in nodes) / sum(speeds.values())


def _place_of(job: ActiveJob) -> QueuePlace:
    return QueuePlace(-job.row.spec.priority, job.row.submitted_at, job.name)
