"""A Gymnasium environment for task offloading, and a linear policy that learns it with NumPy.

Run it with `python -m sim.examples.offloading`. It needs the package `gymnasium`.
"""

from collections.abc import Callable, Iterable
from typing import Any, TypeAlias

import gymnasium
import numpy as np
from numpy.typing import NDArray

from meshd.host.adapters.terminal import print_line
from sim.simulation import Simulation

Floats: TypeAlias = NDArray[np.float64]

NODES = ("camera", "near", "far")
"""The node on which each action runs the task. Tasks arise on the first."""

SCENARIO = {
    "duration": "1h",
    "invariants": False,
    "members": NODES,
    "cables": [
        {"between": ["camera", "near"], "light": "2ms", "rate_bps": 8e6},
        {"between": ["camera", "far"], "light": "5ms", "rate_bps": 2e6},
    ],
    "node": {"slots": 1},
    "hardware": [{"nodes": "near", "speed": 2.0}, {"nodes": "far", "speed": 4.0}],
}
"""A slow computer with two faster neighbours, of which the fastest has the thinner link."""

TASKS = 10
"""Number of tasks in an episode."""

DEADLINE_S = 60.0
"""Time after which a task fails. A task that fails for any reason costs this much."""


class OffloadingEnv(gymnasium.Env[Floats, np.int64]):
    """Each step runs one task on the chosen node, and is rewarded with minus its time in seconds.

    An observation has the task's work in seconds, its input in megabytes, and the wait at each
    neighbour in seconds, as the camera believes it.

    Args:
        busy_share: The probability that an idle neighbour starts work of its own before a task.
    """

    def __init__(self, busy_share: float = 0.3) -> None:
        self.action_space = gymnasium.spaces.Discrete(len(NODES))
        self.observation_space = gymnasium.spaces.Box(0, DEADLINE_S, (4,), np.float64)
        self._busy_share = busy_share
        self._mesh: Simulation | None = None
        self._task: dict[str, float] = {}
        self._steps = 0

    def reset(
        self, *, seed: int | None = None, options: dict[str, Any] | None = None
    ) -> tuple[Floats, dict[str, Any]]:
        super().reset(seed=seed)
        self.close()
        self._mesh = Simulation(SCENARIO, seed=int(self.np_random.integers(2**31)), trace=False)
        self._mesh.run_for(5)  # The nodes link up and learn of each other.
        self._steps = 0
        return self._next_task(self._mesh), {}

    def step(self, action: np.int64) -> tuple[Floats, float, bool, bool, dict[str, Any]]:
        mesh = self._mesh
        if mesh is None:
            raise gymnasium.error.ResetNeeded("call reset() before step()")
        if action not in self.action_space:
            raise gymnasium.error.InvalidAction(f"the action must be 0, 1 or 2, not {action!r}")
        name = _submit(mesh, "camera", NODES[action], **self._task)
        while (job := mesh.job(name)).ended_at is None:
            mesh.next_arrival(within=1)
        is_done = job.status == "completed"
        took_s = (job.ended_at - job.submitted_at) / 1e9 if is_done else DEADLINE_S
        self._steps += 1
        return self._next_task(mesh), -took_s, False, self._steps >= TASKS, {}

    def close(self) -> None:
        if self._mesh is not None:
            self._mesh.close()
            self._mesh = None

    def _next_task(self, mesh: Simulation) -> Floats:
        rng = self.np_random
        for node in NODES[1:]:
            if rng.random() < self._busy_share and not mesh.state(node).running:
                _submit(mesh, node, node, estimate_s=20)
        mesh.run_for(1)
        work_s = rng.uniform(0.5, 6)
        input_bytes = int(rng.integers(20_000, 500_000))
        self._task = {"estimate_s": work_s, "input_bytes": input_bytes}
        beliefs = mesh.states(*NODES[1:], seen_by="camera")
        waits_s = [(beliefs[node].wait_s or 0) - (beliefs[node].age_s or 0) for node in NODES[1:]]
        return np.array([work_s, input_bytes / 1e6, *waits_s]).clip(0, DEADLINE_S)


def _submit(mesh: Simulation, source: str, node: str, **task: float) -> str:
    keys = {"shards": 1, "guardians": 1, "model_bytes": 100, "deadline_s": DEADLINE_S}
    return mesh.submit(source, source, on=[node], **keys, **task)


def play(policy: Callable[[Floats], np.int64], seeds: Iterable[int]) -> Floats:
    """Play an episode for each seed, and return each task's observation, action and time."""
    rows = []
    with OffloadingEnv() as env:
        for seed in seeds:
            seen, _ = env.reset(seed=seed)
            for _ in range(TASKS):
                action = policy(seen)
                following, reward, *_ = env.step(action)
                rows.append([*seen, action, -reward])
                seen = following
    return np.array(rows)


def fit(rows: Floats) -> Floats:
    """Return least-squares weights of shape (3, 4) that predict the time of each action."""
    chosen = (rows[rows[:, -2] == action] for action in range(len(NODES)))
    return np.array([np.linalg.lstsq(each[:, :-2], each[:, -1], rcond=None)[0] for each in chosen])


def train_and_compare() -> dict[str, float]:
    """Train on random play, and return each policy's mean time of a task in new episodes."""
    rng = np.random.default_rng(1)

    def at_random(seen: Floats) -> np.int64:
        return np.int64(rng.integers(len(NODES)))

    weights = fit(play(at_random, range(6)))
    return {
        "random": play(at_random, range(100, 104))[:, -1].mean(),
        "trained": play(lambda seen: (weights @ seen).argmin(), range(100, 104))[:, -1].mean(),
    }


if __name__ == "__main__":
    for label, mean_s in train_and_compare().items():
        print_line(f"{label}: {mean_s:.2f} s for a task")
