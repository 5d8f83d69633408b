"""Served models: messages between keeper, replicas and clients, in a stream of service "serve"."""

from __future__ import annotations

from typing import Annotated, Literal, TypeAlias

import msgspec
from msgspec import Meta

from protocols import Codec
from protocols.bounds import Cid_, Code, Count, Name, Nanoseconds, Node_, Text
from protocols.features import MODEL_NAME_MAX
from protocols.stream import Number

TENSORS_BYTES_MAX = 16 << 20
"""A frame, an answer, or the hidden states of one step."""

MESSAGE_BYTES_MAX = TENSORS_BYTES_MAX + (1 << 20)
MODEL_STAGES_MAX = 16
ASSIGNMENTS_MAX = 256
CONTEXT_MAX = 131_072
BIASES_MAX = 4_096

HEARTBEAT = b"?"
HEARTBEAT_REPLY = b"!"
"""Datagrams of the stream: signs of life."""

ModelName: TypeAlias = Annotated[str, Meta(min_length=1, max_length=MODEL_NAME_MAX)]
StageIndex: TypeAlias = Annotated[int, Meta(ge=0, lt=MODEL_STAGES_MAX)]
Position: TypeAlias = Annotated[int, Meta(ge=0, le=CONTEXT_MAX)]
TokenId: TypeAlias = Annotated[int, Meta(ge=0, le=1 << 24)]
Tensors: TypeAlias = Annotated[bytes, Meta(max_length=TENSORS_BYTES_MAX)]
Amount: TypeAlias = Annotated[float, Meta(ge=0, le=1e9)]


class ModelPart(msgspec.Struct, frozen=True, array_like=True):
    """An ONNX model: a whole one, or one stage of a decoder."""

    model: Cid_
    weights: Cid_ | None = None


class ModelSpec(msgspec.Struct, frozen=True, array_like=True):
    """A model as it is served. `id` is new each time that a name is served."""

    id: Number
    name: ModelName
    kind: Literal["onnx", "chat"]
    parts: Annotated[tuple[ModelPart, ...], Meta(min_length=1, max_length=MODEL_STAGES_MAX)]
    memory_bytes: Count
    quota: Amount = 0.0
    """Frames or answers a second for each client; 0: no limit."""
    vocabulary: Cid_ | None = None
    """Of a chat model: its tokenizer and template."""
    context: Position = 0


# --- keeper and replicas --------------------------------------------------------------------------


class Load(msgspec.Struct, frozen=True, array_like=True, tag="load"):
    """Keep this part loaded. It is repeated, and answered by a `ReplicaState`."""

    spec: ModelSpec
    stage: StageIndex


class Unload(msgspec.Struct, frozen=True, array_like=True, tag="unload"):
    model: Number
    stage: StageIndex


class ReplicaState(msgspec.Struct, frozen=True, array_like=True, tag="replica"):
    model: Number
    stage: StageIndex
    state: Literal["loading", "ready", "failed"]
    busy: Annotated[float, Meta(ge=0, le=1)] = 0.0
    """The share of the time since the last one in which it computed."""
    batches: bool | None = None
    """Whether frames that wait together run as one batch; None until that was measured."""
    code: Code = ""
    message: Text = ""


# --- keeper and clients ---------------------------------------------------------------------------


class Usage(msgspec.Struct, frozen=True, array_like=True):
    """What a client has had of a model."""

    answers: Count = 0
    node: Node_ | None = None
    handovers: Count = 0
    gap_ns: Nanoseconds = 0
    """The longest, in real time."""


class Locate(msgspec.Struct, frozen=True, array_like=True, tag="locate"):
    """Repeated while a client uses a model. Answered by a `Directory`, and by each later one."""

    name: ModelName
    usage: Usage


