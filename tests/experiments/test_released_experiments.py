"""Python experiments written for earlier releases run unchanged (`sim.released_names`)."""

from __future__ import annotations

from collections import Counter, defaultdict
from pathlib import Path

import pytest

from meshd.scheduler.power import run_cost
from protocols.types import SECOND, JobId
from sim.experiment import load_script, open_scenario, run_experiment
from sim.scenario.actions import Submit
from sim.world import World, submit_job
from tests.experiments.expectations import hashes
from tests.released.release_order import frozen_files

SCRIPTS = frozen_files("experiments/*.py")


def script_id(path: Path) -> str:
    return f"{path.parents[1].name}-{path.stem}"


def scripts_named(name: str) -> list[Path]:
    return [path for path in SCRIPTS if path.stem == name]


def test_each_release_has_all_its_scripts() -> None:
    counts = Counter(path.parents[1].name for path in SCRIPTS)
    assert counts == {
        "0.1.0": 12,
        "0.2.0": 12,
        "0.3.0": 13,
        "0.4.0": 14,
        "0.5.0": 18,
        "0.6.0": 18,
        "0.7.0": 21,
        "0.8.0": 21,
        "0.9.0": 21,
        "0.10.0": 22,
    }


@pytest.mark.long
@pytest.mark.parametrize("path", SCRIPTS, ids=script_id)
def test_a_script_of_a_release_is_loaded(path: Path) -> None:
    assert open_scenario(str(path)).scenario.script == path.name
    assert callable(load_script(path))


@pytest.mark.long
@pytest.mark.extended
@pytest.mark.parametrize("path", scripts_named("leader-lost"), ids=script_id)
def test_a_script_of_a_release_takes_the_same_way(path: Path) -> None:
    """The quickest of them, some seconds."""
    outcome = run_experiment(open_scenario(str(path)), "heap", seed=1)
    assert outcome.trace_hash == hashes()["leader-lost"]
    assert outcome.broken == ()


@pytest.mark.parametrize("path", scripts_named("pipelines"), ids=script_id)
def test_a_script_of_a_release_sees_which_shards_run(path: Path) -> None:
    """The state of a held shard was its `stage`: by it the pipelines of 0.1.0 are watched."""
    watch = load_script(path).__globals__["_watch"]
    world = World(seed=1, start=1_000 * SECOND)
    world.add("a")
    world.start("a")
    job = submit_job(world, Submit(source="a", sink="a", shards=1))
    world.run_for(SECOND)
    steps: dict[JobId, int] = {}
    watch(world, [job], steps)
    assert steps == {job: 0}


@pytest.mark.parametrize("path", scripts_named("follow-the-sun"), ids=script_id)
def test_a_script_of_a_release_can_turn_off_the_energy_costs(path: Path) -> None:
    experiment = load_script(path)
    penalties = []

    def work(world: World) -> dict[str, float]:
        penalties.append(run_cost.DARK + run_cost.EMPTY)
        return defaultdict(lambda: 1.0)

    experiment.__globals__["_work"] = work
    experiment(World(seed=1, start=1_000 * SECOND))
    assert penalties[0] > 0 == penalties[1]
