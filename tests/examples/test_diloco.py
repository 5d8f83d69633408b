"""Training on the mesh gives the weights that the same rounds give in one process."""

import os
import subprocess
import sys
from concurrent.futures import Future
from dataclasses import dataclass, field

import numpy as np
import pytest
import trio
from scipy.optimize import check_grad

from meshd.client import Mesh, WorkerLost
from meshd.demo.training import training_demo
from meshd.examples import DIGITS, diloco, perceptron
from meshd.examples.diloco import Trainer, TrainingState, load_part
from meshd.host.workers.process import worker_environment
from protocols.errors import MeshError
from tests.bench.line import line
from tests.examples.diloco_reference import in_one_process
from tests.patience import HUNG_S


def in_a_clean_process(folder, workers, taking_part):
    """Return the result of `in_one_process` under the environment variables of a worker.

    Workers do not inherit a variable such as OPENBLAS_CORETYPE, which changes how BLAS rounds.
    """
    script = (
        "import sys; from tests.examples.diloco_reference import in_one_process; "
        f"sys.stdout.buffer.write(in_one_process({workers}, {taking_part}).tobytes())"
    )
    command = [sys.executable, "-c", script]
    output = subprocess.check_output(command, env=worker_environment(folder), timeout=HUNG_S)
    return np.frombuffer(output, np.float32)


@dataclass
class FakeWorker:
    """A worker that answers at once, except in the rounds in which it is late or lost."""

    index: int
    late_in: int = -1
    lost_in: int = -1
    unanswered: list = field(default_factory=list)

    def submit(self, function, weights, index, round_):
        future = Future()
        if round_ == self.late_in:
            self.unanswered.append(future)
        elif round_ == self.lost_in:
            self.lost_in = -1  # its replacement takes over the index
            future.set_exception(WorkerLost("worker-lost", "its node failed"))
        else:
            future.set_result(function(weights, index, round_))
        return future


@dataclass
class FakePool:
    workers: list


def test_the_gradient_matches_finite_differences():
    images, labels = (each[:8] for each in perceptron.load_split(DIGITS, held_out=False))
    weights = TrainingState.initial().weights.astype(np.float64)
    error = check_grad(
        lambda w: perceptron.evaluate(w, images, labels)[0],
        lambda w: perceptron.gradient(w, images, labels),
        weights,
        direction="random",
        rng=0,
    )
    assert error < 1e-4


def test_a_late_change_is_discarded_and_a_lost_one_is_computed_again():
    expected = in_one_process(3, [[0, 1, 2], [0, 2], [0, 1, 2]])
    slow = FakeWorker(1, late_in=1)
    pool = FakePool([FakeWorker(2), slow, FakeWorker(0, lost_in=1)])
    trainer = Trainer(pool, TrainingState.initial(), quorum=2, deadline_s=0)
    counts = [report.workers for report in trainer.run(2)]
    slow.unanswered[0].set_result(np.full_like(expected, np.nan))
    trainer.deadline_s = HUNG_S
    counts += [report.workers for report in trainer.run(3)]
    assert counts == [3, 2, 3]
    assert np.array_equal(trainer.state.weights, expected)


def test_training_stops_when_there_is_no_quorum(monkeypatch):
    monkeypatch.setattr(diloco, "QUORUM_WAIT_S", 0)
    load_part(2, 0)
    trainer = Trainer(FakePool([FakeWorker(0)]), TrainingState.initial(), quorum=2, deadline_s=0)
    with pytest.raises(MeshError, match="a round needs 2"):
        next(trainer.run(1))


@pytest.mark.long
@pytest.mark.extended
def test_the_weights_survive_a_lost_worker_and_a_restarted_script(tmp_path):
    checkpoint = tmp_path / "diloco.npz"
    with line(tmp_path, 2, "--allow-command", "--slots=2") as daemons:
        for rounds in (2, 6):
            with Mesh(daemons.home(0)).executor(2, initializer=load_part, initargs=[2]) as pool:
                trainer = Trainer(pool, TrainingState.from_checkpoint(checkpoint), 2, 1.0)
                for report in trainer.run(rounds):
                    trainer.state.save(checkpoint)
                    if report.round == 4:
                        pool.workers[1].submit(os._exit, 1)
    saved = TrainingState.from_checkpoint(checkpoint)
    assert saved.rounds == 6
    assert np.array_equal(saved.weights, in_a_clean_process(tmp_path, 2, [[0, 1]] * 6))


@pytest.mark.long
@pytest.mark.extended
@pytest.mark.alone  # Every worker must meet a round's deadline of 2 s.
def test_the_demo_trains_on_after_a_satellite_is_killed():
    facts = trio.run(training_demo, lambda line: None)
    assert [each.round for each in facts.rounds] == list(range(1, 21))
    assert max(each.workers for each in facts.rounds[10:]) == 15
    assert facts.rounds[-1].accuracy > 0.93
