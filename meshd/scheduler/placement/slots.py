"""The local scheduler of a node's slots, memory and GPUs, which its running shards occupy.

`SlotSchedule` decides which waiting task starts next and which running tasks make way for it,
predicts when there will be room in order to answer probes, and picks tasks for idle nodes to steal.
The caller identifies tasks by keys of its own choice.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Container, Hashable, Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from itertools import chain, takewhile
from math import inf
from operator import attrgetter
from typing import NamedTuple

from meshd.core.gpus import GPU_SHORTAGE
from meshd.scheduler.placement.gpu_pool import GpuLoan, GpuPool
from meshd.scheduler.placement.overload import Demand, worth_serving
from meshd.scheduler.placement.slot_plan import ONE_SLOT, Size, SlotPlan, left_ns, total_size
from protocols.bounds import BID_SLOTS_MAX
from protocols.jobspec import STOP_GRACE_S
from protocols.types import MINUTE, SECOND, Duration, Instant

HOLDS_MAX = 1_024
"""Maximum number of slot reservations for probes. Further probes are declined as "holds-full"."""

STEAL_GAIN_DIVISOR = 2
"""A task is given to an idle node only if that saves more than its run time there divided by this.

The margin allows for wrong estimates, whose error is magnified on a slower node.
"""

LEAD = 4
"""Number of task starts by which one tenant may get ahead of another that is waiting.

Within this lead, tasks start in FIFO order, which finishes jobs sooner on average. Beyond it,
tenants take turns. A task counts by its `weight`. The users of one tenant take turns in the same
way.
"""

CROWDING_FACTOR = 2
"""Factor by which one owner must have more queued tasks than another to lose a place to it.

The margin is hysteresis: the loser of a place cannot win it back.
"""

STOP_NS = STOP_GRACE_S * SECOND
"""Longest time for which a task that is being stopped keeps its slots."""

KEPT_RUNS = 4
"""Time for which a slot stays reserved for a late pipeline stage, in multiples of its run time."""

KEPT_MAX_NS = MINUTE
"""Maximum time for which a slot stays reserved for a pipeline stage whose inputs are late."""

YIELD_NS = MINUTE
"""Time after a reservation first blocks a task in which further reservations may get ahead of it.

Pipeline stages that are accepted later cannot block the task, which prevents its starvation.
"""

NEVER = 1 << 63
"""A time after every other."""


@dataclass(slots=True)
class SlotTask:
    """A shard that this node has accepted. It waits for its inputs, then for a slot, then runs."""

    tenant: Hashable
    """The coordinator that offered the task. At equal priority, tenants share the slots evenly."""
    priority: int
    work_ns: Duration
    taken_at: Instant = 0
    ready: bool = False
    fed_ns: Duration = 0
    """Time that the task's inputs took to arrive, used as the cost of moving it to another node."""
    begun_at: Instant = 0
    proposed_at: Instant | None = None
    """Time at which the task was proposed for an idle node, or None if it has not been."""
    begins_at: Instant | None = None
    """Time at which a pipeline stage expects its inputs, or None if the task is not in a pipeline.

    A slot is reserved from that time for `KEPT_RUNS` times the task's run time, but no longer than
    `KEPT_MAX_NS`.
    """
    is_first: bool = False
    """Whether the task is the first stage of its pipeline, so that the pipeline has not started."""
    size: Size = ONE_SLOT
    """The room that the task occupies while it runs, from `SlotSchedule.occupied_by`."""
    user: str | None = None
    """The user whose task it is. A tenant's share of the slots is divided among its users."""
    promised_at: Instant | None = None
    """The start that was predicted when the task first had to reserve room, or None."""
    is_backfill: bool = False
    """Whether the task started ahead of one that was waiting for more room."""
    yields_until: Instant | None = None
    """Time from which newly accepted pipeline stages cannot block it, or None if none has yet."""
    is_turn: bool = False
    """Whether the task is a turn of a service, for which callers wait."""
    job: str = ""
    is_part: bool = False
    """Whether the task's job is known to have other tasks, here or on other nodes."""
    starts_by: Instant = NEVER
    """The latest start with which the task is expected to meet its deadline. Later, it is late."""
    loan: GpuLoan | None = None
    """The GPUs that the task needs, and has while it runs, or None if it needs none."""
    gpu_share: float = 0.0
    """The task's share of the node's GPUs, from 0 to 1."""
    weight: float = 1
    """The slots that count against its owner: its own, or its share of the GPUs if that is more."""


