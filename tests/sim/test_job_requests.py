"""Simulated clients ask nodes for jobs as real ones do, and get the same answers."""

from pathlib import Path
from typing import Any

import pytest

from protocols.types import SECOND
from sim import Simulation
from sim.experiment import run_experiment
from sim.outcomes.recorder import WARNINGS_MAX, OutcomeRecorder
from sim.scenario.errors import ScenarioError
from sim.scenario.files import ScenarioFile
from tests.sim.modes.drawn_traffic import run_in, scenario_with

PAIR = {"duration": "8s", "members": ["a", "b"], "cables": [{"between": ["a", "b"]}]}
JOB = {"from": "a", "to": "a", "shards": 1, "estimate_s": 0.5, "guardians": 1}
ASLEEP = PAIR | {"node": {"asleep": "b"}}
SLOW = [pytest.mark.long, pytest.mark.extended]
DRIVERS = ["heap", pytest.param("full", marks=pytest.mark.long), pytest.param("real", marks=SLOW)]


@pytest.mark.parametrize("driver", DRIVERS)
def test_every_driver_gets_the_answers_of_the_node(driver: Any) -> None:
    jobs = [
        JOB | {"id": "x", "estimate_s": 2.0, "labels": ["gpu"]},
        JOB | {"name": "votes", "verify": "vote:3", "at": "1s"},
    ]
    steps = [("remove", 1.2), ("cancel", 1.5), ("retry", 2), ("remove", 6.5), ("cancel", 7.5)]
    timeline = [{"do": word, "job": "x", "at": f"{at}s"} for word, at in steps]
    hardware = [{"nodes": "b", "labels": ["gpu"]}]
    scenario = scenario_with(PAIR | {"jobs": jobs, "timeline": timeline, "hardware": hardware})
    outcome = run_experiment(ScenarioFile(Path("requests.toml"), "-", scenario), driver, 1)
    first, votes, retried = outcome.jobs
    assert (first.status, retried.status, retried.shards[0].holder) == (
        "cancelled",
        "completed",
        "b",
    )
    assert (votes.status, votes.code) == ("failed", "no-candidates")
    assert "asks for 3" in votes.warnings[0] and votes.warnings[0] in outcome.warnings[0]
    codes = [warning.split(": ")[1] for warning in outcome.warnings]
    assert codes == ["no-candidates", "still-running", "unknown-job"]


def test_a_chain_is_repeated_until_its_worker_has_joined() -> None:
    follower = JOB | {"shards": 0, "name": "next", "outputs_of": "job"}
    jobs = [JOB | {"on": "b", "publish": "out"}, follower]
    timeline = [{"do": "start", "nodes": "b", "at": "3s"}]
    outcome = run_in("full", ASLEEP | {"duration": "20s", "jobs": jobs, "timeline": timeline})
    assert [job.status for job in outcome.jobs] == ["completed"] * 2
    assert outcome.warnings == ()


def test_only_requests_about_a_repeated_job_wait_for_it_and_they_follow_it_at_once() -> None:
    jobs = [JOB | {"on": "b", "estimate_s": 0.01}, JOB | {"shards": 0, "outputs_of": "nothing"}]
    timeline = [{"do": "cancel", "at": "1s"}, {"do": "start", "nodes": "b", "at": "9s"}]
    outcome = run_in("full", ASLEEP | {"duration": "30s", "jobs": jobs, "timeline": timeline})
    cancelled, refused = outcome.jobs
    assert cancelled.status == "cancelled"
    assert (refused.code, refused.ended_at) == ("unknown-job", outcome.start)


def test_the_node_refuses_the_reuse_of_another_users_job() -> None:
    jobs = [JOB, JOB | {"reuse": "job", "user": "ada", "at": "2s"}]
    assert run_in("full", PAIR | {"jobs": jobs}).jobs[1].code == "not-reusable"


def test_a_submission_is_repeated_only_until_its_deadline() -> None:
    jobs = [JOB | {"on": "b", "deadline_s": 3.0}, JOB | {"on": "b"}]
    outcome = run_in("full", ASLEEP | {"jobs": jobs})
    short, long = outcome.jobs
    assert (short.status, short.code, long.status) == ("failed", "no-candidates", "running")
    assert 3 * SECOND <= short.ended_at - outcome.start < 4 * SECOND
    assert "job-2 at a has been refused so far: no-candidates" in outcome.warnings[1]


