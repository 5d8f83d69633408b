"""Request and response records of the control API for served models.

The conventions described in `meshd.daemon.api.schema` apply here too.
"""

from typing import Annotated, Literal, TypeAlias

import msgspec
from msgspec import Meta

from meshd.daemon.api.schema import JsonObject, NonEmpty, Request
from meshd.daemon.api.schema.base import ProjectName
from protocols.bounds import Name, Text
from protocols.gpus import GpuMemory, PositiveGpuCount
from protocols.jobspec import ANY_ACCELERATOR, Accelerator, Outline
from protocols.servers import ServerSettings

WINDOW_MAX = 64
"""Maximum number of inference frames that one client may have in flight."""

PLACES_MAX = 16
"""Maximum number of places over which one model can be served."""

REPLICAS_MAX = 16
"""Maximum number of replicas that can be requested for each place of a model."""

SCALED_REPLICAS = 4
"""Default number of replicas up to which each place scales under load."""

Port: TypeAlias = Annotated[int, Meta(ge=0, le=65_535)]
Replicas: TypeAlias = Annotated[int, Meta(ge=1, le=REPLICAS_MAX)]


class ServerRequest(Request, frozen=True):
    """A user's own HTTP server, as a part of a request to serve or update a model."""

    spec: JsonObject
    """A job with one command, as for a resident program. It has the limits of memory and GPUs."""
    settings: ServerSettings = ServerSettings()
    """The server's port, health check and concurrency."""
    secrets: dict[str, str | None] = msgspec.field(default_factory=dict)
    """Variables whose values are never shown. In an update, null keeps the present value."""


class ServeRequest(Request, frozen=True):
    """A request to keep a model loaded for inference. If neither `over` nor `on` is given, replicas
    are placed near the model's clients.
    """

    name: str
    """The name by which clients address the model: 1 to 64 letters, digits, dots, underscores and
    hyphens.
    """
    kind: Literal["onnx", "chat", "embedding", "server"]
    """`onnx` for a model that maps arrays to arrays, `chat` for a language model, `embedding` for
    a model that maps texts to vectors, `server` for a user's own HTTP server.
    """
    parts: list[tuple[str, str | None]] = msgspec.field(default_factory=list)
    """One pair for each pipeline stage: the content id of its ONNX model, and that of its external
    weights or null. An `onnx` model has exactly one part, and a server has none.
    """
    memory_mb: Annotated[int, Meta(ge=1, le=1 << 20)] | None = None
    """Memory limit for a replica, in MiB. Every kind needs it but a server, whose `spec` has it."""
    vocabulary: str | None = None
    """Content id of the model's tokenizer and its settings; null for an `onnx` model."""
    context: int = 0
    """Context length of a chat model, in tokens."""
    quota_hz: float = 0.0
    """Rate limit for each client, in frames or chat responses per second; 0 for no limit."""
    over: Annotated[list[NonEmpty], Meta(max_length=PLACES_MAX)] = msgspec.field(
        default_factory=list
    )
    """The places that the model is served over: cities, coordinates or named regions."""
    outlines: dict[str, Outline] = msgspec.field(default_factory=dict)
    """The polygons of those names in `over` that the user defines, encoded as in a job."""
    radius_km: float | None = None
    """Radius around each place within which a serving satellite must be. If null, any satellite in
    view of the place qualifies.
    """
    speed_km_h: float = 0.0
    """Speed at which the places move, for example for a ship."""
    heading_deg: float = 0.0
    """Direction in which the places move, clockwise from north."""
    on: Annotated[list[NonEmpty], Meta(max_length=64)] = msgspec.field(default_factory=list)
    """The only nodes on which the model may be loaded, by name, site, id or pattern with `*`.
    Without `over`, they are in order of preference.
    """
    replicas: Replicas = 1
    """Minimum number of replicas for each place."""
    replicas_max: Replicas = SCALED_REPLICAS
    """Maximum number of replicas to which each place scales up under load."""
    avoids_old_nodes: bool = False
    """Has no effect, because a node that is too old never hosts a replica."""
    labels: Annotated[list[Name], Meta(max_length=32)] = msgspec.field(default_factory=list)
    """The labels that a node must all have in order to host a replica."""
    operator: Name = ""
    """Name or id of the operator that may host the model, or "any"; by default this node's."""
    spread: Literal["", "planes", "operators"] = ""
    """Whether the replicas of a place are spread over orbital planes or over operators."""
    sunlit: bool = False
    """Whether a replica's node must be in sunlight."""
    only_in_region: bool = False
    """Whether a replica's node must be over one of the places in `over`. Otherwise the nearest
    node serves while no satellite is overhead.
    """
    accelerator: Accelerator = ANY_ACCELERATOR
    """The accelerator that a node must have and runs the model on, such as `cuda` or `cpu`. With
    `any`, each node uses its best one that suits `gpus` and `gpu_memory_mb`.
    """
    program: Text = ""
    """The file, folder or Hugging Face name from which the model was made, for reports."""
    project: ProjectName = ""
    """Name of the project that the model belongs to; empty if there is none."""
    dry_run: bool = False
    """Whether only to check the request and list its `changes`. The blobs need not be uploaded."""
    gpus: PositiveGpuCount | None = None
    """Number of GPUs that each replica has for itself. If null, it has one on the accelerators
    `cuda` and `tensorrt`, and otherwise sees none.
    """
    gpu_memory_mb: GpuMemory | None = None
    """The part of one GPU that each replica reserves and may use, in MiB; null for whole GPUs."""
    server: ServerRequest | None = None
    """The program of a model of the kind `server`; null for any other kind."""


