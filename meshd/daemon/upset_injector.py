"""Injection of single event upsets (radiation bit flips) into real shard outputs, for experiments.

An output that holds arrays stays a valid file: the bit is flipped inside one of its numbers, as if
the computation itself had gone wrong.
"""

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from random import Random

import numpy as np

from meshd.cluster.cluster import Cluster
from meshd.core import ShardFinished
from meshd.core.ports import ClockPort
from meshd.host.workers.child import arrays
from meshd.host.workers.child.sketch import sketch_of
from meshd.scheduler.power.radiation import upset_probability, upset_rate_factor
from protocols.errors import MeshError

NUMBERS = "biufc"
"""The NumPy dtype kinds in which a bit may be flipped: boolean, integer, float and complex."""


def upset_strength(cluster: Cluster, site: str, clock: ClockPort) -> float:
    """Return the upset rate at a site's current position, relative to a quiet low Earth orbit."""
    return upset_rate_factor(cluster.geometry, cluster.geometry.site_of(site), clock.now())


class UpsetInjector:
    """A hook that `ShardWorkers` calls on each shard output, and that sometimes flips a
    bit in it.
    """

    def __init__(self, per_h: float, strength: Callable[[], float], rng: Random) -> None:
        """Set the rate of upsets.

        Args:
            per_h: Mean number of upsets per hour of computing in a quiet low Earth orbit.
            strength: Returns the factor by which that rate is multiplied at the node's position.
            rng: Decides which runs are hit and which bit is flipped.
        """
        self._per_h = per_h
        self._strength = strength
        self.rng = rng

    def __call__(self, output: Path, finished: ShardFinished) -> ShardFinished:
        """Flip a bit of `output` with a probability that grows with the shard's run time.

        Returns:
            The `finished` event, with its sketch recomputed if the output was changed.
        """
        if self.rng.random() >= upset_probability(self._per_h * self._strength(), finished.wall_ns):
            return finished
        flip(output, self.rng)
        if finished.sketch is None:
            return finished
        return replace(finished, sketch=sketch_of(arrays.read(output)))


def flip(output: Path, rng: Random) -> None:
    """Flip one random bit of a file. In a file of arrays, flip a bit of one numeric element."""
    try:
        content = arrays.read(output)
    except MeshError:
        _flip_byte(output, rng)
        return
    numbers = [
        name for name, array in content.items() if array.dtype.kind in NUMBERS and array.size
    ]
    if numbers:
        name = rng.choice(numbers)
        raw = bytearray(content[name].tobytes())
        raw[rng.randrange(len(raw))] ^= 1 << rng.randrange(8)
        shape = content[name].shape
        dtype = content[name].dtype
        content[name] = np.frombuffer(bytes(raw), dtype).reshape(shape)
        arrays.write(output, content)


def _flip_byte(output: Path, rng: Random) -> None:
    size = output.stat().st_size
    if size:
        with output.open("r+b") as file:
            place = rng.randrange(size)
            file.seek(place)
            byte = file.read(1)[0]
            file.seek(place)
            file.write(bytes([byte ^ 1 << rng.randrange(8)]))
