"""Tests of the time that the swarm derives for recovery, and of the overtime that spends it."""

from pathlib import Path

import pytest
from msgspec.structs import replace

from meshd.base.mesh_tables import Cable, Hardware
from protocols.errors import MeshError
from sim.fuzz.recovery_time import RECOVERY_S, recovery_s, with_recovery_time
from sim.fuzz.seed_run import run_scenario, run_seed
from sim.invariants import overtime
from sim.invariants.invariant import require
from sim.invariants.overtime import IN_OVERTIME
from sim.scenario.actions import (
    Destroy,
    Falsify,
    Remove,
    RestoreBackup,
    Retry,
    Rollback,
    Standing,
    Submit,
)
from sim.scenario.files import parse_scenario, to_toml
from sim.scenario.schema import ContactWindow, Liveness, NodeRules, Scenario
from tests.stored_scenarios import REGRESSIONS, StoredScenario, violation_in

JOB = Submit(source="a", sink="a", shards=8, estimate_s=40.0, deadline_s=3_600.0, at="5s")

BUSY = Scenario(
    name="busy",
    question="Does work that outlasts the run end in time?",
    method="Two nodes have 160 s of work each.",
    expectation="The job is completed in overtime.",
    duration="130s",
    members=("a", "b"),
    cables=(Cable(("a", "b")),),
    jobs=(JOB,),
    liveness=Liveness("10s", "120s"),
    sample_every="130s",
)


def test_the_time_follows_from_work_speeds_losses_and_gaps():
    def added_s(**changes) -> int:
        return recovery_s(replace(BUSY, **changes)) - RECOVERY_S

    passes = (ContactWindow(("a", "b"), "0s", "20s"), ContactWindow(("b", "a"), "35s", "1h"))
    assert added_s(jobs=()) == 0
    assert added_s() == 320 / 2 + 40
    assert added_s(jobs=(replace(JOB, verify="vote:3"),)) == 3 * added_s()
    assert added_s(hardware=(Hardware("b", speed=0.25),)) == 320 / 1.25 + 160
    assert added_s(node=NodeRules(craft="cubesat")) == added_s() / 0.4
    assert added_s(timeline=(Destroy(nodes=("b",)),)) == 120 + 320 + 40
    assert added_s(cables=(), contacts=passes) == added_s() + 4 * 15
    lost = {"jobs": (), "timeline": (Destroy(nodes=("b",)),)}
    assert added_s(cables=(), contacts=passes, **lost) == 120 + 4 * 15 + 2 * 180
    assert added_s(jobs=(), constellation="iridium", timeline=(Destroy(nodes=("b",)),)) == 120 + 540


def test_a_standing_job_may_wait_for_the_penalty_of_an_outvoted_node():
    def added_s(verify: str, *timeline) -> int:
        scenario = replace(BUSY, jobs=(replace(JOB, shards=3, verify=verify),))
        return recovery_s(replace(scenario, timeline=timeline)) - recovery_s(scenario)

    standing = Standing(source="a", on=("b",), name="filter")
    falsify = Falsify(nodes=("b",))
    assert added_s("dup", standing, falsify) == 16 * 60
    assert added_s("none", standing, falsify) == 0
    assert added_s("dup", standing) == added_s("dup", falsify) == 0


def test_a_job_that_a_rollback_revives_may_wait_for_the_tombstone_at_its_sink():
    def added_s(*timeline) -> int:
        return recovery_s(replace(BUSY, timeline=timeline)) - recovery_s(BUSY)

    removal = Remove(job=JOB.name, at="7s")
    rollback = Rollback(nodes=("a",), at="8s")
    assert added_s(removal, rollback) == 10 * 60
    assert added_s(replace(removal, at="9s"), rollback) == 0
    assert added_s(removal) == added_s(rollback) == 0
    restore = RestoreBackup(nodes=("a",), at="8s")
    retry = Retry(job=JOB.name, at="9s")
    assert added_s(removal, restore, retry) - added_s(removal, restore) == 10 * 60


@pytest.mark.long
def test_a_run_continues_only_until_its_work_is_done():
    assert "job job-1 is running" in run_scenario(BUSY, 0).details
    result = run_scenario(with_recovery_time(BUSY), 0)
    assert result.details == ""
    assert 2 <= result.reached[IN_OVERTIME] <= 4


@pytest.mark.long
def test_a_run_without_work_left_is_the_same_with_overtime():
    light = replace(BUSY, jobs=(replace(JOB, shards=1),))
    assert with_recovery_time(light) != light
    assert run_scenario(with_recovery_time(light), 0) == run_scenario(light, 0)


@pytest.mark.long
def test_a_slow_recovery_fails_although_it_would_end():
    """The mesh takes 400 s for the work for which 320 s were derived."""
    slow = replace(with_recovery_time(BUSY), node=NodeRules(speed=0.4))
    assert "job job-1 is running" in run_scenario(slow, 0).details
    assert run_scenario(with_recovery_time(slow), 0).details == ""


def test_overtime_does_not_wait_for_another_violation_to_disappear(monkeypatch):
    name = "no accepted job is lost"
    monkeypatch.setattr(overtime, "check_liveness", lambda *_: require(False, name))
    result = run_scenario(with_recovery_time(BUSY), 0)
    assert result.violated == name
    assert IN_OVERTIME not in result.reached


@pytest.mark.parametrize(
    ("within", "extra", "advice"),
    [("60s", "10s", "set duration"), ("120s", "541s", "maximum is 540s"), ("120s", "x", "")],
)
def test_overtime_that_cannot_be_used_is_refused(within, extra, advice):
    text = to_toml(replace(BUSY, liveness=Liveness("10s", within, extra)))
    with pytest.raises(MeshError, match=f"{advice}.*liveness.overtime"):
        parse_scenario(text, Path("busy.toml"))


@pytest.mark.long
@pytest.mark.parametrize(
    "name",
    [
        "recovery-with-slow-nodes",
        "recovery-with-lost-node",
        "recovery-with-gaps",
        "recovery-with-outvoted-node",
    ],
)
def test_a_scenario_that_outlasts_a_fixed_time_recovers_in_the_derived_time(name):
    stored = StoredScenario.from_file(REGRESSIONS / f"{name}.toml")
    assert run_scenario(with_recovery_time(stored.scenario), stored.seed).details == ""


@pytest.mark.long
@pytest.mark.extended
def test_the_swarm_gives_its_seeds_the_derived_time():
    assert run_seed(88_120).details == ""


@pytest.mark.long
def test_offers_do_not_wait_for_a_later_pass_while_their_node_is_idle_and_in_contact():
    """Guard against offers that a forecast, made during a link's fault, put off by 190 s."""
    assert violation_in("deferred-offers-to-idle-node") == ""
