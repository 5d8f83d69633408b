"""The model serving messages between a model's controller, its replicas and its clients.

The controller tells nodes to load replicas and tells clients where they are. Clients then send
requests directly to the replicas: frames (sets of input tensors) to an ONNX model, and generation
steps to a language model. All messages travel length-prefixed in a stream of the service "serve".

A controller advertises the feature "model.KIND.NAME" in its presence. KIND is "onnx", "chat",
"server", or "embedding" for an "onnx" model that has a vocabulary.

Every 200 ms, a client sends a heartbeat to each node from which it awaits a response. The heartbeat
is a `Datagram` with the single byte `?`, and the reply is one with the byte `!`.

The input and output tensors of a frame are encoded as a msgpack array of `[name, dtype, shape,
data]` entries. The dtype is in NumPy's notation (such as `<f4`), and the data is in C order. The
name "" refers to the model's first input.
"""

from typing import Annotated, ClassVar, Literal, TypeAlias

import msgspec
from msgspec import Meta

from protocols import Codec
from protocols.appended import LastFieldOptional
from protocols.bounds import Cid_, Code, Count, Name, Nanoseconds, Node_, Text
from protocols.features import MODEL_NAME_MAX
from protocols.gpus import GpuMemory, PositiveGpuCount
from protocols.jobspec import Accelerator
from protocols.resident import LOG_CHARS_MAX
from protocols.servers import ServerSpec
from protocols.stream import Number
from protocols.types import Cid, NodeId

TENSORS_BYTES_MAX = 16 << 20
"""Maximum size of the tensor data in one message, such as a frame's inputs or outputs."""

MESSAGE_BYTES_MAX = TENSORS_BYTES_MAX + (1 << 20)
"""Maximum encoded size of a model serving message: its tensors plus 1 MiB for other fields."""

MODEL_STAGES_MAX = 16
"""Maximum number of pipeline stages into which a language model may be split."""

ASSIGNMENTS_MAX = 256
"""Maximum number of replica assignments, and of ready replicas, in one `Directory`."""

CONTEXT_MAX = 131_072
"""Maximum context length of a served language model, in tokens."""

BIASES_MAX = 4_096
"""Maximum number of logit biases in the sampling parameters of one step."""

MASK_BYTES_MAX = 1 << 21
"""Maximum size of a mask of allowed tokens, before and after compression."""

STANDBYS_MAX = 2
"""Maximum number of standby controllers of a served model."""

NOT_LOADED = "not-loaded"
"""The code with which a node refuses work for a replica that is not ready there."""

HEARTBEAT = b"?"
"""The datagram with which a client checks that a replica's node is still alive."""

HEARTBEAT_REPLY = b"!"
"""The datagram with which a node answers a model serving heartbeat."""

ModelName: TypeAlias = Annotated[str, Meta(min_length=1, max_length=MODEL_NAME_MAX)]
StageIndex: TypeAlias = Annotated[int, Meta(ge=0, lt=MODEL_STAGES_MAX)]
Position: TypeAlias = Annotated[int, Meta(ge=0, le=CONTEXT_MAX)]
"""A token's index in a sequence, or a number of tokens, within the maximum context length."""

TokenId: TypeAlias = Annotated[int, Meta(ge=0, le=1 << 24)]
Tensors: TypeAlias = Annotated[bytes, Meta(max_length=TENSORS_BYTES_MAX)]
Amount: TypeAlias = Annotated[float, Meta(ge=0, le=1e9)]


class ModelPart(msgspec.Struct, frozen=True, array_like=True):
    """The blobs of one ONNX graph, which is a whole model or one stage of a language model.

    A replica fetches them from the controller, or from a node to which that refers it.
    """

    model: Cid_
    """CID of the ONNX file."""
    weights: Cid_ | None = None
    """The CID of the graph's external weights file, or None if it has none."""


