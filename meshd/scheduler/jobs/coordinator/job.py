"""The coordinator's in-memory state of one job.

`ActiveJob` has one row for each shard of the job specification, in order, followed by one row for
each redundant copy that is run to verify a result. A row (`ShardRow`) holds what must survive a
restart. The `ShardWatch` with the same index holds the terms of the row's lease and its setbacks.
The job's `LeaseTimers`, `Claims` and `Announcements` each keep one further kind of volatile state.
"""

from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field

from msgspec.structs import replace

from meshd.scheduler.jobs.coordinator import verification
from meshd.scheduler.jobs.coordinator.announcements import Announcements
from meshd.scheduler.jobs.coordinator.claims import Claims
from meshd.scheduler.jobs.coordinator.job_log import JobLog
from meshd.scheduler.jobs.coordinator.lease_timers import LeaseTimers
from meshd.scheduler.jobs.coordinator.lifecycle import TRANSITIONS, JobEvent, JobState
from meshd.scheduler.jobs.coordinator.reuse_state import ReuseState
from meshd.scheduler.jobs.coordinator.setback_table import Cause, Setback
from meshd.scheduler.jobs.coordinator.shard_watch import ShardWatch
from meshd.scheduler.jobs.coordinator.split import SplitState
from meshd.scheduler.jobs.gangs import gangs_of
from meshd.scheduler.jobs.ready_rows import ReadyRows
from meshd.scheduler.jobs.shard_keys import ShardKeys
from meshd.scheduler.jobs.states import IDLE, CachedRun, JobRow, JobStatus, JobView, Phase, ShardRow
from meshd.scheduler.jobs.timing import earliest
from meshd.scheduler.placement.wait import Awaited, Wait
from protocols.bounds import TEXT_MAX, WARNINGS_MAX
from protocols.jobspec import JobSpec, ShardSpec
from protocols.types import SECOND, Cid, Duration, Instant, JobId, NodeId, PacketId

PACKETS_MAX = 65_536
"""Maximum number of sent offers and result announcements tracked per job to detect their loss.

Beyond this number the oldest are forgotten.
"""

_UNFINISHED = (Phase.OFFERED, Phase.HELD)
"""The phases in which a shard is assigned to a node that has not finished it yet."""


