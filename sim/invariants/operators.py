"""The invariants that keep the work of operators apart in a mesh that they share."""

from __future__ import annotations

from meshd.core import Note, Started
from protocols.certificate import decode_certificate
from protocols.types import JobId, NodeId
from sim.engine.host import Host
from sim.invariants.changes import Work
from sim.invariants.invariant import Invariant, Step, require


class OperatorSeparation(Invariant):
    """Checks that no other operator cancels a job, or guards one that is confined.

    It goes by the certificates with which the nodes were started, not by what they know of others.
    """

    triggers = (Started, Work, Note)

    def __post_init__(self) -> None:
        self._operators: dict[NodeId | None, str] = {}

    def concerns(self, host: Host) -> bool:
        return len(host.config.trust.operators) > 1

    def after_event(self, host: Host, step: Step) -> None:
        policy = host.config.trust
        if len(policy.operators) < 2 or policy.certificate is None:
            return
        if type(step.event) is Started:
            self._operators[host.id] = decode_certificate(policy.certificate).operator
        scheduler = host.running.scheduler
        store = scheduler.coordinator.store
        for note in step.effects:
            if type(note) is Note and note.code == "job-cancelled":
                ended = store.jobs.get(JobId(str(note.fields["job"])))
                asking = self._operators.get(NodeId(str(note.fields["node"])))
                is_own = ended is None or asking == self._operators.get(ended.row.home)
                require(is_own, "only its own operator cancels a job", host.name, note.fields)
        for job in step.work.jobs.values():
            row = job.row
            if operator := row.spec.placement.operator:
                for node in scheduler.replicator.possible_leaders(job.name):
                    is_allowed = node == row.home or self._operators.get(node, operator) == operator
                    require(is_allowed, "a confined job has its operator's guardians", job.name)
