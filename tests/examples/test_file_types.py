"""Tests that the file type example gives the same labels as the `magika` package itself."""

import sys
from pathlib import Path

import numpy as np
import onnxruntime
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from magika import Magika

import meshd
from meshd.examples import DIGITS, file_types
from protocols.errors import MeshError

THEIRS = Magika()
"""The classifier of the `magika` package, which serves as the reference."""

OURS = file_types.load_file_types()
"""The example's own preprocessing and labelling for the same model."""

SESSION = onnxruntime.InferenceSession(OURS.model, providers=["CPUExecutionProvider"])
"""The ONNX Runtime session that runs the model on the example's inputs."""


def ours(paths: list[Path]) -> list[str]:
    """Return the label of each file according to the example."""
    samples = [OURS.sample(path) for path in paths]
    read = [sample for sample in samples if not isinstance(sample, str)]
    scores = np.empty((0, len(OURS.names)), dtype=np.float32)
    for sample in read:  # One batch would take 400 MB, which the session never frees.
        scores = np.vstack([scores, *SESSION.run(["target_label"], {"bytes": sample[None]})])
    return [label for label, _ in file_types.labels_of(OURS, samples, scores)]


def theirs(paths: list[Path]) -> list[str]:
    """Return the label of each file according to the `magika` package."""
    return [str(THEIRS.identify_path(path).output.label) for path in paths]


@pytest.mark.long
@pytest.mark.extended
def test_labels_of_this_repository_are_magikas() -> None:
    root = Path(meshd.__file__).parent.parent
    paths = [*file_types.files_below(root / "protocols"), *file_types.files_below(DIGITS)]
    paths += [
        *file_types.files_below(root / "meshd" / "cli"),
        root / "Makefile",
        root / "README.md",
    ]
    assert ours(paths) == theirs(paths)
    assert len(set(ours(paths))) >= 5


TEXTS = st.sampled_from([b"<html><body>", b"import os\n", b'{"a": [1,2]}\n', b"a,b,c\n1,2,3\n"])
"""Strategy for fragments of recognisable text formats: HTML, Python, JSON and CSV."""

PIECES = st.lists(st.binary(max_size=40) | TEXTS | st.just(b" \n\t" * 900), max_size=6)
"""Strategy for a file's content as a list of random bytes, text fragments and whitespace."""


@pytest.mark.long
@pytest.mark.extended
@settings(max_examples=60, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(st.lists(PIECES, min_size=1, max_size=4), st.sampled_from([1, 7, 300]))
def test_labels_of_any_bytes_are_magikas(tmp_path: Path, files: list[list[bytes]], n: int) -> None:
    paths = []
    for number, pieces in enumerate(files):
        paths.append(tmp_path / str(number))
        paths[-1].write_bytes(b"".join(pieces) * n)
    assert ours(paths) == theirs(paths)


def test_without_the_package_it_is_said_how_to_get_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "path", [])
    monkeypatch.delitem(sys.modules, "magika", raising=False)
    with pytest.raises(MeshError, match=r"pip install (--python .+ )?magika$") as missing:
        file_types.load_file_types()
    assert missing.value.code == "magika-missing"
