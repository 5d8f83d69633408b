"""The rounds of DiLoCo in one process, against which training on the mesh is checked."""

import numpy as np

from meshd.examples.diloco import TrainingState, load_part, local_change


def in_one_process(workers, taking_part):
    """Return the weights after a round for each list of indexes, with PyTorch's Nesterov rule."""
    weights = TrainingState.initial().weights
    velocity = np.zeros_like(weights)
    for index in range(workers):
        load_part(workers, index)
    for round_, indexes in enumerate(taking_part):
        change = np.mean([local_change(weights, index, round_) for index in indexes], axis=0)
        velocity = 0.9 * velocity + change
        weights = weights - 0.7 * (change + 0.9 * velocity)
    return weights
