"""Federated averaging (FedAvg, McMahan et al. 2017) over the passes of one ground station.

Run it with `python -m sim.examples.federated`. The links carry the size of a real model, while one
number stands for its weights: the estimate of the mean of all satellites' samples.
"""

from statistics import fmean

from meshd.host.adapters.terminal import print_line
from sim.simulation import Simulation

STATION = "Svalbard"
"""The ground station that averages the models."""

SCENARIO = {
    "constellation": "D:550:97.6:3/1/0",
    "stations": [f"{STATION}=78.23,15.41"],
    "link": {
        "isl": "none",
        "min_elevation_deg": 5,
        "uplink_rate_bps": 20e6,
        "downlink_rate_bps": 100e6,
    },
    "mode": "flows",
    "duration": "12h",
    "sample_every": "10m",
}
"""Three satellites in one polar orbit, without links between them."""

SAMPLES = {"s-1-1": [1.0, 3.0], "s-1-2": [4.0, 5.0, 6.0], "s-1-3": [29.0]}
"""The data of each satellite, which never leaves it. The mean of all samples is 8."""

MODEL_BYTES = 400_000_000
"""Size of a model of 100 million parameters of 32 bits."""

TRAINING_S = 600
"""Time for which a satellite trains in each round."""


def train(weight: float, samples: list[float]) -> float:
    """Take one step of gradient descent on half the squared error, at a learning rate of 0.5."""
    return weight - 0.5 * (weight - fmean(samples))


def run_round(mesh: Simulation, weight: float) -> float:
    """Send the model to all satellites, and return the weighted mean of those that they return.

    Raises:
        TimeoutError: If the scenario ends first.
    """
    for name in SAMPLES:
        mesh.transfer(STATION, name, MODEL_BYTES, lifetime=mesh.duration_s)
    trained_at: dict[str, float] = {}
    updates: dict[str, float] = {}
    while len(updates) < len(SAMPLES):
        arrival = mesh.next_arrival(min([mesh.duration_s, *trained_at.values()]) - mesh.now_s)
        if mesh.now_s >= mesh.duration_s:
            raise TimeoutError("the scenario has ended within a round: raise its duration")
        if arrival is None:
            name = next(iter(trained_at))
            del trained_at[name]
            mesh.transfer(name, STATION, MODEL_BYTES, lifetime=mesh.duration_s)
        elif arrival.transfer and arrival.destination == STATION:
            updates[arrival.source] = train(weight, SAMPLES[arrival.source])
        elif arrival.transfer:
            trained_at[arrival.destination] = mesh.now_s + TRAINING_S
    return fmean(updates.values(), [len(SAMPLES[name]) for name in updates])


def main() -> None:
    """Print the time and the model after each of three rounds."""
    weight = 0.0
    with Simulation(SCENARIO) as mesh:
        for number in (1, 2, 3):
            weight = run_round(mesh, weight)
            print_line(f"round {number} ends at {mesh.now_s:,.0f} s with the weight {weight:g}")


if __name__ == "__main__":
    main()