class ModelSpec(msgspec.Struct, frozen=True, array_like=True):
    """The description of a served model, with everything that a node needs to load a replica."""

    id: Number
    """The id by which other messages refer to this version of the model.

    That of the first version is also the model's id, which is new each time a name is served. Of
    two models with one name, the one with the higher id stays.
    """
    name: ModelName
    """The name under which the model is served."""
    kind: Literal["onnx", "chat", "server"]
    """The kind: "onnx" for a model that processes frames, "chat" for a language model, or "server"
    for a user's own HTTP server, which only nodes with the feature "v12" know.
    """
    parts: Annotated[tuple[ModelPart, ...], Meta(max_length=MODEL_STAGES_MAX)]
    """The model's pipeline stages in order: one if it is not split, and none for a server."""
    memory_bytes: Count
    """Memory limit of each replica."""
    quota: Amount = 0.0
    """Rate limit for each client, in frames or chat responses per second; 0 for no limit."""
    vocabulary: Cid_ | None = None
    """The CID of the tokenizer and its settings, or None for a model that takes arrays."""
    context: Position = 0
    """Context length of a chat model: the number of tokens that its KV cache can hold."""

    def __post_init__(self) -> None:
        if bool(self.parts) == (self.kind == "server"):
            raise ValueError("a server has no parts, and any other model has at least one")

    @property
    def stage_count(self) -> int:
        return max(1, len(self.parts))

    @property
    def public_kind(self) -> str:
        """The kind that clients see: "onnx", "chat", "server" or "embedding".

        An embedding model is an ONNX model with a vocabulary. Only its clients use the vocabulary,
        so any node that runs ONNX models can host a replica.
        """
        return "embedding" if self.kind == "onnx" and self.vocabulary else self.kind

    @property
    def blobs(self) -> list[Cid]:
        """The CIDs of the model's graphs, weights and vocabulary."""
        named = [cid for part in self.parts for cid in (part.model, part.weights)]
        return [cid for cid in (*named, self.vocabulary) if cid is not None]


# --- controller and replicas ----------------------------------------------------------------------


class Load(LastFieldOptional, frozen=True, array_like=True, tag="load"):
    """The controller's request that a node load one stage of a model and keep it loaded.

    The controller repeats the request to renew the replica's lease. The node answers each one with
    a `ReplicaState`.
    """

    optional_items: ClassVar[int] = 5

    spec: ModelSpec
    """The model to load."""
    stage: StageIndex
    """Index of the model's stage, from 0."""
    term: Number = 0
    """The `number` of the controller's `ControlTerm`.

    A loaded replica passes to another controller if that one's (term, node id) is higher.
    """
    accelerator: Accelerator | None = None
    """The accelerator on which the model must run, or None for the node's best one."""
    model: Number | None = None
    """The model's id, to which its terms and tombstones refer.

    Omitted if it is the `id` of `spec`.
    """
    gpus: PositiveGpuCount | None = None
    """Number of GPUs that the replica has for itself. The default is one on "cuda" or "tensorrt",
    and otherwise none. Only a node with the feature "v12" gets this field or the next.
    """
    gpu_memory_mb: GpuMemory | None = None
    """The part of one GPU's memory that the replica reserves and may use, in mebibytes."""
    server: ServerSpec | None = None
    """The program of a server. It can be large, so it follows only a report that has a `code`.

    A node that lacks it reports the state "loading" with the code "not-loaded".
    """

    @property
    def model_id(self) -> int:
        return self.spec.id if self.model is None else self.model


class Unload(msgspec.Struct, frozen=True, array_like=True, tag="unload"):
    """The controller's request that a node stop its replica of one stage of a model.

    If the message is lost, the replica stops 300 s after its last `Load`.
    """

    model: Number
    """The `id` of the served model."""
    stage: StageIndex
    """Index of the model's stage, from 0."""


