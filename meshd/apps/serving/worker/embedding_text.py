"""Converts a text to the input tensors of an embedding model, as sentence-transformers does.

The model is given one text at a time, so nothing is padded. Besides the tokens, it takes a weight
for each token, with which its graph pools the token embeddings
(`meshd/apps/serving/models/pooling_graph.py`).
"""

from pathlib import Path
from typing import Literal, TypeAlias

import msgspec
import numpy as np

from meshd.apps.serving.model_calls import EncodeForEmbedding, Reply
from meshd.apps.serving.worker.chat_text import load_tokenizer
from meshd.apps.serving.worker.tensors import pack_tensors
from meshd.host.workers.child.arrays import Array
from protocols.errors import MALFORMED, InputError, MeshError

Pooling: TypeAlias = Literal[
    "cls", "max", "mean", "mean_sqrt_len_tokens", "weightedmean", "lasttoken"
]
"""The pooling modes of sentence-transformers, which reduce token embeddings to one vector."""

TOKEN_INPUTS = ("input_ids", "attention_mask", "token_type_ids", "position_ids")
"""The inputs of an exported transformer that can be computed from a text."""


class EmbeddingVocabulary(msgspec.Struct, frozen=True):
    """An embedding model's tokenizer and the settings for its input, stored as one blob."""

    tokenizer: str
    """The contents of the model's `tokenizer.json`."""
    inputs: tuple[str, ...]
    """The names among `TOKEN_INPUTS` that the model takes."""
    pooling: tuple[Pooling, ...]
    """The pooling modes, whose vectors are concatenated. Empty if the model pools by itself."""
    tokens_max: int
    """Maximum length of a text, including its prompt and the special tokens."""
    prompts: dict[str, str]
    """The prefixes that a request may choose by name, such as "query: "."""
    default_prompt: str = ""
    pools_prompt: bool = True
    """Whether the tokens of the prompt count in the pooling."""
    truncates_left: bool = False
    """Whether truncation keeps the end of a text instead of its beginning."""
    dimensions: int = 0
    """Length of the model's vectors."""
    first_position: int = 0
    """The first of the `position_ids`, for a model that takes them."""


def pooling_input(index: int) -> str:
    """Return the name of the input that holds the token weights of the `index`th pooling mode."""
    return f"meshd.weights.{index}"


class EmbeddingText:
    """The tokenizer, prompts and pooling weights of one embedding model."""

    def __init__(self, vocabulary: EmbeddingVocabulary) -> None:
        """Compile the tokenizer, or raise MeshError "bad-model" if it is invalid."""
        self._vocabulary = vocabulary
        self._tokenizer = load_tokenizer(vocabulary.tokenizer)
        bare = list(self._tokenizer.encode("a", add_special_tokens=False).ids)
        whole = list(self._tokenizer.encode("a").ids)
        starts = [at for at in range(len(whole)) if bare and whole[at : at + len(bare)] == bare]
        if not starts:
            raise MeshError("bad-model", "the model's tokenizer cannot encode the text 'a'")
        self._leading = starts[0]
        """Number of special tokens, such as [CLS], that the tokenizer puts before a text."""
        self._trailing = len(whole) - len(bare) - self._leading
        """Number of special tokens, such as [SEP], that the tokenizer puts after a text."""

    @classmethod
    def from_file(cls, path: Path) -> EmbeddingText:
        """Load an `EmbeddingVocabulary`, or raise MeshError "bad-model" if it is invalid."""
        try:
            return cls(msgspec.msgpack.decode(path.read_bytes(), type=EmbeddingVocabulary))
        except MALFORMED as error:
            raise MeshError("bad-model", f"the model's vocabulary is damaged: {error}") from None

    def encode(self, call: EncodeForEmbedding) -> Reply:
        """Return a reply with the frame that embeds a text, and with the tokens in that frame.

        Raises:
            InputError: "context-full" if the text is too long and may not be truncated,
                "bad-input" if it has no tokens, or "bad-request" if an option does not suit the
                model.
        """
        vocabulary = self._vocabulary
        if call.dimensions not in (None, vocabulary.dimensions):
            message = f"dimensions must be {vocabulary.dimensions} for this model, or left out"
            raise InputError("bad-request", message)
        prompt = self._prompt(call.prompt_name)
        ids, types = self._tokenize(prompt + call.text)
        kept = self._kept(len(ids), call.truncate_to)
        skipped = 0
        if prompt and not vocabulary.pools_prompt:
            skipped = len(self._tokenize(prompt)[0]) - bool(self._trailing)
        if len(kept) <= skipped:
            raise InputError("bad-input", "the text has no tokens")
        tokens = [ids[at] for at in kept]
        positions = range(vocabulary.first_position, vocabulary.first_position + len(kept))
        rows = tokens, [1] * len(kept), [types[at] for at in kept], positions
        known = dict(zip(TOKEN_INPUTS, rows, strict=True))
        frame = {name: np.array([known[name]], np.int32) for name in vocabulary.inputs}
        for index, mode in enumerate(vocabulary.pooling):
            frame[pooling_input(index)] = _weights(mode, len(kept), skipped)[None, :, None]
        return Reply(data=pack_tensors(frame), tokens=tuple(tokens))

    def _tokenize(self, text: str) -> tuple[list[int], list[int]]:
        try:
            encoding = self._tokenizer.encode(text)
        except Exception as error:  # noqa: BLE001 - tokenizers 0.x raises plain Exception
            raise InputError("bad-input", f"the text cannot be tokenized: {error}") from None
        return list(encoding.ids), list(encoding.type_ids)

    def _prompt(self, name: str | None) -> str:
        prompts = self._vocabulary.prompts
        if name is not None and name not in prompts:
            message = f"the model has no prompt {name!r}; its prompts: {', '.join(prompts)}"
            raise InputError("bad-request", message)
        return self._vocabulary.default_prompt if name is None else prompts[name]

    def _kept(self, length: int, truncate_to: int | None) -> list[int]:
        """Return the positions of the tokens to keep. Truncation never drops a special token."""
        longest = self._vocabulary.tokens_max
        shortest = self._leading + self._trailing + 1
        limit = longest if truncate_to in (None, -1) else truncate_to
        if limit is None or not shortest <= limit <= longest:
            message = f"truncate_prompt_tokens must be -1, or from {shortest} to {longest:,}"
            raise InputError("bad-request", f"{message} for this model")
        if length <= limit:
            return list(range(length))
        if truncate_to is None:
            message = (
                f"the text has {length:,} tokens, but the model takes at most {longest:,}; split "
                'it, or have it cut by adding "truncate": true to the request (in extra_body)'
            )
            raise InputError("context-full", message)
        front = self._leading if self._vocabulary.truncates_left else limit - self._trailing
        return [*range(front), *range(length - (limit - front), length)]


def _weights(mode: Pooling, length: int, skipped: int) -> Array:
    """Return the weight of each token in a pooling mode that leaves out the first `skipped`.

    Every mode but "max" is a weighted sum. The weights of "max" are added before the maximum.
    """
    positions = np.arange(length)
    counted = positions >= skipped
    ranks = counted * (positions + 1)
    weights = {
        "cls": positions == skipped,
        "lasttoken": positions == length - 1,
        "max": np.where(counted, 0, -np.inf),
        "mean": counted / counted.sum(),
        "mean_sqrt_len_tokens": counted / np.sqrt(counted.sum()),
        "weightedmean": ranks / ranks.sum(),
    }
    return np.asarray(weights[mode], np.float32)
