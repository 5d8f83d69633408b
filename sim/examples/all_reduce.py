"""A ring all-reduce on eight satellites of Suncatcher, with a straggler and a lost satellite.

Run it with `python -m sim.examples.all_reduce`. The links carry the size of real gradients, while
short vectors stand for their values.
"""

from typing import TypeAlias

import numpy as np
from numpy.typing import NDArray

from meshd.host.adapters.terminal import print_line
from sim.simulation import Simulation

Gradients: TypeAlias = dict[str, NDArray[np.float64]]
"""The vector of each satellite, in the order of the ring."""

RING = [f"suncatcher-1-{place}-1-1" for place in range(1, 9)]
"""The innermost ring of the formation."""

SCENARIO = {
    "constellation": "suncatcher",
    "subset": {"satellites": RING},
    "link": {"isl_rate_bps": 100e9},
    "mode": "flows",
    "duration": "20s",
}
"""The eight satellites, with lasers of 100 Gb/s."""

GRADIENT_BYTES = 2_000_000_000
"""Size of the gradients of a billion parameters of 16 bits."""

TIMEOUT_S = 1.0
"""Time after which a step is given up."""

FAULTS: dict[str, list[dict[str, object]]] = {
    "healthy": [],
    "straggler": [{"do": "disturb", "nodes": RING[3], "rate": 0.25, "at": "4s"}],
    "lost satellite": [{"do": "kill", "nodes": RING[3], "at": "5.11s"}],
}
"""The timeline of each case. The all-reduce begins at 5 s."""


def all_reduce(mesh: Simulation, gradients: Gradients) -> Gradients:
    """Return the sum as each satellite has it, and start again without any that is lost.

    Raises:
        TimeoutError: If a step times out, and no single satellite is to blame.
    """
    ring = list(gradients)
    count = len(ring)
    pairs = list(zip(ring, ring[1:] + ring[:1], strict=True))
    chunks = {name: np.array_split(gradients[name], count) for name in ring}
    for step in range(2 * (count - 1)):
        if late := exchange(mesh, pairs, GRADIENT_BYTES // count):
            lost = {sender for sender, _ in late} & {receiver for _, receiver in late}
            if len(lost) != 1:
                raise TimeoutError(f"these transfers took over {TIMEOUT_S} s: {late}")
            return all_reduce(mesh, {name: gradients[name] for name in ring if name not in lost})
        for rank, (sender, receiver) in enumerate(pairs):
            index = (rank - step) % count
            # The first half of the steps adds (reduce-scatter), and the second copies (all-gather).
            own = chunks[receiver][index] if step < count - 1 else 0.0
            chunks[receiver][index] = own + chunks[sender][index]
    return {name: np.concatenate(chunks[name]) for name in ring}


def exchange(mesh: Simulation, pairs: list[tuple[str, str]], size: int) -> list[tuple[str, str]]:
    """Send `size` bytes between all pairs at once, and return the pairs that time out."""
    deadline_s = mesh.now_s + TIMEOUT_S
    sent = {pair: mesh.transfer(*pair, size, lifetime=TIMEOUT_S) for pair in pairs}
    return [pair for pair in pairs if not mesh.next_arrival(deadline_s - mesh.now_s, of=sent[pair])]


def run(case: str) -> tuple[float, Gradients]:
    """Return the seconds that the all-reduce takes in one of the `FAULTS`, and its sums."""
    gradients = {name: rank * np.arange(56.0) for rank, name in enumerate(RING, start=1)}
    with Simulation(SCENARIO | {"timeline": FAULTS[case]}) as mesh:
        mesh.run_until(5)
        sums = all_reduce(mesh, gradients)
        return mesh.now_s - 5, sums


if __name__ == "__main__":
    for name in FAULTS:
        seconds, results = run(name)
        print_line(f"{name}: {seconds:.3f} s, {len(results)} satellites have the sum")
