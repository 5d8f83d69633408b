"""Limits the threads of a language model's stage to a number that does not change its results."""

from pathlib import Path

import onnx
from google.protobuf.message import DecodeError


def exact_threads(stage: Path, offered: int) -> int:
    """Return the most of `offered` threads with which a stage computes the same bits as with one.

    With more threads than attention heads, onnxruntime splits a head's sums among them (flash
    decoding). They then round differently, and a failover could change the answer.
    """
    try:
        nodes = onnx.load(stage, load_external_data=False).graph.node
    except DecodeError:  # onnxruntime reports the damage.
        return 1
    heads = (each.i for node in nodes for each in node.attribute if each.name == "num_heads")
    return max(1, min(offered, min(heads, default=1)))
