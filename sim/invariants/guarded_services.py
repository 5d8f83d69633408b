"""Invariants of services with guardians: one state for each turn, stored before it is committed."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence, Set

from meshd.node.subscribers import Part
from meshd.scheduler.jobs.guarded.group import ServiceGroup
from meshd.scheduler.jobs.guarded.record import TurnResult, read_state
from meshd.scheduler.replication.register import REGISTER_KEY
from protocols.types import JobId, NodeId
from sim.engine.disk_loss import DiskLoss
from sim.engine.host import Host
from sim.invariants.invariant import Invariant, Step, require
from sim.invariants.waivers import Waiver, waive


class GuardedServiceSafety(Invariant):
    """Checks Raft's safety properties for services, and that a state never lacks its blob."""

    triggers = (Part.GUARDED_SERVICES,)

    def __post_init__(self) -> None:
        self._losses: list[DiskLoss] = []
        self._leaders: dict[tuple[JobId, int], NodeId] = {}
        self._committed: dict[tuple[JobId, int], TurnResult] = {}
        self._holders: dict[tuple[JobId, TurnResult], set[NodeId]] = defaultdict(set)
        """The nodes that have ever stored each result of a turn."""

    def after_event(self, host: Host, step: Step) -> None:
        for group in host.running.guarded.view():
            if group.is_guardian:
                self._check_stored(host, group)
                self._check_committed(host, group)
            if group.raft.is_leader:
                self._check_leader(host, group)

    def on_disk_lost(self, host: Host, loss: DiskLoss) -> None:
        self._losses.append(loss)

    def _check_stored(self, host: Host, group: ServiceGroup) -> None:
        result = read_state(group.raft.rows[REGISTER_KEY]).latest
        holders = self._holders[group.id, result]
        if result.state is not None and host.id not in holders:
            holders.add(host.id)
            has_blob = host.blobs.size(result.state) is not None or waive(
                self.reached, Waiver.DAMAGED_BLOB, host.blobs.is_lost(result.state)
            )
            require(has_blob, "a guardian stores a state only with its blob", host.name, result)

    def _check_committed(self, host: Host, group: ServiceGroup) -> None:
        result = group.committed
        key = (group.id, result.turn)
        if result.turn and key not in self._committed:
            holders = len(self._holders[group.id, result])
            # The group may have gained one member since the commit.
            is_held = holders > 1 and 2 * holders >= len(group.raft.hard_state.voters)
            require(is_held, "a quorum holds a state before it is committed", host.name, result)
        is_same = self._committed.setdefault(key, result).state == result.state
        require(is_same or self._excuses(group), "a turn has one state", host.name, key)

    def _check_leader(self, host: Host, group: ServiceGroup) -> None:
        key = (group.id, group.raft.hard_state.term)
        if key not in self._leaders and group.committed.turn:
            self.reached["a guardian took over a service"] += 1
        is_sole = self._leaders.setdefault(key, host.id) == host.id or self._excuses(group)
        require(is_sole, "each term of a service has one leader", host.name, key)

    def _excuses(self, group: ServiceGroup) -> bool:
        return waive(self.reached, Waiver.LOST_SERVICE, is_beyond_promise(group, self._losses))


def is_beyond_promise(
    group: ServiceGroup, losses: Sequence[DiskLoss], gone: Set[NodeId] = frozenset()
) -> bool:
    """Return whether a service was rolled back in secret, or has lost too many guardians' disks.

    Args:
        gone: The nodes that never take part again.
    """
    if any(group.id in loss.stale_services for loss in losses):
        return True
    lost = {*gone, *(loss.node for loss in losses)}
    if not group.is_formed:
        return bool(lost)
    return 2 * len(lost.intersection(group.guardians)) >= len(group.guardians)
