"""Admission control of a node: which work it accepts, from whom, and in whose place."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import NamedTuple

from meshd.cluster.own_disk import OwnDisk
from meshd.core.trust.trust import Trust
from meshd.scheduler.jobs.holder.held_shard import HeldShard, Lease
from meshd.scheduler.jobs.holder.run_window import RunWindow
from meshd.scheduler.jobs.ownership import trusts_others
from meshd.scheduler.placement.gpu_pool import GpuLoan
from meshd.scheduler.placement.queue_room import GPU_QUEUE_MAX, QUEUE_MAX, TURN_ROOM
from meshd.scheduler.placement.slot_plan import Size
from meshd.scheduler.placement.slots import SlotSchedule, SlotTask, displaced_by
from meshd.scheduler.power.solar_supply import AMPLE_POWER
from meshd.scheduler.power.spacecraft import Spacecraft
from protocols.gpus import GpuDemand
from protocols.record import Beacon
from protocols.types import Duration, NodeId

HELD_MAX = 4_096
"""Maximum number of shards that a node holds, including finished ones not yet released."""

FOREIGN_SHARE = 3
"""Quota for the jobs of other operators: each may use at most `slots // FOREIGN_SHARE` slots.

The quota is at least one slot. It counts all of the operator's unfinished shards on this node,
including queued ones. The same fraction of the node's GPUs, but at least one, fills the quota.
"""


@dataclass(frozen=True, slots=True)
class WorkPolicy:
    """The configuration of how much and which work a node accepts, and from whom."""

    slots: int
    """Number of slots, of which a shard occupies one for each core; 0 if the node runs none."""
    kinds: tuple[str, ...] = ("onnx",)
    remote: bool = True
    """Whether the node accepts shards of jobs that other nodes coordinate."""
    craft: Spacecraft | None = None
    """The model of the spacecraft's power and cooling, or None for a node on mains power."""
    memory_mb: int = 0
    """The memory that running shards may reserve in all, in mebibytes, or 0 if it is unknown."""
    is_memory_configured: bool = False
    """Whether the owner has set `memory_mb`. If not, a shard that exceeds it runs alone."""
    speed: float = 1.0
    """The declared speed of one slot. At 2, a shard takes half of its estimated time."""
    announces_condition: bool = False
    """Whether the node's beacons carry its charge, temperature and backlog, for placement rules."""
    foreign: bool = True
    """Whether `remote` also covers the nodes of other operators."""
    gpus: tuple[int, ...] = ()
    """The memory of each GPU that the node offers, in mebibytes."""

    @property
    def idle(self) -> Beacon:
        """The load beacon that a node with this policy publishes while it holds no shards."""
        kinds = self.kinds if self.remote else ()  # Advertise no kinds, so no work is offered.
        power = None if self.craft is None else AMPLE_POWER
        return Beacon(self.slots, 0, 0, 0, self.speed, kinds, power)

    def run_ns(self, work_ns: Duration) -> Duration:
        """Return the time that work of `work_ns` at speed 1 takes here, without throttling."""
        return round(work_ns / self.speed)

    def is_exceeded_by(self, size: Size) -> bool:
        """Return whether a shard reserves more memory than the node is known to have."""
        return 0 < self.memory_mb < size.memory_mb


class AdmissionResult(NamedTuple):
    """A node's decision on one more shard."""

    code: str = ""
    """The code with which the node declines the shard, or "" if it accepts it."""
    displaced: Lease | None = None
    """The queued shard that the node must hand back to make room, or None."""