class ReplicaState(LastFieldOptional, frozen=True, array_like=True, tag="replica"):
    """A node's report to the controller on the state and utilisation of one replica.

    It is sent in reply to `Load`, and as soon as the replica becomes ready or fails.
    """

    optional_items: ClassVar[int] = 2

    model: Number
    """The `id` of the served model."""
    stage: StageIndex
    """Index of the model's stage, from 0."""
    state: Literal["loading", "ready", "failed"]
    """The replica's state."""
    busy: Annotated[float, Meta(ge=0, le=1)] = 0.0
    """Fraction of the time since the previous report that the replica spent computing.

    For a server, it is the mean share of its `concurrency` that was in use.
    """
    batches: bool | None = None
    """Whether the replica runs queued frames as one batch, or None until it has measured that."""
    code: Code = ""
    """The error code if the replica has failed or lacks its program, otherwise ""."""
    message: Text = ""
    """A human-readable explanation of a failure, or of what a loading replica waits for."""
    longest_ns: Nanoseconds | None = None
    """The greatest age, in real time, of a server's requests since the previous report."""
    log: Annotated[str, Meta(max_length=LOG_CHARS_MAX)] | None = None
    """A server's output since the previous report, with its secrets masked, or else None.

    The first report to another controller has the whole end of the output.
    """


# --- controller and clients -----------------------------------------------------------------------


class Usage(msgspec.Struct, frozen=True, array_like=True):
    """Statistics on a client's use of a served model, sent to the controller for status reports."""

    answers: Count = 0
    """Number of responses that the client has received."""
    node: Node_ | None = None
    """The node that sent the client's latest response, or None before the first response."""
    handovers: Count = 0
    """Number of times that the client has switched from one replica to another."""
    gap_ns: Nanoseconds = 0
    """The longest extra delay that a handover has caused the client, in real time."""


class Locate(LastFieldOptional, frozen=True, array_like=True, tag="locate"):
    """A client's subscription to a model's directory, repeated for as long as it uses the model.

    The controller replies with the current `Directory`, and sends a new one whenever it changes.

    A client sends it every second, and gets the changes for the next 10 s.
    """

    optional_items: ClassVar[int] = 2

    name: ModelName
    """The name of the model."""
    usage: Usage
    """The client's statistics."""
    is_probe: bool | None = None
    """Whether the sender only wants the model's summary, or its id because it controls or has ended
    a model of this name. The controller then answers once and places no replica for it. Of two
    models with one name, the lower id is stopped.
    """
    version: Number | None = None
    """The `id` of a replaced version on which the client still has requests.

    The controller keeps it loaded, and answers with its directory, or not at all if it is gone.
    """


class ReplicaAssignment(msgspec.Struct, frozen=True, array_like=True):
    """The assignment of one stage of a model, for one place, to a serving node and its
    successor.
    """

    place: Name
    """The name of the place that is served."""
    stage: StageIndex
    """Index of the model's stage, from 0."""
    holder: Node_ | None = None
    """The node that serves the stage now, or None if there is none."""
    successor: Node_ | None = None
    """The node that takes over at `switch_at` or when the holder fails, or None."""
    switch_at: Nanoseconds | None = None
    """Mission time of the planned handover to the successor, or None if none is planned."""


class ModelSummary(msgspec.Struct, frozen=True, array_like=True):
    """The state of a served model as its controller sees it, for listings on other nodes."""

    status: Literal["ready", "loading", "failed"]
    """The status: "ready" once every stage has a ready replica, and otherwise "failed" if a replica
    has failed.
    """
    over: Annotated[tuple[Text, ...], Meta(max_length=ASSIGNMENTS_MAX)]
    """The names of the places over which the model is served."""
    serving: Annotated[tuple[Node_, ...], Meta(max_length=ASSIGNMENTS_MAX)]
    """The nodes that are assigned to serve now, in the order of their stages."""
    clients: Count
    """Number of daemons that use the model."""
    handovers: Count
    """Number of handovers since the controller started."""


