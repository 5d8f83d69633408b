"""Models whose weights are in other files (ONNX "external data"), as PyTorch writes them.

Weights stay on disk. However many files they are in, they travel as one, and a stage of a split
model gets its own alone.
"""

from __future__ import annotations

import mmap
import os
from collections.abc import Iterator
from pathlib import Path, PurePosixPath
from typing import Any, NamedTuple

from meshd.jobfiles.content import Content, Extent
from protocols.errors import InputError

WEIGHTS_FILE = "model.onnx.data"

ALIGNMENT = 4_096
"""Of each tensor in that file, so that it can be mapped. Smaller ones go into the model."""

_LOCATION = b"\x0a\x08location\x12"
"""The key of an external tensor, as protobuf writes it."""

Proto = Any
"""onnx has no types for its messages."""


class PackedModel(NamedTuple):
    """A graph and its files of weights, as they are sent."""

    model: Content
    weights: Content = Content()
    """The content of WEIGHTS_FILE; empty for a model in one file."""

    @property
    def size(self) -> int:
        return self.model.size + self.weights.size


def pack_model_file(path: Path) -> PackedModel:
    """Raises InputError "bad-model"."""
    return pack(read_model(path)) if _may_be_external(path) else PackedModel(Content.of(path))


def _may_be_external(path: Path) -> bool:
    if not path.stat().st_size:
        return False
    with path.open("rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as data:
        return data.find(_LOCATION) >= 0


def read_model(path: Path) -> Proto:
    """A model whose external tensors have absolute paths. Raises InputError "bad-model"."""
    import onnx  # 0.2 s
    from google.protobuf.message import DecodeError

    try:
        model = onnx.load_model_from_string(path.read_bytes())
        for tensor in _external_tensors(model):
            extent = _checked_extent(tensor, path.parent)
            _set_extent(tensor, extent)
            if extent.size < ALIGNMENT:  # shapes and axes, which inference of shapes must read
                del tensor.external_data[:]
                tensor.raw_data, tensor.data_location = bytes(Content((extent,))), tensor.DEFAULT
    except (DecodeError, ValueError) as error:
        raise InputError("bad-model", f"the model cannot be read: {error}") from None
    return model


def pack(model: Proto) -> PackedModel:
    """Changes a model from `read_model`, so that all its external weights are in WEIGHTS_FILE."""
    extents = []
    size = 0
    for tensor in _external_tensors(model):
        extent = _extent(tensor)
        padding = -size % ALIGNMENT
        extents += [Extent(bytes(padding), 0, padding), extent]
        _set_extent(tensor, Extent(Path(WEIGHTS_FILE), size + padding, extent.size))
        size += padding + extent.size
    data = model.SerializeToString(deterministic=True)
    return PackedModel(Content.of(data), Content(tuple(extents)))


def inspect_model_file(path: Path) -> Any:
    """A session for a look at its inputs and outputs. Raises MeshError "bad-model"."""
    from meshd.workers.child.onnx import load_session  # with onnxruntime: 0.2 s

    if _may_be_external(path):
        return inspect_model(read_model(path))
    return load_session(path, packed=False)


def inspect_model(model: Proto) -> Any:
    """The same of a model from `read_model`, which is changed."""
    from meshd.workers.child.onnx import load_session

    tensors = list(_external_tensors(model))
    paths = [Path(str(_extent(tensor).source)) for tensor in tensors]
    folder = Path(os.path.commonpath([path.parent for path in paths] or [Path()]))
    for tensor, path in zip(tensors, paths, strict=True):
        _set_extent(tensor, _extent(tensor)._replace(source=path.relative_to(folder)))
    return load_session(model.SerializeToString(), packed=False, weights=folder)


def _external_tensors(message: Proto) -> Iterator[Proto]:
    """Also those in attributes, subgraphs and functions."""
    if message.DESCRIPTOR.name == "TensorProto":
        if message.data_location == message.EXTERNAL:
            yield message
        return
    for field, value in message.ListFields():
        if field.message_type is not None:
            for inner in [value] if hasattr(value, "ListFields") else value:
                yield from _external_tensors(inner)


def _extent(tensor: Proto) -> Extent:
    entries = {entry.key: entry.value for entry in tensor.external_data}
    numbers = int(entries.get("offset", 0)), int(entries.get("length", 0))
    return Extent(Path(entries.get("location", "")), *numbers)


def _set_extent(tensor: Proto, extent: Extent) -> None:
    del tensor.external_data[:]
    for key, value in zip(("location", "offset", "length"), extent, strict=True):
        tensor.external_data.add(key=key, value=str(value))


def _checked_extent(tensor: Proto, folder: Path) -> Extent:
    """Links are followed, since the caches of model hubs consist of them."""
    source, offset, size = _extent(tensor)
    name = str(source)
    path = folder / str(source)
    if name.startswith("/") or ".." in PurePosixPath(name).parts:
        raise InputError("bad-model", f"its weights {name!r} are outside its folder")
    if not path.is_file():
        raise InputError("bad-model", f"its weights are in {name!r}: put that file beside it")
    length = path.stat().st_size
    if not 0 <= offset <= offset + size <= length:
        message = f"{name!r} has {length:,} bytes, too few for its weights: copy it again"
        raise InputError("bad-model", message)
    return Extent(path.resolve(), offset, size or length - offset)
