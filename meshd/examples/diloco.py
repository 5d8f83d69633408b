"""Trains a digit classifier on the mesh with DiLoCo: `python -m meshd.examples.diloco`.

DiLoCo (Douillard et al., arXiv 2311.08105) is local SGD with an outer optimiser. In each round,
every worker takes several Adam steps on its own data and returns the change in its weights. The
caller applies the mean change with Nesterov momentum. Only weights cross the links, once a round.

The paper's workers keep their Adam state between rounds. Here it starts afresh in each round, so
that a replacement worker and a restarted script compute exactly what the originals would have.
"""

import argparse
import os
import time
from collections.abc import Iterator
from concurrent.futures import FIRST_COMPLETED, Future, wait
from dataclasses import dataclass
from pathlib import Path
from typing import TypeAlias

import numpy as np
from numpy.typing import NDArray

from meshd.client import Mesh, WorkerLost
from meshd.client.executor import MeshExecutor, PoolWorker
from meshd.examples import DIGITS
from meshd.examples.perceptron import Weights, adam_steps, evaluate, initial_weights, load_split
from meshd.host.adapters.atomic_file import replacing_file
from meshd.host.adapters.terminal import print_line, print_status
from protocols.errors import MeshError

INNER_STEPS = 20
"""Number of Adam steps that each worker takes in one round."""

OUTER_RATE = 0.7
"""Learning rate of the outer optimiser, as in the paper."""

OUTER_MOMENTUM = 0.9
"""Nesterov momentum of the outer optimiser, as in the paper."""

QUORUM_WAIT_S = 300.0
"""Time after a round's deadline at which training stops if the round still has no quorum."""

_POLL_S = 0.2
"""Interval at which a round looks for workers that have joined."""

Examples: TypeAlias = tuple[NDArray[np.float32], NDArray[np.int64]]

_own_examples: dict[int, Examples] = {}
"""The images and labels that this worker holds, by the worker's index."""


# --- what runs on a worker -----------------------------------------------------------------------


def load_part(workers: int, index: int | None = None) -> None:
    """Load this worker's share of the training images from its own node's disk."""
    index = int(os.environ["MESHD_WORKER_INDEX"]) if index is None else index
    images, labels = load_split(DIGITS, held_out=False)
    _own_examples[index] = (images[index::workers], labels[index::workers])


def local_change(weights: Weights, index: int, round_: int) -> Weights:
    """Train on this worker's images, and return the old weights minus the new ones."""
    random = np.random.default_rng([round_, index])
    return weights - adam_steps(weights, *_own_examples[index], INNER_STEPS, random)


# --- what runs in the caller ---------------------------------------------------------------------


@dataclass(frozen=True)
class TrainingState:
    """Everything that training needs in order to continue, which is also the checkpoint."""

    rounds: int
    """Number of rounds that have been completed."""
    weights: Weights
    momentum: Weights

    @classmethod
    def initial(cls) -> TrainingState:
        """Return the state before the first round."""
        weights = initial_weights(np.random.default_rng(0))
        return cls(0, weights, np.zeros_like(weights))

    @classmethod
    def from_checkpoint(cls, path: Path) -> TrainingState:
        """Read a checkpoint, or return the initial state if there is none yet."""
        if not path.exists():
            return cls.initial()
        with np.load(path) as saved:
            return cls(int(saved["rounds"]), saved["weights"], saved["momentum"])

    def save(self, path: Path) -> None:
        """Write the checkpoint atomically, so that an interruption leaves the previous one."""
        with replacing_file(path) as file:
            np.savez(file, rounds=self.rounds, weights=self.weights, momentum=self.momentum)

    def after_round(self, changes: dict[int, Weights]) -> TrainingState:
        """Apply the outer Nesterov step to the workers' changes, which are given by index."""
        # Floating-point sums depend on their order, so the order of arrival must not matter.
        gradient = np.mean([changes[index] for index in sorted(changes)], axis=0)
        momentum = OUTER_MOMENTUM * self.momentum + gradient
        weights = self.weights - OUTER_RATE * (gradient + OUTER_MOMENTUM * momentum)
        return TrainingState(self.rounds + 1, np.asarray(weights, np.float32), momentum)


@dataclass(frozen=True)
class RoundReport:
    """The measurements of one round of training."""

    round: int
    workers: int
    """Number of workers whose changes were averaged."""
    loss: float
    """Mean cross-entropy on the held-out images after the round."""
    accuracy: float
    bytes: int
    """Size of the weights that were sent and of the changes that were used."""
    seconds: float

    def __str__(self) -> str:
        return (
            f"round {self.round:2}: {self.workers:2} workers, loss {self.loss:.4f}, "
            f"accuracy {self.accuracy:.1%}, {self.bytes / 1e3:,.0f} kB, {self.seconds:.2f} s"
        )


