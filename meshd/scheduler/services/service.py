"""The stored and the in-memory state of a service, on the node that drives its turns."""

from collections import deque
from dataclasses import dataclass, field
from itertools import islice, takewhile
from typing import Literal, NamedTuple, TypeAlias

from msgspec import msgpack
from msgspec.structs import replace

from meshd.core.rows import RowKind, RowPolicy, packed
from meshd.scheduler.jobs.states import job_specs
from meshd.scheduler.placement.constraints import regions_of
from meshd.scheduler.placement.eligibility import FailedNodes
from meshd.scheduler.placement.succession import (
    Place,
)
from meshd.scheduler.services.batch_size import BASE_BATCH, fitting_count
from meshd.scheduler.services.trials import Blame, ControlTrial, UpdateTrial
from protocols.appended import LastFieldOptional
from protocols.errors import UNREADABLE, MeshError
from protocols.jobspec import JobSpec
from protocols.service import NEVER_S
from protocols.types import SECOND, Cid, Duration, Instant, JobId, NodeId

TENURES_MAX = 256
"""Maximum number of `Tenure` records in a service's history. The oldest is dropped first."""

REQUESTS_MAX = 256
"""Maximum number of requests that can be queued for one service."""

LOGGED_TURNS_MAX = 64
"""Maximum number of turns in a service's log. The oldest is dropped first."""

RunKind: TypeAlias = Literal["turn", "trial", "update", "standby"]
"""The purpose of a run of a service's program. Only the output of a "turn" is kept."""


class ServiceRow(LastFieldOptional, frozen=True, array_like=True):
    """The persistent record of a service, which survives a restart of the node that manages it."""

    optional_items = 7

    spec: JobSpec
    """The single-shard job that each turn runs. Its placement region is the service's region."""
    every_ns: Duration
    """Interval between the starts of consecutive turns, unless a turn takes longer."""
    begun_at: Instant
    turns: int = 0
    """Number of turns after which the service stops; 0 to run until it is stopped explicitly."""
    stopped: bool = False
    runs: int = 0
    """Number of jobs ever submitted for this service, used to give each a unique id."""
    turn: int = 0
    """Number of turns completed, each of which produced a new state."""
    state: Cid | None = None
    """CID of the service's latest state, or None if it has none yet."""
    maker: JobId | None = None
    """The job that produced the latest state. Its result is kept until the next state is stored."""
    job: JobId | None = None
    """The job of the turn in progress, or None between turns."""
    node: NodeId | None = None
    """The node that currently runs the service's turns; None at first and after a failure."""
    reason: str | None = None
    """The error code with which the service was cancelled, or None if it was not."""
    user: str | None = None
    """The user whose jobs the turns are, or None for the daemon's owner."""
    stored_at: Instant | None = None
    """Time at which the latest state was stored, or None if that is unknown."""
    writes_answers: bool | None = None
    """Whether the program has written to `$MESHD_ANSWERS`, or None if it has had no reason to."""
    version: int | None = None
    """Number of updates of the program, or None if there has been none."""
    project: str | None = None
    """The name of the project whose table has last described the service, or None."""
    request_ids: Cid | None = None
    """The blob with the `SavedIds` of the first state, which are kept for a later service."""


SERVICE_ROW = RowKind("service/", packed(ServiceRow), RowPolicy.REWRITTEN)
"""A `ServiceRow`. The service's name follows the prefix."""


@dataclass(slots=True)
class Tenure:
    """A period in which one node ran consecutive turns of a service."""

    node: NodeId
    begin: Instant
    gap_ns: Duration
    """Downtime before this tenure: from when a turn was due until this node accepted it."""
    finish: Instant = 0
    """Time at which this tenure's latest state was stored; 0 until its first turn completes."""
    turns: int = 0
    why: str = ""
    """The reason why this tenure began.

    It is "begun" for a new service, "restarted" after a restart of the managing node, "left" if the
    previous satellite left the region, "draining" if it was drained, "outage" if it has a planned
    outage, "silent" if it became unavailable between two turns, "elected" if another guardian has
    become the leader, "busy" if other work had filled its slots, or else the error code of the
    turn that failed.
    """


@dataclass(slots=True)
class WarmStandby:
    """A trial run of a service's turn on the satellite that is to take over next.

    Its output is discarded. It ensures that the program and state are in place before the handover,
    and reveals in advance if the successor cannot run them.
    """

    job: JobId
    node: NodeId
    done: bool = False


class ProgramUpdate(NamedTuple):
    """A request to replace the program of a service."""

    request: str
    spec: JobSpec
    until: Instant
    """Time from which the update is refused if no node is free for its trial turn."""
    every_ns: Duration = 0
    """The new interval between turns, or 0 to keep the present one."""
    project: str = ""
    """The service's new project, or "" to keep the present one."""

    def applied_to(self, row: ServiceRow) -> ServiceRow:
        """Return a service's row with the new program."""
        return replace(
            row,
            spec=self.spec,
            every_ns=self.every_ns or row.every_ns,
            writes_answers=row.writes_answers or None,
            version=(row.version or 0) + 1,
            project=self.project or row.project,
        )


class LoggedTurn(NamedTuple):
    """An entry in the log of a service."""

    turn: int
    """The number that the turn has, or would have had if its output had been kept."""
    at: Instant
    node: NodeId
    kind: RunKind
    requests: int
    code: str
    message: str
    stderr: str


class LocalOutcome(NamedTuple):
    """The outcome of a request to a service without guardians, or of an update."""

    turn: int
    state: Cid | None
    answer: bytes | None = None
    """The program's line for the request, or None if the state is the answer."""
    code: str = ""
    message: str = ""