class UpdateModelRequest(ServeRequest, frozen=True, kw_only=True):
    """A whole new version of a served model. A field that is left out gets its default."""

    name: str = ""
    """Has no effect, because the path names the model."""
    retry: bool = False
    """Whether to order the version even if it equals the last one, which was rolled back."""


class ModelVersionRow(msgspec.Struct):
    """One version of a served model."""

    version: int
    """Number of the version, starting at 1."""
    program: str
    """The file, folder or Hugging Face name from which it was made; empty if it is not known."""
    program_hash: str
    """Content id of its only file, or of the list of its files."""


class ReplicaRow(msgspec.Struct):
    """One replica: a model, or one pipeline stage of it, loaded on a node."""

    node: str
    """Id of the node that hosts the replica."""
    node_name: str
    """Name of the node that hosts the replica."""
    stage: int
    """Index of the pipeline stage, starting at 0."""
    role: Literal["serving", "successor", "spare", "leaving"]
    """`serving` handles requests, `successor` takes over at `switch_at`, `spare` is a standby that
    takes over on failure, and `leaving` is no longer assigned.
    """
    state: Literal["loading", "ready", "failed"]
    """Whether the replica is still loading, is ready, or has failed."""
    place: str
    """The place or node that the replica serves; empty for a replica that is leaving."""
    switch_at: str | None
    """Time at which this replica takes over if its role is "successor", and otherwise null."""
    busy: float
    """Fraction of time that the replica spent computing since its previous report, from 0 to 1."""
    batches: bool | None
    """Whether the replica runs queued frames together as one batch; null until it has measured
    that.
    """
    version: int = 1
    """Number of the version that the replica holds. Those of a new one are successors."""


class ServerLog(msgspec.Struct):
    """The end of the output of a served server on one node."""

    node: str
    """Id of the node."""
    node_name: str
    """Name of the node."""
    version: int
    """Number of the version that has written it."""
    time: str
    """Time at which the controller has last received new output."""
    text: str
    """The last 4,000 characters of stdout and stderr, with the values of secrets masked."""


class ClientRow(msgspec.Struct):
    """A daemon that uses a served model, with the statistics that it reports."""

    node: str
    """Id of the client's node."""
    node_name: str
    """Name of the client's node."""
    answers: int
    """Number of responses that the client has received."""
    served_by: str | None
    """Name of the node that most recently answered the client; null before the first response."""
    hand_overs: int
    """Number of handovers between replicas that the client has seen."""
    gap_ms_max: float
    """The longest extra delay that a handover caused the client, in real time."""


class HandOverRow(msgspec.Struct):
    """A change of the node that serves one stage of a model for one place."""

    at: str
    """Time of the handover."""
    place: str
    """The place or node for which the model is served."""
    stage: int
    """Index of the pipeline stage, starting at 0."""
    before: str | None
    """Name of the node that served before; null if there was none."""
    after: str
    """Name of the node that took over."""
    why: Literal["begun", "left", "lost"]
    """`begun` for the first assignment, `left` for a planned handover, `lost` for a failover."""


class ControllerReport(msgspec.Struct):
    """The state of a served model, as its controller on another node has just reported it."""

    status: Literal["ready", "loading", "failed"]
    """The status that the controller shows for the model."""
    over: list[str]
    """The places that the model is served over."""
    serving: list[str]
    """Names of the nodes whose replicas have the role `serving`, sorted by stage."""
    client_count: int
    """Number of daemons that currently use the model."""
    hand_over_count: int
    """Total number of handovers since the controller started."""


class ListModelsRequest(Request, frozen=True):
    """Options for the list of served models."""

    ask: bool = False
    """Whether to ask the controllers on other nodes for a `report`, which takes at most 2 s."""


