"""Tests a pipelined model on real daemons, one of which is killed while running its stage."""

import io
import os
import signal
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
import onnxruntime
import pytest
from onnx import TensorProto, helper, numpy_helper

from meshd.client import Job, Mesh
from meshd.client.connection import Client
from meshd.host.jobfiles.onnx_split import split_model
from meshd.host.jobfiles.schema import Limits
from tests.cli.conftest import meshd, up
from tests.patience import Patience

pytestmark = pytest.mark.long

WORKERS = ("ada", "bea", "cyd")
"""Names of the daemons that run the stages."""

TURNS = 1_500_000
"""Number of loop iterations in the model's second stage, enough to take a few seconds."""


def slow_model() -> bytes:
    """Return an ONNX model of y = tanh(x W) V, slowed by a loop that barely affects the result."""
    rng = np.random.default_rng(5)
    weights = {name: rng.normal(size=(64, 64)).astype(np.float32) for name in "WV"}
    weights |= {"turns": np.int64(TURNS), "true": np.bool_(True), "tiny": np.float32(1e-9)}
    scalar = lambda name, kind: helper.make_tensor_value_info(name, kind, [])  # noqa: E731
    body = helper.make_graph(
        [
            helper.make_node("Identity", ["more"], ["more_out"]),
            helper.make_node("Add", ["sum", "tiny"], ["sum_out"]),
        ],
        "body",
        [
            scalar("i", TensorProto.INT64),
            scalar("more", TensorProto.BOOL),
            scalar("sum", TensorProto.FLOAT),
        ],
        [scalar("more_out", TensorProto.BOOL), scalar("sum_out", TensorProto.FLOAT)],
    )
    nodes = [
        helper.make_node("MatMul", ["x", "W"], ["a"]),
        helper.make_node("Tanh", ["a"], ["b"]),
        helper.make_node("ReduceMax", ["b"], ["most"], keepdims=0),
        helper.make_node("Loop", ["turns", "true", "most"], ["end"], body=body),
        helper.make_node("Sub", ["end", "most"], ["little"]),
        helper.make_node("Add", ["b", "little"], ["c"]),
        helper.make_node("MatMul", ["c", "V"], ["y"]),
    ]
    value = lambda name: helper.make_tensor_value_info(name, TensorProto.FLOAT, ["N", 64])  # noqa: E731
    constants = [numpy_helper.from_array(np.asarray(w), name) for name, w in weights.items()]
    graph = helper.make_graph(nodes, "slow", [value("x")], [value("y")], constants)
    opset = [helper.make_opsetid("", 17)]
    return bytes(helper.make_model(graph, opset_imports=opset, ir_version=8).SerializeToString())


@pytest.fixture(scope="module")
def workers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, Any]]:
    """Start a fully connected mesh of three one-slot workers and a submitter without slots."""
    folder = tmp_path_factory.mktemp("crew")
    facts: dict[str, Any] = {}
    try:
        for name in (*WORKERS, "sue"):
            flags = ("--name", name, "--slots", "0" if name == "sue" else "1")
            facts[name] = {**up(folder / name, *flags), "home": folder / name}
        names = list(facts)
        for index, name in enumerate(names):
            for other in names[index + 1 :]:
                address = facts[other]["addresses"][0]
                assert meshd("connect", address, home=folder / name).code == 0
        yield facts
    finally:
        for name in facts:
            meshd("down", home=folder / name)


def results(outputs: list[bytes]) -> np.ndarray:
    parts = [np.load(io.BytesIO(data), allow_pickle=False)["y"] for data in outputs]
    return np.concatenate(parts)


@pytest.mark.extended
def test_a_pipeline_gives_the_models_result_though_a_stage_is_killed(
    workers: dict[str, Any], tmp_path: Path
) -> None:
    model = slow_model()
    (tmp_path / "slow.onnx").write_bytes(model)
    loops = [
        b"Loop" in bytes(stage.packed.model) for stage in split_model(tmp_path / "slow.onnx", 3)
    ]
    assert sum(loops) == 1
    x = np.random.default_rng(7).normal(size=(12, 64)).astype(np.float32)
    np.save(tmp_path / "x.npy", x)
    sue = Mesh(workers["sue"]["home"])
    job = Job(
        name="slow",
        model="slow.onnx",
        input="x.npy",
        shards=2,
        estimate_s=4,
        limits=Limits(wall_s=120),
    )
    name = sue.submit(job, "slow-1", tmp_path, split=3)
    slow_stage = f"{loops.index(True) + 1}/3"
    victim = _wait_for_holder(sue, name, slow_stage)
    pid = Client(workers[victim]["home"]).get("/v1/status")["pid"]
    os.kill(pid, signal.SIGKILL)
    ended = sue.wait(name)
    assert (ended["status"], ended["code"]) == ("completed", "")
    assert ended["replaced"] >= 1
    session = onnxruntime.InferenceSession(model, providers=["CPUExecutionProvider"])
    (expected,) = session.run(None, {"x": x})
    np.testing.assert_allclose(results(sue.result(name)), expected, rtol=1e-4, atol=1e-5)
    shards = sue.job(name)["shard_list"]
    assert {row["phase"] for row in shards} == {"delivered"}
    assert victim not in {row["holder_name"] for row in shards if row["stage"] == slow_stage}


def _wait_for_holder(sue: Mesh, job: str, stage: str) -> str:
    """Wait until a shard of this stage is running, and return its node."""
    deadline = Patience(60)
    while not deadline.is_over():
        for row in sue.job(job)["shard_list"]:
            if row["stage"] == stage and row["phase"] == "held":
                return str(row["holder_name"])
        time.sleep(0.05)
    raise AssertionError(sue.job(job))