class StoppingTask(NamedTuple):
    """A task that has been removed, but whose program has not ended yet."""

    ends_at: Instant
    """Time by which the program must have ended."""
    size: Size
    loan: GpuLoan | None = None


class _Hold(NamedTuple):
    """The room that is reserved for a probe until its offer arrives."""

    until: Instant
    priority: int
    work_ns: Duration
    size: Size


class _Earmark(NamedTuple):
    """The GPUs for which the first task waits. Others may use them only if they end by `until`."""

    devices: tuple[int, ...] = ()
    until: Instant = 0


NO_EARMARK = _Earmark()
"""The reservation that holds until a task has to wait for GPUs."""


class SlotSchedule[Key: Hashable]:
    """Queues a node's tasks and decides which of them start in its slots.

    Among the tasks whose inputs are ready, the highest priority starts first. Ties go to pipeline
    stages, then to the tenant with the fewest slots in use, then to the oldest task, unless its
    tenant is more than `LEAD` starts ahead of another waiting tenant. The same rule then chooses
    among that tenant's users, so a tenant gains nothing by having many. A user's turn of a service
    goes before that user's other tasks, but not twice in a row.

    If that order would miss a deadline, the order of `worth_serving` replaces age. A late task,
    which can no longer meet its deadline, starts only if no other of its priority is ready. It may
    use an idle slot, since its estimate can be too high, until another task needs that.

    If the first task does not fit, it reserves its room, and others start only if they do not delay
    it. This is EASY backfilling. The first task that lacks GPUs reserves only those, so it holds up
    no task that needs none.

    Args:
        memory_mb: The memory that running tasks may reserve in all, or 0 for no limit.
        gpus: The memory of each of the node's GPUs.
    """

    def __init__(
        self, slots: int, speed: float = 1.0, memory_mb: int = 0, gpus: tuple[int, ...] = ()
    ) -> None:
        self.slots = slots
        self.speed = speed
        self.gpus = GpuPool(gpus)
        self._capacity = Size(slots, memory_mb, self.gpus.unclaimed_mb())
        self.room = self._capacity
        """The slots, memory and GPUs that no running or stopping task occupies."""
        self._running: dict[Key, SlotTask] = {}
        self._waiting: dict[Key, SlotTask] = {}
        self._holds: dict[tuple[Hashable, int], _Hold] = {}
        """Slot reservations by (tenant, probe id)."""
        self._turns: dict[Hashable, float] = {}
        """Number of slots in which each tenant has started tasks since the queue was last empty."""
        self._user_turns: dict[Hashable, dict[Hashable, float]] = {}
        """The same counts for the users of each tenant."""
        self.stopping: dict[Hashable, StoppingTask] = {}
        """The tasks that have been removed but still occupy their room, by the caller's names."""
        self._late_from = NEVER
        """A time until which no waiting task is late."""
        self.only_job: str | None = None
        """The job of all tasks since the queue was last empty, or None if there were several."""
        self.has_late_run = False
        """Whether `late_victim` may find a task that has started late."""
        self._began_turn = False
        """Whether the task that has started last is a turn."""
        self.changes = 0
        """A counter that increases whenever a task is added, started or removed."""
        self.look_at: Instant | None = None
        """Time to call `start` again because a blocking pipeline reservation expires, or None."""

    @property
    def running(self) -> int:
        """The number of slots in use, including those of tasks that are being stopped."""
        return self.slots - self.room.slots

    @property
    def waiting(self) -> int:
        return len(self._waiting)

    def view(self) -> tuple[Mapping[Key, SlotTask], Mapping[Key, SlotTask]]:
        """Return the running tasks and the waiting tasks, each as a mapping by key."""
        return self._running, self._waiting

    @property
    def holds(self) -> int:
        """The number of slot reservations made for probes."""
        return len(self._holds)

    def occupied_by(self, declared: Size) -> Size:
        """Return the room that a task of this size takes. One that exceeds the node takes all."""
        size = declared if self._capacity.memory_mb else Size(declared.slots)
        return size if size.fits_in(self._capacity) else Size(*self._capacity[:2])

    def add_need(self, task: SlotTask, loan: GpuLoan) -> None:
        """Let a task that has not been added yet need GPUs."""
        task.loan = loan
        task.size = task.size._replace(gpu_mb=self.gpus.planned_mb(loan.demand))
        task.gpu_share = loan.demand.share_of(self.gpus.sizes_mb)

    def recount_gpus(self) -> None:
        """Bring `room` into line with the faults and the claims in `gpus`."""
        gained = Size(0, 0, self.gpus.unclaimed_mb() - self._capacity.gpu_mb)
        self._capacity = self._capacity.plus(gained)
        self.room = self.room.plus(gained)

    # --- adding and removing tasks --------------------------------------------------------------

    def add(self, key: Key, task: SlotTask) -> None:
        """Queue an accepted task, which replaces one of its tenant's slot reservations if any."""
        self._admit(task.tenant, task.user)
        task.weight = task.size.slots
        if task.loan:  # This is dominant resource fairness.
            task.weight = max(task.weight, task.gpu_share * self.slots)
        if not self._waiting:
            self.only_job = task.job
            self._late_from = NEVER
        elif task.job != self.only_job:
            self.only_job = None
        if task.starts_by < self._late_from:
            self._late_from = task.starts_by
        self._waiting[key] = task
        self.changes += 1
        held = next((hold for hold in self._holds if hold[0] == task.tenant), None)
        if held is not None:
            del self._holds[held]

    def _admit(self, tenant: Hashable, user: str | None) -> None:
        """Give a new tenant or user the highest start count, so that idling earns no credit."""
        users = set()
        for task in chain(self._waiting.values(), self._running.values()):
            if task.tenant == tenant:
                if task.user == user:
                    return
                users.add(task.user)
        if not users:
            self._turns[tenant] = max(self._turns.values(), default=0)
        before = self._user_turns.get(tenant, {})
        turns: dict[Hashable, float] = {
            other: count for other, count in before.items() if other in users
        }
        turns[user] = max(before.values(), default=0)
        self._user_turns[tenant] = turns

    def ready(self, key: Key, now: Instant) -> None:
        """Mark a waiting task as ready to start because all its inputs have arrived."""
        task = self._waiting.get(key)
        if task is not None:
            task.ready = True
            task.fed_ns = now - task.taken_at

    def expect(self, key: Key, begins_at: Instant) -> None:
        """Update the time at which a waiting pipeline stage expects its inputs."""
        if key in self._waiting:
            self._waiting[key].begins_at = begins_at

    def move_deadlines(self, by_ns: Duration) -> None:
        """Move the deadlines of the waiting tasks, because the clock has jumped."""
        self._late_from += by_ns
        for task in self._waiting.values():
            task.starts_by += by_ns

    def give_up(self, key: Key) -> None:
        """Let a waiting or running task count as late, because its job is expected to be."""
        (self._running.get(key) or self._waiting[key]).starts_by = self._late_from = -NEVER
        self.has_late_run |= key in self._running
        self.changes += 1

    def mark_first(self, key: Key) -> None:
        """Mark a task as the first stage of a pipeline, so that earlier pipelines go before it."""
        self._waiting[key].is_first = True

    def end(self, key: Key) -> None:
        """Remove a task that has finished or is no longer wanted, and free its room."""
        self.changes += 1
        if task := self._running.pop(key, None):
            self.room = self.room.plus(task.size)
            if task.loan:
                self.gpus.loans.remove(task.loan)
        self._waiting.pop(key, None)
        if not self._waiting:
            self._turns.clear()
            self._user_turns.clear()

    def stop(self, key: Key, name: Hashable, now: Instant) -> None:
        """Remove a running task, but keep its room occupied until `mark_stopped(name)`."""
        task = self._running[key]
        self.end(key)
        self.stopping[name] = StoppingTask(now + STOP_NS, task.size, task.loan)
        self.room = self.room.minus(task.size)
        if task.loan:
            task.loan.ends_at = now + STOP_NS
            self.gpus.loans.append(task.loan)

    def mark_stopped(self, name: Hashable) -> None:
        """Free the room of a task in `stopping`, whose program has now ended."""
        task = self.stopping.pop(name)
        self.room = self.room.plus(task.size)
        if task.loan:
            self.gpus.loans.remove(task.loan)
        self.changes += 1

    def rename(self, key: Key, new: Key, tenant: Hashable) -> None:
        """Give a task a new key and tenant after another coordinator has taken over its job."""
        for tasks in (self._running, self._waiting):
            if key in tasks:
                self._admit(tenant, tasks[key].user)
                tasks[new] = replace(tasks.pop(key), tenant=tenant)

    # --- starting tasks -------------------------------------------------------------------------

    def start(self, now: Instant, affords: Callable[[Key], bool] = lambda _: True) -> Iterator[Key]:
        """Start ready tasks while there is room, and yield the key of each.

        `affords` returns whether the node has enough power for a task. A task that it rejects stays
        queued and does not block the tasks behind it.
        """
        self.look_at = None
        if not self.room.slots:
            return
        ready = [key for key, task in self._waiting.items() if task.ready]
        if self.only_job is None and len(ready) > 1 and self._plan_by_age(ready, now) is None:
            ready = list(dict.fromkeys([*self._worth_serving(ready, now), *ready]))
        head = None
        earmark = NO_EARMARK
        while ready and self.room.slots:
            key = ready[0] if len(ready) == 1 else self._next(ready, now)
            ready.remove(key)
            task = self._waiting[key]
            devices = self._gpus_for(task, earmark, now) if task.loan else None
            if devices == ():
                earmark = earmark if earmark.devices else self._earmark(task, now)
                ready = [k for k in ready if self._gpus_for(self._waiting[k], earmark, now) != ()]
            elif not task.size.fits_in(self.room):
                head = task
                earmark = _Earmark(devices, now) if devices and not earmark.devices else earmark
            elif self._blocks_pipeline(task, now) or not affords(key):
                continue
            else:
                task.is_backfill = head is not None
                self._begin(key, now, devices or ())
                yield key
            if head is not None:
                ready = self._backfill(head, ready, now)

    def _gpus_for(self, task: SlotTask, earmark: _Earmark, now: Instant) -> tuple[int, ...] | None:
        """Return the GPUs that a task can take now: () if it must wait, None if it needs none."""
        is_short = now + self._run_ns(task) <= earmark.until
        excluded = () if is_short else earmark.devices
        return self.gpus.choose(task.loan, excluded=excluded) if task.loan else None

    def _earmark(self, task: SlotTask, now: Instant) -> _Earmark:
        """Reserve the GPUs that a task can have first. It then also gets the first free slot."""
        assert task.loan is not None
        free_at, devices = self.gpus.soonest(task.loan)
        if task.promised_at is None:
            task.promised_at = max(now, free_at)
        return _Earmark(devices, min(free_at, task.promised_at))

    def _begin(self, key: Key, now: Instant, devices: tuple[int, ...]) -> None:
        task = self._running[key] = self._waiting.pop(key)
        task.begun_at = now
        if task.loan:
            task.loan.devices = devices
            task.loan.ends_at = now + self._run_ns(task)
            self.gpus.loans.append(task.loan)
        self.has_late_run |= now > task.starts_by
        self._began_turn = task.is_turn
        self.room = self.room.minus(task.size)
        self.changes += 1
        self._turns[task.tenant] = self._turns.get(task.tenant, 0) + task.weight
        turns = self._user_turns.setdefault(task.tenant, {})
        turns[task.user] = turns.get(task.user, 0) + task.weight

    def _backfill(self, head: SlotTask, ready: list[Key], now: Instant) -> list[Key]:
        """Reserve room for `head`, and return the ready tasks that can start without delaying it.

        Such a task ends before `head` can start, or fits beside it. Once the first predicted start
        has passed, estimates are no longer trusted, and all backfill together must fit beside it.
        """
        # Unlike a bid, this plan is optimistic: a gap that is overestimated would delay `head`.
        busy = [(0, task.size) for task in self.stopping.values()]
        for task in self._running.values():
            busy.append((max(0, task.begun_at + self._run_ns(task) - now), task.size))
        plan = SlotPlan(self.room, busy)
        plan.advance(head.size)
        beside = plan.room.minus(head.size)
        if head.promised_at is None:
            head.promised_at = now + plan.at_ns
        gap_ns = min(plan.at_ns, head.promised_at - now)
        unclaimed = self._capacity.minus(head.size)
        if gap_ns <= 0:
            sizes = (task.size for task in self._running.values() if task.is_backfill)
            unclaimed = unclaimed.minus(total_size(sizes))

        def is_harmless(task: SlotTask) -> bool:
            fits_beside = task.size.fits_in(beside) and task.size.fits_in(unclaimed)
            ends_before = gap_ns > 0 and self._run_ns(task) <= gap_ns
            return task.size.fits_in(self.room) and (fits_beside or ends_before)

        return [key for key in ready if is_harmless(self._waiting[key])]

    def _in_time(self, ready: list[Key], now: Instant) -> list[Key]:
        """Return the ready tasks without the late ones, unless all of their priority are late."""
        tasks = {key: self._waiting[key] for key in ready}
        timely = {task.priority for task in tasks.values() if now <= task.starts_by}
        return [
            k for k, task in tasks.items() if now <= task.starts_by or task.priority not in timely
        ]

    def _next(self, ready: list[Key], now: Instant) -> Key:
        if now > self._late_from:
            ready = self._in_time(ready, now)
        first = self._waiting[ready[0]]
        for task in self._waiting.values():
            if (
                task.tenant != first.tenant
                or task.user != first.user
                or task.priority != first.priority
                or task.begins_at is not None
                or task.promised_at is not None
                or task.is_turn
            ):
                break
        else:
            return ready[0]  # fast path: all tasks rank equally, as in a batch of shards
        ranks = {key: _urgency(self._waiting[key]) for key in ready}
        best = min(ranks.values())
        tied = {key: self._waiting[key] for key, rank in ranks.items() if rank == best}
        tenant = tied[_next_in_turn(tied, self._running.values(), _tenant_of, self._turns)].tenant
        own = {key: task for key, task in tied.items() if task.tenant == tenant}
        running = (task for task in self._running.values() if task.tenant == tenant)
        oldest = _next_in_turn(own, running, _user_of, self._user_turns.get(tenant, {}))
        turns = (key for key, task in own.items() if task.is_turn and task.user == own[oldest].user)
        return oldest if self._began_turn else next(turns, oldest)

    def _blocks_pipeline(self, task: SlotTask, now: Instant) -> bool:
        """Return whether starting `task` now would leave no room for an upcoming pipeline stage.

        Pipelines that have started never wait for each other, because that could deadlock.
        """
        if task.begins_at is not None and not task.is_first:
            return False
        stages = [other for other in self._waiting.values() if other.begins_at is not None]
        if not stages:
            return False
        ends_at = now + self._run_ns(task)
        kept = [
            other
            for other in self._may_block(task)
            if other.begins_at is not None and not other.ready and other.priority >= task.priority
            if other.begins_at < ends_at and now < self._lapses_at(other)
        ]
        begins = [max(now, other.begins_at or 0) for other in kept]
        spans = list(zip(begins, kept, strict=True))
        spans += [(running.begun_at, running) for running in self._running.values()]
        busy = [(start, start + self._run_ns(each), each.size) for start, each in spans]
        used = (total_size(size for start, end, size in busy if start <= at < end) for at in begins)
        if all(size.plus(task.size).fits_in(self._capacity) for size in used):
            return False
        if task.yields_until is None:
            task.yields_until = now + YIELD_NS
        lapse = min(self._lapses_at(other) for other in kept)
        self.look_at = lapse if self.look_at is None else min(self.look_at, lapse)
        return True

    def _may_block(self, task: SlotTask) -> Iterable[SlotTask]:
        """Return the waiting tasks whose reservations `task` must respect, if they have any.

        The first stage of a pipeline respects those that were queued before it. Any other task
        respects those accepted before its `yields_until`. A reservation therefore never loses its
        force because a task has waited, and yet only finitely many can block one task.
        """
        waiting = self._waiting.values()
        if task.is_first:
            return takewhile(lambda other: other is not task, waiting)
        until = task.yields_until
        return (other for other in waiting if until is None or other.taken_at < until)

    def _lapses_at(self, part: SlotTask) -> Instant:
        """Return the time at which the slot reservation of a pipeline stage expires."""
        return (part.begins_at or 0) + min(KEPT_RUNS * part.work_ns, KEPT_MAX_NS)

    # --- preemption -----------------------------------------------------------------------------

    def victims(
        self,
        losses: Mapping[Key, Duration],
        affords: Callable[[Key, list[Key]], bool] = lambda key, victims: True,
    ) -> list[Key]:
        """Return the running tasks to preempt, so that ready tasks of higher priority can start.

        Call this after `start`. The lowest priorities go first, and no task goes that is not
        needed. Room that stopping tasks are about to free counts as free.

        Args:
            losses: The tasks that may be preempted, each with the work that it would lose.
            affords: Returns whether a waiting task would have power without the given victims.
        """
        running = self._running
        left = sorted(losses, key=lambda key: (running[key].priority, losses[key]))
        room = self.room.plus(total_size(task.size for task in self.stopping.values()))
        ready = [key for key, task in self._waiting.items() if task.ready]
        victims: list[Key] = []
        for key in sorted(ready, key=lambda key: _urgency(self._waiting[key])):
            task = self._waiting[key]
            if task.size.fits_in(self.room) and self._has_gpus(task):
                continue  # It waits for something other than room.
            lower = [other for other in left if running[other].priority < task.priority]
            freed = room.plus(total_size(running[other].size for other in lower))
            if not self._has_gpus(task, victims + lower):
                continue
            if not task.size.fits_in(freed):
                break  # It would reserve whatever room a later task freed.
            for other in reversed(lower.copy()):
                rest = [each for each in victims + lower if each != other]
                has_gpus = self._has_gpus(task, rest)
                if has_gpus and task.size.fits_in(freed.minus(running[other].size)):
                    freed = freed.minus(running[other].size)
                    lower.remove(other)
            if not lower or affords(key, victims + lower):
                room = freed.minus(task.size)
                victims += lower
                left = [other for other in left if other not in lower]
        return victims

    def _has_gpus(self, task: SlotTask, victims: Iterable[Key] | None = None) -> bool:
        """Return whether a task's GPUs are free, or will be once any `victims` have stopped."""
        if task.loan is None:
            return True
        ending = (
            [] if victims is None else [*map(self._running.get, victims), *self.stopping.values()]
        )
        return bool(self.gpus.choose(task.loan, {each.loan for each in ending if each}))

    def late_victim(self, now: Instant) -> Key | None:
        """Return a task that has started late, and keeps another job's from being in time.

        Call this after `start`. A turn or a stage of a pipeline is never chosen.
        """
        late = [
            (key, task) for key, task in self._running.items() if task.begun_at > task.starts_by
        ]
        self.has_late_run = bool(late)
        if not late or self.stopping:
            return None
        ready = [key for key, task in self._waiting.items() if task.ready and now <= task.starts_by]
        served = set(self._worth_serving(ready, now))
        given_up = [self._waiting[key] for key in ready if key not in served]
        for key, run in reversed(late):
            if not run.is_turn and run.begins_at is None:
                for task in given_up:
                    needs_room = not (task.size.fits_in(self.room) and self._has_gpus(task))
                    fits = needs_room and task.size.fits_in(self.room.plus(run.size))
                    fits = fits and self._has_gpus(task, [key])
                    if fits and task.priority >= run.priority and task.job != run.job:
                        return key
        return None

    def is_overloaded(self, now: Instant) -> bool:
        """Return whether several jobs wait, and serving them by age would miss a deadline."""
        return self.only_job is None and self._plan_by_age(list(self._waiting), now) is None

    def stranded(self) -> list[tuple[Key, str]]:
        """Return the tasks that run on a sick GPU or cannot get their GPUs, each with a code."""
        sick = self.gpus.faults.keys()
        running = ((key, task.loan) for key, task in self._running.items())
        harmed = [(key, GPU_SHORTAGE) for key, loan in running if loan and sick & loan.devices]
        codes = {key: self.gpus.refusal(t.loan) for key, t in self._waiting.items() if t.loan}
        return harmed + [(key, code) for key, code in codes.items() if code]

    # --- when slots are free --------------------------------------------------------------------

    def hold(
        self,
        tenant: Hashable,
        ask: int,
        priority: int,
        work_ns: Duration,
        until: Instant,
        size: Size = ONE_SLOT,
    ) -> bool:
        """Reserve room for probe `ask` until the tenant offers a task or `until` is reached.

        Return False, and reserve nothing, if there are already `HOLDS_MAX` reservations.
        """
        if len(self._holds) >= HOLDS_MAX:
            return False
        self._holds[tenant, ask] = _Hold(until, priority, work_ns, size)
        return True

    def free_ns(
        self,
        now: Instant,
        priority: int = 0,
        size: Size = ONE_SLOT,
        preemptible: Iterable[Key] = (),
    ) -> list[Duration]:
        """Return the time until each new task of this priority and size could start, soonest first.

        There is one time for each such task that can run at once, up to `BID_SLOTS_MAX`. Running
        tasks count, as do waiting tasks and reservations of at least that priority. A `preemptible`
        task of lower priority counts for at most `STOP_NS`, so that a free slot elsewhere wins.
        """
        victims = [key for key in preemptible if self._running[key].priority < priority]
        return self._plan_with_queue(now, priority, victims).openings(size, BID_SLOTS_MAX)

    def wait_ns(self, now: Instant) -> Duration:
        """Return the time until a task of one slot would start behind all that are waiting."""
        plan = self._plan_with_queue(now, 0)
        plan.advance(ONE_SLOT)
        return plan.at_ns

    def stealable(
        self,
        speed: float,
        away_ns: Duration,
        now: Instant,
        able: Callable[[Key], bool] = lambda _: True,
    ) -> Key | None:
        """Pick the waiting task that gains most by moving to an idle node, for work stealing.

        A task is picked once until `withdraw_proposals`, and stays queued here until `end`.

        Args:
            speed: The idle node's speed.
            away_ns: Time until the idle node could start, without the transfer of the inputs.
            able: Returns whether the idle node can run a task.

        Returns:
            The task's key, or None if no task would gain enough.
        """
        best = None
        most_ns = 0
        plan = self._plan(now)
        waiting = self._waiting
        for key in self._in_time(list(waiting), now + away_ns):
            task = waiting[key]
            ends_ns = plan.place(task.size, self._run_ns(task))
            run_there_ns = int(task.work_ns / speed)
            moving_ns = away_ns + task.fed_ns
            gain_ns = ends_ns - moving_ns - run_there_ns
            if not task.ready:  # inputs in flight would be transferred twice
                continue
            if task.proposed_at is not None:
                continue
            if gain_ns <= max(most_ns, moving_ns // 2, run_there_ns // STEAL_GAIN_DIVISOR):
                continue
            if able(key):
                best = key
                most_ns = gain_ns
        if best is not None:
            self._waiting[best].proposed_at = now
        return best

    def withdraw_proposals(self, made_by: Instant) -> bool:
        """Make the tasks proposed by `made_by` stealable again; return whether there were any."""
        tasks = [
            task
            for task in self._waiting.values()
            if task.proposed_at is not None and task.proposed_at <= made_by
        ]
        for task in tasks:
            task.proposed_at = None
        return bool(tasks)

    def _plan(self, now: Instant, victims: Container[Key] = ()) -> SlotPlan:
        """Return a plan of the running and stopping tasks, in which `victims` are stopped now."""
        busy = [(max(0, task.ends_at - now), task.size) for task in self.stopping.values()]
        for key, task in self._running.items():
            ends_ns = left_ns(self._run_ns(task), now - task.begun_at)
            busy.append((min(ends_ns, STOP_NS) if key in victims else ends_ns, task.size))
        return SlotPlan(self.room, busy)

    def _plan_with_queue(
        self, now: Instant, priority: int, victims: Container[Key] = ()
    ) -> SlotPlan:
        """Return a plan that also has the waiting tasks and reservations of at least `priority`."""
        if self._holds:
            self._holds = {ask: hold for ask, hold in self._holds.items() if hold.until > now}
        keys = [key for key, task in self._waiting.items() if task.priority >= priority]
        plan = self._plan_by_age(keys, now, victims)
        if plan is None:  # A task that is given up delays no other.
            tasks = [self._waiting[key] for key in self._worth_serving(keys, now)]
            plan = self._plan(now, victims)
            plan.place_all([(task.size, self._run_ns(task)) for task in tasks])
        holds = (hold for hold in self._holds.values() if hold.priority >= priority)
        plan.place_all([(hold.size, int(hold.work_ns / self.speed)) for hold in holds])
        return plan

    def _plan_by_age(
        self, keys: list[Key], now: Instant, victims: Container[Key] = ()
    ) -> SlotPlan | None:
        """Return a plan that also has these waiting tasks, or None if one of them would be late."""
        tasks = [self._waiting[key] for key in keys]
        speed = self.speed
        plan = self._plan(now, victims)
        plan.place_all([(task.size, int(task.work_ns / speed)) for task in tasks])
        # No order saves a single job, and its estimates may be too high.
        last_ns = plan.gpus_at_ns if plan.gpus_at_ns > plan.at_ns else plan.at_ns
        if self.only_job is not None or now + last_ns <= self._late_from:
            return plan
        plan = self._plan(now, victims)
        for task in tasks:
            plan.place(task.size, self._run_ns(task))
            if now + plan.starts_ns > task.starts_by:
                return None
        return plan

    def _worth_serving(self, keys: list[Key], now: Instant) -> list[Key]:
        """Return those of some waiting tasks that can all be in time, in their order."""
        tasks = [self._waiting[key] for key in keys]
        demands = [
            Demand(t.priority, t.size, self._run_ns(t), t.starts_by - now, t.gpu_share * self.slots)
            for t in tasks
        ]
        wide = {task.job for task in tasks if task.is_part}
        kept = {index for index, task in enumerate(tasks) if task.job in wide}
        return [keys[index] for index in worth_serving(demands, self._plan(now), self.slots, kept)]

    def _run_ns(self, task: SlotTask) -> Duration:
        return int(task.work_ns / self.speed)


_tenant_of: Callable[[SlotTask], Hashable] = attrgetter("tenant")
_user_of: Callable[[SlotTask], Hashable] = attrgetter("user")


def _urgency(task: SlotTask) -> tuple[float, ...]:
    """Return the rank of a waiting task before fairness is considered. The lowest starts first."""
    promised_at = inf if task.promised_at is None else task.promised_at
    return -task.priority, promised_at, task.begins_at is None, task.is_first


def _next_in_turn[Key: Hashable](
    ready: Mapping[Key, SlotTask],
    running: Iterable[SlotTask],
    owner_of: Callable[[SlotTask], Hashable],
    turns: Mapping[Hashable, float],
) -> Key:
    """Return the oldest task of the owners with the fewest slots in use and no excessive lead."""
    busy: defaultdict[Hashable, float] = defaultdict(float)
    for task in running:
        busy[owner_of(task)] += task.weight
    owners = {key: owner_of(task) for key, task in ready.items()}
    most = min(turns.get(owner, 0) for owner in owners.values()) + LEAD
    return min(ready, key=lambda key: (busy[owners[key]], max(most, turns.get(owners[key], 0))))


def displaced_by[Key: Hashable](task: SlotTask, waiting: Mapping[Key, SlotTask]) -> Key | None:
    """Return the task that must leave a full queue for a new `task`, or None if none must.

    It is the newest task of the lowest priority, from the tenant and then the user that have most
    of those. At equal priority, that tenant must have more than `CROWDING_FACTOR` times as many as
    the newcomer's would have. Failing that, the same rule applies among the newcomer's own users.
    """
    lowest = min((other.priority for other in waiting.values()), default=inf)
    if lowest > task.priority:
        return None
    tied = {key: other for key, other in waiting.items() if other.priority == lowest}
    may_displace = lowest < task.priority
    for owner_of in (_tenant_of, _user_of):
        counts = Counter(map(owner_of, tied.values()))
        if not counts:
            return None
        heaviest = max(counts, key=counts.__getitem__)
        may_displace |= counts[heaviest] > CROWDING_FACTOR * (counts[owner_of(task)] + 1)
        owner = heaviest if may_displace else owner_of(task)
        tied = {key: other for key, other in tied.items() if owner_of(other) == owner}
    if not may_displace:
        return None
    # A pipeline stage goes last, because the other stages would wait for it.
    return min(reversed(tied), key=lambda key: tied[key].begins_at is not None)
