"""A perceptron for handwritten digits in plain NumPy, which the DiLoCo example trains.

It has 64 inputs, 64 hidden units and 10 outputs. All its weights are kept in one flat array.
"""

import math
from pathlib import Path
from typing import TypeAlias

import numpy as np
from numpy.typing import NDArray

Weights: TypeAlias = NDArray[np.float32]
Images: TypeAlias = NDArray[np.float32]
Labels: TypeAlias = NDArray[np.int64]

SHAPES = ((64, 64), (64,), (64, 10), (10,))
"""The shapes of the first layer's matrix and bias, and then of the second layer's."""

BATCH = 16
"""Number of images in one step of training."""

RATE = 0.003
"""Adam's learning rate."""

BETAS = (0.9, 0.999)
"""Adam's decay rates for the mean and the mean square of the gradient."""


def load_split(folder: Path, *, held_out: bool) -> tuple[Images, Labels]:
    """Return the held-out or the training images of the digits example, scaled to at most 1."""
    images = np.load(folder / "images.npy")
    labels = np.load(folder / "labels.npy")
    is_chosen = np.isin(np.arange(len(labels)), np.load(folder / "held_out.npy")) == held_out
    return (images[is_chosen] / images.max()).astype(np.float32), labels[is_chosen]


def initial_weights(random: np.random.Generator) -> Weights:
    """Return random matrices (He initialisation) and zero biases."""
    layers = [
        random.normal(0, math.sqrt(2 / shape[0]), shape) if len(shape) == 2 else np.zeros(shape)
        for shape in SHAPES
    ]
    return np.concatenate([layer.ravel() for layer in layers]).astype(np.float32)


def evaluate(weights: Weights, images: Images, labels: Labels) -> tuple[float, float]:
    """Return the mean cross-entropy and the fraction of the images that are read correctly."""
    _, log_probabilities = _forward(weights, images)
    loss = -log_probabilities[np.arange(len(labels)), labels].mean()
    return float(loss), float((log_probabilities.argmax(axis=1) == labels).mean())


def gradient(weights: Weights, images: Images, labels: Labels) -> Weights:
    """Return the gradient of the mean cross-entropy, by backpropagation."""
    hidden, log_probabilities = _forward(weights, images)
    output_error = np.exp(log_probabilities)
    output_error[np.arange(len(labels)), labels] -= 1
    output_error /= len(labels)
    hidden_error = (output_error @ _layers(weights)[2].T) * (hidden > 0)
    layers = (
        images.T @ hidden_error,
        hidden_error.sum(axis=0),
        hidden.T @ output_error,
        output_error.sum(axis=0),
    )
    return np.concatenate([layer.ravel() for layer in layers])


def adam_steps(
    weights: Weights, images: Images, labels: Labels, steps: int, random: np.random.Generator
) -> Weights:
    """Return the weights after a number of Adam steps on random batches."""
    weights = weights.copy()
    mean = np.zeros_like(weights)
    square = np.zeros_like(weights)
    for step in range(1, steps + 1):
        batch = random.integers(len(labels), size=BATCH)
        slope = gradient(weights, images[batch], labels[batch])
        mean += (1 - BETAS[0]) * (slope - mean)
        square += (1 - BETAS[1]) * (slope**2 - square)
        spread = np.sqrt(square / (1 - BETAS[1] ** step)) + 1e-8
        weights -= RATE * mean / (1 - BETAS[0] ** step) / spread
    return weights


def _forward(weights: Weights, images: Images) -> tuple[Images, Images]:
    """Return the hidden layer's activations, and the logarithm of each digit's probability."""
    first, first_bias, second, second_bias = _layers(weights)
    hidden = np.maximum(images @ first + first_bias, 0)
    logits = hidden @ second + second_bias
    logits -= logits.max(axis=1, keepdims=True)
    return hidden, logits - np.log(np.exp(logits).sum(axis=1, keepdims=True))


def _layers(weights: Weights) -> list[Weights]:
    ends = np.cumsum([math.prod(shape) for shape in SHAPES])
    parts = np.split(weights, ends[:-1])
    return [part.reshape(shape) for part, shape in zip(parts, SHAPES, strict=True)]
