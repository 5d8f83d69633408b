"""Computes the bids and the load that a node reports, and the shard that it can give up.

`Bidder` sends no message and holds no shard, so the placement benchmark uses it without a node.
"""

from collections import Counter
from collections.abc import Callable, Hashable, Iterable
from operator import attrgetter

from msgspec.structs import replace

from meshd.base.waits import Pace
from meshd.cluster.outages import Outages
from meshd.scheduler.jobs.holder.admission import ShardAdmission, WorkPolicy
from meshd.scheduler.placement.candidates import NEVER_NS
from meshd.scheduler.placement.gpu_pool import GpuLoan
from meshd.scheduler.placement.slot_plan import Size, total_size
from meshd.scheduler.placement.slots import SlotSchedule, SlotTask
from meshd.scheduler.power.supply import PowerSupply
from protocols.bounds import SPEED_MIN
from protocols.gpus import GpuDemand, NodeGpus
from protocols.job import Bid, Probe, Steal
from protocols.jobspec import DEFAULT_PRIORITY
from protocols.record import TEMPERATURE_MAX_K, Beacon, Condition, Power, PowerForecast
from protocols.types import SECOND, Duration, Instant, NodeId

STALE_LOAD = (-1, 0.0)
"""The cache key that makes a node compute its load again, because no schedule has it."""

NO_WORK = Beacon(0, 0, 0, 0, 1.0, ())
"""The load beacon of a draining, sick or starved node. It has no slots, so it is offered none."""

REPORTED_WAIT_MAX_NS = NEVER_NS // 4
"""Longest wait that a node reports. A slow node's queue may exceed what a message can hold."""

REPROPOSE_NS = 4 * SECOND
"""Time after which a victim may propose a shard again that its coordinator has not moved."""


