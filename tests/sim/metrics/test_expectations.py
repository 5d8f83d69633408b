"""How failed and unfinished items show in verdicts, in the summary and in a run's folder."""

import json
from math import inf
from pathlib import Path

import pytest
from click.testing import CliRunner

from sim.cli import app
from sim.outcomes.result import expectation_text, result_rows
from sim.report.run_folder import read_record
from tests.sim.metrics.small_runs import PAIR, run

QUICK = '{ from = "a", to = "a", shards = 1, estimate_s = 1, at = "2s" }'
ENDLESS = '{ from = "a", to = "a", shards = 1, estimate_s = 100, at = "5s" }'
FAILING = '{ from = "a", to = "a", shards = 1, deadline_s = 2, at = "5s" }'


def with_jobs(*jobs: str, expect: str = "") -> str:
    return f"{PAIR}jobs = [{', '.join(jobs)}]\n[expect]\n{expect}\n"


@pytest.mark.parametrize(("bound_s", "is_met"), [(14, False), (16, True)])
def test_a_bound_is_not_met_once_an_unfinished_job_has_exceeded_it(bound_s, is_met):
    result, outcome = run(with_jobs(QUICK, ENDLESS, expect=f"job_s_worst_max = {bound_s}"))
    assert result.met is is_met
    assert expectation_text(result.expectations[0]) == (
        f"job_s_worst_max = 15 (expected {bound_s}; at least, with 1 of 2 unfinished)"
    )
    rows = dict(result_rows(result, outcome))
    assert rows["jobs"].startswith("2 submitted, 1 completed, 1 unfinished;")
    assert rows["job time"].endswith("worst ≥ 15.000 s")


def test_a_failed_job_meets_no_bound():
    result, outcome = run(with_jobs(QUICK, FAILING, expect="job_s_worst_max = 1e9"))
    assert not result.met
    assert expectation_text(result.expectations[0]).endswith(
        "never (expected 1e+09; 1 of 2 failed)"
    )
    assert dict(result_rows(result, outcome))["job time"].endswith("worst never")


@pytest.mark.long
def test_failures_that_a_clause_covers_are_left_out_of_bounds_but_not_of_metrics():
    expect = "job_s_worst_max = 2\njobs_failed_max = 1"
    result, _ = run(with_jobs(QUICK, FAILING, expect=expect))
    assert result.met
    assert result.expectations[0].remark == "without the 1 that jobs_failed_max covers"
    assert result.metrics["job_s_worst"] == inf
    assert not run(with_jobs(QUICK, FAILING, ENDLESS, expect=expect))[0].met
    assert not run(with_jobs(QUICK, FAILING, FAILING, expect=expect))[0].met


def test_a_cancelled_job_counts_as_unfinished_at_the_age_of_its_cancellation():
    result, _ = run('timeline = [{ at = "12s", do = "cancel" }]\n' + with_jobs(ENDLESS))
    assert (result.metrics["jobs_unfinished"], result.metrics["jobs_failed"]) == (1, 0)
    assert result.metrics["job_s_worst"] == pytest.approx(7, abs=0.1)


@pytest.mark.long
def test_the_summary_keeps_the_true_count_of_a_metric_that_a_script_has_replaced():
    script = "async def experiment(mesh):\n    mesh.measure('jobs_completed', 99)\n"
    result, outcome = run(with_jobs(QUICK, expect="jobs_completed = 99"), script=script)
    assert result.met
    assert result.replaced == {"jobs_completed": 1}
    assert dict(result_rows(result, outcome))["jobs"].startswith("1 submitted, 1 completed;")


def test_a_synchronous_script_that_delays_the_workload_gets_a_warning():
    script = "def experiment(world):\n    world.run_for(10 * 10**9)\n"
    result, _ = run(with_jobs(QUICK), script=script)
    assert [warning.split()[0] for warning in result.warnings] == ["1"]


@pytest.mark.long
def test_a_saved_run_tells_an_infinite_time_from_one_that_was_not_measured():
    run(with_jobs(QUICK, FAILING, expect="job_s_worst_max = 60\nalive_max = inf"))
    assert CliRunner().invoke(app, ["run", "small.toml", "--out", "out"]).exit_code == 1
    saved = json.loads(Path("out/result.json").read_text())
    assert saved["metrics"]["job_s_worst"] is saved["metrics"]["letter_ms_worst"] is None
    record = read_record(Path("out"))
    assert record.metrics["job_s_worst"] == record.expectations[0].measured == inf
    assert record.asked.expect["alive_max"] == record.expectations[1].expected == inf
    assert record.metrics["letter_ms_worst"] != record.metrics["letter_ms_worst"]
