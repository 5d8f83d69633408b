"""Runs an ONNX model whole and in stages, and compares the outputs."""

from collections.abc import Callable
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import numpy as np
import onnxruntime

from meshd.host.jobfiles.onnx_split import split_model
from meshd.host.workers.child import arrays
from meshd.host.workers.child.onnx import OnnxRunner

Feed = dict[str, Any]


def run(model: bytes, feed: Feed) -> Feed:
    options = onnxruntime.SessionOptions()
    options.log_severity_level = 4
    session = onnxruntime.InferenceSession(model, options, providers=["CPUExecutionProvider"])
    known = {input_.name for input_ in session.get_inputs()}
    names = [output.name for output in session.get_outputs()]
    values = session.run(None, {name: feed[name] for name in known})
    return dict(zip(names, values, strict=True))


def on_file(read: Callable[..., Any], model: bytes, *arguments: Any) -> Any:
    with TemporaryDirectory() as folder:
        (Path(folder) / "model").write_bytes(model)
        return read(Path(folder) / "model", *arguments)


def staged(model: bytes, count: int, feed: Feed) -> Feed:
    """Split a model, run its stages in order as workers would, and return the final outputs."""
    stages = on_file(split_model, model, count)
    assert len(stages) == count
    with TemporaryDirectory() as name:
        folder = Path(name)
        arrays.write(folder / "input", feed)
        for index, stage in enumerate(stages):
            (folder / "model").write_bytes(bytes(stage.packed.model))
            sources = [folder / "input"] if stage.reads_input else []
            sources += [folder / str(source) for source in stage.takes]
            output = OnnxRunner().run(index, lambda: folder / "model", sources)
            output.write(folder / str(index), 1 << 30)
        return output.arrays


def assert_same(model: bytes, count: int, feed: Feed) -> None:
    whole = run(model, feed)
    parts = staged(model, count, feed)
    assert list(parts) == list(whole)
    for name, value in whole.items():
        np.testing.assert_allclose(parts[name], value, rtol=1e-5, atol=1e-6, err_msg=name)