class Directory(LastFieldOptional, frozen=True, array_like=True, tag="directory"):
    """The controller's list of the replicas of a model that are ready to serve a client."""

    optional_items: ClassVar[int] = 4

    name: ModelName
    """The name of the model."""
    spec: ModelSpec | None
    """The model's description, or None if the model is not being served."""
    assignments: Annotated[tuple[ReplicaAssignment, ...], Meta(max_length=ASSIGNMENTS_MAX)] = ()
    """The replicas that are assigned to serve each stage for each place."""
    ready: Annotated[tuple[tuple[Node_, StageIndex], ...], Meta(max_length=ASSIGNMENTS_MAX)] = ()
    """The (node, stage) pair of every ready replica, including those without an assignment."""
    message: Text = ""
    """A human-readable reason why the model cannot serve requests, or "" if it can."""
    summary: ModelSummary | None = None
    """The model's state, which only the answer to a probe has."""
    model: Number | None = None
    """The model's id, which is omitted if it is the `id` of `spec`."""
    is_retired: bool | None = None
    """Whether `spec` is a replaced version, which takes no new requests."""
    repeat: bool | None = None
    """The setting `repeat` of a server, or None for another kind of model."""

    @property
    def model_id(self) -> int | None:
        """The id of the model, or None if it is not being served."""
        return self.spec.id if self.spec and self.model is None else self.model


# --- controller and standbys ----------------------------------------------------------------------


class ControlTerm(msgspec.Struct, frozen=True, array_like=True):
    """One version of the decision on which nodes control a served model.

    Terms are ordered by `is_stopped`, `number`, `controller` and `standbys`, and the highest wins.
    """

    model: Number
    """The `id` of the served model."""
    number: Number
    """A counter that increases with every change."""
    origin: Node_
    """The node at which the model was served. It is the controller whenever it is able to be."""
    controller: Node_
    """The node that controls the model."""
    standbys: Annotated[tuple[Node_, ...], Meta(max_length=STANDBYS_MAX)] = ()
    """The nodes that take over if the controller fails, in order of priority."""
    is_stopped: bool = False
    """Whether the model was stopped. Such a term is a tombstone, and supersedes all others."""

    @property
    def members(self) -> tuple[NodeId, ...]:
        """The controller, the standbys and the origin, or no nodes if the model was stopped."""
        named = (self.controller, *self.standbys, self.origin)
        return () if self.is_stopped else tuple(dict.fromkeys(named))


class ReplicaPlacement(msgspec.Struct, frozen=True, array_like=True):
    """The replicas of a model, which a new controller inherits so that none has to move."""

    assignments: Annotated[tuple[ReplicaAssignment, ...], Meta(max_length=ASSIGNMENTS_MAX)] = ()
    """The replica assignments of all places."""
    ready: Annotated[tuple[tuple[Node_, StageIndex], ...], Meta(max_length=ASSIGNMENTS_MAX)] = ()
    """The (node, stage) pair of every ready replica."""


class ControlState(LastFieldOptional, frozen=True, array_like=True, tag="control"):
    """The latest term that the sender knows. It serves as an update, a heartbeat and a reply.

    A node sends it every second to each peer that has not reported the same term, and to the
    controller as a heartbeat. A node that knows nothing of the model replies only if the term does
    not make it a member.

    A stopped term is a tombstone. It is also sent to the model's replicas and clients, and in
    answer to any `Load`, `Directory` or other term of that model.
    """

    term: ControlTerm
    """The sender's term."""
    is_reply: bool
    """Whether this message answers another. If not, the receiver replies with its own term."""
    deployment: Tensors = b""
    """A msgpack map with the keys of an entry of `models.json`, or empty if the receiver has it or
    does not need it. The receiver keeps the later order of that and its own.
    """
    placement: ReplicaPlacement | None = None
    """The model's replicas as the sender knows them, or None in a heartbeat."""
    reason: Code | None = None
    """Why the model of a stopped term was cancelled: "name-conflict" or "revoked".

    Omitted if its owner has stopped it.
    """


