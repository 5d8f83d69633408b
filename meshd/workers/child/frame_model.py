"""A whole ONNX model that answers frames, one by one or in batches: it measures which is faster."""

from __future__ import annotations

import time
from typing import Any

import numpy as np

from meshd.workers.child.arrays import Array
from meshd.workers.child.onnx import run_session, select_inputs
from meshd.workers.child.tensors import pack_tensors, unpack_tensors
from meshd.workers.model_calls import Reply
from protocols.errors import MeshError

TRIAL_FRAMES = 4
"""The first time that so many wait together, they are run both ways."""

GAIN_MIN = 1.3

Arrays = dict[str, Array]

_TYPES = {
    **{"tensor(float)": "float32", "tensor(double)": "float64", "tensor(float16)": "float16"},
    **{f"tensor({u}int{bits})": f"{u}int{bits}" for u in ("", "u") for bits in (8, 16, 32, 64)},
}


class FrameModel:
    """A batch is used only if it was faster and gave the same outputs: a model may mix its rows."""

    def __init__(self, session: Any) -> None:
        self._session = session
        self._inputs = {node.name: node for node in session.get_inputs()}
        is_open = all(n.shape and not isinstance(n.shape[0], int) for n in self._inputs.values())
        self._batches: bool | None = None if is_open and self._inputs else False

    def run(self, frames: list[bytes]) -> Reply:
        replies = self._as_batch(frames) if self._batches and len(frames) > 1 else None
        if replies is None:
            replies = [self._alone(frame) for frame in frames]
            if self._batches is None and len(frames) >= TRIAL_FRAMES:
                self._try_batch(frames, replies)
        return Reply(frames=tuple(replies), batches=self._batches)

    def _alone(self, frame: bytes) -> Reply:
        try:
            feed = self._feed(frame)
            began = time.perf_counter_ns()
            outputs = run_session(self._session, feed)
            compute_ns = time.perf_counter_ns() - began
            return Reply(data=pack_tensors(outputs), compute_ns=compute_ns)
        except MeshError as error:
            return Reply(code=error.code, message=error.message)
        except MemoryError:  # the frame's fault: it would end each replica that it is sent to
            return Reply(code="memory-limit", message="this frame needs more than --memory-mb")

    def _as_batch(self, frames: list[bytes]) -> list[Reply] | None:
        """None for frames that do not go together."""
        try:
            feeds = [self._feed(frame) for frame in frames]
            rows = [len(next(iter(feed.values()))) for feed in feeds]
            joined = {name: np.concatenate([feed[name] for feed in feeds]) for name in self._inputs}
            began = time.perf_counter_ns()
            outputs = run_session(self._session, joined)
            compute_ns = time.perf_counter_ns() - began
            if any(array.shape[:1] != (sum(rows),) for array in outputs.values()):
                return None
            parts = {name: np.split(a, np.cumsum(rows)[:-1]) for name, a in outputs.items()}
            each = [{name: parts[name][row] for name in parts} for row in range(len(frames))]
            return [Reply(data=pack_tensors(one), compute_ns=compute_ns) for one in each]
        except (MeshError, MemoryError, KeyError, ValueError, TypeError, StopIteration):
            return None

    def _try_batch(self, frames: list[bytes], alone: list[Reply]) -> None:
        if any(reply.code for reply in alone) or len({*frames}) == 1:
            return  # equal frames would hide that a model mixes them
        self._as_batch(frames)  # the first run of a shape allocates
        together = self._as_batch(frames)
        alone_ns = min(reply.compute_ns for reply in alone) * len(alone)
        self._batches = (
            together is not None
            and together[0].compute_ns * GAIN_MIN < alone_ns
            and all(_are_close(a.data, b.data) for a, b in zip(alone, together, strict=True))
        )

    def _feed(self, frame: bytes) -> Arrays:
        """Numbers take the type of their input, and a single sample gets its axis of batches."""
        feed = dict(select_inputs(self._session, unpack_tensors(frame)))
        for name, array in feed.items():
            if (node := self._inputs.get(name)) is not None:
                array = _converted(array, _TYPES.get(node.type))
                feed[name] = array[None] if array.ndim == len(node.shape) - 1 else array
        return feed


def _converted(array: Array, dtype: str | None) -> Array:
    """To integers only if no value changes. Bytes stay: a picture may lack its scaling."""
    if dtype is None or array.dtype == dtype or array.dtype.kind not in "if":
        return array
    with np.errstate(all="ignore"):
        converted = array.astype(dtype)
    return converted if converted.dtype.kind == "f" or np.array_equal(converted, array) else array


def _are_close(first: bytes, second: bytes) -> bool:
    pairs = zip(unpack_tensors(first).values(), unpack_tensors(second).values(), strict=True)
    return all(
        a.shape == b.shape
        and (np.allclose(a, b, 1e-3, 1e-5) if a.dtype.kind == "f" else np.array_equal(a, b))
        for a, b in pairs
    )
