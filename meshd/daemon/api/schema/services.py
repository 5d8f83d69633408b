"""Request and response records of the control API for services.

The conventions described in `meshd.daemon.api.schema` apply here too.
"""

from typing import Annotated, Literal

import msgspec
from msgspec import Meta

from meshd.daemon.api.schema import JsonObject, Request
from meshd.daemon.api.schema.base import ProjectName
from protocols.bounds import GUARDIANS_MAX, TEXT_MAX, Count


class StartServiceRequest(Request, frozen=True):
    """A request to start a service: a stateful program that runs repeatedly. Each run, called a
    turn, reads the previous state and outputs the next.
    """

    service: str
    """Name of the service: 1 to 24 lower-case letters, digits and hyphens."""
    spec: JsonObject
    """Specification of one turn, as a job with a single shard and no input or stages. Its
    `limits.wall_s` is the timeout of a turn.
    """
    every_s: float = 10.0
    """Interval between turns; at least 0.1 seconds. The maximum, 3155760000, means never."""
    guardians: Annotated[int, Meta(ge=1, le=GUARDIANS_MAX)] | None = None
    """Number of nodes that replicate the state: 3, 5 or 7, or 1 for this daemon alone. If null,
    it is 3 where three nodes stay in contact, and otherwise 1.
    """
    state: str | None = None
    """Content id of an uploaded blob that is the first state."""
    request_ids: str | None = None
    """Content id of an uploaded blob with the ids of the requests that `state` includes. If null,
    they come from a stopped service of this name whose last state is `state`.
    """
    project: ProjectName = ""
    """Name of the project whose table describes it, which `meshd apply --prune` looks for."""


class CheckServiceRequest(StartServiceRequest, frozen=True):
    """A dry run of the request that starts a service."""

    blob_sizes: dict[str, Count] = msgspec.field(default_factory=dict)
    """The size in bytes of each blob that has not been uploaded, by content id."""


class ServiceProgram(msgspec.Struct):
    """The present program of a service, from which a client can make an update."""

    spec: JsonObject
    """Specification of one turn."""
    updates: int
    """Number of times that the program has been replaced."""


class UpdateServiceRequest(Request, frozen=True):
    """A request to replace a service's program, if the new one passes a trial turn."""

    spec: JsonObject
    """The whole new specification of a turn. A warning names what only the earlier one had."""
    every_s: float | None = None
    """New interval between turns; null to keep it."""
    updates: Annotated[int, Meta(ge=0, lt=1 << 32)] | None = None
    """Makes the update conditional: it is refused unless the service has had this many before."""
    wait_s: float = 180.0
    """Maximum time to wait. An update that times out may still take effect."""
    project: ProjectName = ""
    """Name of the project whose table describes it; empty to keep the present one. With a name, an
    update that changes nothing else takes no trial turn.
    """


class CheckServiceUpdateRequest(UpdateServiceRequest, frozen=True):
    """A dry run of an update, which makes every check but the trial turn."""

    blob_sizes: dict[str, Count] = msgspec.field(default_factory=dict)
    """The size in bytes of each blob that has not been uploaded, by content id."""


class ServiceStateRequest(Request, frozen=True):
    """Query for a service's whole state. Read it at once with `GET /v1/blobs/{cid}`."""

    wait_s: float = 30.0
    """Maximum time for this daemon to fetch the state."""


class ServiceSummary(msgspec.Struct):
    """The status of a service (a stateful program that runs in repeated turns) or of a served
    model.
    """

    service: str
    """Name of the service or model."""
    status: Literal["running", "stopped"]
    """Whether the service is running or has been stopped."""
    kind: str
    """The kind of program, such as `wasm`; `model:onnx` or `model:chat` for a served model."""
    region: JsonObject | None
    """The region over which the service runs; null if it has none, and for a served model."""
    every_s: float
    """Interval between turns; 3155760000 for never, and 0 for a served model."""
    begun_at: str
    """Time at which the service was started."""
    turns: int
    """Number of completed turns. For a served model, the number of responses that its current
    clients have received.
    """
    state: str | None
    """Content id of the latest state; null if there is none."""
    text: str | None
    """The first 1,000 bytes of the latest state, if they are valid UTF-8; otherwise null."""
    node: str | None
    """Id of the node that currently hosts the service; null if there is none."""
    node_name: str | None
    """Name of the node that currently hosts the service; null if there is none."""
    next: str | None
    """Id of the node that is being prepared to take over; null if there is none."""
    next_name: str | None
    """Name of the node that is being prepared to take over; null if there is none."""
    hand_overs: int
    """Number of handovers from one node to another."""
    gap_ms_max: float
    """The longest interruption of service during a handover."""
    code: str
    """Error code of the latest failure; empty if there is none."""
    message: str
    """Human-readable reason why the service is stalled; empty while it makes progress."""
    user: str | None
    """Id of the user who started it with a token; null for the daemon's owner."""
    user_name: str | None
    """The name that the user's token carries; null if it has none."""
    address: str | None = None
    """Text by which any daemon finds the service; null if it has no guardians."""
    guardians: list[str] = []
    """Names of the nodes that replicate the state; empty if it has no guardians."""
    leader_name: str | None = None
    """Name of the leading guardian; null unless it has answered and has a majority."""
    state_age_s: float | None = None
    """Time since the state was produced; null if there is none, or if that is unknown."""
    is_current: bool = True
    """Whether the node that decides the state has reported it. Otherwise there may be a newer."""
    is_cut: bool = False
    """Whether the state is longer than `text`."""
    updates: int = 0
    """Number of times that the program has been replaced."""
    ids: int | None = None
    """Number of request ids that it remembers; null without guardians, or if that is unknown."""
    ids_max: int | None = None
    """Number of the latest ids that it is sure to remember; null if `ids` is."""
    oldest_id_age_s: float | None = None
    """Age of the oldest remembered id; null if there is none, or if that is unknown."""
    required_python: str | None = None
    """The only version of Python that can run it; null if any can, or if this daemon lacks the
    program.
    """
    project: str = ""
    """Name of the project whose table has last described it; empty if none has."""
    guardians_wanted: int = 1
    """Number of nodes that are to replicate the state. If this daemon has no copy of the service,
    it is the number that do.
    """


