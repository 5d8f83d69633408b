"""`meshd model update` replaces a model on real daemons while a client uses it."""

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import numpy as np
import onnx
import pytest
from onnx import TensorProto, helper, numpy_helper

from meshd.client import Mesh
from protocols.cid import cid_of
from tests.cli.conftest import Homes, meshd
from tests.patience import HUNG_S, until

pytestmark = pytest.mark.long


def write_adder(path: Path, addend: int, count: int = 1) -> str:
    """Write a model that adds a number to its input. Its weights are `count` such numbers."""
    nodes = [
        helper.make_node("Gather", ["w", "x"], ["addend"]),
        helper.make_node("Add", ["x", "addend"], ["y"]),
    ]
    x, y = (helper.make_tensor_value_info(name, TensorProto.INT64, [1]) for name in "xy")
    weights = numpy_helper.from_array(np.full(count, addend), "w")
    graph = helper.make_graph(nodes, "adder", [x], [y], [weights])
    onnx.save(
        helper.make_model(graph, opset_imports=[helper.make_opsetid("", 13)], ir_version=8), path
    )
    return str(path)


def test_a_client_loses_no_request_to_an_update_or_a_broken_one(
    mesh: Homes, tmp_path: Path
) -> None:
    alice = mesh["alice"]
    one = write_adder(tmp_path / "one.onnx", 1)
    two = write_adder(tmp_path / "two.onnx", 2)
    broken = ("adder", write_adder(tmp_path / "three.onnx", 3, 1 << 19), "--on=c*", "--memory=1")
    assert meshd("model", "serve", one, "--name=adder", "--on=c*", home=alice).code == 0
    sums: list[int] = []
    enough = threading.Event()

    def frames() -> Iterator[np.ndarray]:
        while not enough.wait(0.005):
            yield np.array([0])

    def ask() -> None:
        for answer in Mesh(alice).infer("adder", frames()):
            assert answer.number == len(sums)
            sums.append(int(answer.outputs["y"][0]))

    with ThreadPoolExecutor(1) as pool:
        asking = pool.submit(ask)
        try:
            until(lambda: sums, HUNG_S)
            dry = meshd("model", "update", "adder", two, "--on=carol", "--dry-run", home=alice)
            assert dry.out == f"program changed from {one} to {two}\nmodel files changed\n"
            update = meshd("model", "update", "adder", two, "--on=carol", home=alice)
            assert update.out == f"{dry.out}version 2 of adder is served\n"
            failed = meshd("model", "update", *broken, "--json", home=alice)
            assert failed.code == 1 and "version 2 goes on: carol" in failed.err
            count = len(sums)
            until(lambda: len(sums) > count + 8, HUNG_S)
            shown = meshd("model", "show", "adder", home=alice).out
            assert f"{two} ({cid_of(Path(two).read_bytes())})" in shown
            assert "three.onnx) was rolled back" in shown
            elsewhere = meshd("model", "update", "adder", one, home=mesh["bob"])
            assert elsewhere.code == 1 and "[not-keeper]" in elsewhere.err
        finally:
            enough.set()
            asking.exception(HUNG_S)
            meshd("model", "stop", "adder", home=alice)
        asking.result()
    assert sums == sorted(sums) and set(sums) == {1, 2}
