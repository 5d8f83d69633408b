"""Tests exported ONNX models, whole and split, against onnxruntime run on the same files."""

import csv
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
import onnx
import onnxruntime
import pytest
from onnx import TensorProto, helper, numpy_helper

from meshd.host.jobfiles.onnx_split import split_model
from meshd.host.workers.accelerators import serving_accelerators
from meshd.host.workers.child import onnx as runner
from protocols.errors import MeshError
from tests.bench.line import Line, line
from tests.cli.conftest import CommandRun, meshd, up

WIDTH = 64
"""Number of features in the input and in each hidden layer of the test classifier."""

LAYERS = 3
"""Number of hidden layers in the test classifier."""

LABELS = ["a", "=b", "c"]
"""Class labels of the test classifier. One of them looks like a spreadsheet formula."""


@pytest.fixture(scope="module")
def pair(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Line]:
    """Start two linked daemons, of which the second offers an accelerator that fails to start."""
    with line(tmp_path_factory.mktemp("models"), 1, "--accelerator", "cpu") as daemons:
        daemons.facts.append(up(daemons.home(1), "--name", "n1", "--accelerator", "standin"))
        daemons.join()
        yield daemons


def classifier(folder: Path, rows: int | str = "N") -> dict[str, Any]:
    """Write a test classifier to `folder`, and return input arrays for it.

    The model has quantised weights in external files, a scalar input, and a map output for each
    row.
    """
    rng = np.random.default_rng(1)
    node = helper.make_node
    widths = [WIDTH] * LAYERS + [len(LABELS)]
    weights = {
        f"q{n}": rng.integers(-9, 9, (WIDTH, width), np.int8) for n, width in enumerate(widths)
    }
    nodes = [node("DequantizeLinear", [name, f"s{name}"], [f"w{name}"]) for name in weights]
    nodes += [node("Mul", ["x", "heat"], ["h0"])]
    nodes += [node("MatMul", [f"h{n}", f"wq{n}"], [f"h{n + 1}"]) for n in range(len(widths))]
    last = nodes[-1].output
    nodes += [node("ZipMap", last, ["p"], domain="ai.onnx.ml", classlabels_strings=LABELS)]
    nodes += [node("ArgMax", last, ["label"], axis=1, keepdims=0)]
    value = helper.make_tensor_value_info
    by_label = helper.make_map_type_proto(
        TensorProto.STRING, helper.make_tensor_type_proto(TensorProto.FLOAT, [])
    )
    graph = helper.make_graph(
        nodes,
        "g",
        [value("x", TensorProto.FLOAT, [rows, WIDTH]), value("heat", TensorProto.FLOAT, [])],
        [
            value("label", TensorProto.INT64, [rows]),
            helper.make_value_info("p", helper.make_sequence_type_proto(by_label)),
        ],
        [
            numpy_helper.from_array(a, name)
            for name, a in (
                weights | {f"s{q}": np.array(rng.uniform(0.01, 0.03), "f") for q in weights}
            ).items()
        ],
    )
    opsets = [helper.make_opsetid("", 17), helper.make_opsetid("ai.onnx.ml", 1)]
    model = helper.make_model(graph, opset_imports=opsets, ir_version=8)
    onnx.save(
        model,
        folder / "m.onnx",
        save_as_external_data=True,
        all_tensors_to_one_file=False,
        size_threshold=100,
    )
    feed = {"x": rng.normal(size=(7, WIDTH)).astype("f"), "heat": np.array(0.5, "f")}
    np.savez(folder / "x.npz", **feed)
    return feed


def job(
    folder: Path, command: str, *flags: str, keys: str = "", home: Path | None = None
) -> CommandRun:
    (folder / "j.toml").write_text(f'model = "m.onnx"\ninput = "x.npz"\nshards = 2\n{keys}')
    return meshd("job", command, str(folder / "j.toml"), "--json", *flags, home=home)


@pytest.mark.long
@pytest.mark.parametrize("stages", ["1", "3"])
def test_a_classifier_gives_a_table_in_each_format(pair: Line, tmp_path: Path, stages: str) -> None:
    feed = classifier(tmp_path)
    labels, maps = onnxruntime.InferenceSession(tmp_path / "m.onnx").run(None, feed)
    table = np.array([[row[label] for label in sorted(LABELS)] for row in maps])
    name = job(tmp_path, "submit", "--split", stages, home=pair.home(0)).json["job"]
    for file in ("r.npz", "r.json", "r.CSV"):
        assert not meshd("job", "result", name, "-o", str(tmp_path / file), home=pair.home(0)).code
    for result in (
        dict(np.load(tmp_path / "r.npz")),
        json.loads((tmp_path / "r.json").read_text()),
    ):
        assert (list(result["label"]), list(result["p.columns"])) == (list(labels), sorted(LABELS))
        np.testing.assert_allclose(result["p"], table, atol=1e-6)
    head, *rows = csv.reader((tmp_path / "r.CSV").read_text().splitlines())
    assert head == ["label", "p.=b", "p.a", "p.c"]
    np.testing.assert_allclose(np.array(rows, float), np.column_stack([labels, table]), atol=1e-6)


