"""A tiny embedding model whose token embeddings are rows of a table, and a way to run it."""

import json
from pathlib import Path
from typing import Any

import numpy as np
import onnx
from onnx import TensorProto, helper, numpy_helper

from meshd.apps.serving.model_calls import EncodeForEmbedding
from meshd.apps.serving.models.embedding import package_embedding_model
from meshd.apps.serving.worker.embedding_text import EmbeddingText
from meshd.apps.serving.worker.frame_model import FrameModel
from meshd.apps.serving.worker.tensors import unpack_tensors
from meshd.host.workers.child.onnx import load_session

WORDS = ["[UNK]", "[CLS]", "[SEP]", "a", "b", "c", "query"]
"""The vocabulary of the tiny model."""

TABLE = np.random.default_rng(0).normal(size=(len(WORDS), 256)).astype("f")
"""The embedding of each word. It is large enough to be stored as external weights."""

LENGTH = 8
"""Maximum number of tokens in a text."""

POSITIONS = np.random.default_rng(1).normal(size=(LENGTH, 256)).astype("f")
"""The embedding of each position."""


def write_files(folder: Path, files: dict[str, Any]) -> None:
    """Write each value as JSON to the file that its key names."""
    for name, value in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(json.dumps(value))


def modules(*names: str, **pooling: Any) -> dict[str, Any]:
    """Return the files of sentence-transformers for a transformer followed by these modules."""
    rows = [
        {"idx": n, "name": str(n), "type": f"sentence_transformers.models.{name}"}
        | {"path": f"{n}_{name}" if n else ""}
        for n, name in enumerate(("Transformer", *names))
    ]
    return {"modules.json": rows, "1_Pooling/config.json": {"embedding_dimension": 256} | pooling}


def write_encoder(
    folder: Path,
    files: dict[str, Any],
    output: str = "last_hidden_state",
    opset: int = 11,
    *,
    pooled: bool = False,
    positions: bool = False,
) -> Path:
    """Write the tiny model to `folder`, with further JSON files, and return the folder.

    If `pooled`, its graph also outputs the maximum over the tokens, as `sentence_embedding`. If
    `positions`, it takes `position_ids` and adds their embeddings.
    """
    value = helper.make_tensor_value_info
    graph = helper.make_graph(
        [helper.make_node("Gather", ["table", "input_ids"], [output])],
        "encoder",
        [value(name, TensorProto.INT64, ["b", "t"]) for name in ("input_ids", "attention_mask")],
        [value(output, TensorProto.FLOAT, ["b", "t", 256])],
        [numpy_helper.from_array(TABLE, "table")],
    )
    if positions:
        graph.input.append(value("position_ids", TensorProto.INT64, ["b", "t"]))
        graph.initializer.append(numpy_helper.from_array(POSITIONS, "positions"))
        graph.node[0].output[0] = "words"
        graph.node.append(helper.make_node("Gather", ["positions", "position_ids"], ["places"]))
        graph.node.append(helper.make_node("Add", ["words", "places"], [output]))
    if pooled:
        mode = {"axes": [1], "keepdims": 0}
        graph.node.append(helper.make_node("ReduceMax", [output], ["sentence_embedding"], **mode))
        graph.output.append(value("sentence_embedding", TensorProto.FLOAT, ["b", 256]))
    model = helper.make_model(graph, opset_imports=[helper.make_opsetid("", opset)], ir_version=8)
    (folder / "onnx").mkdir(parents=True)
    onnx.save(model, folder / "onnx/model.onnx", save_as_external_data=True, location="weights")
    vocabulary = {word: number for number, word in enumerate(WORDS)}
    cut = {"direction": "Right", "max_length": 3, "strategy": "LongestFirst", "stride": 0}
    tokenizer = {
        "version": "1.0",
        "truncation": cut,
        "added_tokens": [],
        "pre_tokenizer": {"type": "Whitespace"},
        "post_processor": {"type": "BertProcessing", "cls": ["[CLS]", 1], "sep": ["[SEP]", 2]},
        "model": {"type": "WordLevel", "vocab": vocabulary, "unk_token": "[UNK]"},
    }
    config = {"model_type": "bert", "max_position_embeddings": LENGTH}
    write_files(folder, {"config.json": config, "tokenizer.json": tokenizer} | files)
    return folder


def rows_of(text: str) -> np.ndarray:
    """Return the token embeddings of a text, with those of its special tokens."""
    return TABLE[[WORDS.index(word) for word in ("[CLS]", *text.split(), "[SEP]")]]


def normalised_mean(text: str) -> np.ndarray:
    mean = rows_of(text).mean(axis=0)
    return np.asarray(mean / np.linalg.norm(mean))


def embed(folder: Path, scratch: Path, *calls: EncodeForEmbedding) -> np.ndarray:
    """Package the model in a folder, and return the vectors that its blobs give for the calls."""
    package = package_embedding_model(folder, scratch)
    blobs = package.blobs.blobs
    (scratch / "text").write_bytes(bytes(blobs[package.fields["vocabulary"]]))
    text = EmbeddingText.from_file(scratch / "text")
    model = FrameModel(load_session(scratch / "model.onnx"))
    replies = model.run([text.encode(call).data for call in calls]).frames
    return np.concatenate([a for reply in replies for a in unpack_tensors(reply.data).values()])
