"""Model stages match a NumPy reference, and a standby continues with bit-identical results."""

import json
import os
import subprocess
import sys
import tempfile
from contextlib import nullcontext
from pathlib import Path
from typing import Any

import numpy as np
import onnx
import pytest
from safetensors.numpy import load_file, save_file
from scipy.stats import chisquare
from tiny_decoders import HEAD, HEADS, LAYERS, LLAMA3_ROPE, reference_logits, write_decoder

from meshd.apps.serving.model_calls import OpenModel, Reply, RunStep, Vocabulary, WriteRows
from meshd.apps.serving.models.checkpoint import Checkpoint
from meshd.apps.serving.models.package import package_decoder
from meshd.apps.serving.models.stage_graph import StageGraph
from meshd.apps.serving.replicas import THREADS_MAX
from meshd.apps.serving.worker import decoder_stage
from meshd.apps.serving.worker.chat_text import ChatText
from meshd.apps.serving.worker.decoder_stage import DecoderStage, sample_token
from meshd.apps.serving.worker.frame_model import FrameModel
from meshd.apps.serving.worker.main import _ModelHost
from meshd.apps.serving.worker.tensors import pack_tensors, unpack_tensors
from meshd.base.distribution import install_command
from meshd.host.jobfiles.onnx_weights import WEIGHTS_FILE
from meshd.host.workers.child import limits
from meshd.host.workers.child.onnx import load_session
from meshd.host.workers.child.process_tree import resident_bytes
from protocols.errors import MeshError
from protocols.serve import Sampling

TOKENS = np.random.default_rng(2).integers(0, 96, 40).tolist()
"""Random token ids that serve as the input sequence."""


def stage_of(folder: Path, layers: range, bits: int) -> DecoderStage:
    with tempfile.TemporaryDirectory() as scratch:
        with Path(scratch, WEIGHTS_FILE).open("wb") as data:
            graph = StageGraph(Checkpoint.from_folder(folder), bits, 64, data).build(layers)
        return DecoderStage(load_session(graph, weights=Path(scratch)), 64)


def step(stage: DecoderStage, begin: int, end: int, data: bytes = b"") -> Reply:
    data = data or np.array(TOKENS[begin:end]).tobytes()
    return stage.step(RunStep(1, begin, end - begin, data, Sampling(0, 0.0), begin))