class ServiceTenure(msgspec.Struct):
    """A period during which one node ran consecutive turns of a service."""

    node: str
    """Id of the node that hosted the service."""
    node_name: str
    """Name of the node that hosted the service."""
    begin: str
    """Time at which the node took over the service."""
    finish: str | None
    """Time at which the state from the node's latest turn arrived; null before its first."""
    turns: int
    """Number of turns that the node completed."""
    gap_ms: float
    """Time for which a turn was overdue before this node took over."""
    why: str
    """Reason for the takeover: `begun`, `restarted` (the daemon), `elected` (a new leader),
    `left` (the previous node left the region), `silent` (it stopped responding), `busy` (it had no
    free slot), or the error code of a lost turn.
    """


class ServiceDetail(ServiceSummary, kw_only=True):
    """The status of a service, including the history of the nodes that hosted it."""

    tenures: list[ServiceTenure]
    """The periods on each node since the daemon started or the leader was elected, oldest first;
    empty for a served model.
    """
    warnings: list[str] = []
    """Warnings for the user."""
    program: str | None = None
    """The command of a turn. Only the request to show a service has it, if a leader is in reach."""
    program_hash: str | None = None
    """A hash of the program's command, files and packages; null if `program` is null."""
    request_ids: str | None = None
    """Content id of the ids of the requests that `state` includes, which is read like the state.
    Only the request for the state has it, and only if there are any.
    """


class AskServiceRequest(Request, frozen=True):
    """A request for a service to process in its next turn."""

    text: Annotated[str, Meta(extra_json_schema={"maxLength": TEXT_MAX})]
    """The request, which is passed to the program as its last argument."""
    wait_s: float = 30.0
    """Maximum time to wait for the turn. A request that times out may still be processed later."""
    id: str | None = None
    """Idempotency key for a service with guardians: 1 to 64 ASCII characters without spaces. A
    repeated request gets the first one's answer, at any daemon. It is random by default.
    """
    whole: bool = False
    """Whether to fetch a state that is the answer and is cut, for `GET /v1/blobs/{cid}`."""


class StopServiceRequest(Request, frozen=True):
    """A request to stop a service."""

    force: bool = False
    """If no majority of its guardians answers, whether to delete it from the nodes in reach. The
    answer then has a warning and the last known status.
    """


class ServiceAnswer(msgspec.Struct):
    """A service's response to a request: its line of `$MESHD_ANSWERS`, or else the new state."""

    service: str
    """Name of the service."""
    turn: int
    """Number of the turn that processed the request."""
    state: str
    """Content id of the resulting state; empty if it is no longer known."""
    text: str | None
    """The whole line, or the first 1,000 bytes of the state; null if not UTF-8, or forgotten."""
    is_state: bool = True
    """Whether the answer is the state, because the program has written no answers."""
    is_cut: bool = False
    """Whether the answer is a state that is longer than `text`."""
    is_forgotten: bool = False
    """Whether this repeats a request that was applied so long ago that its answer is gone."""
    warnings: list[str] = []
    """Warnings for the user."""


class ServiceLogEntry(msgspec.Struct):
    """The outcome and the standard error of one turn of a service."""

    turn: int
    """Number of the turn. A failed turn has the number of the next one that succeeds."""
    at: str
    """Time at which the turn ended."""
    node_name: str | None
    """Name of the node that ran the turn; null if that is unknown."""
    code: str
    """Error code of a failed turn; otherwise empty."""
    requests: int
    """Number of requests in the turn."""
    is_trial: bool
    """Whether its output was to be discarded, as in the trial of an update or of a node."""
    stderr: str
    """The end of the program's standard error. It begins with `[...]` if it is cut."""


class ServiceLog(msgspec.Struct):
    """The recent turns of a service that have failed or written to standard error."""

    service: str
    """Name of the service."""
    turns: list[ServiceLogEntry]
    """The turns, oldest first."""
    warnings: list[str]
    """Warnings for the user."""
