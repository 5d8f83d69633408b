"""The invariants that keep the work of operators apart in a mesh that they share."""

from meshd.core import Event, JobSubmitted, Note, RequestMade, ServiceWanted, Started
from meshd.core.job_requests import JobSubmission
from meshd.core.operator_requests import StartService
from meshd.core.requests import UserRequest
from meshd.scheduler.jobs.coordinator.job import ActiveJob
from meshd.scheduler.jobs.job_ids import IdKind, parse_id
from meshd.scheduler.jobs.states import job_specs
from protocols.certificate import decode_certificate
from protocols.jobspec import ANY_OPERATOR
from protocols.types import JobId, NodeId
from sim.engine.host import Host
from sim.invariants.changes import Work
from sim.invariants.invariant import Invariant, Step, require


class OperatorSeparation(Invariant):
    """Checks that work stays with its operator by default, and that no other cancels a job.

    It goes by the certificates with which the nodes were started, not by what they know of others.
    """

    triggers = (Started, Work, Note, RequestMade)

    def __post_init__(self) -> None:
        self._operators: dict[NodeId | None, str] = {}
        self._has_merged = False
        """Whether two operators have merged, after which the first certificates prove nothing."""
        self._turn_operators: dict[tuple[str, str], set[str]] = {}
        """The operators that services were admitted for, by their own operator and their name."""

    def concerns(self, host: Host) -> bool:
        return len(host.config.trust.operators) > 1

    def after_event(self, host: Host, step: Step) -> None:
        policy = host.config.trust
        if len(policy.operators) < 2 or policy.certificate is None:
            return
        trust = host.running.trust
        self._has_merged |= any(trust.identity_of(each.id) != each.id for each in policy.operators)
        if self._has_merged:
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
        for performed in host.running.requests.performed:
            self._check_admission(host, performed.request.body, performed.event)
        for job in step.work.jobs.values():
            self._check_job(host, job)

    def _check_admission(self, host: Host, request: UserRequest, event: Event) -> None:
        """Check that a job or a service gets its node's operator, unless it allows others."""
        if not isinstance(request, JobSubmission | StartService):
            return
        if not isinstance(event, JobSubmitted | ServiceWanted):
            return
        own = self._operators[host.id]
        given = job_specs.decode(request.spec).placement
        operator = job_specs.decode(event.spec).placement.operator
        if not given.operator and given.spread != "operators":
            require(operator == own, "work stays with its operator by default", host.name)
            self.reached["work was confined to its operator by default"] += 1
        require(operator != ANY_OPERATOR, "an admitted operator is an id", host.name)
        if isinstance(request, StartService):
            self._turn_operators.setdefault((own, request.name), set()).add(operator)

    def _check_job(self, host: Host, job: ActiveJob) -> None:
        """Check the guardians and holders of a confined job, or of a confined service's turn."""
        row = job.row
        holders = {each.holder for each in job.shards if each.holder and not each.reused}
        parsed = parse_id(job.name)
        allowed = self._turn_operators.get((self._operators[host.id], parsed.stem), {""})
        if parsed.kind is IdKind.TURN and "" not in allowed:
            is_allowed = all(self._operators[node] in allowed for node in holders)
            require(is_allowed, "a confined service runs on its operator's nodes", job.name)
        if not (operator := row.spec.placement.operator):
            return
        for node in host.running.scheduler.replicator.possible_leaders(job.name):
            is_allowed = node == row.home or self._operators.get(node, operator) == operator
            require(is_allowed, "a confined job has its operator's guardians", job.name)
        for node in () if job.split else holders:  # The hosts of children only pass shards on.
            is_allowed = self._operators.get(node, operator) == operator
            require(is_allowed, "a confined job runs on its operator's nodes", job.name)
