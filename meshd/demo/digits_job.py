"""Prepares the handwritten digits example as the demo's job, and checks the job's results."""

import io
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
import numpy.typing as npt

from meshd.base.intake.documents import (
    parse_toml,
)

Array = npt.NDArray[Any]


@dataclass(frozen=True, slots=True)
class DigitsJob:
    """The data of the demo's job: an ONNX classifier and 1,797 handwritten digits of 8 x
    8 pixels.
    """

    model: bytes
    images: Array
    labels: Array
    held_out: Array
    """Indices of the images that the model was not trained on."""
    shards: int
    estimate_s: float

    def inputs(self) -> list[bytes]:
        """Split the images evenly among the shards, and return each shard's input as an
        .npy file.
        """
        return [_npy(part) for part in np.array_split(self.images, self.shards)]

    def accuracy(self, predicted: Array) -> float:
        """Return the fraction of held-out images that are correct in the labels for all images."""
        return float((predicted[self.held_out] == self.labels[self.held_out]).mean())

    def local(self) -> Array:
        """Classify all images in this process, as a reference for the distributed job's results."""
        # Importing onnxruntime takes 0.3 s and 40 MB, so only this method does it.
        from meshd.host.workers.child.onnx_runtime import onnxruntime

        session = onnxruntime.InferenceSession(self.model, providers=["CPUExecutionProvider"])
        (labels,) = session.run(["label"], {session.get_inputs()[0].name: self.images})
        return np.asarray(labels)


def load_digits(folder: Path) -> DigitsJob:
    """Load the digits example from a directory that contains `digits.job.toml` and its data."""
    job = parse_toml((folder / "digits.job.toml").read_text(encoding="utf-8")).data
    return DigitsJob(
        model=(folder / job["model"]).read_bytes(),
        images=np.load(folder / job["input"], allow_pickle=False),
        labels=np.load(folder / "labels.npy", allow_pickle=False),
        held_out=np.load(folder / "held_out.npy", allow_pickle=False),
        shards=job["shards"],
        estimate_s=job["estimate_s"],
    )


def labels_of(output: bytes) -> Array:
    """Return the predicted labels from one shard's output, which is an .npz file."""
    with np.load(io.BytesIO(output), allow_pickle=False) as arrays:
        return np.asarray(arrays["label"])


def _npy(array: Array) -> bytes:
    file = io.BytesIO()
    np.save(file, array, allow_pickle=False)
    return file.getvalue()