def test_the_same_job_with_the_same_id_runs_once() -> None:
    job = JOB | {"id": "x"}
    jobs = [job, job | {"at": "2s"}, job | {"at": "3s", "shards": 2}]
    outcome = run_in("full", PAIR | {"jobs": jobs})
    ends = [(each.status, each.code) for each in outcome.jobs]
    assert ends == [("completed", ""), ("completed", ""), ("failed", "job-exists")]
    assert len(outcome.runs) == 1


def test_the_id_of_a_removed_job_is_no_prefix_of_another() -> None:
    removals = [{"do": "remove", "job": "job-1", "at": at} for at in ("6s", "7s")]
    outcome = run_in("full", PAIR | {"jobs": [JOB] * 10, "timeline": removals})
    assert [warning.split(": ")[1] for warning in outcome.warnings] == ["unknown-job"]


def test_a_crash_before_the_answer_leaves_the_outcome_unknown() -> None:
    timeline = [{"do": "pause", "nodes": "a", "at": "1s"}, {"do": "kill", "nodes": "a", "at": "3s"}]
    outcome = run_in("full", PAIR | {"jobs": [JOB | {"at": "2s"}], "timeline": timeline})
    assert outcome.jobs[0].status == "unknown" and "outcome-unknown" in outcome.warnings[0]


def test_a_guardian_forwards_a_cancellation_and_the_history_has_its_answers() -> None:
    mesh = {"members": [*"abc"], "cables": [{"between": [*pair]} for pair in ("ab", "bc", "ac")]}
    keys = {
        "duration": "20s",
        "jobs": [JOB | {"guardians": 3, "estimate_s": 60.0, "at": "1s"}],
        "timeline": [{"do": "cancel", "from": "c", "at": at} for at in ("3s", "6s")],
        "liveness": {"at": "7s", "within": "13s"},
    }
    history = run_in("full", mesh | keys).history
    cancels = [each for each in history if type(each.value).__name__ == "CancelJob"]
    answers = [(each.node, each.type, each.code) for each in cancels[1::2]]
    assert answers == [("c", "ok", ""), ("c", "fail", "not-running")]


@pytest.mark.parametrize(
    ("keys", "code"),
    [
        ({"sunlit": True}, "no-candidates"),
        ({"region": {"latitude_deg": 1, "longitude_deg": 2}}, "no-candidates"),
        ({"labels": ["gpu"]}, "no-candidates"),
        ({"operator": "nobody"}, "unknown-operator"),
        ({"shards": 0, "outputs_of": "nothing"}, "unknown-job"),
        ({"spread": "operators", "operator": "operator-1"}, ""),
    ],
)
def test_a_key_works_alike_in_a_file_in_do_and_in_submit(keys: dict[str, Any], code: str) -> None:
    keys = {"shards": 1, "estimate_s": 0.1} | keys
    with Simulation(PAIR | {"jobs": [JOB | keys], "node": {"operators": 2}}) as mesh:
        mesh.run_for(1)
        ids = [
            "job-1",
            mesh.do("submit", source="a", to="a", **keys),
            mesh.submit("a", "a", **keys),
        ]
        mesh.run_for(2)
        ends = {(mesh.job(job).status, mesh.job(job).code) for job in ids}
    assert ends == {("failed" if code else "completed", code)}


@pytest.mark.long
def test_a_regional_job_runs_over_its_region_or_is_refused_as_too_late() -> None:
    with Simulation({"constellation": "D:8000:53:12/3/1", "duration": "9s"}) as mesh:
        mesh.run_for(2)
        keys = {"shards": 2, "estimate_s": 1, "deadline_s": 30}
        near = mesh.submit("s-1-1", "s-1-1", over="asia", radius_km=2000, **keys)
        far = mesh.submit("s-1-1", "s-1-1", over="89,0", radius_km=10, **keys)
        mesh.run_for(6)
        holders = {shard.holder for shard in mesh.job(near).shards}
        assert holders <= set(mesh.satellites_over("asia", radius_km=2100))
        assert (mesh.job(near).status, mesh.job(far).code) == ("completed", "starts-too-late")


def test_a_radius_needs_a_region() -> None:
    with pytest.raises(ScenarioError, match="a radius needs a region"):
        scenario_with(PAIR | {"jobs": [JOB | {"radius_km": 5}]})


def test_a_run_lists_a_limited_number_of_refusals() -> None:
    recorder = OutcomeRecorder(str)
    for number in range(2 * WARNINGS_MAX):
        recorder.warn(str(number))
    assert recorder.warnings[WARNINGS_MAX:] == [
        "only the first 100 warnings about requests are listed"
    ]
