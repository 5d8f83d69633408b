"""The action that removes a job, its invariant, and its place in the swarm."""

from pathlib import Path

import pytest
from msgspec.structs import replace

from meshd.network.retries import RetryQueue
from meshd.scheduler.jobs.recovery_state import RecoveryState
from sim.fuzz import generator
from sim.fuzz.removals import REMOVALS_FIRST_SEED
from sim.scenario.actions import Remove
from tests.stored_scenarios import StoredScenario, violation_in

RETURNING_SINK = Path(__file__).parents[1] / "mutants/scenarios/removal-ignored.toml"

pytestmark = pytest.mark.long


def test_the_invariant_finds_a_removal_that_waits_for_its_backoff(monkeypatch):
    stored = StoredScenario.from_file(RETURNING_SINK)
    result = stored.run()
    assert (result.details, result.reached["a job was removed"]) == ("", 1)
    monkeypatch.setattr(RetryQueue, "on_event", lambda *_: None)
    assert stored.run().violated == "a removed job is deleted everywhere"


def test_a_restore_before_a_removal_does_not_excuse_the_guardians(monkeypatch):
    assert violation_in("removal-after-a-restore") == ""
    monkeypatch.setattr(RecoveryState, "add_holders", lambda *_: [])
    assert "a removed job is deleted everywhere" in violation_in("removal-after-a-restore")


def test_a_restarted_home_repeats_a_removal_for_a_guardian_whose_disk_is_rolled_back():
    """Guard against the guardian showing the job as running, with its blobs, until the deadline."""
    assert violation_in("removal-after-a-restart-and-a-rollback") == ""


def test_a_sink_that_was_only_invited_as_a_guardian_has_no_record_to_remove():
    """Guard against a false alarm: it keeps a Raft term, but nothing of the job."""
    assert violation_in("removal-at-an-invited-guardian") == ""


@pytest.mark.parametrize("first", [0, 500_000, 1_000_000, 2_000_000])
def test_each_range_of_seeds_draws_removals_and_keeps_its_other_draws(first, monkeypatch):
    monkeypatch.setattr(generator, "with_recovery_time", lambda scenario: scenario)  # not a draw
    seeds = range(first + REMOVALS_FIRST_SEED, first + REMOVALS_FIRST_SEED + 4)
    drawn = [generator.generate_scenario(seed).scenario for seed in seeds]
    assert any(Remove in map(type, scenario.timeline) for scenario in drawn)
    monkeypatch.setattr(generator, "with_removal", lambda _, scenario: scenario)
    for seed, scenario in zip(seeds, drawn, strict=True):
        others = tuple(each for each in scenario.timeline if type(each) is not Remove)
        assert replace(scenario, timeline=others) == generator.generate_scenario(seed).scenario
