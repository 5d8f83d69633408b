"""Preemption, in which a running shard with a checkpoint makes way for a more urgent one.

The shard is handed back to its coordinator, which places it again from its checkpoint. A shard is
preempted only after `CheckpointStored`, unless it has started too late to meet its deadline.
"""

from collections.abc import Mapping

from meshd.base.waits import Pace
from meshd.scheduler.jobs.holder.held_shard import HeldShard, Lease, is_piped
from meshd.scheduler.jobs.holder.renewals import Renewals
from meshd.scheduler.placement.slots import SlotSchedule
from meshd.scheduler.power.supply import PowerSupply
from protocols.types import MINUTE, SECOND, Duration, Instant

LOST_CHECKPOINTS = 2
"""Most work that preemption may discard, in multiples of the shard's checkpoint interval."""

LOST_MIN_NS = MINUTE
"""Work that preemption may discard however short the interval is, as a fetch takes time."""


class Preemption:
    """Chooses the running shards of a node that make way. The caller hands them back."""

    def __init__(
        self,
        held: Mapping[Lease, HeldShard],
        schedule: SlotSchedule[Lease],
        supply: PowerSupply,
        renewals: Renewals,
        pace: Pace,
    ) -> None:
        self._held = held
        self._schedule = schedule
        self._supply = supply
        self._renewals = renewals
        self._pace = pace

    def victims(self, now: Instant) -> list[Lease]:
        """Return the shards to preempt for the ready shards that would then have room and power."""
        if not self._schedule.waiting:
            return []
        if self._schedule.has_late_run and (late := self._schedule.late_victim(now)):
            return [late]
        losses = self.losses(now)
        if not losses:
            return []

        def affords(lease: Lease, victims: list[Lease]) -> bool:
            shard = self._held[lease]
            runs = [self._held[victim].run for victim in victims]
            slots = shard.offer.limits.slots
            begins = self._supply.earliest(shard.run_ns, now, slots, runs, shard.gpu_share)
            return begins is not None and begins <= now

        return self._schedule.victims(losses, affords)

    def lowest_priority(self) -> int | None:
        """Return the lowest priority of a running shard whose coordinator has a checkpoint."""
        shards = (self._held[lease] for lease in self._schedule.view()[0])
        secured = (shard.offer.priority for shard in shards if shard.secured_ns is not None)
        return min(secured, default=None)

    def losses(self, now: Instant) -> dict[Lease, Duration]:
        """Return the running shards that may be preempted, each with the work that it would lose.

        Its coordinator must have a recent checkpoint, and be in contact to place the shard again. A
        shard that would lose more than it is expected to have left runs to its next checkpoint.
        """
        losses = {}
        for lease in self._schedule.view()[0]:
            shard = self._held[lease]
            if shard.secured_ns is None or shard.lost or is_piped(shard.offer):
                continue
            lost_ns = shard.ran_ns(now) - shard.secured_ns
            left_ns = round(shard.run_ns / shard.speed) - shard.ran_ns(now)
            interval_ns = round(shard.offer.limits.checkpoint_s * SECOND)
            lost_max_ns = self._pace.stretch(max(LOST_CHECKPOINTS * interval_ns, LOST_MIN_NS))
            is_cheap = lost_ns <= lost_max_ns and not 0 < left_ns < lost_ns
            if is_cheap and not self._renewals.gap_ends_at(shard.scheduler, now):
                losses[lease] = lost_ns
        return losses
