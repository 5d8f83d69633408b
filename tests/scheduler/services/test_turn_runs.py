"""The answers of a turn reach its coordinator together with the state of the same run."""

from dataclasses import replace
from itertools import count

import pytest
from msgspec import msgpack

from meshd.core import FlushBlobs, JobSubmitted, ShardFinished, ShardLogged
from meshd.scheduler.jobs.coordinator.turn_runs import TurnRun, last_run
from meshd.scheduler.jobs.states import JobStatus
from protocols.job import Release, TurnFault, TurnOutput
from protocols.jobspec import JobSpec, PlacementSpec, ShardSpec
from protocols.types import SECOND
from sim.engine.modelled_shards import HostWorkers
from tests.scheduler.jobs.guarded_jobs import full_mesh


def begin_turn(monkeypatch, run):
    """Submit a turn at node a for node b, where `run` maps (workers, shard) to its outcome."""
    monkeypatch.setattr(HostWorkers, "_result", lambda workers, shard, *_: run(workers, shard))
    world = full_mesh("ab")
    placement = PlacementSpec(nodes=(world.host("b").id,))
    model = world.store("a", b"program")
    spec = JobSpec("t", "onnx", (ShardSpec(),), model=model, placement=placement, guardians=1)
    store(world).service_turns.add("t")
    world.inject(world.host("a"), JobSubmitted("t", msgpack.encode(spec)))
    return world


def store(world):
    return world.node("a").scheduler.coordinator.store


def succeeded(workers, shard, state=b"state", **fields):
    assert shard.is_turn
    return ShardFinished(shard.run, "ok", "", workers.store(state), len(state), **fields)


@pytest.mark.parametrize(
    ("answers", "lines"),
    [(None, None), (b"", ()), (b"\n", (b"",)), (b"a\rb\n\nc", (b"a\rb", b"", b"c"))],
)
def test_answers_from_another_node_survive_a_restart(monkeypatch, answers, lines):
    world = begin_turn(monkeypatch, lambda *run: succeeded(*run, turn=TurnOutput(answers, "note")))
    world.run_for(2 * SECOND)
    world.kill("a")
    world.start("a")
    world.run_for(1)
    assert last_run(store(world).jobs["t"]) == TurnRun(lines, "note")


def test_the_signal_of_a_failed_turn_reaches_its_coordinator(monkeypatch):
    failed = ShardFinished("", "command-failed", "it was shot", turn_fault=TurnFault(signal=9))
    world = begin_turn(monkeypatch, lambda _, shard: replace(failed, run=shard.run))
    world.run_for(2 * SECOND)
    assert last_run(store(world).jobs["t"]).fault == TurnFault(signal=9)


def test_a_failed_turn_has_its_message_and_standard_error(monkeypatch):
    failed = ShardFinished("", "command-failed", "exit code 1", turn=TurnOutput(None, "no funds"))
    world = begin_turn(monkeypatch, lambda _, shard: replace(failed, run=shard.run))
    world.run_for(2 * SECOND)
    assert last_run(store(world).jobs["t"]) == TurnRun(None, "no funds", "exit code 1")


def test_the_log_stands_for_standard_error_that_the_holder_does_not_report(monkeypatch):
    world = begin_turn(monkeypatch, succeeded)
    world.run_for(SECOND // 2)
    world.inject(world.host("b"), ShardLogged("t/0/1", "note"))
    world.run_for(2 * SECOND)
    assert last_run(store(world).jobs["t"]) == TurnRun(None, "note")


def test_the_answers_of_a_second_run_never_complete_the_state_of_the_first(monkeypatch):
    states = (b"%d" % number for number in count())
    world = begin_turn(monkeypatch, lambda *run: succeeded(*run, next(states), turn=TurnOutput()))
    with monkeypatch.context() as crash:  # The node stops between the sink's write and its own.
        crash.setattr(world.node("a").scheduler.coordinator.deliveries, "deliver", lambda *_: [])
        world.run_for(2 * SECOND)
    world.kill("b")
    world.start("b")
    world.kill("a")
    world.start("a")
    world.run_for(1)
    store(world).service_turns.add("t")
    world.run_for(15 * SECOND)
    assert next(states) != b"1" and world.job("t").row.status is JobStatus.RUNNING


def test_the_holder_of_a_turn_caches_its_output_for_the_next_turn(monkeypatch):
    world = begin_turn(monkeypatch, succeeded)
    runner = world.node("b").scheduler.runner
    world.run_for(SECOND // 2)
    state = world.store("b", b"state")
    runner.on_finished(ShardFinished("t/0/1", "ok", output=state), world.now)
    release = Release("t", 0, 1, "delivered")
    assert FlushBlobs() in runner.on_release(world.host("a").id, release, world.now)
