"""Runs a served ONNX model on frames, batching them if a measurement shows that to be faster.

A frame is the set of input tensors of one inference request.
"""

import time
from typing import Any

import numpy as np

from meshd.apps.serving.model_calls import Reply
from meshd.apps.serving.worker.tensors import pack_tensors, unpack_tensors
from meshd.core.gpus import GPU_MEMORY_LIMIT
from meshd.host.workers.child.arrays import Array
from meshd.host.workers.child.limits import GpuMemoryError
from meshd.host.workers.child.onnx import run_session, select_inputs
from protocols.errors import MeshError

TRIAL_FRAMES = 4
"""Minimum number of frames in one call for the trial that decides whether to batch.

The trial runs the frames both singly and as a batch, and compares time and outputs.
"""

GAIN_MIN = 1.3
"""Speed-up that batching must achieve in its trial for it to be enabled."""

Arrays = dict[str, Array]

NUMPY_TYPES = {
    **{"tensor(float)": "float32", "tensor(double)": "float64", "tensor(float16)": "float16"},
    **{f"tensor({u}int{bits})": f"{u}int{bits}" for u in ("", "u") for bits in (8, 16, 32, 64)},
}
"""The NumPy dtype for each numeric ONNX tensor type."""


class FrameModel:
    """A loaded ONNX model that runs inference requests (frames) singly or in batches.

    Batching is enabled only if a trial was faster and gave the same outputs, because some models
    mix the rows of a batch.
    """

    def __init__(self, session: Any) -> None:
        self._session = session
        self._inputs = {node.name: node for node in session.get_inputs()}
        is_open = all(n.shape and not isinstance(n.shape[0], int) for n in self._inputs.values())
        self._batches: bool | None = None if is_open and self._inputs else False

    def run(self, frames: list[bytes]) -> Reply:
        """Run the model on each frame, and return a reply that holds one reply per frame."""
        replies = self._as_batch(frames) if self._batches and len(frames) > 1 else None
        if replies is None:
            replies = [self._alone(frame) for frame in frames]
            if self._batches is None and len(frames) >= TRIAL_FRAMES:
                self._try_batch(frames, replies)
        return Reply(frames=tuple(replies), batches=self._batches)

    def _alone(self, frame: bytes) -> Reply:
        """Run the model on one frame, returning any error in the reply."""
        try:
            feed = self._feed(frame)
            began = time.perf_counter_ns()
            outputs = run_session(self._session, feed)
            compute_ns = time.perf_counter_ns() - began
            return Reply(data=pack_tensors(outputs), compute_ns=compute_ns)
        except MeshError as error:
            return Reply(code=error.code, message=error.message)
        except GpuMemoryError:
            return Reply(
                code=GPU_MEMORY_LIMIT, message="this frame needs more memory than its GPU has free"
            )
        except MemoryError:  # fail only this frame, or its retries would take down every replica
            return Reply(code="memory-limit", message="this frame needs more than --memory allows")

    def _as_batch(self, frames: list[bytes]) -> list[Reply] | None:
        """Run frames as one batch and return a reply for each, or None if that is not possible."""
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
        except MeshError, MemoryError, KeyError, ValueError, TypeError, StopIteration:
            return None

    def _try_batch(self, frames: list[bytes], alone: list[Reply]) -> None:
        """Decide whether to batch, by comparing a batched run with the single runs in `alone`."""
        if any(reply.code for reply in alone) or len({*frames}) == 1:
            return  # identical frames would not reveal a model that mixes the rows of a batch
        self._as_batch(frames)  # warm up: the first run with a new shape allocates memory
        together = self._as_batch(frames)
        alone_ns = min(reply.compute_ns for reply in alone) * len(alone)
        self._batches = (
            together is not None
            and together[0].compute_ns * GAIN_MIN < alone_ns
            and all(_are_close(a.data, b.data) for a, b in zip(alone, together, strict=True))
        )

    def _feed(self, frame: bytes) -> Arrays:
        """Unpack a frame into model inputs, casting numbers and adding a missing batch axis."""
        feed = dict(select_inputs(self._session, unpack_tensors(frame)))
        for name, array in feed.items():
            if (node := self._inputs.get(name)) is not None:
                array = _converted(array, NUMPY_TYPES.get(node.type))
                feed[name] = array[None] if array.ndim == len(node.shape) - 1 else array
        return feed


def _converted(array: Array, dtype: str | None) -> Array:
    """Cast a signed integer or float array to `dtype`; to integers only if no value changes.

    Unsigned arrays are never cast, because they may be images that have not been normalised.
    """
    if dtype is None or array.dtype == dtype or array.dtype.kind not in "if":
        return array
    with np.errstate(all="ignore"):
        converted = array.astype(dtype)
    return converted if converted.dtype.kind == "f" or np.array_equal(converted, array) else array


def _are_close(first: bytes, second: bytes) -> bool:
    """Return whether two packed outputs are equal, allowing for floating-point rounding."""
    pairs = zip(unpack_tensors(first).values(), unpack_tensors(second).values(), strict=True)
    return all(
        a.shape == b.shape
        and (np.allclose(a, b, 1e-3, 1e-5) if a.dtype.kind == "f" else np.array_equal(a, b))
        for a, b in pairs
    )
