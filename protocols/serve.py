"""The model serving messages between a model's controller, its replicas and its clients.

The controller tells nodes to load replicas and tells clients where they are. Clients then send
requests directly to the replicas: frames (sets of input tensors) to an ONNX model, and generation
steps to a language model. All messages travel length-prefixed in a stream of the service "serve".
"""

from __future__ import annotations

from typing import Annotated, ClassVar, Literal, TypeAlias

import msgspec
from msgspec import Meta

from protocols import Codec
from protocols.appended import LastFieldOptional
from protocols.bounds import Cid_, Code, Count, Name, Nanoseconds, Node_, Text
from protocols.features import MODEL_NAME_MAX
from protocols.jobspec import Accelerator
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
    """The blobs of one ONNX graph, which is a whole model or one stage of a language model."""

    model: Cid_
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
    kind: Literal["onnx", "chat"]
    parts: Annotated[tuple[ModelPart, ...], Meta(min_length=1, max_length=MODEL_STAGES_MAX)]
    """The model's pipeline stages in order; a single entry if the model is not split."""
    memory_bytes: Count
    """Memory limit of each replica."""
    quota: Amount = 0.0
    """Rate limit for each client, in frames or chat responses per second; 0 for no limit."""
    vocabulary: Cid_ | None = None
    """The CID of the tokenizer and its settings, or None for a model that takes arrays."""
    context: Position = 0
    """Context length of a chat model: the number of tokens that its KV cache can hold."""

    @property
    def public_kind(self) -> str:
        """The kind that clients see: "onnx", "chat" or "embedding".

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

    optional_items: ClassVar[int] = 2

    spec: ModelSpec
    stage: StageIndex
    term: Number = 0
    """The number of the controller's term. One with a later term takes the replica over."""
    accelerator: Accelerator | None = None
    """The accelerator on which the model must run, or None for the node's best one."""
    model: Number | None = None
    """The id of the model, or None if it is that of `spec`."""

    @property
    def model_id(self) -> int:
        return self.spec.id if self.model is None else self.model


class Unload(msgspec.Struct, frozen=True, array_like=True, tag="unload"):
    """The controller's request that a node stop its replica of one stage of a model."""

    model: Number
    stage: StageIndex


class ReplicaState(msgspec.Struct, frozen=True, array_like=True, tag="replica"):
    """A node's report to the controller on the state and utilisation of one replica."""

    model: Number
    stage: StageIndex
    state: Literal["loading", "ready", "failed"]
    busy: Annotated[float, Meta(ge=0, le=1)] = 0.0
    """Fraction of the time since the previous report that the replica spent computing."""
    batches: bool | None = None
    """Whether the replica runs queued frames as one batch, or None until it has measured that."""
    code: Code = ""
    """The error code if the replica has failed, otherwise ""."""
    message: Text = ""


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
    """

    optional_items: ClassVar[int] = 2

    name: ModelName
    usage: Usage
    is_probe: bool | None = None
    """Whether the sender is no client, and so wants one reply and no replica."""
    version: Number | None = None
    """The `ModelSpec.id` of a replaced version on which the client still has requests, or None."""


class ReplicaAssignment(msgspec.Struct, frozen=True, array_like=True):
    """The assignment of one stage of a model, for one place, to a serving node and its
    successor.
    """

    place: Name
    stage: StageIndex
    holder: Node_ | None = None
    """The node that serves the stage now, or None if there is none."""
    successor: Node_ | None = None
    """The node that takes over at `switch_at` or when the holder fails, or None."""
    switch_at: Nanoseconds | None = None
    """Mission time of the planned handover to the successor, or None if none is planned."""


class ModelSummary(msgspec.Struct, frozen=True, array_like=True):
    """The state of a served model as its controller sees it, for listings on other nodes."""

    status: Literal["ready", "loading", "failed"]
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

    optional_items: ClassVar[int] = 3

    name: ModelName
    spec: ModelSpec | None
    """The model's description, or None if the model is not being served."""
    assignments: Annotated[tuple[ReplicaAssignment, ...], Meta(max_length=ASSIGNMENTS_MAX)] = ()
    ready: Annotated[tuple[tuple[Node_, StageIndex], ...], Meta(max_length=ASSIGNMENTS_MAX)] = ()
    """The (node, stage) pair of every ready replica, including those without an assignment."""
    message: Text = ""
    """A human-readable reason why the model cannot serve requests, or "" if it can."""
    summary: ModelSummary | None = None
    """The model's state, which only the answer to a probe has."""
    model: Number | None = None
    """The id of the model, or None if it is that of `spec`."""
    is_retired: bool | None = None
    """Whether `spec` is a replaced version, which takes no new requests."""

    @property
    def model_id(self) -> int | None:
        """The id of the model, or None if it is not being served."""
        return self.spec.id if self.spec and self.model is None else self.model


# --- controller and standbys ----------------------------------------------------------------------


class ControlTerm(msgspec.Struct, frozen=True, array_like=True):
    """One version of the decision on which nodes control a served model."""

    model: Number
    number: Number
    """A counter that increases with every change."""
    origin: Node_
    """The node at which the model was served. It is the controller whenever it is able to be."""
    controller: Node_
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
    ready: Annotated[tuple[tuple[Node_, StageIndex], ...], Meta(max_length=ASSIGNMENTS_MAX)] = ()
    """The (node, stage) pair of every ready replica."""


