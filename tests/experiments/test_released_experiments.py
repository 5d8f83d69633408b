"""Python experiments written for the latest release run unchanged."""

from collections import Counter, defaultdict
from pathlib import Path

import pytest

from meshd.scheduler.power import run_cost
from protocols.types import SECOND
from sim.experiment import load_script, open_scenario, run_experiment
from sim.world import World
from tests.experiments.expectations import hashes
from tests.released.release_order import frozen_files

SCRIPTS = frozen_files("experiments/*.py")


def script_id(path: Path) -> str:
    return f"{path.parents[1].name}-{path.stem}"


def scripts_named(name: str) -> list[Path]:
    return [path for path in SCRIPTS if path.stem == name]


def test_each_release_has_all_its_scripts() -> None:
    assert Counter(path.parents[1].name for path in SCRIPTS) == {"0.11.0": 22, "0.12.0": 22}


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
