"""Single event upsets for experiments: a bit of a real worker's result is changed now and then.

The file stays whole: of arrays a number is changed, as if it had come out of the computation so.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from random import Random

import numpy as np

from meshd.core import ShardFinished
from meshd.core.ports import ClockPort
from meshd.power.radiation import upset_probability, upset_rate_factor
from meshd.routing.router import Router
from meshd.workers.child import arrays
from meshd.workers.child.sketch import sketch_of
from protocols.errors import MeshError

NUMBERS = "biufc"


def upset_strength(router: Router, site: str, clock: ClockPort) -> float:
    """How much oftener than in a quiet low orbit upsets come where a node is now."""
    plan = router.plan
    return upset_rate_factor(plan, plan.index_of(site), clock.now()) if plan and site else 1.0


class UpsetInjector:
    """Called with each output and how its run ended (`workers.pool.ShardExecutor`)."""

    def __init__(self, per_h: float, strength: Callable[[], float], rng: Random) -> None:
        """`per_h` upsets in an hour of computing in a quiet low orbit, `strength` times as many
        where the node is now."""
        self._per_h = per_h
        self._strength = strength
        self.rng = rng

    def __call__(self, output: Path, finished: ShardFinished) -> ShardFinished:
        if self.rng.random() >= upset_probability(self._per_h * self._strength(), finished.wall_ns):
            return finished
        flip(output, self.rng)
        if finished.sketch is None:
            return finished
        return replace(finished, sketch=sketch_of(arrays.read(output)))


def flip(output: Path, rng: Random) -> None:
    """Change one bit of a file; where it holds arrays, of one of their numbers."""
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
