"""Tests that each planted bug is caught by its stored scenario.

`python -m tests.mutants NAME --store` searches the swarm for a new scenario, and stores it.
"""

import multiprocessing
from concurrent.futures import ProcessPoolExecutor
from dataclasses import replace

import pytest

from meshd.base.mesh_tables import Cable
from sim.fuzz.generator import generate_scenario
from sim.scenario.actions import Outage
from sim.scenario.schema import Scenario
from tests.mutants.hunt import MUTANTS, SCENARIOS, Catch, hunt_stored, store
from tests.mutants.seed_kinds import DISMISSED_GUARDIANS
from tests.stored_scenarios import StoredScenario

IN_CI = (
    "blank-guardian-votes",
    "blob-released-too-early",
    "cancellation-not-persisted",
    "contact-end-late",
    "dial-once",
    "gpu-lent-twice",
    "gpu-never-probed",
    "letters-not-restored",
    "outcome-lost",
    "resident-exit-not-awaited",
    "sources-not-authenticated",
    "state-lost-with-its-turn",
    "stop-lost-in-partition",
)
"""The planted bugs that CI tries. They have small scenarios, and are in different parts."""


def all_stored(folder=SCENARIOS):
    return {path.stem: StoredScenario.from_file(path) for path in sorted(folder.glob("*.toml"))}


@pytest.mark.long
def test_every_planted_bug_has_one_stored_scenario():
    caught = [name for stored in all_stored().values() for name in stored.catches]
    assert sorted(caught) == sorted(MUTANTS)


@pytest.mark.long
@pytest.mark.parametrize("name", IN_CI)
def test_a_stored_scenario_fails_only_with_its_planted_bug(name):
    scenario = hunt_stored(name).by
    assert scenario is not None
    assert scenario.run().details == ""


@pytest.mark.long
def test_the_swarm_cuts_off_two_guardians_that_the_leader_reaches_directly():
    """Otherwise the outage of one keeps the job from the other, which has nothing to delete."""
    for seed in DISMISSED_GUARDIANS.seeds(0, 5):
        scenario = generate_scenario(seed).scenario
        (leader,) = (job.source for job in scenario.jobs if job.name == "promoted")
        outages = (each for each in scenario.timeline if isinstance(each, Outage))
        guardians = {each.nodes[0] for each in outages if each.lasting in ("0.2s", "48s")}
        cables = {frozenset(cable.between) for cable in scenario.cables}
        assert [frozenset((leader, name)) in cables for name in guardians] == [True, True]


@pytest.mark.long
@pytest.mark.extended
def test_planted_bugs_are_caught():
    with ProcessPoolExecutor(2, multiprocessing.get_context("spawn")) as pool:
        survivors = [catch.mutant for catch in pool.map(hunt_stored, MUTANTS) if catch.by is None]
    assert survivors == []


@pytest.mark.extended
@pytest.mark.long
def test_stored_scenarios_pass_without_their_bugs():
    stored = all_stored()
    with ProcessPoolExecutor(2, multiprocessing.get_context("spawn")) as pool:
        results = dict(zip(stored, pool.map(StoredScenario.run, stored.values()), strict=True))
    assert {name: result.details for name, result in results.items() if result.violated} == {}


def test_a_stored_catch_replaces_the_earlier_scenario_of_its_bug(tmp_path):
    scenario = Scenario("one", "?", "-", "-", "1s", members=("a", "b"), cables=(Cable(("a", "b")),))
    found = StoredScenario(scenario, 7)
    replace(found, catches=("one", "two")).write(tmp_path / "shared.toml")
    assert store(Catch("one", found, "", 1), tmp_path) == ""
    assert all_stored(tmp_path) == {
        "one": replace(found, catches=("one",)),
        "shared": replace(found, catches=("two",)),
    }
    store(Catch("two", found, "", 1), tmp_path)
    assert list(all_stored(tmp_path)) == ["one", "two"]