class ControlState(LastFieldOptional, frozen=True, array_like=True, tag="control"):
    """The latest term that the sender knows. It serves as an update, a heartbeat and a reply."""

    term: ControlTerm
    is_reply: bool
    """Whether this message answers another. If not, the receiver replies with its own term."""
    deployment: Tensors = b""
    """The model's encoded deployment, or nothing if the receiver has it or does not need it."""
    placement: ReplicaPlacement | None = None
    reason: Code | None = None
    """The reason why a tombstone's model was cancelled, or None if its owner has stopped it."""


# --- frames ---------------------------------------------------------------------------------------


class Infer(msgspec.Struct, frozen=True, array_like=True, tag="infer"):
    """A client's request that a replica run a model on one frame (one set of input tensors).

    The replica answers with `Inferred` or `Rejected`.
    """

    model: Number
    session: Number
    """An id that the client chooses for its sequence of frames."""
    number: Number
    """Sequence number of the frame within its session."""
    inputs: Tensors


class Inferred(msgspec.Struct, frozen=True, array_like=True, tag="inferred"):
    """A replica's response to `Infer`, with the output tensors for frame `number` of a session."""

    session: Number
    number: Number
    outputs: Tensors
    wait_ns: Nanoseconds
    """Time that the frame spent in the replica's queue."""
    compute_ns: Nanoseconds
    """Time that the replica spent computing the outputs."""


class Rejected(msgspec.Struct, frozen=True, array_like=True, tag="rejected"):
    """A replica's error response to a client, for a frame or a generation step that it
    did not run.
    """

    session: Number
    number: Number
    """The sequence number of the rejected frame, or the `attempt` of the rejected step."""
    code: Code
    message: Text


# --- tokens ---------------------------------------------------------------------------------------


class Sampling(msgspec.Struct, frozen=True, array_like=True):
    """The parameters with which the last stage of a language model samples the next token.

    The random number depends only on the seed and the token's position, so the same logits yield
    the same token on any node.
    """

    seed: Number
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
    """The number of most likely tokens to sample from, or 0 for all. Release 0.2.0 ignores this
    field and the following ones.
    """
    mask: Annotated[bytes, Meta(max_length=MASK_BYTES_MAX)] = b""
    """The allowed tokens as a zlib-compressed bitmap, lowest bit first, or empty to allow all."""
    repetition_penalty: Annotated[float, Meta(ge=0.01, le=100)] = 1.0
    """The factor by which the logits of `repeated` are divided, or multiplied if negative."""
    repeated: Annotated[tuple[TokenId, ...], Meta(max_length=CONTEXT_MAX)] = ()
    """The distinct tokens of the sequence so far, or none if there is no repetition penalty."""


class CachedPrefix(msgspec.Struct, frozen=True, array_like=True):
    """The start of a prompt that an earlier session shares, so that its KV cache can be reused."""

    session: Number
    tokens: Position
    """Number of tokens, from the start, that are the same in both sessions."""


class Step(LastFieldOptional, frozen=True, array_like=True, tag="step"):
    """A request that one stage of a language model process consecutive tokens of a response.

    The client sends the step to the first stage. Each stage forwards it to the next with its own
    output as `data`, and the last stage sends the `SampledToken` to `client`.
    """

    model: Number
    session: Number
    """An id that the client chooses for the response, which identifies its KV cache."""
    attempt: Number
    """A counter that the client increments on each retry, so that it can ignore stale errors."""
    client: Node_
    route: Annotated[
        tuple[tuple[Node_, Node_ | None], ...], Meta(min_length=1, max_length=MODEL_STAGES_MAX)
    ]
    """The nodes that run the model: a pair (serving node, standby or None) for each stage."""
    stage: StageIndex
    position: Position
    """Index of the step's first token in the sequence."""
    tokens: Position
    """Number of tokens in the step."""
    data: Tensors
    """The stage's input: int64 token ids for the first stage, else float32 hidden states."""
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
    """The token that the last stage of a language model has sampled, sent to the client."""

    session: Number
    position: Position
    """Index of the new token in the sequence, by which the client discards duplicates."""
    token: TokenId
    compute_ns: Nanoseconds
    """Total time that all stages spent computing the step."""
    is_copied: bool
    """Whether every stage has sent its whole KV cache to its standby, if it has one."""


class CacheMiss(msgspec.Struct, frozen=True, array_like=True, tag="miss"):
    """A stage's report that its KV cache lacks tokens that precede a step.

    The client responds by replaying the tokens from position `held` on.
    """

    session: Number
    attempt: Number
    held: Position
    """Number of tokens, from the start of the sequence, that the stage has in its KV cache."""


class CacheRows(msgspec.Struct, frozen=True, array_like=True, tag="rows"):
    """KV cache entries for the tokens from `position` on, which a stage copies to its standby."""

    model: Number
    session: Number
    stage: StageIndex
    position: Position
    rows: Tensors


class DropCache(LastFieldOptional, frozen=True, array_like=True, tag="drop"):
    """A client's notice that a response has ended, so that replicas can free its KV cache."""

    model: Number
    session: Number
    retain: bool | None = None
    """Whether to keep the cache as a prefix for later requests, for as long as there is room."""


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