@dataclass(slots=True)
class Service:
    """The in-memory state of one service on the node that manages it."""

    name: str
    row: ServiceRow
    due_at: Instant
    """Time at which the next turn should start."""
    look_at: Instant | None
    """Time at which the service is next re-evaluated, or None if it waits only for events."""
    begun_at: Instant = 0
    """Time at which a node accepted the current or most recent turn."""
    standby: WarmStandby | None = None
    excluded: FailedNodes = field(default_factory=FailedNodes)
    """Nodes on which a turn failed, each with the time until which the service avoids it."""
    failures: int = 0
    """Number of consecutive failed turns, without those that a request has caused."""
    code: str = ""
    """The error code of the last turn, or empty if it succeeded."""
    message: str = field(default="", kw_only=True)
    """The message of the failure that `code` names."""
    why: str = "begun"
    """The `Tenure.why` of the next tenure, which is "left" unless another cause is known."""
    tenures: deque[Tenure] = field(default_factory=lambda: deque(maxlen=TENURES_MAX))
    requests: deque[tuple[str, str]] = field(default_factory=deque)
    """Queue of unanswered requests, as (id, text). It is not persisted across a restart."""
    taken: int = 0
    """Number of requests, from the front of the queue, that were passed to the current turn."""
    batch_size: int = field(default=BASE_BATCH, kw_only=True)
    """Number of requests that the next turn takes at most."""
    blame: Blame = field(default_factory=Blame)
    """The evidence that decides which requests are rejected."""
    trial: ControlTrial | UpdateTrial | None = None
    """The trial turn that runs as `row.job`, or that starts next if there is no such job."""
    update: ProgramUpdate | None = None
    """The update that waits for the outcome of its trial turn."""
    ended_at: Instant = 0
    """Time at which the latest turn or trial turn ended."""
    submitted_at: Instant = 0
    """Time at which `row.job` was submitted."""
    moves: int = 0
    """Number of times that the current turn has been taken from a busy node."""
    is_queued: bool = False
    """Whether the current turn seems to wait behind other work, and no other node is free."""
    log: deque[LoggedTurn] = field(default_factory=lambda: deque(maxlen=LOGGED_TURNS_MAX))
    """The recent runs that have failed or have written to standard error, oldest first."""
    outcomes: dict[str, LocalOutcome] = field(default_factory=dict)
    """The outcomes of recent requests and updates by id, if the service has no guardians."""

    @property
    def place(self) -> Place | None:
        """The region that the service follows, or else sunlight, or None if it runs anywhere."""
        regions = regions_of(self.row.spec.placement)
        return Place("", regions[0], has_radius=True) if regions else None

    @property
    def job_node(self) -> NodeId | None:
        """The node that runs `row.job`. The trial of an update may run beside the serving node."""
        return self.trial.node if self.trial else self.row.node

    @property
    def is_idle(self) -> bool:
        """Whether the service is healthy, and has nothing to do before its next periodic turn."""
        return not (self.row.job or self.requests or self.update or self.failures)

    @property
    def awaits_requests(self) -> bool:
        """Whether the service is idle, has had its first turn, and takes no periodic ones."""
        return self.is_idle and self.row.turn > 0 and self.row.every_ns >= NEVER_S * SECOND

    def is_look_due(self, now: Instant) -> bool:
        return self.look_at is not None and self.look_at <= now

    @property
    def is_trying_update(self) -> bool:
        return isinstance(self.trial, UpdateTrial)

    @property
    def is_tenure_interrupted(self) -> bool:
        """Whether an event such as a failure has ended the tenure, even if its node goes on."""
        return self.why != "left"

    @property
    def taken_ids(self) -> list[str]:
        """The ids of the requests that were passed to the current or the last turn."""
        return [request for request, _ in islice(self.requests, self.taken)]

    def on_success(self) -> None:
        """Record that the current job has succeeded, which ends any backoff."""
        self.failures = 0
        self.code = ""

    def take_batch(self) -> tuple[str, ...]:
        """Choose the requests of the next turn, and return their texts. They stay in the queue."""
        first = list(islice(self.requests, self.batch_size))
        suspects = self.blame.suspects
        batch = list(takewhile(lambda request: request[0] not in suspects, first)) or first[:1]
        texts = tuple(text for _, text in batch)
        self.taken = fitting_count(self.row.spec, texts)
        return texts[: self.taken]

    def take_answered(self) -> list[tuple[str, str]]:
        """Dequeue the requests of the last turn, which have their outcome, and return them."""
        answered = [self.requests.popleft() for _ in range(self.taken)]
        self.taken = 0
        for request, _ in answered:
            self.blame.forget(request)
        return answered

    def defer_taken(self) -> None:
        """Move the requests of the last turn to the end of the queue."""
        self.requests.rotate(-self.taken)
        self.taken = 0


def check_request(service: Service, text: str) -> None:
    """Raise "request-refused" if a service's queue is full, or a text cannot be an argument."""
    if len(service.requests) >= REQUESTS_MAX:
        raise MeshError("request-refused", f"{service.name} has too many requests already")
    if fault := argument_fault(service.row, text):
        message = f"the text cannot be an argument of the program of {service.name}: {fault}"
        raise MeshError("request-refused", message)


def argument_fault(row: ServiceRow, text: str) -> str:
    """Return why a base batch of requests with this text is no valid job, or "" if it is one."""
    try:
        job_specs.decode(msgpack.encode(with_requests(row, (text,) * BASE_BATCH)))
    except UNREADABLE as error:
        return str(error)
    return ""


def with_requests(row: ServiceRow, requests: tuple[str, ...]) -> JobSpec:
    """Return a service's job with its state as the input, and `requests` as further arguments."""
    turn = row.spec.shards[0]
    shard = replace(turn, input=row.state, command=(*turn.command, *requests))
    return replace(row.spec, shards=(shard,))
