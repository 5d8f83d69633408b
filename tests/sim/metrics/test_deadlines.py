"""The share of jobs that are on time, and the counts of the others, worked out by hand."""

from meshd.core import Note, ReportJob
from meshd.scheduler.jobs.lateness import JOB_LATE
from protocols.types import JobId, NodeId
from sim.outcomes.recorder import JobLog, OutcomeRecorder
from sim.outcomes.result import result_rows
from tests.sim.metrics.small_runs import PAIR, run

QUICK = '{ from = "a", to = "a", shards = 1, estimate_s = 1, at = "2s" }'
ENDLESS = '{ from = "a", to = "a", shards = 1, estimate_s = 100, at = "12s" }'
TOO_LONG = '{ from = "a", to = "a", shards = 1, estimate_s = 5, deadline_s = 2, at = "5s" }'


def with_jobs(*jobs: str) -> str:
    return f"{PAIR}jobs = [{', '.join(jobs)}]\n"


def late(metrics: dict[str, float]) -> dict[str, float]:
    return {name: count for name, count in metrics.items() if name.startswith("late.") and count}


def test_a_job_that_may_still_meet_its_deadline_is_not_on_time_and_is_named() -> None:
    result, outcome = run(with_jobs(QUICK, TOO_LONG, ENDLESS))
    assert (result.metrics["on_time"], result.metrics["jobs_undecided"]) == (1 / 3, 1)
    assert late(result.metrics) == {"late.too_long": 1}
    assert dict(result_rows(result, outcome))["on time"] == (
        "33.3% (1 of 3); late: 1 too_long; 1 undecided, whose deadline is after the run's end"
    )
    assert run(with_jobs(ENDLESS))[0].metrics["on_time"] == 0


def test_a_job_is_late_although_its_coordinator_has_died_or_never_got_it() -> None:
    kill = 'timeline = [{ at = "6s", do = "kill", nodes = "a" }]\n'
    result, _ = run(kill + with_jobs(QUICK, TOO_LONG.replace("{", "{ guardians = 1,"), ENDLESS))
    assert (result.metrics["on_time"], result.metrics["jobs_undecided"]) == (1 / 3, 0)
    assert late(result.metrics) == {"late.other": 2}


def test_the_recorder_counts_each_miss_once_as_soon_as_it_is_known() -> None:
    recorder = OutcomeRecorder(str)
    late_job, failed, completed = map(JobId, "abc")
    for job in (late_job, failed, completed):
        recorder.jobs[job] = JobLog(job, NodeId("n"), 0, 1)
    recorder.record(Note(JOB_LATE, {"job": late_job, "cause": "slots"}), 1)
    assert recorder.missed == {late_job}
    for job, what in ((late_job, "failed"), (failed, "failed"), (completed, "completed")):
        recorder.record(ReportJob(job, what), 2)
    assert recorder.missed == {late_job, failed}
