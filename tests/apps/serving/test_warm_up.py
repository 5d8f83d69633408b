"""A replica of an ONNX model runs once before it is ready, and no working model is refused."""

from pathlib import Path

import pytest
from onnx import parser

from meshd.apps.serving.model_calls import OpenModel
from meshd.apps.serving.worker.main import _ModelHost

SEVEN = "s = Constant <value = int64[1] {7}> () y = Reshape(x, s)"
"""The body of a graph that loads, but runs only on an input of seven values."""

SIXTEEN = SEVEN.replace("{7}", "{16}")
"""The same for 16 values, as if it had been exported with a batch of four samples."""

FIRST = "t = Constant <value = float[1] {5}> () i = Cast <to = 7> (x) y = Gather(t, i)"
"""The body of a graph that runs on zeros but not on ones."""


@pytest.mark.parametrize(
    ("inputs", "body", "takes_tokens", "code"),
    [
        ("float[n, 4] x", SEVEN, False, "bad-model"),
        ("float[1, 4] x", FIRST.replace("float[1] {5}", "float[0] {}"), False, "bad-model"),
        ("float[n, 4] x", SIXTEEN, False, ""),
        ("float[1, 4] x", FIRST, False, ""),
        ("float[n] x", SEVEN, False, ""),
        ("float[n, m] x", SEVEN, False, ""),
        ("float[] x", SEVEN, False, ""),
        ("float[n, 4] x, int64[1] s", "y = Reshape(x, s)", False, ""),
        ("string[n, 1] x", "y = Cast <to = 1> (x)", False, ""),
        ("int64[n, m] x", FIRST, True, ""),
        ("int64[n, m] z", f"x = Cast <to = 1> (z) {SEVEN}", True, "bad-model"),
    ],
)
def test_a_model_is_refused_only_if_no_input_could_make_it_run(
    tmp_path: Path, inputs: str, body: str, takes_tokens: bool, code: str
) -> None:
    text = f'<ir_version: 8, opset_import: ["": 13]> g ({inputs}) => (float[] y) {{{body}}}'
    path = tmp_path / "model.onnx"
    path.write_bytes(parser.parse_model(text).SerializeToString())
    host = _ModelHost()
    with host._limits:
        reply = host.answer(OpenModel("onnx", str(path), 1 << 40, takes_tokens=takes_tokens))
    assert (reply.code, "a trial" in reply.message) == (code, bool(code))
