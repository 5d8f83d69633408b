"""Python experiments written for earlier releases run unchanged (`sim.released_names`)."""

from __future__ import annotations

from pathlib import Path

import pytest

from protocols.types import SECOND, JobId
from sim.experiment import load_script, open_scenario, run_experiment
from sim.scenario.actions import Submit
from sim.world import World, submit_job
from tests.experiments.expectations import hashes

SCRIPTS = sorted((Path(__file__).parents[1] / "released").glob("*/experiments/*.py"))


def test_there_are_twelve_scripts() -> None:
    assert len(SCRIPTS) == 12


@pytest.mark.parametrize("path", SCRIPTS, ids=lambda path: path.stem)
def test_a_script_of_a_release_is_loaded(path: Path) -> None:
    assert open_scenario(str(path)).scenario.script == path.name
    assert callable(load_script(path))


@pytest.mark.long
def test_a_script_of_a_release_takes_the_same_way() -> None:
    """The quickest of them, some seconds."""
    (path,) = [path for path in SCRIPTS if path.stem == "leader-lost"]
    outcome = run_experiment(open_scenario(str(path)), "heap", seed=1)
    assert outcome.trace_hash == hashes()["leader-lost"]
    assert outcome.broken == ()


def test_a_script_of_a_release_sees_which_shards_run() -> None:
    """The state of a held shard was its `stage`: by it the pipelines of 0.1.0 are watched."""
    (path,) = [path for path in SCRIPTS if path.stem == "pipelines"]
    watch = load_script(path).__globals__["_watch"]
    world = World(seed=1, start=1_000 * SECOND)
    world.add("a")
    world.start("a")
    job = submit_job(world, Submit(source="a", sink="a", shards=1))
    world.run_for(SECOND)
    steps: dict[JobId, int] = {}
    watch(world, [job], steps)
    assert steps == {job: 0}