@pytest.mark.long
@pytest.mark.parametrize(
    ("kind", "more", "bits", "error"),
    [
        ("gpt2", {}, 32, 1e-4),
        ("llama", {}, 32, 1e-4),
        ("llama", {"rope_scaling": LLAMA3_ROPE}, 32, 1e-4),
        ("mistral", {"sliding_window": 256}, 32, 1e-4),
        ("qwen2", {}, 32, 1e-4),
        ("qwen3", {}, 32, 1e-4),
        ("llama", {"spread": 0.05}, 8, 0.05),
        ("llama", {"spread": 0.05}, 4, 0.4),
    ],
)
def test_a_chain_of_stages_gives_the_logits_of_the_equations(
    kind: str,
    more: dict[str, Any],
    bits: int,
    error: float,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    folder = write_decoder(tmp_path / "m", kind, **more)
    seen = []
    monkeypatch.setattr(decoder_stage, "sample_token", lambda logits, *_: seen.append(logits) or 0)
    stages = [stage_of(folder, range(layer, layer + 1), bits) for layer in range(LAYERS)]
    for begin, end in ((0, 20), (20, 38), (38, 39), (20, 38), (39, 40)):
        data = b""
        for stage in stages:
            data = step(stage, begin, end, data).data
        wanted = reference_logits(folder, TOKENS[:end])
        assert np.linalg.norm(seen[-1] - wanted) < error * np.linalg.norm(wanted)


@pytest.mark.parametrize("bits", [32, 8, 4])
def test_a_standby_continues_with_bit_identical_results(bits: int, tmp_path: Path) -> None:
    folder = write_decoder(tmp_path / "m")
    holder, standby = (stage_of(folder, range(2), bits) for _ in "ab")
    for begin, end in ((0, 30), (30, 31)):
        standby.write_rows(WriteRows(1, begin, step(holder, begin, end).rows))
    assert step(standby, 31, 32).data == step(holder, 31, 32).data
    for wrong in (lambda: step(standby, 60, 70), lambda: step(standby, 32, 33, b"odd")):
        with pytest.raises(MeshError):
            wrong()


@pytest.mark.long
@pytest.mark.parametrize("bits", [32, 8, 4])
def test_nodes_with_different_numbers_of_cores_compute_the_same_bits(
    bits: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    context = 8_192  # onnxruntime divides only a long cache among its threads.
    folder = write_decoder(tmp_path / "m", max_position_embeddings=context)
    package_decoder(folder, tmp_path, stages=3, bits=bits, context=context)
    (tmp_path / "stage-0.data").rename(tmp_path / WEIGHTS_FILE)
    monkeypatch.setattr(limits, "memory", nullcontext)
    rows = np.random.default_rng(3).standard_normal((2, 2, 8_000, HEAD), np.float32).tobytes()
    results = set()
    used = []
    for threads in (1, 3, THREADS_MAX):
        host = _ModelHost()
        path = str(tmp_path / "stage-0.onnx")
        assert not host.answer(OpenModel("chat", path, 1 << 40, context, threads=threads)).code
        assert host.answer(WriteRows(1, 0, rows)).row_count == 8_000
        data = np.array(TOKENS).tobytes()
        prompt = host.answer(RunStep(1, 8_000, len(TOKENS), data, None, None))
        token = host.answer(RunStep(1, 8_000 + len(TOKENS), 1, data[:8], None, None))
        assert prompt.data and token.data
        results.add((prompt.data, token.data))
        used.append(host._model._session.get_session_options().intra_op_num_threads)
    assert (len(results), used) == (1, [1, 3, HEADS])


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux limits a worker's allocations")
def test_a_cache_takes_memory_for_its_tokens_but_counts_whole_in_the_limit(tmp_path: Path) -> None:
    stage = stage_of(write_decoder(tmp_path / "m"), range(LAYERS), 32)
    rows = step(stage, 0, 4).rows
    stage._context = 1 << 17  # Each cache has 12 heads of 8 MiB.
    before = resident_bytes(os.getpid())
    for session in range(2, 10):
        stage.write_rows(WriteRows(session, 0, rows))
    assert resident_bytes(os.getpid()) - before < 16 << 20
    with pytest.raises(MemoryError), limits.memory(64 << 20):
        stage.write_rows(WriteRows(10, 0, rows))


@pytest.mark.long
@pytest.mark.parametrize(("top_p", "kept"), [(1.0, 4), (0.75, 2), (0.0, 1)])
def test_tokens_are_sampled_from_the_softmax_of_the_nucleus(top_p: float, kept: int) -> None:
    chances = np.array([0.5, 0.3, 0.15, 0.05])
    sampling = Sampling(5, 0.5, top_p)
    sampled = [sample_token(0.5 * np.log(chances), sampling, position) for position in range(2_000)]
    counts = np.bincount(sampled)
    wanted = chances[:kept] / chances[:kept].sum()
    assert len(counts) == kept
    assert kept == 1 or chisquare(counts, 2_000 * wanted).pvalue > 0.001


@pytest.mark.parametrize(
    ("change", "why"),
    [
        ({"model_type": "bert"}, "of type 'bert'"),
        ({"num_hidden_layers": 4}, "lack layers.3"),
        ({"hidden_size": "wide"}, "hidden_size"),
        ({"rope_scaling": {"rope_type": "longrope"}}, "'longrope' is not supported"),
    ],
)
def test_a_model_that_cannot_be_built_says_why(change: dict, why: str, tmp_path: Path) -> None:
    with pytest.raises(MeshError, match=why):
        package_decoder(write_decoder(tmp_path / "m", **change), tmp_path)


def test_a_stage_that_loads_but_cannot_run_does_not_become_ready(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    folder = write_decoder(tmp_path / "m", rms_norm_eps=0)
    stage_of(folder, range(1, 3), 8).warm_up()
    weights = load_file(folder / "model.safetensors")
    weights["model.embed_tokens.weight"][0] = 0  # Its norm divides zero by zero.
    save_file(weights, folder / "model.safetensors")
    package_decoder(folder, tmp_path, bits=32)
    (tmp_path / "stage-0.data").rename(tmp_path / WEIGHTS_FILE)
    monkeypatch.setattr(limits, "memory", nullcontext)
    reply = _ModelHost().answer(OpenModel("chat", str(tmp_path / "stage-0.onnx"), 1 << 40, 64))
    assert (reply.code, "NaN" in reply.message) == ("bad-model", True)


def test_a_config_is_read_as_an_editor_has_saved_it(tmp_path: Path) -> None:
    folder = write_decoder(tmp_path / "m")
    clean = package_decoder(folder, tmp_path).fields
    path = folder / "config.json"
    path.write_text(json.dumps(json.loads(path.read_text()), indent=2), "utf-16", newline="\r\n")
    assert package_decoder(folder, tmp_path).fields == clean


def test_a_template_cannot_leave_its_sandbox(tmp_path: Path) -> None:
    tokenizer = (write_decoder(tmp_path / "m") / "tokenizer.json").read_text()
    text = ChatText(Vocabulary(tokenizer, "{{ messages.__class__.__mro__ }}", {}, ()))
    with pytest.raises(MeshError, match="unsafe"):
        text.encode([])


@pytest.mark.long
def test_without_the_extra_the_error_names_the_command() -> None:
    program = (
        "import sys; sys.modules['safetensors'] = None; import meshd.apps.serving.models.checkpoint"
    )
    ended = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True)
    packages = ("huggingface-hub", "jinja2", "llguidance", "safetensors", "tokenizers")
    assert install_command(*packages) in ended.stderr


@pytest.mark.parametrize("body", ["y = Relu(x)", "y = Softmax <axis = 0> (x)"])
def test_frames_that_wait_together_get_the_answers_that_they_get_alone(body: str) -> None:
    text = f'<ir_version: 8, opset_import: ["": 13]> m (float[N,2] x) => (float[N,2] y) {{{body}}}'
    model = FrameModel(load_session(onnx.parser.parse_model(text).SerializeToString()))
    frames = [pack_tensors({"": [number, -1]}) for number in range(16)]
    alone = [model.run([frame]).frames[0].data for frame in frames]
    for _ in range(2):  # The first run measures batching, and the second uses the result.
        together = model.run(frames)
        assert [reply.data for reply in together.frames] == alone
    assert together.batches is not None and not (together.batches and "Softmax" in body)
    assert [reply.code for reply in model.run([b"\xc1", frames[0]]).frames] == ["bad-input", ""]
    assert unpack_tensors(alone[3])["y"].shape == (1, 2)