def test_a_stage_gets_its_own_weights_alone(tmp_path: Path) -> None:
    classifier(tmp_path)
    stages = split_model(tmp_path / "m.onnx", LAYERS)
    assert [stage.packed.weights.size for stage in stages] == [WIDTH * WIDTH] * LAYERS


@pytest.mark.long
def test_a_fixed_batch_and_missing_weights_are_named_before_sending(tmp_path: Path) -> None:
    classifier(tmp_path, rows=7)
    assert "batches of exactly 7, and a shard has 4" in job(tmp_path, "validate").out
    (tmp_path / "q1").write_bytes(b"cut")
    assert "'q1' has 3 bytes, too few" in job(tmp_path, "validate").out
    (tmp_path / "q1").unlink()
    assert "'q1': put that file beside it" in job(tmp_path, "validate").out


@pytest.mark.long
@pytest.mark.parametrize("form", ["../{name}", "{folder}/{name}"])
def test_neither_client_nor_worker_reads_weights_outside_the_folder(
    tmp_path: Path, form: str
) -> None:
    classifier(tmp_path)
    model = onnx.load(tmp_path / "m.onnx", load_external_data=False)
    for entry in (t.external_data[0] for t in model.graph.initializer if t.external_data):
        entry.value = form.format(name=entry.value, folder=tmp_path)
    (tmp_path / "inner").mkdir()
    (tmp_path / "inner/m.onnx").write_bytes(model.SerializeToString())
    assert "outside its folder" in job(tmp_path / "inner", "validate").out
    with pytest.raises(MeshError, match="cannot load the model"):
        runner.load_session(tmp_path / "inner/m.onnx")


@pytest.mark.long
@pytest.mark.extended
def test_an_accelerator_is_a_condition_and_any_falls_back(pair: Line, tmp_path: Path) -> None:
    classifier(tmp_path)

    def run(keys: str) -> Any:
        return job(tmp_path, "submit", keys=keys, home=pair.home(0))

    def used(keys: str) -> set[str | None]:
        receipt = pair.client(0).get(f"/v1/jobs/{run(keys).json['job']}/receipt")
        return {row["accelerator"] for row in receipt["receipts"]}

    assert [node["accelerators"] for node in pair.client(0).get("/v1/nodes")] == [[], ["standin"]]
    assert "no accelerator 'cuda'" in run('accelerator = "CUDA"').out
    assert "asks for 2" in run('accelerator = "standin"\nverify = "dup"').out
    failed = run('accelerator = "standin"')
    assert failed.json["code"] == "no-accelerator" and "on n1" in failed.err
    assert used('accelerator = "any"\nplacement.nodes = ["n1"]') == {"cpu"}
    assert used('accelerator = "any"\nverify = "dup"') == {None}  # only the CPU is on two nodes


def test_the_best_provider_that_starts_is_chosen(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    real = onnxruntime.InferenceSession

    def stand_in(model: Any, options: Any, providers: list[str]) -> Any:
        session = real(model, options, providers=providers[-1:])
        session.get_providers = lambda: [p for p in providers if not p.startswith("Tensorrt")]
        return session

    names = [
        f"{name}ExecutionProvider"
        for name in ("New", "OpenVINO", "Tensorrt", "CUDA", "Azure", "CPU")
    ]
    monkeypatch.setattr(onnxruntime, "get_available_providers", lambda: names)
    monkeypatch.setattr(onnxruntime, "InferenceSession", stand_in)
    assert runner.working_accelerators() == ["cuda", "openvino", "new"]
    classifier(tmp_path)
    for wanted, used in (("any", "cuda"), ("openvino", "openvino"), ("cpu", "cpu")):
        choices = runner.choose_accelerators(wanted, ["openvino", "cuda", "tensorrt"])
        ran = runner.OnnxRunner().run(0, lambda: tmp_path / "m.onnx", [tmp_path / "x.npz"], choices)
        assert ran.accelerator == used


def test_tensorrt_falls_back_to_cuda_whose_libraries_are_preloaded(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    real = onnxruntime.InferenceSession
    names = [f"{name}ExecutionProvider" for name in ("Tensorrt", "CUDA", "CPU")]
    calls: list[object] = []

    def stand_in(model: Any, options: Any, providers: list[str]) -> Any:
        calls.append(providers)
        session = real(model, options, providers=providers[-1:])
        session.get_providers = lambda: providers
        return session

    monkeypatch.setattr(onnxruntime, "get_available_providers", lambda: names)
    monkeypatch.setattr(onnxruntime, "InferenceSession", stand_in)
    monkeypatch.setattr(onnxruntime, "preload_dlls", lambda: calls.append("preload"))
    runner._preload_cuda.cache_clear()
    classifier(tmp_path)
    for accelerator in ("cpu", "tensorrt", "cuda"):
        runner.load_session(tmp_path / "m.onnx", accelerator)
    assert calls == [names[2:], "preload", names, names[1:]]


def test_a_served_model_uses_coreml_only_if_the_operator_names_it() -> None:
    assert serving_accelerators(["cuda", "coreml"], named=()) == ("cuda",)
    assert serving_accelerators(["coreml"], named=("coreml",)) == ("coreml",)
