"""Tests that a model split into stages gives the same outputs as the whole model."""

from itertools import pairwise
from pathlib import Path

import magika
import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from onnx import TensorProto, helper, numpy_helper

from meshd.examples import DIGITS
from meshd.host.jobfiles.onnx_split import cut_tensors, read_graph, split_model
from protocols.errors import InputError
from tests.host.jobfiles.staged_models import assert_same, on_file

MAGIKA = next(Path(magika.__file__).parent.rglob("model.onnx"))
"""The path of the pretrained model that ships with the magika package."""


@pytest.mark.parametrize("count", [1, 2, 3, 5, 7])
def test_digits_in_stages_equals_the_whole_model(count: int) -> None:
    feed = {"images": np.load(DIGITS / "images.npy")}
    assert_same((DIGITS / "digits.onnx").read_bytes(), count, feed)


@pytest.mark.long
@pytest.mark.parametrize("count", [2, 3, 4, 9])
def test_magika_in_stages_equals_the_whole_model(count: int) -> None:
    rng = np.random.default_rng(1)
    feed = {"bytes": rng.integers(0, 257, (3, 2048), dtype=np.int32)}
    assert_same(MAGIKA.read_bytes(), count, feed)


@pytest.mark.parametrize("count", [2, 3, 4, 6])
def test_tensors_may_skip_a_stage(count: int) -> None:
    """The first of nine layers feeds the last operator and is also an output of the model."""
    rng = np.random.default_rng(1)
    weights = [numpy_helper.from_array(rng.random((8, 8), np.float32), f"w{i}") for i in range(9)]
    nodes = []
    for i in range(9):
        nodes.append(helper.make_node("MatMul", [f"t{i}", f"w{i}"], [f"m{i}"]))
        nodes.append(helper.make_node("Tanh", [f"m{i}"], [f"t{i + 1}"]))
    nodes.append(helper.make_node("Add", ["t1", "t9"], ["sum"]))
    value = lambda name: helper.make_tensor_value_info(name, TensorProto.FLOAT, ["N", 8])  # noqa: E731
    graph = helper.make_graph(nodes, "g", [value("t0")], [value("t1"), value("sum")], weights)
    opset = [helper.make_opsetid("", 17)]
    model = helper.make_model(graph, opset_imports=opset, ir_version=8).SerializeToString()
    assert_same(bytes(model), count, {"t0": rng.random((3, 8), np.float32)})


def test_cuts_balance_the_work_and_avoid_wide_activations() -> None:
    graph = read_graph(MAGIKA)
    whole = sum(graph.flop)
    stages = split_model(MAGIKA, 3)
    assert sum(stage.flop for stage in stages) == pytest.approx(whole)
    heaviest = max(max(graph.flop), whole / 3)
    assert max(stage.flop for stage in stages) <= 1.5 * heaviest


def test_the_cuts_are_the_best_of_all() -> None:
    """The reference is a brute-force search over every pair of cuts in the digits model."""
    path = DIGITS / "digits.onnx"
    graph = read_graph(path)
    places = cut_tensors(graph)
    count = len(graph.flop)
    width = [sum(graph.sizes[name] for name in names) / (25e9 / 8) for names in places]

    def slowest(*cuts: int) -> float:
        ends = [0, *cuts, count]
        parts = pairwise(ends)
        return max(sum(graph.flop[a:b]) / 10e9 + width[a] for a, b in parts)

    best = min(slowest(i, j) for i in range(1, count) for j in range(i + 1, count))
    flops = [stage.flop for stage in split_model(path, 3)]
    ends = np.cumsum(flops)
    cuts = [int(np.argmin(abs(np.cumsum(graph.flop) - end))) + 1 for end in ends[:2]]
    assert slowest(*cuts) == pytest.approx(best)


@pytest.mark.long
@settings(max_examples=40)
@given(st.data())
def test_any_graph_of_sums_is_cut_without_changing_it(data: st.DataObject) -> None:
    """The random graphs have two inputs, skip connections, and outputs that are read again."""
    names = ["x", "y", "c"]
    nodes = []
    for index in range(data.draw(st.integers(2, 12), "nodes")):
        ends = [data.draw(st.sampled_from(names)) for _ in range(2)]
        nodes.append(
            helper.make_node(data.draw(st.sampled_from(["Add", "Sub"])), ends, [f"t{index}"])
        )
        names.append(f"t{index}")
    tensors = [node.output[0] for node in nodes]
    outputs = data.draw(st.lists(st.sampled_from(tensors), min_size=1, max_size=3, unique=True))
    value = lambda name: helper.make_tensor_value_info(name, TensorProto.FLOAT, ["N", 2])  # noqa: E731
    graph = helper.make_graph(
        nodes,
        "g",
        [value("x"), value("y")],
        [value(name) for name in outputs],
        [numpy_helper.from_array(np.float32([[3, 4]]), "c")],
    )
    opset = [helper.make_opsetid("", 17)]
    model = helper.make_model(graph, opset_imports=opset, ir_version=8).SerializeToString()
    feed = {"x": np.float32([[1, 2]] * 3), "y": np.float32([[5, 7]] * 3)}
    stage_max = on_file(read_graph, bytes(model)).tail  # some nodes contribute to no output
    assert_same(bytes(model), data.draw(st.integers(1, stage_max), "stages"), feed)


def test_models_that_cannot_be_cut_are_refused() -> None:
    with pytest.raises(InputError, match="at most"):
        split_model(DIGITS / "digits.onnx", 99)
    with pytest.raises(InputError) as refused:
        on_file(split_model, b"not a model", 2)
    assert refused.value.code == "bad-model"


def test_shapes_of_multiplied_inputs_are_used_together() -> None:
    """Two inputs are multiplied, so neither has an axis of independent rows."""
    value = lambda name: helper.make_tensor_value_info(name, TensorProto.FLOAT, ["N", "M"])  # noqa: E731
    nodes = [
        helper.make_node("MatMul", ["x", "y"], ["a"]),
        helper.make_node("Tanh", ["a"], ["b"]),
        helper.make_node("MatMul", ["b", "x"], ["c"]),
    ]
    graph = helper.make_graph(nodes, "g", [value("x"), value("y")], [value("c")])
    model = helper.make_model(graph, opset_imports=[helper.make_opsetid("", 17)], ir_version=8)
    shapes = {"x": (30, 40), "y": (40, 30)}
    first, second = on_file(split_model, bytes(model.SerializeToString()), 2, shapes)
    assert first.flop + second.flop == 2 * 2 * 30 * 40 * 30 + 30 * 30 + 30 * 40  # outputs included