class Trainer:
    """Runs rounds of DiLoCo on an executor whose initializer is `load_part`.

    A round ends when every running worker has answered, or at its deadline, but never before a
    quorum has answered. Late changes are discarded.

    Args:
        pool: The executor.
        state: The state from which to continue.
        quorum: The smallest number of workers whose changes make a round.
        deadline_s: The time for which a round waits for more than a quorum.
    """

    def __init__(
        self, pool: MeshExecutor, state: TrainingState, quorum: int, deadline_s: float
    ) -> None:
        self.state = state
        self._pool = pool
        self._quorum = quorum
        self.deadline_s = deadline_s
        self._calls: dict[Future[Weights], tuple[PoolWorker, int]] = {}
        """The worker and the round of each call that has not been answered."""

    def run(self, rounds: int) -> Iterator[RoundReport]:
        """Train until `rounds` rounds have been completed in all, yielding a report after each.

        Raises:
            MeshError: "no-quorum" if too few workers answer for `QUORUM_WAIT_S` after a deadline.
        """
        held_out = load_split(DIGITS, held_out=True)
        while self.state.rounds < rounds:
            began = time.monotonic()
            changes, sent = self._collect(began + self.deadline_s)
            self.state = self.state.after_round(changes)
            seconds = time.monotonic() - began
            size = (sent + len(changes)) * self.state.weights.nbytes
            loss, accuracy = evaluate(self.state.weights, *held_out)
            yield RoundReport(self.state.rounds, len(changes), loss, accuracy, size, seconds)

    def _collect(self, deadline: float) -> tuple[dict[int, Weights], int]:
        """Return one round's changes by worker index, and the number of calls that were sent."""
        changes: dict[int, Weights] = {}
        sent = 0
        while True:
            sent += self._send(changes)
            is_awaited = any(round_ == self.state.rounds for _, round_ in self._calls.values())
            if len(changes) >= self._quorum and (not is_awaited or time.monotonic() >= deadline):
                return changes, sent
            if time.monotonic() >= deadline + QUORUM_WAIT_S:
                message = f"{len(changes)} workers answered, and a round needs {self._quorum}"
                raise MeshError("no-quorum", f"{message}; add nodes, or lower the quorum")
            if not self._calls:
                time.sleep(_POLL_S)
            for call in wait(self._calls, _POLL_S, FIRST_COMPLETED).done:
                worker, round_ = self._calls.pop(call)
                if round_ == self.state.rounds and not isinstance(call.exception(), WorkerLost):
                    changes[worker.index] = call.result()

    def _send(self, changes: dict[int, Weights]) -> int:
        """Send the weights to each idle worker that has not answered, and return their number."""
        busy = [worker for worker, _ in self._calls.values()]
        idle = [w for w in self._pool.workers if w not in busy and w.index not in changes]
        for worker in idle:
            call = worker.submit(local_change, self.state.weights, worker.index, self.state.rounds)
            self._calls[call] = (worker, self.state.rounds)
        return len(idle)


def main() -> None:
    """Train on the default daemon's mesh, continuing from the checkpoint if there is one."""
    parser = argparse.ArgumentParser(description="Train a digit classifier on the mesh (DiLoCo).")
    add = parser.add_argument
    add("--workers", type=int, default=3, help="Number of parts of the data. Default: 3.")
    add("--quorum", type=int, help="Workers that each round needs. Default: all of them.")
    add("--rounds", type=int, default=20, help="Total number of rounds. Default: 20.")
    add("--deadline", type=float, default=5, help="Seconds to wait for stragglers. Default: 5.")
    add("--checkpoint", type=Path, default=Path("diloco.npz"), help="Default: diloco.npz.")
    options = parser.parse_args()
    quorum = options.workers if options.quorum is None else options.quorum
    if not 1 <= quorum <= options.workers:
        parser.error("--quorum must be between 1 and --workers")
    state = TrainingState.from_checkpoint(options.checkpoint)
    if state.rounds:
        print_status(f"continuing after round {state.rounds}, from {options.checkpoint}")
    try:
        with Mesh().executor(
            options.workers, initializer=load_part, initargs=[options.workers]
        ) as pool:
            print_status(f"waiting for {quorum} of {options.workers} workers")
            trainer = Trainer(pool, state, quorum, options.deadline)
            for report in trainer.run(options.rounds):
                trainer.state.save(options.checkpoint)
                print_line(report)
            pool.terminate()  # stragglers need not finish
    except MeshError as error:
        parser.exit(1, f"{error.message}\n")


if __name__ == "__main__":
    main()
