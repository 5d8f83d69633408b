"""The digits example as a job of the demo: its inputs, and the check of its results."""

from __future__ import annotations

import io
import tomllib
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
import numpy.typing as npt

Array = npt.NDArray[Any]


@dataclass(frozen=True, slots=True)
class DigitsJob:
    """A classifier and 1,797 images of handwritten digits, 8 by 8 pixels each."""

    model: bytes
    images: Array
    labels: Array
    held_out: Array
    """Indices of the images that the model was not trained on."""
    shards: int
    estimate_s: float

    def inputs(self) -> list[bytes]:
        """The images as an .npy file for each shard."""
        return [_npy(part) for part in np.array_split(self.images, self.shards)]

    def accuracy(self, predicted: Array) -> float:
        """The share of held-out images whose label is predicted correctly."""
        return float((predicted[self.held_out] == self.labels[self.held_out]).mean())

    def local(self) -> Array:
        """The labels that the model gives in this process, for all images at once."""
        # Importing onnxruntime takes 0.3 s and 40 MB, so only this method does it.
        from meshd.workers.child.onnx_runtime import onnxruntime

        session = onnxruntime.InferenceSession(self.model, providers=["CPUExecutionProvider"])
        (labels,) = session.run(["label"], {session.get_inputs()[0].name: self.images})
        return np.asarray(labels)


def load_digits(folder: Path) -> DigitsJob:
    """Read the example that comes with meshd."""
    job = tomllib.loads((folder / "digits.job.toml").read_text(encoding="utf-8"))
    return DigitsJob(
        model=(folder / job["model"]).read_bytes(),
        images=np.load(folder / job["input"], allow_pickle=False),
        labels=np.load(folder / "labels.npy", allow_pickle=False),
        held_out=np.load(folder / "held_out.npy", allow_pickle=False),
        shards=job["shards"],
        estimate_s=job["estimate_s"],
    )


def labels_of(output: bytes) -> Array:
    """The labels in one shard's output (.npz)."""
    with np.load(io.BytesIO(output), allow_pickle=False) as arrays:
        return np.asarray(arrays["label"])


def _npy(array: Array) -> bytes:
    file = io.BytesIO()
    np.save(file, array, allow_pickle=False)
    return file.getvalue()
