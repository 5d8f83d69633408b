"""Extend the ONNX graph of a transformer so that its only output is the embedding of a text.

A replica then returns one vector instead of one for each token, and needs no code of its own for
embeddings. The operators used here have the same form in every opset that onnxruntime runs.
"""

from collections.abc import Sequence
from typing import Any

import numpy as np
from onnx import TensorProto, helper, numpy_helper

from meshd.apps.serving.worker.embedding_text import Pooling, pooling_input
from meshd.host.jobfiles.onnx_weights import Proto


def add_pooling(
    model: Proto, source: str, modes: Sequence[Pooling], *, normalise: bool, width: int | None
) -> None:
    """Replace a model's outputs, in place, with one float32 output of shape (batch, dimensions).

    Args:
        model: The exported transformer.
        source: The output to start from. Its shape is (batch, tokens, hidden), or (batch, hidden)
            if there are no `modes`.
        modes: The pooling modes. Each adds an input of shape (batch, tokens, 1) for its weights.
        normalise: Whether to scale the vector to a Euclidean length of 1.
        width: If given, only this number of leading dimensions is kept, after the normalisation.
    """
    graph = model.graph

    def add(operator: str, *inputs: str, **attributes: Any) -> str:
        output = f"meshd.{len(graph.node)}"
        graph.node.append(helper.make_node(operator, inputs, [output], output, **attributes))
        return output

    vector = states = add("Cast", source, to=TensorProto.FLOAT)
    pooled = []
    for index, mode in enumerate(modes):
        weights = pooling_input(index)
        shape: list[str | int] = ["meshd.batch", "meshd.tokens", 1]
        graph.input.append(helper.make_tensor_value_info(weights, TensorProto.FLOAT, shape))
        if mode == "max":
            masked = add("Transpose", add("Add", states, weights), perm=[0, 2, 1])
            pooled.append(add("GlobalMaxPool", masked))
        else:
            pooled.append(add("MatMul", add("Transpose", states, perm=[0, 2, 1]), weights))
    if pooled:
        vector = add("Flatten", add("Concat", *pooled, axis=1))
    if normalise:
        vector = add("LpNormalization", vector, axis=1, p=2)
    if width is not None:
        columns = numpy_helper.from_array(np.arange(width, dtype=np.int64))
        vector = add("Gather", vector, add("Constant", value=columns), axis=1)
    del graph.output[:]
    graph.output.append(helper.make_tensor_value_info(vector, TensorProto.FLOAT, [None, None]))
