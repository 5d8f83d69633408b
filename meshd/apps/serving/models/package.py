"""Package a model for serving: build its blobs and the fields of the request that serves it."""

from __future__ import annotations

import errno
import os
import shutil
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any

import msgspec

from meshd.host.jobfiles.content import BlobSet, Content
from meshd.host.jobfiles.onnx_weights import inspect_model_file, pack_model_file
from protocols.bounds import BLOB_BYTES_MAX
from protocols.errors import InputError, MeshError
from protocols.serve import CONTEXT_MAX

if TYPE_CHECKING:
    from meshd.apps.serving.models.checkpoint import Checkpoint
    from meshd.apps.serving.models.stage_plan import StagePlan

CONTEXT = 2_048
"""Default context length of a served language model, in tokens."""

_MEGABYTE = 1 << 20
"""Number of bytes in the megabyte that `memory_mb` counts."""

_CACHES = 16
"""Number of KV caches that a replica's memory limit allows for: 8 active and 8 as a standby."""


@dataclass(slots=True)
class ModelPackage:
    """A model that is ready to be uploaded to a daemon and served."""

    blobs: BlobSet
    """The blobs to upload: the model or its stages, and any separate weights or vocabulary."""
    fields: dict[str, Any]
    """The fields of a `ServeRequest` that describe the model, such as `kind` and `parts`."""
    summary: str
    """A one-line description of the model to show to the user."""
    warnings: list[str] = field(default_factory=list)


def package_onnx(path: Path) -> ModelPackage:
    """Package an ONNX file to be served as a whole model.

    Raises:
        InputError: "missing-file", "bad-model" or "file-too-large".
    """
    Content.of(path)
    packed = pack_model_file(path)
    session = inspect_model_file(path)
    if max(packed.model.size, packed.weights.size) > BLOB_BYTES_MAX:
        message = f"{path} has {packed.size:,} bytes; a served model has at most {BLOB_BYTES_MAX:,}"
        raise InputError("file-too-large", message)
    blobs = BlobSet()
    part = blobs.add(packed.model), blobs.add(packed.weights) if packed.weights.size else None
    inputs = ", ".join(f"{node.name} {node.shape}" for node in session.get_inputs())
    fields = {"kind": "onnx", "parts": [part], "memory_mb": _memory_mb(packed.size)}
    return ModelPackage(blobs, fields, f"takes {inputs}".replace("'", ""))


def check_decoder(folder: Path, stages: int | None, bits: int, context: int | None) -> None:
    """Raise the errors of `package_decoder` that can be known before the weights are downloaded."""
    from meshd.apps.serving.models.architecture import read_config
    from meshd.apps.serving.models.stage_plan import plan_stages
    from meshd.apps.serving.models.vocabulary import read_vocabulary

    config = read_config(folder)
    _context_length(context, config.context_max)
    plan_stages(config, bits, stages)
    read_vocabulary(folder, config.vocab_size)


def package_decoder(
    folder: Path,
    scratch: Path,
    *,
    stages: int | None = None,
    bits: int = 8,
    context: int | None = None,
    advance: Callable[[float], None] = lambda share: None,
) -> ModelPackage:
    """Split a language model's layers into ONNX stages in `scratch`, and package them for serving.

    `bits` is the weight precision (4, 8 or 32). `stages` and `context` default to values that suit
    the model. `advance` is called with the fraction done after each stage is built.

    Raises:
        MeshError: "bad-model", "file-too-large", "unwritable-file" or "missing-extra".
    """
    from meshd.apps.serving.models.checkpoint import Checkpoint
    from meshd.apps.serving.models.stage_plan import plan_stages
    from meshd.apps.serving.models.vocabulary import read_vocabulary

    checkpoint = Checkpoint.from_folder(folder)
    config = checkpoint.config
    vocabulary, warnings = read_vocabulary(folder, config.vocab_size)
    context = _context_length(context, config.context_max)
    plan = plan_stages(config, bits, stages)
    blobs = BlobSet()
    parts = list[tuple[str, str]]()
    for graph, weights in _write_stages(checkpoint, plan, bits, context, scratch):
        parts.append((blobs.add(Content.of(graph)), blobs.add(Content.of(weights))))
        advance(len(parts) / len(plan))
    largest = max(stage.size_bytes for stage in plan)
    layers = max(len(stage.layers) for stage in plan)
    cache = 8 * config.cache_heads * config.head_size * context * layers
    fields = {"kind": "chat", "parts": parts, "context": context}
    fields["memory_mb"] = _memory_mb(largest) + _CACHES * cache // _MEGABYTE
    fields["vocabulary"] = blobs.add(Content.of(msgspec.msgpack.encode(vocabulary)))
    summary = f"{checkpoint.parameters / 1e6:,.0f} million parameters of {bits} bits, "
    summary += f"{config.num_hidden_layers} layers, context {context:,}"
    return ModelPackage(blobs, fields, summary, checkpoint.warnings + warnings)


def _write_stages(
    checkpoint: Checkpoint, plan: list[StagePlan], bits: int, context: int, scratch: Path
) -> Iterator[tuple[Path, Path]]:
    """Write each stage into `scratch`, and yield the paths of its graph and its weights."""
    from meshd.apps.serving.models.stage_graph import StageGraph

    size = sum(stage.size_bytes for stage in plan)
    try:
        if shutil.disk_usage(scratch).free < size:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        for number, stage in enumerate(plan):
            graph = scratch / f"stage-{number}.onnx"
            weights = scratch / f"stage-{number}.data"
            with weights.open("wb") as data:
                graph.write_bytes(StageGraph(checkpoint, bits, context, data).build(stage.layers))
            yield graph, weights
    except OSError as error:
        message = f"cannot write {size:,} bytes of stages to {scratch}: {error.strerror}"
        raise MeshError("unwritable-file", f"{message}; set TMPDIR to another folder") from None


def _context_length(requested: int | None, longest: int) -> int:
    """Return the requested context length or the default, and reject one above `longest`."""
    longest = min(longest, CONTEXT_MAX)
    context = requested or min(CONTEXT, longest)
    if context > longest:
        raise InputError("bad-model", f"this model has a context of {longest:,} tokens at most")
    return context


def _memory_mb(size_bytes: int) -> int:
    """Return the default memory limit, in MB, of a worker that loads a model of the given size.

    The limit is generous because onnxruntime holds up to three copies of a model while loading it.
    """
    return 1_024 + 4 * size_bytes // _MEGABYTE
