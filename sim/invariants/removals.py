"""The promises about the removal of a job: it reaches every node, and spares running jobs."""

from meshd.core import JobForgotten, Persist
from meshd.scheduler.jobs.attempts import first_id
from meshd.scheduler.jobs.guardian.replicator import GUARD_ROW
from meshd.scheduler.jobs.states import RESULT_ROW
from meshd.scheduler.replication.raft import HEAD_KEY
from meshd.scheduler.replication.state import END_KEY, NO_STATE
from protocols.types import MINUTE, JobId, NodeId
from sim.engine.disk_loss import DiskLoss, jobs_in, raft_state_in
from sim.engine.host import Host
from sim.engine.simulator import Simulator
from sim.invariants.invariant import Invariant, Step, require
from sim.invariants.liveness import NEWS_NS, are_connected, living_hosts, settled_links
from sim.invariants.waivers import Waiver, waive
from sim.outcomes.recorder import JobLog, JobRemoval, OutcomeRecorder

SPREAD_NS = MINUTE
"""Time that a removal is given to reach the connected nodes."""


class RemovedJobs(Invariant):
    """Checks that no sink or guardian in contact with a removed job's origin has its rows.

    An origin that has lost its disk has forgotten the removal, and a backup can bring rows back.
    Nodes that have lost rows since the removal are therefore left out. An earlier loss excuses
    nothing, except that an undeclared rollback can hide the job's guardians from its origin.
    """

    triggers = (Persist,)

    def __post_init__(self) -> None:
        self._losses: list[DiskLoss] = []
        self._losses_before: dict[tuple[NodeId, int, JobId], int] = {}
        """The number of disk losses that preceded each removal, by (node, incarnation, job)."""

    def on_disk_lost(self, host: Host, loss: DiskLoss) -> None:
        self._losses.append(loss)

    def after_event(self, host: Host, step: Step) -> None:
        for _, event, _ in host.running.requests.performed:
            if isinstance(event, JobForgotten):
                key = (host.id, host.incarnation, event.job)
                self._losses_before.setdefault(key, len(self._losses))

    def check_recovery(self, simulator: Simulator, recorder: OutcomeRecorder) -> None:
        for log in recorder.jobs.values():
            removal = log.removal
            if removal is None or simulator.now < removal.at + SPREAD_NS:
                continue
            key = (log.node, removal.incarnation, first_id(removal.view))
            forgetful = {loss.node for loss in self._losses[self._losses_before.get(key, 0) :]}
            intact = {host.id: host for host in living_hosts(simulator) if host.id not in forgetful}
            origin = intact.get(log.node)
            if origin is None:
                continue
            if origin.incarnation != removal.incarnation and _has_rows(origin, log, removal):
                continue  # It has crashed before the commit, so the user got no confirmation.
            self.reached["a job was removed"] += 1
            graph = settled_links(simulator, NEWS_NS)
            nodes = [log.node, *removal.nodes]
            losses = [loss for loss in self._losses if loss.node == log.node]
            # The origin may have forgotten its guardians. Of an "unknown" job it warns the user.
            if losses and not removal.view.row.is_restored:
                nodes += [node for node, host in intact.items() if _guarded_the_end(host, log)]
            is_stale = any(log.job in loss.stale_jobs for loss in losses)
            for host in filter(None, map(intact.get, dict.fromkeys(nodes))):
                is_told = are_connected(simulator, graph, origin.name, host.name)
                is_kept = is_told and _has_rows(host, log, removal)
                is_hidden = is_stale and host.id not in (log.node, *removal.nodes)
                holds = not is_kept or waive(self.reached, Waiver.RESTORED_JOB, is_hidden)
                require(holds, "a removed job is deleted everywhere", log.job, host.name)


class OutputsInUse(Invariant):
    """Checks that a node grants no request to remove outputs which a job that it runs follows."""

    triggers = (Persist,)

    def after_event(self, host: Host, step: Step) -> None:
        node = host.running
        for _, event, _ in node.requests.performed:
            if isinstance(event, JobForgotten) and event.outputs:
                for name, job in node.scheduler.coordinator.store.running.items():
                    source = job.row.spec.outputs_of
                    is_spared = not source or source.job != event.job
                    require(is_spared, "a running job keeps its inputs", name, event.job)


def _guarded_the_end(host: Host, log: JobLog) -> bool:
    """Return whether a node's disk shows it as a member of a job's group at the job's end."""
    has_end = f"{GUARD_ROW.prefix}{log.job}/{END_KEY}" in host.rows
    return has_end and host.id in raft_state_in(host.rows, log.job).members


def _has_rows(host: Host, log: JobLog, removal: JobRemoval) -> bool:
    """Return whether a disk has the record or a result of a job, and not just of a namesake."""
    prefix = f"{RESULT_ROW.prefix}{log.job}/"
    results = (RESULT_ROW.decode(row) for key, row in host.rows.items() if key.startswith(prefix))
    state = raft_state_in(host.rows, log.job)
    is_same = state.ends_at in (0, removal.view.row.deadline)
    # A node that was invited as a guardian, but never got the job, has only a Raft term.
    invitation = f"{GUARD_ROW.prefix}{log.job}/{HEAD_KEY}" if state.held == NO_STATE else None
    has_record = log.job in jobs_in(key for key in host.rows if key != invitation) and is_same
    return has_record or any(result.scheduler == log.node for result in results)