# --- frames ---------------------------------------------------------------------------------------


class Infer(msgspec.Struct, frozen=True, array_like=True, tag="infer"):
    """A client's request that a replica run a model on one frame (one set of input tensors).

    The replica answers with `Inferred` or `Rejected`.

    A client may send the same frame to several replicas.
    """

    model: Number
    """The `id` of the served model."""
    session: Number
    """An id that the client chooses for its sequence of frames."""
    number: Number
    """Sequence number of the frame within its session."""
    inputs: Tensors
    """The encoded input tensors."""


class Inferred(msgspec.Struct, frozen=True, array_like=True, tag="inferred"):
    """A replica's response to `Infer`, with the output tensors for frame `number` of a session."""

    session: Number
    """The session of the frame."""
    number: Number
    """Sequence number of the frame."""
    outputs: Tensors
    """The encoded output tensors."""
    wait_ns: Nanoseconds
    """Time that the frame spent in the replica's queue."""
    compute_ns: Nanoseconds
    """Time that the replica spent computing the outputs."""


class Rejected(msgspec.Struct, frozen=True, array_like=True, tag="rejected"):
    """A replica's error response to a client, for a frame or a generation step that it
    did not run.
    """

    session: Number
    """The session of the frame or step."""
    number: Number
    """The sequence number of the rejected frame, or the `attempt` of the rejected step."""
    code: Code
    """The reason: "not-loaded" (retry on another replica), "over-quota", "replica-busy" or
    "bad-input".
    """
    message: Text
    """A human-readable explanation."""


# --- tokens ---------------------------------------------------------------------------------------


class Sampling(msgspec.Struct, frozen=True, array_like=True):
    """The parameters with which the last stage of a language model samples the next token.

    The random number depends only on the seed and the token's position, so the same logits yield
    the same token on any node.

    It is the first double from NumPy's Philox generator, with `seed` as the key and the new token's
    position as the counter.
    """

    seed: Number
    """The key of the random number generator."""
    temperature: Annotated[float, Meta(ge=0, le=2)]
    """Softmax temperature. A value of 0 always selects the most likely token."""
    top_p: Annotated[float, Meta(ge=0, le=1)] = 1.0
    """Probability mass of the most likely tokens to sample from (nucleus sampling)."""
    biases: Annotated[
        tuple[tuple[TokenId, Annotated[float, Meta(ge=-1e9, le=1e9)]], ...],
        Meta(max_length=BIASES_MAX),
    ] = ()
    """Pairs of a token id and a bias that is added to its logit before sampling."""
    top_k: TokenId = 0
    """The number of most likely tokens to sample from, or 0 for all."""
    mask: Annotated[bytes, Meta(max_length=MASK_BYTES_MAX)] = b""
    """The allowed tokens as a zlib-compressed bitmap, lowest bit first, or empty to allow all.

    Tokens beyond its end are not allowed.
    """
    repetition_penalty: Annotated[float, Meta(ge=0.01, le=100)] = 1.0
    """The factor by which the logits of `repeated` are divided, or multiplied if they are negative,
    before the biases are added.
    """
    repeated: Annotated[tuple[TokenId, ...], Meta(max_length=CONTEXT_MAX)] = ()
    """The distinct tokens of the prompt and the response so far, or none if there is no repetition
    penalty.
    """


class CachedPrefix(msgspec.Struct, frozen=True, array_like=True):
    """The start of a prompt that an earlier session shares, so that its KV cache can be reused.

    A stage that no longer holds that session's KV cache sends a `CacheMiss`.
    """

    session: Number
    """The earlier session."""
    tokens: Position
    """Number of tokens, from the start, that are the same in both sessions."""


