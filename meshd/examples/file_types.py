"""The file type example, which classifies each file in a directory with Magika's model.

The model (a 3 MB ONNX file) and its labels come from the `magika` package (Google, Apache-2.0),
which meshd does not otherwise need. Feature extraction and the conversion of scores to a label
follow the package's description of its version 3 models. The tests compare the resulting labels
with the package's own.
"""

import importlib.util
import json
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from meshd.base.distribution import install_command
from protocols.errors import InputError, MeshError

FILES_MAX = 20_000
"""Maximum number of files that the file type example classifies in one run."""

_CONFIDENT = 0.5
"""Minimum score for trusting a predicted file type that has no threshold of its own."""


@dataclass(frozen=True, slots=True)
class FileTypes:
    """Magika's file type model, with the preprocessing of files and the interpretation of scores.

    The model classifies a file from the bytes at its beginning and its end.
    """

    model: Path
    config: dict[str, Any]
    is_text: dict[str, bool]
    """Whether each file type is a text format, by label."""

    @property
    def names(self) -> list[str]:
        """The labels of the file types, in the order of the model's output scores."""
        return list(self.config["target_labels_space"])

    def sample(self, path: Path) -> NDArray[np.int32] | str:
        """Return the model's input for a file, or its label if the file is too short to classify.

        The input is the file's first and last bytes, stripped of outer whitespace and padded.
        """
        begin_max = self.config["beg_size"]
        end_max = self.config["end_size"]
        padding = self.config["padding_token"]
        block = self.config["block_size"]
        least = self.config["min_file_size_for_dl"]
        size = path.stat().st_size
        if size == 0:
            return "empty"
        with path.open("rb") as file:
            head = file.read(block)
            file.seek(max(0, size - block))
            tail = file.read(block)
        begin = head.lstrip()[:begin_max]
        end = tail.rstrip()[-end_max:]
        if size < least or len(begin) < least:
            return _few_bytes(head)
        sample = np.full(begin_max + end_max, padding, dtype=np.int32)
        sample[: len(begin)] = np.frombuffer(begin, dtype=np.uint8)
        sample[len(sample) - len(end) :] = np.frombuffer(end, dtype=np.uint8)
        return sample

    def label(self, scores: NDArray[np.float32]) -> tuple[str, float]:
        """Return the label for one file's scores, and the model's confidence in its top prediction.

        If the confidence is below the threshold for that type, the label is "txt" or "unknown".
        """
        best = int(np.argmax(scores))
        name = self.names[best]
        score = float(scores[best])
        shown = self.config["overwrite_map"].get(name, name)
        if score >= self.config["thresholds"].get(name, _CONFIDENT):
            return shown, score
        return ("txt" if self.is_text[shown] else "unknown"), score


def load_file_types() -> FileTypes:
    """Locate the model in the installed `magika` package, and load its configuration.

    Raises:
        MeshError: "magika-missing" if the package or its version 3 model is not installed.
    """
    package = importlib.util.find_spec("magika")  # Only its data files are needed, so skip import.
    folder = Path(package.origin).parent if package and package.origin else None
    models = sorted(folder.glob("models/standard_v3_*/model.onnx")) if folder else []
    if folder is None or not models:
        message = f"the model comes with the magika package: {install_command('magika')}"
        raise MeshError("magika-missing", message)
    kinds = json.loads((folder / "config" / "content_types_kb.min.json").read_text())
    return FileTypes(
        model=models[-1],
        config=json.loads((models[-1].parent / "config.min.json").read_text()),
        is_text={name: kind["is_text"] for name, kind in kinds.items()},
    )


def files_below(folder: Path) -> list[Path]:
    """Return all regular files in a directory tree, sorted by path and without symbolic links.

    Raises:
        InputError: "missing-file" if `folder` is not a directory, or "bad-input" if it has no files
            or more than `FILES_MAX`.
    """
    if not folder.is_dir():
        raise InputError("missing-file", f"{folder} is not a folder")
    files = sorted(p for p in folder.rglob("*") if p.is_file() and not p.is_symlink())
    if not 1 <= len(files) <= FILES_MAX:
        message = f"{folder} has {len(files)} files, but must have between 1 and {FILES_MAX}"
        raise InputError("bad-input", message)
    return files


def labels_of(
    types: FileTypes, samples: Sequence[NDArray[np.int32] | str], scores: NDArray[np.float32]
) -> list[tuple[str, float]]:
    """Return the label and confidence of each file, in the order of `samples`.

    Args:
        types: The model's configuration.
        samples: The result of `FileTypes.sample` for each file. A string is already the label, and
            gets a confidence of 1.
        scores: The model's output, with one row for each sample that is an array.
    """
    rows = iter(scores)
    return [(s, 1.0) if isinstance(s, str) else types.label(next(rows)) for s in samples]


def _few_bytes(data: bytes) -> str:
    """Return the label of a file too short for the model: "txt" if it is UTF-8, else "unknown"."""
    try:
        data.decode("utf-8")
    except UnicodeDecodeError:
        return "unknown"
    return "txt"
