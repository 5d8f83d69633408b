"""One job under way, as the node that leads it works on it.

`ActiveJob` has a row for each shard of the specification, in its order, and behind those one for
each copy, which another node runs to compare results. What must survive a restart is in the rows
(`ShardRow`); each has a `ShardWatch` beside it with what it waits for.
"""

from __future__ import annotations

import heapq
from collections import Counter, deque
from dataclasses import dataclass, field

from msgspec.structs import replace

from meshd.jobs import verification
from meshd.jobs.gangs import gangs_of
from meshd.jobs.lease_deadline import LEASE_NS
from meshd.jobs.states import IDLE, JobRow, JobStatus, JobView, Phase, ShardRow
from protocols.jobspec import JobSpec, ShardSpec
from protocols.types import SECOND, Cid, Duration, Instant, JobId, NodeId, PacketId

PACKETS_MAX = 65_536
"""Offers and announcements on their way, of one job; the oldest are forgotten."""

_UNFINISHED = (Phase.OFFERED, Phase.HELD)

LOG_CHARS_MAX = 65_536
"""Kept of one job; the oldest text goes first."""


@dataclass(slots=True)
class ActiveJob:
    """Every change of a row goes through `put` and `expect`, which keep count."""

    name: JobId
    row: JobRow
    sink: NodeId
    deadline: Instant
    shards: list[ShardRow]
    watches: list[ShardWatch]
    consumers: list[tuple[int, ...]]
    """Of each shard, those that take its output."""
    copies: list[list[int]]
    """Of each shard, the rows that run it, its own first."""
    results: int
    """Shards whose outputs are results: those that no other shard takes."""
    log: JobLog
    gangs: dict[int, tuple[int, ...]] = field(default_factory=dict)
    """Of each shard of a pipeline, all that have their nodes together."""
    outputs: dict[int, Cid] = field(default_factory=dict)
    """Of each shard that has been run, the output that counts."""
    place_at: Instant | None = None
    """When nodes are looked for again."""
    claims_until: Instant = 0
    """No shard is placed before: holders may claim those that they have."""
    unplaceable_count: int = 0
    """How often in a row there was no node for some of its shards."""
    sink_lost_at: Instant | None = None
    """When its sink is given up, unless it is heard of before."""
    failure_code: str = ""
    """Why it cannot be completed any more."""
    packets: dict[PacketId, int] = field(default_factory=dict)
    """Offers and announcements on their way, with their rows."""
    waiting: dict[int, None] = field(default_factory=dict)
    """Rows without a holder."""
    being_placed: set[int] = field(default_factory=set)
    """Rows that a node is being looked for."""
    count: Counter[Phase] = field(default_factory=Counter)
    unfinished: Counter[NodeId | None] = field(default_factory=Counter)
    """Rows that each node was offered and has not finished."""
    run_ns: Duration = 0
    """What its shards took lately, on average; 0 before the first."""
    batch_sizes: dict[NodeId, int] = field(default_factory=dict)
    """Of the nodes that have had a bundle."""
    _ends: list[tuple[Instant, int]] = field(default_factory=list)
    """A heap of when watches end, with entries that have been put off since."""

    @classmethod
    def of(cls, name: JobId, row: JobRow, me: NodeId, shards: list[ShardRow]) -> ActiveJob:
        """A job with its rows as they stand."""
        spec = row.spec
        consumers = _consumers(row.spec)
        copies = [[shard] for shard in range(len(spec.shards))]
        for number, shard in enumerate(row.copies, start=len(spec.shards)):
            copies[shard].append(number)
        job = cls(
            name=name,
            row=row,
            sink=row.sinks[-1] if row.sinks else spec.sink or row.home or me,
            deadline=row.submitted_at + round(spec.deadline_s * SECOND),
            shards=shards,
            watches=[ShardWatch() for _ in shards],
            consumers=consumers,
            copies=copies,
            results=sum(not takers for takers in consumers),
            log=JobLog(),
            waiting=dict.fromkeys(i for i, r in enumerate(shards) if r.phase is Phase.WAITING),
            count=Counter(shard.phase for shard in shards),
        )
        job.gangs = gangs_of(spec) if job.staged else {}
        for shard in range(len(copies)):
            job.settle_output(shard)
        return job

    @property
    def running(self) -> bool:
        return self.row.status is JobStatus.RUNNING

    @property
    def staged(self) -> bool:
        """Some shards take the outputs of others."""
        return self.results < len(self.consumers)

    @property
    def blobs(self) -> list[Cid]:
        """Its files and inputs."""
        return self.row.spec.cids

    @property
    def pinned_blobs(self) -> list[Cid]:
        """What is kept here until it ends: its files, and the checkpoints of its shards."""
        return [*self.blobs, *(row.saved for row in self.shards if row.saved is not None)]

    @property
    def holders(self) -> tuple[NodeId, ...]:
        """Nodes that have or had its shards, one entry a shard."""
        return tuple(row.holder for row in self.shards if row.holder is not None)

    def view(self) -> JobView:
        unplaceable = self.unplaceable_count > 0
        return JobView(self.name, self.row, self.sink, tuple(self.shards), unplaceable)

    # --- shards and their rows ------------------------------------------------------------------

    def shard_of(self, number: int) -> int:
        """The shard that a row runs: itself, or what it is a copy of."""
        own = len(self.consumers)
        return number if number < own else self.row.copies[number - own]

    def spec_of(self, number: int) -> ShardSpec:
        return self.row.spec.shards[self.shard_of(number)]

    def producer_of(self, shard: int) -> int | None:
        """The row whose holder has the output that counts, once there is one."""
        output = self.outputs.get(shard)
        finished = (i for i in self.copies[shard] if self.shards[i].phase is Phase.FINISHED)
        return next((i for i in finished if self.shards[i].output == output), None)

    def result_of(self, shard: int) -> ShardRow | None:
        number = self.producer_of(shard)
        return None if number is None else self.shards[number]

    def settle_output(self, shard: int) -> None:
        """Settle which output counts: once there is one, it stays while a node has it."""
        if self.producer_of(shard) is not None:
            return
        self.outputs.pop(shard, None)
        if len(self.copies[shard]) == 1:
            if (row := self.shards[shard]).phase is Phase.FINISHED and row.output:
                self.outputs[shard] = row.output
            return
        rows = [self.shards[number] for number in self.copies[shard]]
        made = [row for row in rows if row.phase is Phase.FINISHED and row.output]
        agree = self.voting_rule(shard).agree
        tolerance = self.row.spec.tolerance
        output = verification.majority_output(made, agree, tolerance)
        if output is not None:
            self.outputs[shard] = output

    def voting_rule(self, shard: int) -> verification.VotingRule:
        if len(self.copies[shard]) == 1:
            return verification.SINGLE
        return verification.rule_of(self.row.spec.verify)

    # --- changes --------------------------------------------------------------------------------

    def put(self, number: int, row: ShardRow) -> None:
        """The row stands so from now on."""
        before = self.shards[number].phase
        holder = self.shards[number].holder
        self.shards[number] = row
        if row.phase is before:
            return
        self.unfinished[holder] -= before in _UNFINISHED
        self.unfinished[row.holder] += row.phase in _UNFINISHED
        self.count[before] -= 1
        self.count[row.phase] += 1
        if row.phase is Phase.WAITING:
            self.waiting[number] = None
        else:
            self.waiting.pop(number, None)

    def add_copy(self, shard: int) -> None:
        """One more copy of a shard, which waits for a node."""
        self.row = replace(self.row, copies=(*self.row.copies, shard))
        self.copies[shard].append(len(self.shards))
        self.waiting[len(self.shards)] = None
        self.count[Phase.WAITING] += 1
        self.shards.append(ShardRow())
        self.watches.append(ShardWatch())

    def switch_sink(self, sink: NodeId) -> None:
        """Its results go there now. Those that the last sink had are lost: they are made again."""
        self.row = replace(self.row, sinks=(*self.row.sinks, sink))
        self.sink = sink
        self.sink_lost_at = None
        for number, row in enumerate(self.shards):
            if row.phase is Phase.DELIVERED:
                self.put(number, row.unassigned(row.replaced + 1))
                self.watches[number] = ShardWatch()
            self.watches[number].deliveries = self.watches[number].announced_at = 0
        for shard in range(len(self.copies)):
            self.settle_output(shard)

    def on_sent(self, packet: PacketId, number: int) -> None:
        """An offer or announcement of a row has left."""
        self.packets[packet] = number
        if len(self.packets) > PACKETS_MAX:
            del self.packets[next(iter(self.packets))]

    # --- what is due ----------------------------------------------------------------------------

    def expect(self, number: int, until: Instant) -> None:
        """The holder of a row is heard of until then, or loses it."""
        self.watches[number].until = until
        heapq.heappush(self._ends, (until, number))

    def expired(self, now: Instant) -> list[int]:
        """Rows whose offers or leases have ended, in order."""
        rows = set()
        while (end := self._next_end()) is not None and end <= now:
            rows.add(heapq.heappop(self._ends)[1])
        return sorted(rows)

    def rows_held(self) -> list[tuple[int, ShardRow]]:
        """Rows that a node has been offered, holds, or has finished."""
        return [(number, row) for number, row in enumerate(self.shards) if row.phase not in IDLE]

    @property
    def search_at(self) -> Instant | None:
        """When nodes are looked for; None while no shard needs one."""
        return None if self.place_at is None else max(self.place_at, self.claims_until)

    def next_deadline(self) -> Instant:
        times = (self.deadline, self._next_end(), self.search_at, self.sink_lost_at)
        return min(at for at in times if at is not None)

    def _next_end(self) -> Instant | None:
        """When the next watch ends. Entries that hold no more are dropped."""
        ends = self._ends
        while ends:
            until, number = ends[0]
            if self.watches[number].until == until and self.shards[number].phase not in IDLE:
                return until
            heapq.heappop(ends)
        return None