class ReplicaAssignment(msgspec.Struct, frozen=True, array_like=True):
    """The node that serves a stage for a place, and the one that takes over: at `switch_at`, or
    when the first fails.
    """

    place: Name
    stage: StageIndex
    holder: Node_ | None = None
    successor: Node_ | None = None
    switch_at: Nanoseconds | None = None


class Directory(msgspec.Struct, frozen=True, array_like=True, tag="directory"):
    """Names ready replicas alone. Without `spec` the model is not served."""

    name: ModelName
    spec: ModelSpec | None
    assignments: Annotated[tuple[ReplicaAssignment, ...], Meta(max_length=ASSIGNMENTS_MAX)] = ()
    ready: Annotated[tuple[tuple[Node_, StageIndex], ...], Meta(max_length=ASSIGNMENTS_MAX)] = ()
    message: Text = ""


# --- frames ---------------------------------------------------------------------------------------


class Infer(msgspec.Struct, frozen=True, array_like=True, tag="infer"):
    model: Number
    session: Number
    number: Number
    inputs: Tensors


class Inferred(msgspec.Struct, frozen=True, array_like=True, tag="inferred"):
    session: Number
    number: Number
    outputs: Tensors
    wait_ns: Nanoseconds
    compute_ns: Nanoseconds


class Rejected(msgspec.Struct, frozen=True, array_like=True, tag="rejected"):
    """Of a frame, or of a step: then `number` is its attempt."""

    session: Number
    number: Number
    code: Code
    message: Text


# --- tokens ---------------------------------------------------------------------------------------


class Sampling(msgspec.Struct, frozen=True, array_like=True):
    """How the last stage draws. With the position it gives the same token on any node."""

    seed: Number
    temperature: Annotated[float, Meta(ge=0, le=2)]
    top_p: Annotated[float, Meta(ge=0, le=1)] = 1.0
    biases: Annotated[
        tuple[tuple[TokenId, Annotated[float, Meta(ge=-1e9, le=1e9)]], ...],
        Meta(max_length=BIASES_MAX),
    ] = ()


class Step(msgspec.Struct, frozen=True, array_like=True, tag="step"):
    """Tokens from `position` on, for one stage: their ids for the first, else hidden states."""

    model: Number
    session: Number
    attempt: Number
    client: Node_
    route: Annotated[
        tuple[tuple[Node_, Node_ | None], ...], Meta(min_length=1, max_length=MODEL_STAGES_MAX)
    ]
    """The node of each stage, and its spare."""
    stage: StageIndex
    position: Position
    tokens: Position
    data: Tensors
    sampling: Sampling | None = None
    """None: no token is drawn."""
    silent: Annotated[tuple[Node_, ...], Meta(max_length=MODEL_STAGES_MAX)] = ()
    """Nodes to send around."""
    compute_ns: Nanoseconds = 0
    is_copied: bool = True
    """Every stage so far has sent its spare the whole cache."""


class SampledToken(msgspec.Struct, frozen=True, array_like=True, tag="drawn"):
    session: Number
    position: Position
    token: TokenId
    compute_ns: Nanoseconds
    is_copied: bool


class CacheMiss(msgspec.Struct, frozen=True, array_like=True, tag="miss"):
    """A step begins behind the `held` tokens that its stage has."""

    session: Number
    attempt: Number
    held: Position


class CacheRows(msgspec.Struct, frozen=True, array_like=True, tag="rows"):
    """Keys and values of tokens from `position` on, for a spare."""

    model: Number
    session: Number
    stage: StageIndex
    position: Position
    rows: Tensors


class DropCache(msgspec.Struct, frozen=True, array_like=True, tag="drop"):
    model: Number
    session: Number


ServeMessage: TypeAlias = (
    Load
    | Unload
    | ReplicaState
    | Locate
    | Directory
    | Infer
    | Inferred
    | Rejected
    | Step
    | SampledToken
    | CacheMiss
    | CacheRows
    | DropCache
)

SERVE: Codec[ServeMessage] = Codec(ServeMessage)
