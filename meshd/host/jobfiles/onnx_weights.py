"""Support for ONNX models whose weights are in separate files ("external data").

PyTorch exports models in this form. The weights are not loaded into memory. However many files hold
them, they are sent as one file, and each stage of a split model gets only its own weights.
"""

import mmap
import os
from collections.abc import Iterator
from pathlib import Path, PurePosixPath
from typing import Any, NamedTuple

from meshd.host.jobfiles.content import Content, Extent
from protocols.errors import InputError

WEIGHTS_FILE = "model.onnx.data"
"""Name of the single file in which a model's external weights are sent."""

ALIGNMENT = 4_096
"""Byte alignment of each tensor in the weights file, so that it can be memory-mapped.

Tensors smaller than this are embedded in the model instead.
"""

_LOCATION = b"\x0a\x08location\x12"
"""The protobuf encoding of an external tensor's "location" key, used to detect external data."""

Proto = Any
"""The type of an ONNX protobuf message, for which the onnx package has no type annotations."""


class PackedModel(NamedTuple):
    """An ONNX model in the form in which it is sent: the graph and one file of external weights."""

    model: Content
    weights: Content = Content()
    """The content of `WEIGHTS_FILE`, which is empty if the model has no external weights."""

    @property
    def size(self) -> int:
        return self.model.size + self.weights.size


def pack_model_file(path: Path) -> PackedModel:
    """Prepare the ONNX model at `path` for sending, with any external weights merged into one file.

    Raises:
        InputError: "bad-model" if a model with external weights cannot be parsed or lacks them.
    """
    return pack(read_model(path)) if _may_be_external(path) else PackedModel(Content.of(path))


def _may_be_external(path: Path) -> bool:
    if not path.stat().st_size:
        return False
    with path.open("rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as data:
        return data.find(_LOCATION) >= 0


def read_model(path: Path) -> Proto:
    """Parse an ONNX model, and make the paths of its external weights absolute.

    Raises:
        InputError: "bad-model" if the model cannot be parsed, or a weights file is missing, too
            short or outside the model's folder.
    """
    import onnx  # imported late because it takes 0.2 s
    from google.protobuf.message import DecodeError

    try:
        model = onnx.load_model_from_string(path.read_bytes())
        for tensor in _external_tensors(model):
            extent = _checked_extent(tensor, path.parent)
            _set_extent(tensor, extent)
            if extent.size < ALIGNMENT:  # embed it: shape inference must read shapes and axes
                del tensor.external_data[:]
                tensor.raw_data = bytes(Content((extent,)))
                tensor.data_location = tensor.DEFAULT
    except (DecodeError, ValueError) as error:
        raise InputError("bad-model", f"the model cannot be read: {error}") from None
    return model


def pack(model: Proto) -> PackedModel:
    """Pack a model from `read_model`, so that all its external weights are in `WEIGHTS_FILE`.

    The model is modified in place.
    """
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
    """Return an onnxruntime session for inspecting the inputs and outputs of a model file.

    Raises:
        MeshError: "bad-model" if the model cannot be loaded.
    """
    from meshd.host.workers.child.onnx import load_session  # importing onnxruntime takes 0.2 s

    if _may_be_external(path):
        return inspect_model(read_model(path))
    return load_session(path, packed=False)


def inspect_model(model: Proto) -> Any:
    """Return an onnxruntime session for inspecting a model from `read_model`.

    The paths of the model's external weights are modified in place.
    """
    from meshd.host.workers.child.onnx import load_session

    tensors = list(_external_tensors(model))
    paths = [Path(str(_extent(tensor).source)) for tensor in tensors]
    folder = Path(os.path.commonpath([path.parent for path in paths] or [Path()]))
    for tensor, path in zip(tensors, paths, strict=True):
        _set_extent(tensor, _extent(tensor)._replace(source=path.relative_to(folder)))
    return load_session(model.SerializeToString(), packed=False, weights=folder)


def _external_tensors(message: Proto) -> Iterator[Proto]:
    """Yield every external tensor, including those in attributes, subgraphs and functions."""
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
    """Return the file range that holds an external tensor, after checking its path and bounds.

    Symbolic links are followed, because the caches of model hubs consist of them.
    """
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
