"""Modelled inference, in which a served model is a blob that states its computing time.

Outputs are hashes of everything that they depend on, so any mix-up of requests or of KV caches
gives a wrong answer.
"""

import hashlib
import struct
from collections.abc import Iterable
from typing import NamedTuple

from protocols.types import MILLISECOND, Duration
from sim.engine.random_streams import random_stream

HEADER_BYTES = 8
"""Size of the computing time, in nanoseconds, at the start of a modelled model."""

FILE_COMPUTE_NS = 10 * MILLISECOND
"""Time for one request to a real model's file, which a client has served. It is never run."""

ROW_BYTES = 8
"""Size of a token's id, and of its hidden state and KV cache row without their padding."""


_COSTS_MARK = b"token costs"
"""The last bytes of a model that states its `TokenCosts`, which precede them."""

_COSTS = struct.Struct(">dII")
"""The encoding of `TokenCosts`."""


class TokenCosts(NamedTuple):
    """The time and the bytes that one token costs in one stage of a language model."""

    prompt_ns: float = -1
    """Time for each token of a prompt, or -1 if all steps take the model's computing time."""
    hidden_bytes: int = ROW_BYTES
    cache_row_bytes: int = ROW_BYTES


def modelled_model(
    seed: int, name: str, compute_ns: Duration, size_bytes: int, costs: TokenCosts
) -> bytes:
    """Return the blob of a model that takes `compute_ns` for each request at speed 1."""
    weights = random_stream(seed, "model", name).randbytes(size_bytes)
    trailer = b"" if costs == TokenCosts() else _COSTS.pack(*costs) + _COSTS_MARK
    return compute_ns.to_bytes(HEADER_BYTES, "big") + weights[HEADER_BYTES:] + trailer


def token_costs_of(model: bytes) -> TokenCosts:
    """Return the costs that a modelled model states, or else the default ones."""
    if not model.endswith(_COSTS_MARK):
        return TokenCosts()
    return TokenCosts(*_COSTS.unpack_from(model, -_COSTS.size - len(_COSTS_MARK)))


def padded(rows: bytes, size: int) -> bytes:
    """Return rows that are each filled up to `size` bytes, as they cross a link."""
    starts = range(0, len(rows), ROW_BYTES)
    return b"".join(rows[at : at + ROW_BYTES].ljust(size, b"\0") for at in starts)


def unpadded(data: bytes, size: int) -> bytes:
    """Return the rows that `padded` has filled up to `size` bytes each."""
    return b"".join(data[at : at + ROW_BYTES] for at in range(0, len(data), size))


def compute_ns_of(model: bytes) -> Duration:
    """Return the time that a modelled model takes for one request on a node of speed 1."""
    is_real = model[:1] != b"\0"  # No stated time is that long, and no ONNX file starts with 0.
    return FILE_COMPUTE_NS if is_real else int.from_bytes(model[:HEADER_BYTES], "big")


def output_of(model: bytes, inputs: bytes) -> bytes:
    """Return the only correct output of a modelled model for a request."""
    return hashlib.blake2b(inputs, digest_size=16, key=model[:64]).digest()


def extend_rows(rows: bytes, data: bytes) -> bytes:
    """Return a stage's KV cache rows, followed by one new row for each input in `data`.

    A row is a hash of its input and the row before it. It is also the stage's output.
    """
    for offset in range(0, len(data), ROW_BYTES):
        source = rows[-ROW_BYTES:] + data[offset : offset + ROW_BYTES]
        rows += hashlib.blake2b(source, digest_size=ROW_BYTES).digest()
    return rows


def token_of(rows: bytes) -> int:
    """Return the token that the last stage samples after its KV cache rows."""
    return int.from_bytes(rows[-2:], "big")


def text_of(tokens: Iterable[int]) -> str:
    """Return the text to which a modelled tokenizer decodes tokens."""
    return "".join(f"{token} " for token in tokens)


def response_to(prompt: list[int], stages: int, count: int) -> str:
    """Return the only correct text of `count` tokens with which a model continues a prompt."""
    tokens = list(prompt)
    caches = [b""] * stages
    for _ in range(count):
        known = len(caches[0])
        data = b"".join(each.to_bytes(ROW_BYTES, "little") for each in tokens[known // ROW_BYTES :])
        for stage in range(stages):
            caches[stage] = extend_rows(caches[stage], data)
            data = caches[stage][known:]
        tokens.append(token_of(data))
    return text_of(tokens[len(prompt) :])
