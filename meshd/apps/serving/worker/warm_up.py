"""Runs a served ONNX model once on made-up inputs, before its replica reports that it is ready.

onnxruntime finds some faults of a graph only when it runs. A failure is held against the model only
if the made-up inputs cannot be its cause, so that no model is refused that answers real frames.
"""

import math
from typing import Any

import numpy as np

from meshd.apps.serving.worker.frame_model import NUMPY_TYPES
from meshd.host.workers.child.onnx import run_session
from protocols.errors import MeshError

BATCH_SIZES = (1, 2, 3, 4, 8, 10, 16, 32, 64, 100, 128, 256)
"""The batch sizes to try. Some graphs declare any size, but run only at that of their export."""

BATCH_VALUES_MAX = 1 << 21
"""Maximum number of input values in a made-up batch of more than one sample."""

TOKENS = 3
"""Length of the made-up text of an embedding model."""


def warm_up(session: Any, *, takes_tokens: bool) -> None:
    """Run a model on ones or zeros, unless its inputs leave more than the batch size open.

    Args:
        session: The loaded model.
        takes_tokens: Whether it is an embedding model, whose inputs are known to be tokens.

    Raises:
        MeshError: "bad-model" if the model takes tokens or only floats, and every attempt fails.
            Other integers may be shapes or indexes, for which neither value need be valid.
        MemoryError: If such a model cannot run on one sample within its memory limit.
    """
    inputs = session.get_inputs()
    if not takes_tokens and not all(map(_has_usable_shape, inputs)):
        return
    is_decisive = takes_tokens or all("float" in NUMPY_TYPES[node.type] for node in inputs)
    has_batch = any(not isinstance(size, int) for node in inputs for size in node.shape)
    failures: list[MeshError | MemoryError] = []
    for batch in BATCH_SIZES if has_batch and is_decisive else (1,):
        shapes = [(node, _shape(node, batch)) for node in inputs]
        if batch > 1 and sum(math.prod(shape) for _, shape in shapes) > BATCH_VALUES_MAX:
            break
        for value in (1, 0) if is_decisive else (1,):
            try:
                feed = {n.name: np.full(s, value, NUMPY_TYPES.get(n.type)) for n, s in shapes}
                run_session(session, feed)
                return
            except (MeshError, MemoryError) as error:
                failures.append(error.with_traceback(None))
    if is_decisive:
        if isinstance(failures[0], MemoryError):
            raise failures[0]
        raise MeshError("bad-model", f"a trial on ones and zeros failed: {failures[0].message}")


def _has_usable_shape(node: Any) -> bool:
    """Return whether an input is numeric, with a shape that is fixed except for a batch axis.

    onnxruntime reports an unknown rank like a scalar, and a single open axis may be a length.
    """
    fixed = node.shape[1:] or node.shape
    return node.type in NUMPY_TYPES and bool(fixed) and all(isinstance(n, int) for n in fixed)


def _shape(node: Any, batch: int) -> list[int]:
    return [
        size if isinstance(size, int) else TOKENS if axis else batch
        for axis, size in enumerate(node.shape)
    ]
