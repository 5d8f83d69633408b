"""The promises about the removal of a job: it reaches every node, and spares running jobs."""

from __future__ import annotations

from meshd.core import JobForgotten, Persist
from meshd.scheduler.jobs.guardian.replicator import GUARD_ROW
from meshd.scheduler.jobs.states import RESULT_ROW
from meshd.scheduler.replication.raft import HEAD_KEY
from meshd.scheduler.replication.state import NO_STATE
from protocols.types import MINUTE
from sim.engine.disk_loss import jobs_in, raft_state_in
from sim.engine.host import Host
from sim.engine.simulator import Simulator
from sim.invariants.invariant import Invariant, Step, require
from sim.invariants.liveness import NEWS_NS, are_connected, living_hosts, settled_links
from sim.outcomes.recorder import JobLog, JobRemoval, OutcomeRecorder

SPREAD_NS = MINUTE
"""Time that a removal is given to reach the connected nodes."""


class RemovedJobs(Invariant):
    """Checks that no sink or guardian in contact with a removed job's origin has its rows.

    An origin that has lost its disk has forgotten the removal, and a backup can bring rows back.
    Nodes that have lost rows are therefore left out.
    """

    def check_recovery(self, simulator: Simulator, recorder: OutcomeRecorder) -> None:
        forgetful = {loss.node for loss in simulator.disk_faults}
        intact = {host.id: host for host in living_hosts(simulator) if host.id not in forgetful}
        for log in recorder.jobs.values():
            removal = log.removal
            origin = intact.get(log.node)
            if removal is None or origin is None or simulator.now < removal.at + SPREAD_NS:
                continue
            if origin.incarnation != removal.incarnation and _has_rows(origin, log, removal):
                continue  # It has crashed before the commit, so the user got no confirmation.
            self.reached["a job was removed"] += 1
            graph = settled_links(simulator, NEWS_NS)
            for host in filter(None, map(intact.get, (log.node, *removal.nodes))):
                is_told = are_connected(simulator, graph, origin.name, host.name)
                is_kept = is_told and _has_rows(host, log, removal)
                require(not is_kept, "a removed job is deleted everywhere", log.job, host.name)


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