class ShardAdmission:
    """Decides whether a node accepts work. It only reads the node's `held` shards and schedule."""

    def __init__(
        self,
        me: NodeId,
        policy: WorkPolicy,
        trust: Trust,
        held: Mapping[Lease, HeldShard],
        schedule: SlotSchedule[Lease],
        disk: OwnDisk,
    ) -> None:
        self._me = me
        self._policy = policy
        self._trust = trust
        self._held = held
        self._schedule = schedule
        self._disk = disk
        self.is_draining = False
        self.window = RunWindow(policy.slots)

    @property
    def closure(self) -> str:
        """The code with which the node declines all work for the time being, or ""."""
        return "draining" if self.is_draining else self._disk.refusal

    def ask_for_gpus(
        self, scheduler: NodeId, task: SlotTask, demand: GpuDemand, is_optional: bool
    ) -> None:
        """Let a task need GPUs, unless it can do without and the node could not lend them."""
        loan = GpuLoan(demand, self._trust.operator_of(scheduler) or "")
        if demand.gpus and not (is_optional and self._schedule.gpus.refusal(loan)):
            self._schedule.add_need(task, loan)

    def decide(
        self, scheduler: NodeId, kind: str, declared: Size, task: SlotTask
    ) -> AdmissionResult:
        """Decide on a shard of the `declared` size, which would be queued as `task`."""
        policy = self._policy
        if code := self.policy_refusal(scheduler, kind):
            return AdmissionResult(code)
        if declared.slots > policy.slots:
            return AdmissionResult("too-few-slots")
        if policy.is_memory_configured and policy.is_exceeded_by(declared):
            return AdmissionResult("too-little-memory")
        if task.loan and (code := self._schedule.gpus.refusal(task.loan)):
            return AdmissionResult(code)
        running, waiting = self._schedule.view()
        if code := self.window.refusal(len(running) + len(waiting)):
            return AdmissionResult(code)
        if over_quota := self._decide_over_quota(scheduler, task):
            return over_quota
        busy = self._schedule.running + len(waiting)
        extra = TURN_ROOM if task.is_turn else 0
        rivals = {lease: each for lease, each in waiting.items() if each.loan} if task.loan else {}
        if rivals and len(rivals) >= GPU_QUEUE_MAX + extra:
            waiting = rivals
        elif busy < policy.slots + QUEUE_MAX + extra and len(self._held) < HELD_MAX:
            return AdmissionResult()
        displaced = displaced_by(task, waiting)
        return AdmissionResult("" if displaced else "queue-full", displaced)

    def _decide_over_quota(self, scheduler: NodeId, task: SlotTask) -> AdmissionResult | None:
        """Decide on a shard that exceeds its operator's quota, or return None if it does not.

        Such a shard can only take the place of a queued shard of the same operator.
        """
        quota = self.foreign_quota(scheduler)
        if quota is None:
            return None
        gpu_quota = max(len(self._policy.gpus) // FOREIGN_SHARE, 1)

        def used_by(each: SlotTask) -> float:
            gpus = round(each.gpu_share * len(self._policy.gpus), 6)
            return max(each.size.slots, quota * gpus / gpu_quota)

        if used_by(task) > quota:
            return AdmissionResult("wider-than-quota")
        operator_of = self._trust.operator_of
        operator = operator_of(scheduler)
        running, waiting = self._schedule.view()
        theirs = {
            lease: each
            for lease, each in (*running.items(), *waiting.items())
            if operator_of(self._held[lease].scheduler) == operator
        }
        excess = round(sum(map(used_by, (task, *theirs.values()))) - quota, 6)
        if excess <= 0:
            return None
        enough = {
            lease: each
            for lease, each in theirs.items()
            if lease in waiting and used_by(each) >= excess
        }
        displaced = displaced_by(task, enough)
        return AdmissionResult("" if displaced else "foreign-share", displaced)

    def policy_refusal(self, scheduler: NodeId, kind: str) -> str:
        """Return the code with which this node declines such work whatever its load, or ""."""
        if code := self.closure:
            return code
        if not self._policy.remote and scheduler != self._me:
            return "remote-not-allowed"
        if kind not in self._policy.kinds:
            return "kind-not-allowed"
        if self._policy.slots == 0:
            return "no-slots"
        refusal = "remote-not-allowed" if self.refuses_operator_of(scheduler) else ""
        return self._trust.distrust_reason(scheduler) or refusal

    def refuses_operator_of(self, node: NodeId) -> bool:
        """Return whether this node takes only its own operator's work, and `node` has another."""
        is_choosy = not self._policy.foreign and trusts_others(self._trust.policy)
        return is_choosy and self._trust.operator_of(node) != self._trust.operator_of(self._me)

    def child_refusal(self, parent: NodeId) -> str:
        """Return the code with which this node declines to host a child job, or "" if it may.

        The shards of a child count as its host's, so another operator's would evade its quota.
        """
        if parent == self._me:
            return ""
        if self.closure or not self._policy.remote:
            return self.closure or "remote-not-allowed"
        is_foreign = self._trust.operator_of(parent) != self._trust.operator_of(self._me)
        return self._trust.distrust_reason(parent) or ("foreign-share" if is_foreign else "")

    def is_colleague(self, node: NodeId) -> bool:
        """Return whether a node has this one's operator, and may give it work unless it drains."""
        trust = self._trust
        is_own = trust.operator_of(node) == trust.operator_of(self._me)
        is_allowed = self._policy.remote and not trust.distrust_reason(node)
        return node == self._me or (is_own and is_allowed)

    def foreign_quota(self, scheduler: NodeId) -> int | None:
        """Return the number of slots that a node's operator may use, or None if it has no limit."""
        trust = self._trust
        if trust.policy.open or trust.operator_of(scheduler) == trust.operator_of(self._me):
            return None
        return max(self._policy.slots // FOREIGN_SHARE, 1)