@dataclass(slots=True)
class ShardWatch:
    """What a row waits for, and until when. Not persisted: after a restart it is placed anew."""

    until: Instant = 0
    """End of the offer, then of the lease, which lasts until the result is delivered."""
    lease_ns: Duration = LEASE_NS
    """How long its holder may be silent."""
    declined: dict[NodeId, Instant] = field(default_factory=dict)
    """Nodes that did not take it, and until when there is no use in asking again."""
    reasons: dict[NodeId, str] = field(default_factory=dict)
    """What became of it at those that gave a code, for people."""
    input_failures: int = 0
    """How often it could not get the output of another shard."""
    awaits_claim: bool = False
    """It was held under an earlier leader, or before a restart: its holder may go on with it."""
    awaiting_input: bool = False
    """Part of a pipeline: its holder waits for `InputsReady`."""
    begins_at: Instant = 0
    """When that is expected."""
    work_ns: Duration = 0
    """How long it is expected to run."""
    batched_at: Instant = 0
    """When it was last offered, if that was in a bundle."""
    deliveries: int = 0
    """How often its result was announced to the sink."""
    announced_at: Instant = 0
    """When that was last; 0: it is to be announced."""
    announced_by: Instant = 0
    """When that was to arrive, by the way as it was then."""

    def exclude(self, node: NodeId, until: Instant, outcome: str, code: str) -> None:
        """Other nodes are asked first until then."""
        self.declined[node] = until
        self.reasons[node] = f"{outcome}: {code}"

    def readmit(self, now: Instant) -> None:
        """Ask nodes again that may take it by now."""
        self.declined = {node: until for node, until in self.declined.items() if until > now}

    def on_announced(self, trip_ns: Duration, now: Instant) -> None:
        self.announced_at = now
        self.announced_by = now + trip_ns
        self.deliveries += 1

    def is_announced(self, trip_ns: Duration, patience_ns: Duration, now: Instant) -> bool:
        """Whether the sink may still answer the last announcement.

        One sent into a gap of the plan arrives when that ends. If it ends early, so does the wait:
        the answer may have been given up, as the sink saw no way in time either.
        """
        if now + trip_ns + SECOND > self.announced_by:
            trip_ns = self.announced_by - self.announced_at
        return self.announced_at > 0 and now < self.announced_at + 2 * trip_ns + patience_ns


