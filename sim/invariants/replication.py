"""Raft's safety properties for replicated jobs: one leader per term, and no committed row lost."""

from typing import TypeAlias

from meshd.scheduler.jobs.guardian.replicator import GUARD_ROW
from meshd.scheduler.jobs.replicated_rows import JOB_KEY
from meshd.scheduler.replication.raft import RaftNode
from meshd.scheduler.replication.state import StateVersion
from protocols.types import JobId, NodeId
from sim.engine.disk_loss import DiskLoss
from sim.engine.host import Host
from sim.invariants.changes import Work
from sim.invariants.invariant import Invariant, Step, require
from sim.invariants.waivers import JobAmnesia

Group: TypeAlias = tuple[JobId, bytes | None]
"""A Raft group, as its job's id and first row. Different jobs may have the same id."""


class ReplicationSafety(Invariant):
    """Checks that each term of a job has one leader, and that committed rows never change.

    The reference value of a row is the one held by the first leader that knew it to be committed.
    """

    triggers = (Work,)

    def __post_init__(self) -> None:
        self._seen: dict[tuple[int, JobId], tuple[StateVersion, int]] = {}
        self._leaders: dict[tuple[Group, int], NodeId] = {}
        self._settled: dict[Group, dict[str, tuple[StateVersion, bytes]]] = {}
        self._amnesia = JobAmnesia(self.reached)

    def after_event(self, host: Host, step: Step) -> None:
        for name, replica in step.work.replicas.items():
            if not replica.raft.is_leader:
                continue
            head = replica.raft.hard_state
            key = (host.index, name)
            seen = (head.held, head.settled)
            if self._seen.get(key) != seen:
                self._seen[key] = seen
                self._leads(host, name, replica.raft)

    def on_disk_lost(self, host: Host, loss: DiskLoss) -> None:
        self._amnesia.record(loss)

    def _leads(self, host: Host, name: JobId, register: RaftNode) -> None:
        held = register.hard_state.held
        group = (name, register.rows.get(f"{JOB_KEY}0"))
        leader = self._leaders.setdefault((group, held.term), host.id)
        is_sole = leader == host.id or self._amnesia.excuses(name)
        require(is_sole, "each term of a job has one leader", name, held, host.name)
        if not register.is_committed:
            return
        known = self._settled.setdefault(group, {})
        for key, (since, value) in known.items():
            kept = since > held or register.rows.get(key) == value or self._amnesia.excuses(name)
            require(kept, "a committed row never changes", host.name, name, key, held)
        for key, value in register.rows.items():
            # A sole member commits in memory, and acts on that only once the row is on its disk.
            if key not in known and host.rows.get(f"{GUARD_ROW.prefix}{name}/{key}") == value:
                known[key] = (held, value)
