"""Messages between a daemon and a model worker, the process that keeps a served model loaded.

Each call gets exactly one `Reply`. Messages are length-prefixed msgpack, sent over a socket that is
the worker's stdin.
"""

from typing import Any, Literal, TypeAlias

import msgspec

from meshd.apps.serving.logic.grammar import OutputRules
from protocols.gpus import GpuDemand
from protocols.jobspec import ANY_ACCELERATOR
from protocols.serve import MESSAGE_BYTES_MAX, Sampling

CALL_BYTES_MAX = 4 * MESSAGE_BYTES_MAX
"""Maximum encoded size of one call to a model worker, or of one reply."""


class _Call(msgspec.Struct, frozen=True, array_like=True, tag=True):
    pass


class OpenModel(_Call, frozen=True):
    """A call that loads the model. It must be the first call to a model worker."""

    kind: Literal["onnx", "chat", "vocabulary", "embedding-vocabulary"]
    """The kind of file to load: a whole ONNX model, a stage of a chat model, or the tokenizer of a
    chat model or of an embedding model.
    """
    path: str
    memory_bytes: int
    """The memory that the worker may allocate for the model."""
    context: int = 0
    """The context length of a chat model, in tokens."""
    accelerators: tuple[str, ...] = ()
    """The accelerators that the daemon offers. Only the kind "onnx" uses them."""
    takes_tokens: bool = False
    """Whether a model of the kind "onnx" is an embedding model."""
    accelerator: str = ANY_ACCELERATOR
    """The accelerator on which the model must run, or "any" for the best of `accelerators`."""
    gpus: GpuDemand = GpuDemand()
    """The GPUs that the worker has. If there are any, the model must run on one."""
    threads: int = 1
    """Maximum number of threads with which a stage of a chat model computes."""


class RunFrames(_Call, frozen=True):
    """A call that runs an ONNX model on each frame (one request's tensors, from `pack_tensors`)."""

    frames: list[bytes]


class EncodeForEmbedding(_Call, frozen=True):
    """A call that tokenizes a text, and packs the frame with which a model embeds it."""

    text: str
    prompt_name: str | None = None
    """The name of the model's prompt to put before the text, or None for its default prompt."""
    truncate_to: int | None = None
    """The number of tokens to cut the text to; -1 for the model's limit, None to never cut it."""
    dimensions: int | None = None
    """The length of vector that the client expects, or None for any."""


class RunStep(_Call, frozen=True):
    """A call that runs one stage of a chat model on the next tokens of a session."""

    session: int
    position: int
    """The index of the step's first token within the session."""
    tokens: int
    """The number of tokens in this step."""
    data: bytes
    """Token ids (int64) for the first stage, or hidden states (float32) for a later one."""
    sampling: Sampling | None
    """The parameters with which the last stage samples the next token; None samples none."""
    copy_from: int | None
    """The first token whose KV cache row the reply should carry, for a standby; None for none.

    The reply is limited in size, so it may hold only the first of the requested rows.
    """


class WriteRows(_Call, frozen=True):
    """A call that writes rows copied from another replica into a session's KV cache."""

    session: int
    position: int
    rows: bytes


class ForkCache(_Call, frozen=True):
    """A call that copies the first rows of another session's KV cache into a session's cache."""

    session: int
    source: int
    tokens: int


class FreeCache(_Call, frozen=True):
    """A call that frees the KV cache of a session."""

    session: int


class EncodeChat(_Call, frozen=True):
    """A call that applies the chat template to messages and tokenizes the result."""

    messages: list[dict[str, Any]]
    tools: list[dict[str, Any]] | None = None
    variables: dict[str, Any] | None = None
    """Further values for the template, such as `enable_thinking`."""


class EncodeText(_Call, frozen=True):
    """A call that tokenizes a plain prompt, without the chat template."""

    text: str


class CompileRules(_Call, frozen=True):
    """A call that builds and checks the grammar for a response with tools or a JSON schema."""

    rules: OutputRules


class NextMask(_Call, frozen=True):
    """A call that computes which tokens a grammar allows after the tokens generated so far."""

    session: int
    grammar: str
    tokens: list[int]


class DecodeTokens(_Call, frozen=True):
    """A call that converts token ids to text."""

    tokens: list[int]
    after: list[int] = []
    """The tokens before the text, on which its leading space may depend."""
    tag: str = ""
    """The tag that opens a tool call, which is kept even if it is a special token."""


Call: TypeAlias = (
    OpenModel
    | RunFrames
    | EncodeForEmbedding
    | RunStep
    | WriteRows
    | ForkCache
    | FreeCache
    | EncodeChat
    | EncodeText
    | CompileRules
    | NextMask
    | DecodeTokens
)


class SamplingDefaults(msgspec.Struct, frozen=True, omit_defaults=True):
    """A model's own sampling parameters, which apply where a request does not set them.

    They come from `generation_config.json`. The default of each field leaves sampling unchanged.
    """

    temperature: float = 1.0
    top_p: float = 1.0
    top_k: int = 0
    """The number of most likely tokens to sample from, or 0 for all."""
    repetition_penalty: float = 1.0
    """The factor by which the logit of each token that is already in the sequence is lowered."""
    max_new_tokens: int | None = None
    """Maximum number of tokens in a response, or None for as many as fit in the context."""


class Reply(msgspec.Struct, frozen=True, omit_defaults=True):
    """A model worker's reply to one call. Fields that do not apply keep their defaults."""

    code: str = ""
    """The error code, or "" if the call succeeded."""
    message: str = ""
    compute_ns: int = 0
    data: bytes = b""
    """A frame's packed output tensors, a stage's hidden states, a mask or a call syntax."""
    frames: tuple[Reply, ...] = ()
    """One reply for each frame of a `RunFrames` call."""
    batches: bool | None = None
    """Whether the worker runs frames in batches, or None if it has not yet measured that."""
    tokens: tuple[int, ...] = ()
    """The sampled token, the encoded prompt, or a newly loaded vocabulary's stop tokens."""
    text: str = ""
    texts: tuple[str, ...] = ()
    """The stop strings of a newly loaded vocabulary, or the warnings about an encoded chat."""
    defaults: SamplingDefaults | None = None
    """The sampling defaults of a newly loaded vocabulary."""
    vocabulary_size: int = 0
    """The number of tokens in a newly loaded vocabulary of a chat model."""
    rows: bytes = b""
    """KV cache rows for a standby replica, one per token."""
    row_count: int = 0
    """The number of KV cache rows returned by `RunStep` or written by `WriteRows`."""


class Vocabulary(msgspec.Struct, frozen=True):
    """A chat model's tokenizer, chat template and stop conditions, stored as one blob."""

    tokenizer: str
    """The contents of the model's `tokenizer.json`."""
    template: str
    """The Jinja chat template, as published on the model hub."""
    variables: dict[str, str]
    """Values that the chat template can refer to, besides the messages."""
    stop_tokens: tuple[int, ...]
    stop_texts: tuple[str, ...] = ()
    tool_template: str = ""
    """The model's separate chat template for requests with tools, or "" if it has none."""
    is_base: bool = False
    """Whether the model has no chat template of its own, so that `template` is a plain dialogue."""
    start_tokens: tuple[int, ...] = ()
    """The tokens that precede a plain prompt: the BOS token, if the model uses one."""
    defaults: SamplingDefaults = SamplingDefaults()
    size: int = 0
    """The number of tokens that the model has embeddings for, or 0 if that is not known."""