@dataclass(frozen=True, slots=True)
class LogLine:
    """Some text of one shard, as it came: not always whole lines."""

    number: int
    at: Instant
    shard: int
    node: NodeId
    text: str
    stdout_offset: int | None = None


@dataclass(slots=True)
class JobLog:
    """The newest text that its shards wrote to standard error."""

    lines: deque[LogLine] = field(default_factory=deque)
    chars: int = 0
    count: int = 0
    """Lines that ever came: each has a number of its own."""

    def add(
        self, at: Instant, shard: int, node: NodeId, text: str, stdout_offset: int | None = None
    ) -> None:
        self.lines.append(LogLine(self.count, at, shard, node, text, stdout_offset))
        self.count += 1
        self.chars += len(text)
        while self.chars > LOG_CHARS_MAX:
            self.chars -= len(self.lines.popleft().text)

    def since(self, number: int) -> tuple[LogLine, ...]:
        """What is kept from this number on."""
        return tuple(line for line in self.lines if line.number >= number)


def _consumers(spec: JobSpec) -> list[tuple[int, ...]]:
    """Of each shard, those that take its output."""
    consumers: list[list[int]] = [[] for _ in spec.shards]
    for index, shard in enumerate(spec.shards):
        for producer in dict.fromkeys(shard.takes):
            consumers[producer].append(index)
    return [tuple(takers) for takers in consumers]