class Step(LastFieldOptional, frozen=True, array_like=True, tag="step"):
    """A request that one stage of a language model process consecutive tokens of a response.

    The client sends the step to the first stage. Each stage forwards it to the next with its own
    output as `data`, and the last stage sends the `SampledToken` to `client`.
    """

    model: Number
    """The `id` of the served model."""
    session: Number
    """An id that the client chooses for the response, which identifies its KV cache."""
    attempt: Number
    """A counter that the client increments on each retry, so that it can ignore stale errors."""
    client: Node_
    """The node to which the sampled token and any errors are sent."""
    route: Annotated[
        tuple[tuple[Node_, Node_ | None], ...], Meta(min_length=1, max_length=MODEL_STAGES_MAX)
    ]
    """The nodes that run the model: a pair (serving node, standby or None) for each stage."""
    stage: StageIndex
    """Index of the stage that is to process this step, from 0."""
    position: Position
    """Index of the step's first token in the sequence."""
    tokens: Position
    """Number of tokens in the step."""
    data: Tensors
    """The input, little-endian: int64 token ids for stage 0, otherwise float32 hidden states."""
    sampling: Sampling | None = None
    """How to sample the next token, or None if the step only fills the KV cache."""
    silent: Annotated[tuple[Node_, ...], Meta(max_length=MODEL_STAGES_MAX)] = ()
    """Unresponsive nodes that the stages should route their packets around."""
    compute_ns: Nanoseconds = 0
    """Total time that the earlier stages have spent computing this step."""
    is_copied: bool = True
    """Whether every earlier stage has sent its whole KV cache to its standby, if it has one."""
    prefix: CachedPrefix | None = None
    """The tokens that a stage copies from another KV cache if this session's cache lacks them."""


class SampledToken(msgspec.Struct, frozen=True, array_like=True, tag="drawn"):
    """The token that the last stage of a language model has sampled, sent to the client.

    The client keeps the first token that arrives for each position.
    """

    session: Number
    """The session of the response."""
    position: Position
    """Index of the new token in the sequence, by which the client discards duplicates."""
    token: TokenId
    """The token's id."""
    compute_ns: Nanoseconds
    """Total time that all stages spent computing the step."""
    is_copied: bool
    """Whether every stage has sent its whole KV cache to its standby, if it has one."""


class CacheMiss(msgspec.Struct, frozen=True, array_like=True, tag="miss"):
    """A stage's report that its KV cache lacks tokens that precede a step.

    The client responds by replaying the tokens from position `held` on.
    """

    session: Number
    """The session of the response."""
    attempt: Number
    """The `attempt` of the step that missed."""
    held: Position
    """Number of tokens, from the start of the sequence, that the stage has in its KV cache."""


class CacheRows(msgspec.Struct, frozen=True, array_like=True, tag="rows"):
    """KV cache entries for the tokens from `position` on, which a stage copies to its standby.

    The standby drops rows that would leave a gap in its cache.
    """

    model: Number
    """The `id` of the served model."""
    session: Number
    """The session of the response."""
    stage: StageIndex
    """Index of the model's stage, from 0."""
    position: Position
    """Index of the token to which the first row belongs."""
    rows: Tensors
    """Little-endian float32 values in C order.

    The axes are: the key and the value of each layer, head, token, component.
    """


class DropCache(LastFieldOptional, frozen=True, array_like=True, tag="drop"):
    """A client's notice that a response has ended, so that replicas can free its KV cache.

    If the message is lost, the cache is freed after 60 s without use.
    """

    model: Number
    """The `id` of the served model."""
    session: Number
    """The session of the response."""
    retain: bool | None = None
    """Whether to keep the cache as a `CachedPrefix` for later requests, until its room is needed or
    it is unused for 10 minutes.
    """


ServeMessage: TypeAlias = (
    Load
    | Unload
    | ReplicaState
    | Locate
    | Directory
    | ControlState
    | Infer
    | Inferred
    | Rejected
    | Step
    | SampledToken
    | CacheMiss
    | CacheRows
    | DropCache
)
"""Any message in a model serving stream."""

SERVE: Codec[ServeMessage] = Codec(ServeMessage)
"""The codec for the messages in a model serving stream."""
