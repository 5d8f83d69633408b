"""The record of what a node's disk has lost in a rollback, a wipe or the loss of the node."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace

from meshd.scheduler.jobs.guardian.replicator import GUARD_ROW
from meshd.scheduler.jobs.job_ids import IdKind, is_task, parse_id
from meshd.scheduler.jobs.states import JOB_ROW, SHARD_ROW
from meshd.scheduler.replication.raft import HEAD_KEY
from meshd.scheduler.replication.state import HardState, hard_states
from meshd.scheduler.services.guarded.record import stored_records
from meshd.scheduler.services.service import SERVICE_ROW
from protocols.types import JobId, NodeId


@dataclass(frozen=True, slots=True)
class DiskLoss:
    """One loss of durable rows at one node."""

    node: NodeId
    rows: dict[str, bytes]
    """The rows that vanished or went back to an older value, with the values that were lost."""
    jobs: frozenset[JobId]
    """The jobs of which the node lost rows as a coordinator or guardian."""
    stale_jobs: frozenset[JobId]
    """The jobs of which the node has an older state again."""
    stale_services: frozenset[str]
    """The services that went back to an earlier turn, by name or by the id of their group."""
    unguarded_jobs: frozenset[JobId] = frozenset()
    """The jobs that have no other voting guardian in the state that the disk now has."""

    @classmethod
    def from_rows(
        cls, node: NodeId, before: Mapping[str, bytes], after: Mapping[str, bytes]
    ) -> DiskLoss:
        """Compare the rows of a node's disk before and after a fault."""
        rows = {key: value for key, value in before.items() if after.get(key) != value}
        jobs = jobs_in(rows)
        returned = after.keys() - before.keys()  # as when a backup replaces a wiped disk
        stale = (
            key for key in (*rows, *returned) if key.startswith(SERVICE_ROW.prefix) and key in after
        )
        services = frozenset(key.removeprefix(SERVICE_ROW.prefix) for key in stale)
        groups = stored_records(before.items())
        restored = stored_records(after.items())
        services |= {group for group in restored if restored[group] != groups.get(group)}
        stale_jobs = (jobs & jobs_in(after)) | jobs_in(returned)
        led = (job for job in stale_jobs if JOB_ROW.prefix + job in after)
        unguarded = frozenset(job for job in led if set(raft_state_in(after, job).voters) <= {node})
        return cls(node, rows, jobs, stale_jobs, services, unguarded)

    def as_declared(self) -> DiskLoss:
        """Return the loss of a declared restore, after which only standing runs may be repeated."""
        tasks = frozenset(filter(is_task, self.stale_jobs))
        return replace(self, stale_jobs=tasks, stale_services=frozenset())

    def repeats_turn(self, job: JobId) -> bool:
        """Return whether a job is a turn of a service that went back to an earlier turn."""
        parsed = parse_id(job)
        return parsed.kind is IdKind.TURN and parsed.stem in self.stale_services


def jobs_in(keys: Iterable[str]) -> frozenset[JobId]:
    """Return the jobs whose coordinator or guardian stores rows with these keys."""
    prefixes = (GUARD_ROW.prefix, JOB_ROW.prefix, SHARD_ROW.prefix)
    return frozenset(JobId(key.split("/")[1]) for key in keys if key.startswith(prefixes))


def raft_state_in(rows: Mapping[str, bytes], job: JobId) -> HardState:
    """Return the Raft state of a job in a node's rows, which is empty if they have none."""
    row = rows.get(f"{GUARD_ROW.prefix}{job}/{HEAD_KEY}")
    return HardState() if row is None else hard_states.decode(row)