@dataclass(slots=True)
class ActiveJob:
    """The state of one job on the node that coordinates it.

    Other modules read its fields, and report what has happened through its methods. Only this
    module changes them, which keeps the state, the counters and the timers consistent.
    """

    name: JobId
    row: JobRow
    sink: NodeId
    deadline: Instant
    """The mission time at which the job fails. It moves with each jump of this node's clock."""
    shards: list[ShardRow]
    """The job's rows: one for each shard, followed by one for each verification copy."""
    watches: list[ShardWatch]
    """The volatile state of each row, in the same order as `shards`."""
    consumers: list[tuple[int, ...]]
    """The shards that take each shard's output as an input, indexed by the producing shard."""
    copies: list[list[int]]
    """The numbers of the rows that run each shard: its own row, then its verification copies."""
    results: int
    """Number of shards whose output is a final result, that is, not an input of another shard."""
    log: JobLog
    state: JobState
    timers: LeaseTimers
    claims: Claims
    shard_keys: ShardKeys
    _stir: Callable[[], None]
    """Tells the store that the job's next deadline may have changed."""
    announcements: Announcements = field(default_factory=Announcements)
    state_until: Instant | None = None
    """Time at which an ACCEPTING job is withdrawn, or the sink of one AWAITING_SINK is replaced."""
    sink_absent_since: Instant | None = None
    """Time since which the sink has been gone, or a suspect without an excuse, if it is."""
    awaits_acceptance: bool = False
    """Whether a strict submitter has not been told yet that the job is accepted or refused."""
    gangs: dict[int, tuple[int, ...]] = field(default_factory=dict)
    """A map from each pipeline shard to all shards of its pipeline, which are placed together."""
    outputs: dict[int, tuple[Cid, tuple[Cid, ...] | None]] = field(default_factory=dict)
    """The accepted output and other files of each finished shard, which have won any vote."""
    place_at: Instant | None = None
    """Time of the next attempt to place waiting shards, or None if none is scheduled."""
    delay: Wait | None = None
    """The reason why the latest attempt has left shards waiting, unless it was not their turn."""
    unplaceable_count: int = 0
    """Number of consecutive placement attempts that found no node for at least one shard."""
    failure_code: str = ""
    """The error code with which the job must fail, or empty while it can still complete."""
    failed: set[int] = field(default_factory=set)
    """The shards of a job with `keep_going` that have failed for the last time."""
    abandoned: set[int] = field(default_factory=set)
    """The shards that will not run again: those in `failed`, and all that depend on them."""
    packets: dict[PacketId, int] = field(default_factory=dict)
    """The row that each sent offer or result announcement concerns, by packet id."""
    waiting: dict[int, None] = field(default_factory=dict)
    """The numbers of the rows that are not assigned to any node, as an ordered set."""
    being_placed: set[int] = field(default_factory=set)
    """The numbers of the rows for which the broker is currently choosing a node."""
    withheld: set[int] = field(default_factory=set)
    """The shards of a child job that are not placed yet, because this host lacks their inputs."""
    offered_ahead: set[int] = field(default_factory=set)
    """The numbers of the rows whose offers wait in custody for a contact."""
    count: Counter[Phase] = field(default_factory=Counter)
    """Number of rows in each phase."""
    stored: int = 0
    """Number of final results that the current sink has confirmed, in any attempt at the job."""
    unfinished: Counter[NodeId | None] = field(default_factory=Counter)
    """Number of rows that each node has been offered and has not finished yet."""
    run_ns: Duration = 0
    """Moving average of the measured run time of the job's shards; 0 until one has finished."""
    batch_sizes: dict[NodeId, int] = field(default_factory=dict)
    """The latest batch size of each node that has been given a batch of this job's shards."""
    overdue: dict[int, Instant] = field(default_factory=dict)
    """The start of each run that its holder has reported as taking longer than expected."""
    finished_at: dict[int, Instant] = field(default_factory=dict)
    """The time at which the end of each row's latest run was reported."""
    ready: ReadyRows = field(default_factory=ReadyRows)
    """The waiting rows that may have their inputs, in the order of placement."""
    lookups_at: Instant | None = None
    """Time at which the lookups in `reuse` are next checked, or None if there are none."""
    backups_at: Instant | None = None
    """Time at which the overdue runs are next considered for backup copies, or None."""
    copied_bytes: int = 0
    """Total size of the blobs that each guardian copies, or 0 if that is small or unknown."""
    split: SplitState | None = None
    """The job's children if its shards run in child jobs, whose hosts then hold all leases."""
    reuse: ReuseState | None = None
    """The state of the job's reuse of earlier runs, or None if it reuses none."""
    has_met_full_store: bool = False
    """Whether any node has lacked room for the job, without which no row need be searched."""
    is_given_up: bool = False
    """Whether the job's holders serve it last, because one of them has no time for its part."""

    @classmethod
    def of(
        cls,
        name: JobId,
        row: JobRow,
        me: NodeId,
        shards: list[ShardRow],
        strict_ns: Duration = 0,
        stir: Callable[[], None] = lambda: None,
    ) -> ActiveJob:
        """Build a job's in-memory state from its job row and shard rows.

        Args:
            me: This node, which becomes the sink if the row names no sink and no home node.
            strict_ns: Time that a strict submission has to become durable, or 0 for another job.
            stir: Is called whenever the job's next deadline may have changed.
        """
        spec = row.spec
        consumers = _consumers(row.spec)
        copies = [[shard] for shard in range(len(spec.shards))]
        for number, shard in enumerate(row.copies, start=len(spec.shards)):
            copies[shard].append(number)
        job = cls(
            name=name,
            row=row,
            sink=row.current_sink(me),
            deadline=row.due_at,
            shards=shards,
            watches=[ShardWatch() for _ in shards],
            consumers=consumers,
            copies=copies,
            results=sum(not takers for takers in consumers),
            log=JobLog(),
            timers=LeaseTimers(shards, stir),
            claims=Claims(stir),
            shard_keys=ShardKeys(row),
            _stir=stir,
            state=JobState.RUNNING if row.status is JobStatus.RUNNING else JobState.ENDED,
            count=Counter(shard.phase for shard in shards),
        )
        if row.awaits_outputs and not job.has_ended:
            job.state = JobState.FOLLOWING
        if strict_ns:
            job.state = JobState.ACCEPTING
            job.state_until = min(row.submitted_at + strict_ns, job.deadline)
            job.awaits_acceptance = True
        job._index_rows()
        return job

    def _index_rows(self) -> None:
        """Work out which rows wait and in which order, and which outputs and results exist."""
        spec = self.row.spec
        shards = self.shards
        idle = (number for number, each in enumerate(shards) if each.phase is Phase.WAITING)
        self.waiting = dict.fromkeys(number for number in idle if not self.is_backup(number))
        if self.row.reuses and not self.has_ended:
            self.reuse = ReuseState(set(range(len(spec.shards))))
        # A pipeline is placed before its inputs exist, and so before its keys are known.
        self.gangs = gangs_of(spec) if self.staged and not self.reuse else {}
        if self.staged:
            self.ready.rank(spec, self.consumers)
        self.ready.interleave(spec)
        for number in self.waiting:
            self.ready.add(number, self.shard_of(number))
        for shard in range(len(self.copies)):
            if shards[shard].phase is Phase.FINISHED or self.row.copies:
                self.settle_output(shard)
            self.stored += shards[shard].phase is Phase.DELIVERED and not self.consumers[shard]
            if spec.keep_going and shards[shard].failures >= spec.failures_max:
                self.abandon(shard)

    @property
    def running(self) -> bool:
        """Whether the job's timers run, because its end has not been proposed."""
        return self.allows(JobEvent.STOPPED)

    @property
    def user(self) -> str:
        """The user whose share the job counts against. Each home has its own owner and users."""
        return f"{self.row.home}/{self.row.user or ''}"

    @property
    def has_ended(self) -> bool:
        """Whether the job's end is final."""
        return self.row.status is not JobStatus.RUNNING

    @property
    def staged(self) -> bool:
        """Whether any shard of the job takes the output of another shard as an input."""
        return self.results < len(self.consumers)

    @property
    def is_verified(self) -> bool:
        """Whether the job has copies that vote on outputs. Any other copy is a backup."""
        return bool(self.row.copies) and self.row.spec.verify != "none"

    @property
    def is_exhausted(self) -> bool:
        """Whether a shard has been given up, and all that do not depend on it have finished."""
        return bool(self.failed) and all(
            shard in self.abandoned
            or self.shards[shard].phase is Phase.DELIVERED
            or (self.consumers[shard] and not self._is_pending(shard))
            for shard in reversed(range(len(self.consumers)))  # The last shards finish last.
            if self.is_goal(shard)
        )

    def _is_pending(self, shard: int) -> bool:
        """Return whether a shard has no accepted output, and waits or runs to make one."""
        is_active = shard in self.waiting or self.shards[shard].phase not in IDLE
        return is_active and shard not in self.outputs

    def is_goal(self, shard: int) -> bool:
        """Return whether a shard's output is a result, or an input that a retry will need."""
        consumers = self.consumers[shard]
        return not consumers or not self.abandoned.isdisjoint(consumers)

    @property
    def blobs(self) -> list[Cid]:
        """The CIDs of all files and inputs that the job specification refers to."""
        return self.row.spec.cids

    @property
    def holders(self) -> tuple[NodeId, ...]:
        """The node that holds or has delivered each assigned row, with one entry per row."""
        return tuple(row.holder for row in self.shards if row.holder is not None)

    @property
    def lack_of_room(self) -> tuple[NodeId, str] | None:
        """A node for whose store a shard or a result waits, with its error code, or None."""
        rows = range(len(self.shards) if self.has_met_full_store else 0)
        return next(((full.node, full.code) for full in map(self.room_awaited, rows) if full), None)

    def room_awaited(self, number: int) -> Setback | None:
        """Return the lack of room that still holds up a row or its result, or None."""
        full = self.watches[number].setbacks.full
        if full and full.cause is Cause.SINK_FULL:
            is_awaited = self.shards[number].phase is Phase.FINISHED and full.node == self.sink
            return full if is_awaited else None
        if progress := self.announcements.rows.get(number):  # The second copy may lack room.
            return None if progress.is_published else full
        return full if number in self.waiting else None

    def view(self) -> JobView:
        """Return an immutable snapshot of the job for status queries."""
        unplaceable = self.unplaceable_count > 0
        bookings = () if self.has_ended else tuple(watch.booking for watch in self.watches)
        failover_at = self.state_until if self.state is JobState.AWAITING_SINK else None
        rows = tuple(self.shards)
        return JobView(self.name, self.row, self.sink, rows, unplaceable, bookings, failover_at)

    # --- the job as a whole ---------------------------------------------------------------------

    def allows(self, event: JobEvent) -> bool:
        """Return whether `event` may happen in the job's current state."""
        return event in TRANSITIONS[self.state]

    def apply(self, event: JobEvent) -> None:
        """Make the transition for `event`, which must be allowed. A timeout ends with its state."""
        assert self.allows(event), (self.name, self.state, event)
        before = self.state
        self.state = TRANSITIONS[before][event]
        if self.state is not before:
            self.state_until = None
            self._stir()

    def has_timed_out(self, now: Instant) -> bool:
        """Return whether the job has been in its state for as long as it may."""
        return self.state_until is not None and self.state_until <= now

    def on_accepted(self) -> None:
        self.apply(JobEvent.OUTPUTS_AWAITED if self.row.awaits_outputs else JobEvent.BECAME_DURABLE)
        self.awaits_acceptance = False

    def on_closed(self, row: JobRow) -> None:
        """Make the end in `row` final."""
        self.apply(JobEvent.CLOSED)
        self.row = row
        self.awaits_acceptance = False
        self.reuse = None
        self.lookups_at = None
        self.finished_at.clear()

    def fail(self, code: str) -> None:
        """Record that the job cannot complete, so that the coordinator ends it with `code`."""
        self.failure_code = code
        self._stir()

    def warn(self, kind: str, text: str) -> bool:
        """Add a warning to the job's row and return True, unless it has one of that kind."""
        earlier = self.row.run_warnings or {}
        if kind in earlier or len(earlier) >= WARNINGS_MAX:
            return False
        self.row = replace(self.row, run_warnings=earlier | {kind: text[:TEXT_MAX]})
        return True

    def on_clock_jump(self, by_ns: Duration) -> None:
        """Move the times at which the job fails or gives up its sink, since no time has passed."""
        self.deadline = max(0, self.deadline + by_ns)
        self.state_until = self.state_until and self.state_until + by_ns
        self._stir()

    def split_into(self, split: SplitState) -> None:
        """Run the job's shards in child jobs from now on."""
        self.split = split

    # --- the sink -------------------------------------------------------------------------------

    def on_sink_verdict(self, now: Instant, *, is_absent: bool) -> None:
        """Record whether the sink is absent, and keep the time at which its absence began."""
        self.sink_absent_since = (self.sink_absent_since or now) if is_absent else None

    def on_sink_missed(self, replace_at: Instant) -> None:
        """Wait for the sink until `replace_at`, unless an earlier wait ends sooner."""
        self.apply(JobEvent.SINK_MISSED)
        self.state_until = min(self.state_until or replace_at, replace_at)
        self._stir()

    def switch_sink(self, sink: NodeId, now: Instant) -> None:
        """Make `sink` the job's sink, and requeue the shards delivered to the lost one."""
        self.apply(JobEvent.SINK_COMMITTED)
        self.row = replace(self.row, sinks=(*self.row.sinks, sink))
        self.sink = sink
        self.sink_absent_since = None
        self.announcements.on_new_sink(now)
        self.place_by(now)
        for number, row in enumerate(self.shards):
            if row.phase is Phase.DELIVERED:
                self.put(number, row.unassigned(row.replaced + 1))
                self.watches[number] = ShardWatch()
                self.claims.forget(number)
        for shard in range(len(self.copies)):
            self.settle_output(shard)

    # --- placement ------------------------------------------------------------------------------

    def place_by(self, at: Instant) -> None:
        """Schedule an attempt to place the waiting shards no later than `at`."""
        self.place_at = at if self.place_at is None else min(self.place_at, at)
        self._stir()

    def await_makers(self, until: Instant) -> None:
        """Look again at `until` whether a job that has delivered everything may complete."""
        self.claims.absent.clear()
        self.place_at = until
        self._stir()

    def on_attempt(self) -> None:
        """Record that the scheduled attempt to place shards is being made."""
        self.place_at = None
        self.delay = None
        self._stir()

    def on_requested(self, numbers: Iterable[int]) -> None:
        """Record that the broker is choosing nodes for these rows."""
        self.being_placed.update(numbers)

    def on_decided(self, number: int) -> None:
        """Record that the broker has chosen a node for a row, or found none."""
        self.being_placed.discard(number)

    def on_placeable(self) -> None:
        """Reset the backoff of placement, because nodes take the job's shards."""
        self.unplaceable_count = 0

    def on_unplaceable(self, retry_at: Instant, wait: Wait | None = None) -> None:
        """Record that a shard has found no node, and put the next attempt off until `retry_at`."""
        self.unplaceable_count += 1
        self.place_at = retry_at
        self.delay = wait or Wait(Awaited.NODE)
        self._stir()

    def on_backlog(self, room_at: Instant, node: NodeId) -> None:
        """Put further offers off until the thin route to a node has room for them."""
        self.delay = Wait(Awaited.THIN_ROUTE, node, room_at)
        self.place_by(room_at)

    def give_up(self) -> None:
        self.is_given_up = True

    def on_queued(self) -> None:
        """Record that shards wait behind another job, which has failed to find a node as well."""
        self.unplaceable_count = max(2, self.unplaceable_count)

    def readmit(self, now: Instant) -> None:
        """Let the waiting rows go to the nodes whose exclusion has expired."""
        watches = self.watches
        for number in [number for number in self.waiting if watches[number].setbacks.avoided]:
            watches[number].setbacks = watches[number].setbacks.readmitting(now)

    def on_sized(self, copied_bytes: int) -> None:
        """Record the total size of the blobs that each guardian copies."""
        self.copied_bytes = copied_bytes

    def on_measured(self, number: int, took_ns: Duration, now: Instant) -> None:
        """Record the end of a row's run, and add its run time to the job's moving average."""
        self.finished_at[number] = now
        self.run_ns = max(1, (7 * (self.run_ns or took_ns) + took_ns) // 8)

    def on_running(self, number: int, since: Instant) -> None:
        """Record the start of a run that its holder has reported as overdue."""
        if self.shards[number].phase is Phase.HELD:
            self.overdue.setdefault(number, since)

    def review_lookups_at(self, at: Instant | None) -> None:
        self.lookups_at = at
        self._stir()

    def review_backups_at(self, at: Instant | None) -> None:
        self.backups_at = at
        self._stir()

    def on_batch(self, node: NodeId, size: int) -> None:
        self.batch_sizes[node] = size

    # --- shards and their rows ------------------------------------------------------------------

    def shard_of(self, number: int) -> int:
        """Return the shard that row `number` runs, which differs only for a verification copy."""
        if not self.row.copies:
            return number
        own = len(self.consumers)
        return number if number < own else self.row.copies[number - own]

    def is_backup(self, number: int) -> bool:
        """Return whether a row is the backup copy of a slow shard, which is offered only once."""
        return number >= len(self.consumers) and not self.is_verified

    def spec_of(self, number: int) -> ShardSpec:
        """Return the specification of the shard that row `number` runs."""
        return self.row.spec.shards[self.shard_of(number) if self.row.copies else number]

    @property
    def next_run_ns(self) -> Duration:
        """The submitter's estimate of the run time of the first waiting shard, which must exist."""
        shard = self.spec_of(next(iter(self.waiting)))
        return round(self.row.spec.work(shard).estimate_s * shard.weight * SECOND)

    def producer_of(self, shard: int) -> int | None:
        """Return the number of the row whose holder has a shard's accepted output, or None."""
        accepted = self.outputs.get(shard)
        for number in self.copies[shard]:
            row = self.shards[number]
            if row.phase is Phase.FINISHED and (row.output, row.out_files) == accepted:
                return number
        return None

    def result_of(self, shard: int) -> ShardRow | None:
        """Return the row whose holder has a shard's accepted output, or None if there is none."""
        number = self.producer_of(shard)
        return None if number is None else self.shards[number]

    def settle_output(self, shard: int) -> None:
        """Update which output of a shard is accepted, by a vote if the shard has copies.

        An accepted output does not change as long as a node still holds it.
        """
        if self.producer_of(shard) is not None:
            return
        self.outputs.pop(shard, None)
        if len(self.copies[shard]) == 1:
            if (row := self.shards[shard]).phase is Phase.FINISHED and row.output:
                self._accept_output(shard, row.output, row.out_files)
            return
        rows = [self.shards[number] for number in self.copies[shard]]
        made = [row for row in rows if row.phase is Phase.FINISHED and row.output]
        agree = self.voting_rule(shard).agree
        tolerance = self.row.spec.tolerance
        output = verification.majority_output(made, agree, tolerance)
        if output is not None:
            self._accept_output(shard, output, verification.majority_files(made, output, agree))

    def _accept_output(self, shard: int, output: Cid, files: tuple[Cid, ...] | None) -> None:
        self.outputs[shard] = (output, files)
        if self.reuse:
            self.reuse.due.update(self.consumers[shard])
        for consumer in self.consumers[shard]:
            for number in self.copies[consumer]:
                self.ready.add(number, consumer)

    def voting_rule(self, shard: int) -> verification.VotingRule:
        """Return the rule that says how many nodes must agree on this shard's output."""
        own = self.shards[shard]
        if len(self.copies[shard]) == 1 or (own.reused and own.phase is Phase.FINISHED):
            return verification.SINGLE
        return verification.rule_of(self.row.spec.verify)

    # --- changes --------------------------------------------------------------------------------

    def put(self, number: int, row: ShardRow) -> None:
        """Replace row `number`, and update everything that follows from its phase."""
        before = self.shards[number].phase
        holder = self.shards[number].holder
        self.shards[number] = row
        if row.phase is before:
            return
        self.offered_ahead.discard(number)
        self.overdue.pop(number, None)
        self._stir()
        if before is Phase.FINISHED:
            self.announcements.forget(number)
        if row.phase in (Phase.WAITING, Phase.FINISHED):
            self.watches[number].awaiting_input = False
        self.unfinished[holder] -= before in _UNFINISHED
        self.unfinished[row.holder] += row.phase in _UNFINISHED
        self.count[before] -= 1
        self.count[row.phase] += 1
        if number < len(self.consumers) and not self.consumers[number]:
            self.stored += (row.phase is Phase.DELIVERED) - (before is Phase.DELIVERED)
        may_wait = row.phase is Phase.WAITING and not self.is_backup(number)
        if may_wait and self.shard_of(number) not in self.abandoned:
            self._wait(number)
        else:
            self.waiting.pop(number, None)

    def _wait(self, number: int) -> None:
        self.waiting[number] = None
        self.ready.add(number, self.shard_of(number))
        if self.reuse:
            self.reuse.due.add(self.shard_of(number))

    def withhold(self, shards: Iterable[int]) -> None:
        """Keep some shards of a new child job from placement until `on_inputs_stored`."""
        for shard in shards:
            self.withheld.add(shard)
            del self.waiting[shard]

    def on_inputs_stored(self, shard: int, now: Instant) -> None:
        """Let a withheld shard be placed."""
        self.withheld.remove(shard)
        self._wait(shard)
        self.place_by(now)

    def set_aside(self, shard: int, run: CachedRun) -> None:
        """Keep a waiting shard and its copies from placement, because it reuses an earlier run."""
        self.put(shard, replace(self.shards[shard], run=run, reused=True))
        for number in self.copies[shard]:
            self.waiting.pop(number, None)
            self.claims.forget(number)

    def take_up(self, shard: int, now: Instant) -> None:
        """Undo `set_aside`, if it was called for this shard."""
        if self.shards[shard].reused:
            self.put(shard, replace(self.shards[shard], reused=None))
        for number in self.copies[shard]:
            is_idle = self.shards[number].phase is Phase.WAITING and not self.is_backup(number)
            if is_idle and number not in self.waiting:
                self._wait(number)
                self.place_by(now)

    def lease(
        self, number: int, holder: NodeId, *, is_ahead: bool = False, **changes: object
    ) -> None:
        """Lease a waiting row to `holder` under the next epoch, which the job's state must allow.

        Args:
            is_ahead: Whether the offer will wait in custody for a contact.
        """
        self.apply(JobEvent.LEASE_GRANTED)
        self.put(number, self.shards[number].offered(holder, **changes))
        if is_ahead:
            self.offered_ahead.add(number)

    def requeue(self, number: int, *, is_replaced: bool = False) -> None:
        """Take a row away from its holder, and count that as a reassignment if `is_replaced`."""
        row = self.shards[number]
        self.put(number, row.unassigned(row.replaced + is_replaced))
        self.settle_output(self.shard_of(number))

    def set_back(self, number: int, setback: Setback) -> Setback:
        """Add a setback to a row's history, and return it as `SetbackHistory.after` judges it."""
        watch = self.watches[number]
        watch.setbacks = watch.setbacks.after(setback)
        self.has_met_full_store |= watch.setbacks.full is not None
        return watch.setbacks.recent[0]

    def abandon(self, shard: int) -> list[int]:
        """Stop placing a failed shard and all that depend on it, and return their row numbers."""
        self.failed.add(shard)
        numbers = []
        queue = [shard]
        while queue:
            if (shard := queue.pop()) not in self.abandoned:
                self.abandoned.add(shard)
                numbers += self.copies[shard]
                queue += self.consumers[shard]
        for number in numbers:
            self.waiting.pop(number, None)
            self.claims.awaited.discard(number)
        return numbers

    def add_copy(self, shard: int) -> int:
        """Append a row that runs a shard again, as a vote or a backup, and return its number."""
        number = len(self.shards)
        self.row = replace(self.row, copies=(*self.row.copies, shard))
        self.copies[shard].append(number)
        if self.is_verified:
            self._wait(number)
        self.count[Phase.WAITING] += 1
        # An earlier leader may have used this row number for the backup of another shard.
        self.shards.append(ShardRow(epoch=0 if self.is_verified else self.shards[shard].epoch))
        self.watches.append(ShardWatch())
        return number

    def on_sent(self, packet: PacketId, number: int) -> None:
        """Record which row an offer or result announcement is for, in case the packet is lost."""
        self.packets[packet] = number
        if len(self.packets) > PACKETS_MAX:
            del self.packets[next(iter(self.packets))]

    def take_sent(self, packet: PacketId) -> int | None:
        """Return and forget the row that a lost packet concerned; None if it is not this job's."""
        return self.packets.pop(packet, None)

    # --- timers ---------------------------------------------------------------------------------

    def rows_held(self) -> list[tuple[int, ShardRow]]:
        """Return (number, row) for every row that is offered, held or finished but undelivered."""
        return [(number, row) for number, row in enumerate(self.shards) if row.phase not in IDLE]

    @property
    def search_at(self) -> Instant | None:
        """Time of the next placement attempt, delayed by any claim period; None if none is due."""
        if self.failure_code and self.running:
            return self.place_at
        if not self.allows(JobEvent.LEASE_GRANTED):
            return None
        first = self.place_at
        if self.claims.absent:
            first = earliest(first, *(holder.review_at for holder in self.claims.absent.values()))
        return None if first is None else max(first, self.claims.until)

    def next_deadline(self) -> Instant | None:
        lease_at = self.timers.next_deadline()
        reviews = (self.backups_at, self.lookups_at)
        return earliest(self.deadline, lease_at, self.search_at, self.state_until, *reviews)


def _consumers(spec: JobSpec) -> list[tuple[int, ...]]:
    """Return, for each shard, the shards that take its output as an input."""
    consumers: list[list[int]] = [[] for _ in spec.shards]
    for index, shard in enumerate(spec.shards):
        for producer in dict.fromkeys(shard.takes):
            consumers[producer].append(index)
    return [tuple(takers) for takers in consumers]
