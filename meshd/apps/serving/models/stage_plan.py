"""Divide a language model's layers into pipeline stages of similar size in bytes."""

import math
from itertools import accumulate, pairwise
from typing import NamedTuple

from meshd.apps.serving.models.architecture import DecoderConfig, Shapes
from protocols.bounds import BLOB_BYTES_MAX
from protocols.errors import InputError
from protocols.faults import keyed
from protocols.serve import MODEL_STAGES_MAX

BLOCK = 32
"""Number of consecutive weights that share one scale factor in block-wise quantisation."""

STAGE_BYTES = BLOB_BYTES_MAX // 2
"""Target size of a stage's weights, which decides the default number of stages."""


class StagePlan(NamedTuple):
    """The layers of one stage, and the size of its weights."""

    layers: range
    size_bytes: int


def matrix_bits(inputs: int, bits: int) -> int:
    """Return the precision of a matrix. Rows that are not whole blocks are not quantised."""
    return 32 if inputs % BLOCK else bits


def table_bits(bits: int) -> int:
    """Return the precision of the embedding and the output head, where 4 bits ruin the text."""
    return max(bits, 8)


def plan_stages(config: DecoderConfig, bits: int, stages: int | None) -> list[StagePlan]:
    """Return the stages of a model, balanced so that the largest is as small as possible.

    The first stage also has the embedding and the last the output head, so they get fewer layers.

    Args:
        config: The model's configuration.
        bits: Precision of the weights.
        stages: The number of stages. The default is the fewest that keep each within
            `STAGE_BYTES`, or, if no number does, the fewest that come closest.

    Raises:
        InputError: "bad-model" if there cannot be that many stages, or "file-too-large" if a stage
            does not fit in a blob.
    """
    most = min(config.num_hidden_layers, MODEL_STAGES_MAX)
    if stages and stages > most:
        raise InputError("bad-model", f"this model can be cut into {most} stages at most")
    plans = {count: _balanced(config, bits, count) for count in range(1, most + 1)}
    largest = {count: max(stage.size_bytes for stage in plan) for count, plan in plans.items()}
    target = max(STAGE_BYTES, largest[most])
    stages = stages or min(count for count in plans if largest[count] <= target)
    if largest[stages] > BLOB_BYTES_MAX:
        fitting = [count for count in plans if largest[count] <= BLOB_BYTES_MAX]
        hint = "serve a smaller model"
        hint = keyed(t"lower <--bits>, or {hint}") if bits > 4 else hint
        hint = keyed(t"raise <--split> to {fitting[0]} or more") if fitting else hint
        message = f"the largest of {stages} stages has {largest[stages]:,} bytes at {bits} bits"
        raise InputError(
            "file-too-large", keyed(t"{message}; the limit is {BLOB_BYTES_MAX:,}: {hint}")
        )
    return plans[stages]


def _balanced(config: DecoderConfig, bits: int, count: int) -> list[StagePlan]:
    """Give each stage one layer, and each further layer to the stage that is smallest so far."""
    layer_bytes = _stored_bytes(config.layer_shapes(0), bits)
    layers = [1] * count
    sizes = [layer_bytes] * count
    sizes[0] += _stored_bytes(config.embedding_shapes(), table_bits(bits))
    sizes[-1] += _stored_bytes(config.head_shapes(), table_bits(bits))
    for _ in range(config.num_hidden_layers - count):
        smallest = sizes.index(min(sizes))
        layers[smallest] += 1
        sizes[smallest] += layer_bytes
    spans = (range(*ends) for ends in pairwise(accumulate(layers, initial=0)))
    return [StagePlan(*stage) for stage in zip(spans, sizes, strict=True)]


def _stored_bytes(shapes: Shapes, bits: int) -> int:
    """Return the size of the matrices among `shapes`, with a float32 scale for each block."""
    total = 0
    for shape in shapes.values():
        if len(shape) == 2:
            stored = matrix_bits(shape[1], bits)
            total += math.prod(shape) * (stored if stored == 32 else stored + 32 // BLOCK) // 8
    return total
