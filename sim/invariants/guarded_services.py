"""Invariants of services with guardians: one state for each turn, stored before it is committed."""

from collections import defaultdict
from collections.abc import Iterator, Sequence, Set

from meshd.core import ServiceWanted
from meshd.node.subscribers import Part
from meshd.scheduler.replication.register import REGISTER_KEY
from meshd.scheduler.services.guarded.group import ServiceGroup
from meshd.scheduler.services.guarded.outcomes import PART_IDS, WITH_ID
from meshd.scheduler.services.guarded.record import (
    UPDATE_KEY,
    TurnResult,
    read_definition,
    state_in,
)
from meshd.scheduler.services.guarded.saved_ids import parse_ids
from protocols.types import Cid, JobId, NodeId
from sim.engine.disk_loss import DiskLoss
from sim.engine.host import Host
from sim.invariants.invariant import Invariant, Step, require
from sim.invariants.waivers import Waiver, waive


class GuardedServiceSafety(Invariant):
    """Checks Raft's safety properties for services, and that a state never lacks its data."""

    triggers = (Part.GUARDED_SERVICES,)

    def __post_init__(self) -> None:
        self._losses: list[DiskLoss] = []
        self._leaders: dict[tuple[JobId, int], NodeId] = {}
        self._committed: dict[tuple[JobId, int], TurnResult] = {}
        self._holders: dict[tuple[JobId, TurnResult], set[NodeId]] = defaultdict(set)
        """The nodes that have ever stored each result of a turn."""
        self._row_holders: dict[tuple[JobId, bytes], set[NodeId]] = defaultdict(set)
        """The nodes that have ever stored each sealed part of ids, and each updated program."""
        self._committed_rows: dict[tuple[JobId, str], bytes] = {}
        self._may_begin_alone: set[JobId] = set()
        """The services that have guardians only by default, and so need not wait for them."""
        self._inherited: dict[JobId, int] = {}
        """The number of request ids with which each service was started from a saved state."""

    def after_event(self, host: Host, step: Step) -> None:
        for event in (step.event, *(each.event for each in host.running.requests.performed)):
            if type(event) is ServiceWanted and event.guardians and event.request_ids:
                newest = host.running.guarded.named(event.service)[0]
                self._inherited[newest.id] = len(parse_ids(event.request_ids).outcomes)
        for group in host.running.guarded.view():
            if group.begins_at is not None:
                self._may_begin_alone.add(group.id)
            if group.is_guardian:
                self._check_stored(host, group)
                self._check_committed(host, group)
                self._check_rows(host, group)
            if group.raft.is_leader:
                self._check_leader(host, group)

    def on_disk_lost(self, host: Host, loss: DiskLoss) -> None:
        self._losses.append(loss)

    def _is_quorum(self, group: ServiceGroup, holders: Set[NodeId]) -> bool:
        """Return whether some nodes were a majority. The group may have gained one member since."""
        voters = len(group.raft.hard_state.voters)
        is_alone = voters == 1 and group.id in self._may_begin_alone
        return (len(holders) > 1 or is_alone) and 2 * len(holders) >= voters

    def _check_stored(self, host: Host, group: ServiceGroup) -> None:
        state = state_in(group.raft.rows[REGISTER_KEY])
        has_ids = state.with_id.count + state.without_id.count >= self._inherited.get(group.id, 0)
        require(has_ids, "a guardian stores a saved state with its saved request ids", host.name)
        result = state.latest
        holders = self._holders[group.id, result]
        if result.state is not None and host.id not in holders:
            holders.add(host.id)
            is_in_row = result.state in group.row_states
            if result.turn:
                self.reached["a guardian stored a state in a row"] += is_in_row
                self.reached["a guardian stored a state as a blob"] += not is_in_row
            has_blob = is_in_row or self._has_blob(host, result.state)
            require(has_blob, "a guardian stores a state only with its blob", host.name, result)

    def _check_committed(self, host: Host, group: ServiceGroup) -> None:
        result = group.committed
        key = (group.id, result.turn)
        if result.turn and key not in self._committed:
            is_held = self._is_quorum(group, self._holders[group.id, result])
            require(is_held, "a quorum holds a state before it is committed", host.name, result)
        is_same = self._committed.setdefault(key, result).state == result.state
        require(is_same or self._excuses(group), "a turn has one state", host.name, key)

    def _check_rows(self, host: Host, group: ServiceGroup) -> None:
        """Check that a sealed part or an update counts only once a quorum stores the same one."""
        raft = group.raft
        committed = dict(_named_rows(raft.register.committed))
        for name, key in _named_rows(raft.rows[REGISTER_KEY]):
            require(key in raft.rows, "a guardian stores all that its state names", host.name, name)
            row = raft.rows[key]
            holders = self._row_holders[group.id, row]
            if key == UPDATE_KEY and host.id not in holders and not group.is_stopping:
                has_files = all(self._has_blob(host, cid) for cid in read_definition(row).spec.cids)
                require(has_files, "a guardian stores an update only with its files", host.name)
            holders.add(host.id)
            if name in committed:
                is_held = (group.id, name) in self._committed_rows or self._is_quorum(
                    group, holders
                )
                require(is_held, "a quorum holds sealed ids and updates", host.name, name)
                is_same = self._committed_rows.setdefault((group.id, name), row) == row
                is_same = is_same or self._excuses(group)
                require(is_same, "sealed ids and updates never change", host.name, name)

    def _has_blob(self, host: Host, cid: Cid) -> bool:
        is_stored = host.blobs.size(cid) is not None
        return is_stored or waive(self.reached, Waiver.DAMAGED_BLOB, host.blobs.is_lost(cid))

    def _check_leader(self, host: Host, group: ServiceGroup) -> None:
        key = (group.id, group.raft.hard_state.term)
        if key not in self._leaders and group.committed.turn:
            self.reached["a guardian took over a service"] += 1
        is_sole = self._leaders.setdefault(key, host.id) == host.id or self._excuses(group)
        require(is_sole, "each term of a service has one leader", host.name, key)

    def _excuses(self, group: ServiceGroup) -> bool:
        return waive(self.reached, Waiver.LOST_SERVICE, is_beyond_promise(group, self._losses))


def _named_rows(register: bytes | None) -> Iterator[tuple[str, str]]:
    """Yield a unique name and the row key of each sealed part and update that a register counts."""
    state = state_in(register)
    assert WITH_ID.sealed is not None
    for part in WITH_ID.sealed.kept(state.with_id.count // PART_IDS):
        yield f"part {part}", WITH_ID.sealed.key(part)
    if state.version != state_in(None).version:
        yield f"program {state.version}", UPDATE_KEY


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
