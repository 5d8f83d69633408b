"""Federated averaging (FedAvg, McMahan et al. 2017) of a real model, with and without lasers.

Run it with `python -m sim.examples.federated_digits`. Each satellite trains a perceptron on its own
handwritten digits, and a ground station averages the weights, which travel in letters.
"""

from typing import NamedTuple

import numpy as np
import trio
from matplotlib.figure import Figure

from meshd.client import AsyncMesh
from meshd.examples import DIGITS
from meshd.examples.perceptron import Weights, adam_steps, evaluate, initial_weights, load_split
from meshd.host.adapters.terminal import print_line
from sim.simulation import Simulation

STATION = "Svalbard"
"""The ground station that averages the weights."""

SATELLITES = [f"s-1-{number}" for number in range(1, 11)]
"""The satellites, which share one polar orbit. Lasers can join them into a ring."""

SCENARIO = {
    "constellation": f"D:780:98.5:{len(SATELLITES)}/1/0",
    "stations": [f"{STATION}=78.23,15.41"],
    "duration": "24h",
    "sample_every": "1h",
}
"""The mission, without its link policy."""

STEPS = 30
"""Number of Adam steps that a satellite takes in each round."""

TRAINING_S = 600
"""Mission time of those steps. A program's computation takes no simulated time by itself."""

LIFETIME_S = 86_400
"""Time for which a letter may wait for a pass. The default of an hour is less than one orbit."""


class TrainingRound(NamedTuple):
    """The mission time at which a round has ended, and the averaged weights."""

    hours: float
    weights: Weights


async def satellite(client: AsyncMesh) -> None:
    """Train each model that arrives on this satellite's share of the digits, and send it back."""
    rank = SATELLITES.index((await client.status())["name"])
    images, labels = load_split(DIGITS, held_out=False)
    share = slice(rank, None, len(SATELLITES))
    random = np.random.default_rng(rank)
    async for letter in client.receive():
        weights = np.frombuffer(letter.body, np.float32)
        trained = adam_steps(weights, images[share], labels[share], STEPS, random)
        await trio.sleep(TRAINING_S)
        await client.send(STATION, trained.tobytes(), lifetime_s=LIFETIME_S, wait=False)


def train(rounds: int, *, lasers: bool) -> list[TrainingRound]:
    """Run the mission as its ground station, and return the initial model and each round's."""
    weights = initial_weights(np.random.default_rng(0))
    history = [TrainingRound(0, weights)]
    link = {"isl": "plus-grid" if lasers else "none", "min_elevation_deg": 5}
    with Simulation({**SCENARIO, "link": link}) as mesh:
        mesh.spawn(SATELLITES, satellite)
        station = mesh.client(STATION)
        for _ in range(rounds):
            for name in SATELLITES:
                station.send(name, weights.tobytes(), lifetime_s=LIFETIME_S, wait=False)
            updates: dict[str, Weights] = {}
            while len(updates) < len(SATELLITES):
                letter = station.receive_one()
                updates[letter.name] = np.frombuffer(letter.body, np.float32)
            # A fixed order keeps the rounding independent of the order of arrival.
            weights = np.mean([updates[name] for name in SATELLITES], axis=0)
            history.append(TrainingRound(mesh.now_s / 3600, weights))
    return history


def main() -> None:
    """Train for four rounds with and without lasers, and plot the accuracy against mission time."""
    held_out = load_split(DIGITS, held_out=True)
    figure = Figure(figsize=(7, 3.5), layout="constrained")
    axes = figure.subplots()
    for label, lasers in (("with lasers", True), ("without lasers", False)):
        history = train(rounds=4, lasers=lasers)
        hours = [each.hours for each in history]
        percent = [100 * evaluate(each.weights, *held_out)[1] for each in history]
        axes.step(hours, percent, "o-", where="post", label=label)
        print_line(f"{label}: {percent[-1]:.1f}% after {hours[-1]:.1f} h")
    axes.set(xlabel="Mission time (h)", ylabel="Accuracy on held-out digits (%)", ylim=(0, 100))
    axes.legend(loc="lower right")
    figure.savefig("accuracy.png", dpi=150)
    print_line("plot: accuracy.png")


if __name__ == "__main__":
    main()
