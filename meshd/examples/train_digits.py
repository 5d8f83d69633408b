"""Generates the files of the digits example: `python -m meshd.examples.train_digits [folder]`.

The script trains a small multilayer perceptron on the digits data set that comes with scikit-learn:
1,797 images of 8 x 8 pixels with values from 0 to 16 (E. Alpaydin and C. Kaynak, UCI, 1998). It
uses 80% for training and holds out 20% to measure accuracy, stratified by label with seed 0. It
needs scikit-learn and onnx, which meshd itself does not.

It writes digits.onnx, images.npy, labels.npy, held_out.npy (indices in ascending order) and
digits.job.toml. The model's input is `images` (uint8 [N, 64]), and its outputs are `label` (int64
[N]) and `probability` (float32 [N, 10]).
"""

import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from meshd.examples import DIGITS
from meshd.host.adapters.terminal import print_line

SEED = 0
"""Random seed for the train/test split and for training, so that the files are reproducible."""

HELD_OUT = 0.2
"""Fraction of the images that is excluded from training and used to measure accuracy."""

HIDDEN = 64
"""Number of units in the perceptron's single hidden layer."""

PIXEL_MAX = 16.0
"""The highest pixel value in the data set, by which inputs are scaled to the range 0 to 1."""

OPSET = 17
"""The ONNX operator set version of the exported model."""

IR_VERSION = 8
"""The ONNX file format (IR) version of the exported model."""

JOB = """\
# Read 1,797 handwritten digits on whichever satellites finish first.
name = "digits"
kind = "onnx"
model = "digits.onnx"
input = "images.npy"     # split along its first axis
shards = 24
deadline_s = 120
estimate_s = 0.05

[limits]
wall_s = 10
memory_mb = 512
output_mb = 4
"""
"""The content of the example's job file, `digits.job.toml`."""


@dataclass(frozen=True, slots=True)
class DigitsDataset:
    """The digits data: images (uint8 [N, 64]), labels (int64 [N]) and the held-out indices."""

    images: NDArray[np.uint8]
    labels: NDArray[np.int64]
    held_out: NDArray[np.int64]

    def training(self) -> NDArray[np.int64]:
        """Return the indices of the training images, which are all that are not held out."""
        return np.setdiff1d(np.arange(len(self.labels)), self.held_out)


def main(folder: Path) -> None:
    """Train the model, write all files of the example into `folder`, and print the accuracy."""
    folder.mkdir(parents=True, exist_ok=True)
    digits = load()
    model, accuracy = train(digits)
    (folder / "digits.onnx").write_bytes(model)
    np.save(folder / "images.npy", digits.images)
    np.save(folder / "labels.npy", digits.labels)
    np.save(folder / "held_out.npy", digits.held_out)
    (folder / "digits.job.toml").write_text(JOB)
    print_line(f"{folder}: accuracy {accuracy:.4f} on {len(digits.held_out)} held-out images")


def load() -> DigitsDataset:
    """Load scikit-learn's digits data set, and choose the images to hold out."""
    from sklearn.datasets import load_digits
    from sklearn.model_selection import train_test_split

    dataset = load_digits()
    labels = dataset.target.astype(np.int64)
    _, held_out = train_test_split(
        np.arange(len(labels)), test_size=HELD_OUT, stratify=labels, random_state=SEED
    )
    return DigitsDataset(dataset.data.astype(np.uint8), labels, np.sort(held_out).astype(np.int64))


def train(digits: DigitsDataset) -> tuple[bytes, float]:
    """Train the classifier, and return it in ONNX format with its accuracy on the
    held-out images.
    """
    from sklearn.neural_network import MLPClassifier

    scaled = digits.images / PIXEL_MAX
    training = digits.training()
    perceptron = MLPClassifier((HIDDEN,), alpha=1e-3, max_iter=400, random_state=SEED)
    perceptron.fit(scaled[training], digits.labels[training])
    accuracy = perceptron.score(scaled[digits.held_out], digits.labels[digits.held_out])
    return to_onnx(perceptron.coefs_, perceptron.intercepts_), float(accuracy)


def to_onnx(weights: list[Any], biases: list[Any]) -> bytes:
    """Build and serialise the ONNX graph of a two-layer perceptron from each layer's parameters.

    The graph scales the pixels and applies Gemm, Relu and Gemm. Softmax then gives the
    probabilities, and ArgMax the label.
    """
    from onnx import TensorProto, checker, helper, numpy_helper

    constants = {"scale": np.float32(1 / PIXEL_MAX)}
    for layer, (weight, bias) in enumerate(zip(weights, biases, strict=True), 1):
        constants[f"w{layer}"] = weight.astype(np.float32)
        constants[f"b{layer}"] = bias.astype(np.float32)
    nodes = [
        helper.make_node("Cast", ["images"], ["pixels"], to=TensorProto.FLOAT),
        helper.make_node("Mul", ["pixels", "scale"], ["scaled"]),
        helper.make_node("Gemm", ["scaled", "w1", "b1"], ["sum1"]),
        helper.make_node("Relu", ["sum1"], ["hidden"]),
        helper.make_node("Gemm", ["hidden", "w2", "b2"], ["sum2"]),
        helper.make_node("Softmax", ["sum2"], ["probability"], axis=1),
        helper.make_node("ArgMax", ["sum2"], ["label"], axis=1, keepdims=0),
    ]
    graph = helper.make_graph(
        nodes,
        "digits",
        [helper.make_tensor_value_info("images", TensorProto.UINT8, ["N", 64])],
        [
            helper.make_tensor_value_info("label", TensorProto.INT64, ["N"]),
            helper.make_tensor_value_info("probability", TensorProto.FLOAT, ["N", 10]),
        ],
        [numpy_helper.from_array(np.asarray(value), name) for name, value in constants.items()],
    )
    model = helper.make_model(
        graph,
        producer_name="meshd.examples.train_digits",
        opset_imports=[helper.make_opsetid("", OPSET)],
        ir_version=IR_VERSION,
    )
    checker.check_model(model, full_check=True)
    return bytes(model.SerializeToString(deterministic=True))


if __name__ == "__main__":
    main(Path(sys.argv[1]) if len(sys.argv) > 1 else DIGITS)