class Bidder[Key: Hashable]:
    """Builds a node's bids, beacons and requests to steal, and chooses a shard to give up.

    It keeps the speed of `schedule` current. That speed is the declared one, reduced by thermal
    throttling and by the computing of model replicas.

    Args:
        preemptible: Returns the running tasks that may be preempted, with the work they would lose.
        lowest_preemptible: Returns the lowest priority of a running task that has a checkpoint.
    """

    def __init__(
        self,
        me: NodeId,
        policy: WorkPolicy,
        *,
        schedule: SlotSchedule[Key],
        supply: PowerSupply,
        admission: ShardAdmission,
        outages: Outages,
        pace: Pace,
        preemptible: Callable[[Instant], dict[Key, Duration]],
        lowest_preemptible: Callable[[], int | None],
    ) -> None:
        self._me = me
        self._policy = policy
        self._schedule = schedule
        self._supply = supply
        self._admission = admission
        self._outages = outages
        self._pace = pace
        self._preemptible = preemptible
        self._lowest_preemptible = lowest_preemptible
        self.replica_slots = 0.0
        """Number of slots' worth of computing that model replicas do, rounded to a tenth."""
        self._idle = self._load = policy.idle
        self._load_of = (0, policy.speed)
        """The (schedule change count, speed) at the latest change of the load."""
        self._changed_at: Instant | None = None
        """The time of that change, or None if the cached `_load` includes it."""

    def bid(self, scheduler: NodeId, probe: Probe, now: Instant, behind_ns: Duration = 0) -> Bid:
        """Return a bid that says when a probe's work could start here, and reserve a slot for it.

        If the node would decline the work, the bid carries the reason as its code instead.

        Args:
            behind_ns: How long the links on the probe's path are busy with other transfers.
        """
        schedule = self._schedule
        declared = Size(probe.slots or 1, probe.memory_mb or 0)
        size = schedule.occupied_by(declared)
        task = SlotTask(scheduler, probe.priority, probe.work_ns, size=size, user=probe.user)
        if probe.gpus:
            demand = GpuDemand.of(probe.gpus, probe.gpu_memory_mb)
            self._admission.ask_for_gpus(scheduler, task, demand, bool(probe.is_gpu_optional))
            size = task.size
        run_ns = self._policy.run_ns(probe.work_ns)
        code = self._admission.decide(scheduler, probe.kind, declared, task).code
        if not code and self._outages.obstacle(self._me, now, run_ns):
            code = "outage"
        begins = (
            None if code else self._supply.earliest(run_ns, now, declared.slots, (), task.gpu_share)
        )
        if begins is None:
            begins = now
            code = code or self._supply.shortage
        if task.loan and not (code or self._preemptible(now)):  # The plan pools all GPUs' memory.
            begins = max(begins, schedule.gpus.soonest(task.loan)[0])
        times = () if code else schedule.free_ns(now, probe.priority, size, self._preemptible(now))
        free_ns = tuple(min(max(at, begins - now), REPORTED_WAIT_MAX_NS) for at in times)
        until = now + probe.hold_ns
        if not code and not schedule.hold(
            scheduler, probe.ask, probe.priority, probe.work_ns, until, size
        ):
            code = "holds-full"
        return Bid(probe.ask, code or "ok", free_ns, schedule.speed, behind_ns)

    # --- beacons --------------------------------------------------------------------------------

    def current_load(self, now: Instant) -> Beacon:
        """Return the node's load. The queue wait is recomputed only after a change."""
        window = self._admission.window
        if self._admission.closure or window.is_closed:
            return NO_WORK
        speed, power = self.refresh(now)
        slots = self._policy.slots
        schedule = self._schedule
        unusable = self.replica_slots + slots - window.size
        if not (unusable or schedule.room.slots < slots or schedule.waiting):
            return replace(self._idle, speed=speed, power=power) if power else self._idle
        if (changed_at := self._changed_at) is not None:
            self._changed_at = None
            self._load = Beacon(
                slots=slots,
                running=min(slots, schedule.running + round(unusable)),
                queued=schedule.waiting,
                wait_ns=min(schedule.wait_ns(changed_at), REPORTED_WAIT_MAX_NS),
                speed=speed,
                kinds=self._idle.kinds,
                priorities=_priorities_of(schedule.view()[1].values()),
                preemptible=self._lowest_preemptible(),
            )
        return replace(self._load, power=power) if power else self._load

    def refresh(self, now: Instant) -> tuple[float, Power | None]:
        """Note any change of the queue or the speed, and return the speed and the power reserve."""
        share, power = self._supply.reported(now)
        if self.replica_slots:  # Shards share the processors with the replicas.
            slots = self._policy.slots
            share = round(share * slots / (slots + self.replica_slots), 2)
        speed = self._policy.speed if share == 1 else self._speed_at(share)
        if (self._schedule.changes, speed) != self._load_of:
            self._load_of = (self._schedule.changes, speed)
            self._schedule.speed = speed
            self._changed_at = now
        return speed, power

    def condition(self, now: Instant) -> Condition:
        """Return the node's present charge, temperature and backlog, without changing any state."""
        running, waiting = self._schedule.view()
        speed = self._schedule.speed
        left_ns = sum(task.work_ns / speed for task in waiting.values())
        for task in running.values():
            left_ns += max(0, task.work_ns / speed - (now - task.begun_at))
        backlog_ns = min(round(left_ns), REPORTED_WAIT_MAX_NS)
        gauges = self._supply.gauges(now)
        if gauges is None:
            return Condition(None, None, backlog_ns)
        charge, temperature_k = gauges
        return Condition(
            min(max(charge, 0.0), 1.0), min(temperature_k, TEMPERATURE_MAX_K), backlog_ns
        )

    def invalidate_load(self) -> None:
        """Have the load computed again, after a change that the schedule does not count."""
        self._load_of = STALE_LOAD

    def set_replica_load(self, slots: float, now: Instant) -> None:
        """Count the computing of model replicas in the node's load and speed."""
        self.replica_slots = round(slots, 1)
        self.invalidate_load()
        self.refresh(now)

    def forecast(self, now: Instant, end: Instant) -> PowerForecast | None:
        """Return how this idle node's speed and power change until `end`, or None if they stay."""
        steps = self._supply.forecast(now, end)
        if steps is None or self._policy.speed == 1:
            return steps
        return tuple(replace(step, speed=self._speed_at(step.speed)) for step in steps)

    def _speed_at(self, share: float) -> float:
        """Return the node's speed if shards get only `share` of its full computing power."""
        return max(SPEED_MIN, self._policy.speed * share)

    # --- work stealing --------------------------------------------------------------------------

    def free_slots(self, now: Instant) -> int:
        """Return the number of slots that are free and have power for another node's shard."""
        is_full = self._schedule.room.slots <= self._schedule.waiting and not self._policy.gpus
        if is_full or not self._policy.remote:
            return 0
        load = self.current_load(now)
        if not load.slots or (load.power is not None and load.power.begins_at > now):
            return 0
        free = self._room().slots
        if (window := self._admission.window).code:
            running, waiting = self._schedule.view()
            free = min(free, window.size - len(running) - len(waiting))
        return max(0, free)

    def has_idle_gpu(self) -> bool:
        """Return whether another node's shard could have a GPU here, or a part of one."""
        return any(self._idle_gpus())

    def _idle_gpus(self) -> NodeGpus:
        """Return the GPUs that another node's shard could have, as `GpuPool.idle` does."""
        is_awaited = any(task.loan for task in self._schedule.view()[1].values())
        return NodeGpus() if is_awaited else self._schedule.gpus.idle()

    def steals(self, count: int, now: Instant) -> list[Steal]:
        """Return requests for `count` shards that this node has room and power for.

        The nth request is for a shard of which n would fit, so equal shards never exceed the room.
        """
        policy = self._policy
        room = self._room()
        run_ns = self._supply.affordable_ns(now)
        gpus = self._idle_gpus() if policy.gpus else None
        return [
            Steal(
                policy.kinds,
                self._schedule.speed,
                slots=room.slots // parts if room.slots // parts > 1 else None,
                memory_mb=max(0, room.memory_mb) // parts if policy.memory_mb else None,
                work_ns=None if run_ns is None else round(run_ns * policy.speed) // parts,
                gpus=gpus and gpus.gpus // parts,
                gpu_memory_mb=gpus and gpus.memory_mb // -(-parts // max(1, gpus.gpus)),
            )
            for parts in range(1, count + 1)
        ]

    def _room(self) -> Size:
        """Return the room that remains once the shards that do not wait for GPUs have started."""
        schedule = self._schedule
        tasks = schedule.view()[1].values()
        sizes = (task.size for task in tasks if not task.loan or schedule.gpus.choose(task.loan))
        return schedule.room.minus(total_size(sizes))

    def give_up(
        self,
        steal: Steal,
        trip_ns: Duration,
        now: Instant,
        needs: Callable[[Key], tuple[str, Size]],
    ) -> Key | None:
        """Return the queued shard that would gain most on the node that sent `steal`, if any.

        A shard is proposed again only if no other is left. Its coordinator may have ignored the
        first proposal because it had not yet heard of a node that had just joined.

        Args:
            trip_ns: The one-way delay to that node.
            needs: Returns the kind and the declared size of a queued shard.
        """
        schedule = self._schedule
        away_ns = 4 * trip_ns

        def is_runnable(key: Key) -> bool:
            task = schedule.view()[1][key]
            return _can_run(steal, *needs(key), task.work_ns) and _has_gpus(steal, task.loan)

        key = schedule.stealable(steal.speed, away_ns, now, is_runnable)
        if key is None and schedule.withdraw_proposals(now - self._pace.stretch(REPROPOSE_NS)):
            key = schedule.stealable(steal.speed, away_ns, now, is_runnable)
        return key


def _can_run(steal: Steal, kind: str, size: Size, work_ns: Duration) -> bool:
    """Return whether the node that sent a request has the kind, room and power for a shard."""
    has_memory = steal.memory_mb is None or size.memory_mb <= steal.memory_mb
    has_power = steal.work_ns is None or size.slots * work_ns <= steal.work_ns
    has_slots = size.slots <= (steal.slots or 1)
    return kind in steal.kinds and has_slots and has_memory and has_power


def _has_gpus(steal: Steal, loan: GpuLoan | None) -> bool:
    """Return whether the node that sent a request has a shard's GPUs free.

    A node that counts no GPUs can run a model that asks only for an accelerator.
    """
    if loan is None or (loan.is_implied and steal.gpus is None):
        return True
    count, part_mb = loan.demand
    return part_mb <= (steal.gpu_memory_mb or 0) if part_mb else count <= (steal.gpus or 0)


def _priorities_of(waiting: Iterable[SlotTask]) -> tuple[int, ...] | None:
    """Return the number of waiting tasks at each priority, or None if all have the default."""
    counts = Counter(map(attrgetter("priority"), waiting))
    return None if counts.keys() <= {DEFAULT_PRIORITY} else tuple(counts[n] for n in range(10))
