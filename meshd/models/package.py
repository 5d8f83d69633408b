"""A model as its blobs, with the fields of the request that serves it."""

from __future__ import annotations

import math
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass, field
from itertools import pairwise
from pathlib import Path
from typing import Any

import msgspec

from meshd.jobfiles.content import BlobSet, Content
from meshd.jobfiles.onnx_weights import inspect_model_file, pack_model_file
from protocols.bounds import BLOB_BYTES_MAX
from protocols.errors import InputError
from protocols.serve import CONTEXT_MAX, MODEL_STAGES_MAX

CONTEXT = 2_048

STAGE_BYTES = BLOB_BYTES_MAX // 2
"""Unless it is told, a decoder has as few stages as keep each near this size."""

_MEGABYTE = 1 << 20
_CACHES = 16
"""That a replica may hold, its own and as a spare."""


@dataclass(slots=True)
class ModelPackage:
    blobs: BlobSet
    fields: dict[str, Any]
    summary: str
    warnings: list[str] = field(default_factory=list)


def package_onnx(path: Path) -> ModelPackage:
    """Raises InputError "bad-model", "missing-file" or "file-too-large"."""
    Content.of(path)
    packed = pack_model_file(path)
    session = inspect_model_file(path)
    if max(packed.model.size, packed.weights.size) > BLOB_BYTES_MAX:
        message = f"{path} has {packed.size:,} bytes; a served model has {BLOB_BYTES_MAX:,} at most"
        raise InputError("file-too-large", message)
    blobs = BlobSet()
    part = blobs.add(packed.model), blobs.add(packed.weights) if packed.weights.size else None
    inputs = ", ".join(f"{node.name} {node.shape}" for node in session.get_inputs())
    fields = {"kind": "onnx", "parts": [part], "memory_mb": _memory_mb(packed.size)}
    return ModelPackage(blobs, fields, f"takes {inputs}".replace("'", ""))


def package_decoder(
    folder: Path,
    scratch: Path,
    *,
    stages: int | None = None,
    bits: int = 8,
    context: int | None = None,
    advance: Callable[[float], None] = lambda share: None,
) -> ModelPackage:
    """Its stages are files in `scratch`. Raises MeshError "bad-model" or "missing-extra"."""
    from meshd.models.checkpoint import PLAIN_TEMPLATE, Checkpoint
    from meshd.models.stage_graph import StageGraph
    from meshd.workers.child.chat_text import ChatText

    with ExitStack() as stack:
        checkpoint = Checkpoint.from_folder(folder, stack)
        config = checkpoint.config
        vocabulary = checkpoint.vocabulary()
        blobs = BlobSet()
        ChatText(vocabulary).encode([{"role": "user", "content": "Hello"}])
        layers = config.num_hidden_layers
        longest = min(config.context_max, CONTEXT_MAX)
        context = context or min(CONTEXT, longest)
        if context > longest:
            raise InputError("bad-model", f"this model has a context of {longest:,} tokens at most")
        size = checkpoint.parameters * (4 if bits == 32 else (bits + 1) / 8)
        spans = _spans(layers, stages, size)
        parts = list[tuple[str, None]]()
        for stage, span in enumerate(spans):
            path = scratch / f"stage-{stage}.onnx"
            if path.write_bytes(StageGraph(checkpoint, bits, context).build(span)) > BLOB_BYTES_MAX:
                raise _too_large(len(spans))
            parts.append((blobs.add(Content.of(path)), None))
            advance((stage + 1) / len(spans))
        summary = f"{checkpoint.parameters / 1e6:,.0f} million parameters of {bits} bits"
    largest = max(content.size for content in blobs.blobs.values())
    cache = 8 * config.cache_heads * config.head_size * context * max(map(len, spans))
    fields = {"kind": "chat", "parts": parts, "context": context}
    fields["memory_mb"] = _memory_mb(largest) + _CACHES * cache // _MEGABYTE
    fields["vocabulary"] = blobs.add(Content.of(msgspec.msgpack.encode(vocabulary)))
    package = ModelPackage(blobs, fields, f"{summary}, {layers} layers, context {context:,}")
    if vocabulary.template == PLAIN_TEMPLATE:
        package.warnings.append(
            "it has no chat template: it continues a plain User:/Assistant: text"
        )
    return package


def _spans(layers: int, stages: int | None, size_bytes: float) -> list[range]:
    most = min(layers, MODEL_STAGES_MAX)
    stages = stages or min(most, math.ceil(size_bytes / STAGE_BYTES))
    if stages > most:
        raise InputError("bad-model", f"this model can be cut into {most} stages at most")
    if size_bytes / stages > BLOB_BYTES_MAX:
        raise _too_large(stages)
    return [range(*ends) for ends in pairwise(layers * i // stages for i in range(stages + 1))]


def _too_large(stages: int) -> InputError:
    message = f"one of {stages} stages is above {BLOB_BYTES_MAX:,} bytes"
    return InputError("file-too-large", f"{message}; give more --stages, or fewer --bits")


def _memory_mb(size_bytes: int) -> int:
    """onnxruntime holds a model up to three times while it loads it."""
    return 1_024 + 4 * size_bytes // _MEGABYTE
