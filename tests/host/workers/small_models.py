"""Builds small ONNX models, and their inputs as `.npy` files."""

import io
from typing import Any

import numpy as np
from onnx import TensorProto, helper


def npy(array: Any) -> bytes:
    file = io.BytesIO()
    np.save(file, array)
    return file.getvalue()


def model_of(*nodes: Any, x: Any, y: Any = None, initializers: Any = ()) -> bytes:
    outputs = [y or helper.make_tensor_value_info("y", TensorProto.FLOAT, None)]
    graph = helper.make_graph(list(nodes), "g", [x], outputs, list(initializers))
    opset = [helper.make_opsetid("", 17)]
    return bytes(helper.make_model(graph, opset_imports=opset, ir_version=8).SerializeToString())


FLOATS = helper.make_tensor_value_info("x", TensorProto.FLOAT, ["N"])
"""The ONNX declaration of an input `x` that is a vector of floats."""

NEGATE = model_of(helper.make_node("Neg", ["x"], ["y"]), x=FLOATS)
"""An ONNX model that negates its input."""