class ServedModel(msgspec.Struct):
    """The status of a served model. Only the daemon that controls the model knows all details. The
    daemon at which it was served knows its versions, and others its name, kind and controller.
    """

    name: str
    """The name by which clients address the model."""
    kind: str
    """`onnx` for a model that maps arrays to arrays, `chat` for a language model, `embedding` for
    a model that maps texts to vectors, `server` for a user's own HTTP server.
    """
    keeper: str
    """Name of the model's controller: the node at which it was served, which places its
    replicas.
    """
    status: Literal["ready", "loading", "failed", "elsewhere", "stopped"]
    """`ready` once every stage has a ready replica. `elsewhere` means that another daemon controls
    the model.
    """
    over: list[str] = []
    """The places that the model is served over; `everywhere` if it follows its clients, and empty
    if it is served on fixed nodes.
    """
    stages: int | None = None
    """Number of pipeline stages; null if another daemon controls the model."""
    begun_at: str | None = None
    """Time at which serving began; null if another daemon controls the model."""
    code: str = ""
    """Error code of the latest replica failure, or `name-conflict` if the model has replaced one
    that was served from this daemon; otherwise empty.
    """
    message: str = ""
    """Human-readable reason why the model is not fully available, or for `code`; else empty."""
    replicas: list[ReplicaRow] = []
    """The model's replicas, sorted by stage."""
    clients: list[ClientRow] = []
    """The daemons that currently use the model."""
    hand_over_count: int = 0
    """Total number of handovers since the controller started."""
    hand_overs: list[HandOverRow] = []
    """The latest 256 changes of serving node, oldest first."""
    report: ControllerReport | None = None
    """The controller's answer, if the request has `ask` and the status is `elsewhere`. It is null
    if that node did not answer in time, or is unknown or too old.
    """
    warnings: list[str] = []
    """Human-readable warnings. Only the answer to a request to serve the model has any."""
    origin: str | None = None
    """Name of the node at which the model was served and can be updated; null if not known here."""
    version: int | None = None
    """Number of the version last ordered, starting at 1; null if it is not known here."""
    program: str = ""
    """The file, folder, Hugging Face name or command of the version last ordered, or empty."""
    program_hash: str = ""
    """Content id of that version's only file, or of the list of its files; empty if not known."""
    project: str = ""
    """Name of the project from which that version was ordered; empty if there is none."""
    previous: ModelVersionRow | None = None
    """The version that answers while the one last ordered loads or after it has failed, or null."""
    rolled_back: bool = False
    """Whether the version last ordered has failed to load, so that `previous` goes on."""
    update_code: str = ""
    """Error code with which the version last ordered has failed on a node; otherwise empty."""
    update_message: str = ""
    """Human-readable reason why the version last ordered does not answer; otherwise empty."""
    changes: list[str] = []
    """A phrase for each difference that a request to serve or update makes; empty if none."""
    room: dict[str, int] = {}
    """The number of items for which there is room, by each limit that a dry run counts against."""
    earlier_blobs: dict[str, int | None] = {}
    """The size of each blob of the version that a dry run would replace, by CID. It is null for a
    blob that this daemon lacks.
    """


class FramesRequest(Request, frozen=True):
    """Flow control options for a stream of inference requests (frames)."""

    window: Annotated[int, Meta(ge=1, le=WINDOW_MAX)] = 8
    """Maximum number of frames in flight, from 1 to 64."""
    latest: bool = False
    """Whether a frame that is waiting for room in the window is dropped when a newer one
    arrives.
    """
    wait_s: Annotated[float, Meta(gt=0, le=86_400)] = 60.0
    """Time without a response after which the stream fails with `time-out`."""


class FrameAnswer(msgspec.Struct, frozen=True):
    """One message in the response stream of an inference request: a frame's result, or a final
    error.
    """

    number: int | None
    """Index of the frame, starting at 0; None for the error that ends the stream."""
    outputs: bytes = b""
    """The model's output arrays, encoded with `pack_tensors`; empty on error."""
    node_name: str = ""
    """Name of the node that processed the frame."""
    light_ms: float = 0.0
    """Predicted round-trip light time to the replica."""
    queue_ms: float = 0.0
    """Time that the frame waited at the replica."""
    compute_ms: float = 0.0
    """Time that the model took to process the frame."""
    gap_ms: float | None = None
    """Extra latency of the first response after a handover; None for other responses."""
    code: str = ""
    """Error code if the frame was rejected or the stream failed; otherwise empty."""
    message: str = ""
    """Human-readable description of the error; otherwise empty."""


class EndpointRequest(Request, frozen=True):
    """Options for the OpenAI-compatible endpoint on the loopback interface."""

    port: Port | None = None
    """Port to listen on. If null, the previous or default port is used if it is free, otherwise any
    free port.
    """
    new_key: bool = False
    """Whether to generate a new API key, which invalidates the old one."""


class EndpointAnswer(msgspec.Struct):
    """The settings that an OpenAI client library needs to use the daemon's endpoint."""

    base_url: str
    """Base URL of the endpoint, such as `http://127.0.0.1:7328/v1`."""
    api_key: str
    """Bearer token that allows inference requests and nothing else."""
