"""The jobs and letters of clients have metrics, tables and sections of the report of their own."""

from contextlib import suppress
from math import inf, isnan

import pytest
from msgspec.structs import replace

from meshd.client import Job, MeshError
from protocols.types import SECOND
from sim import Simulation, results
from sim.outcomes.metrics import RANKS, compute_metrics
from sim.outcomes.outcome import JobOutcome, LetterOutcome, Outcome
from sim.outcomes.result import result_rows
from sim.report import run_report
from sim.report.run_folder import read_run
from sim.sweep.comparison import RunGroup, is_counter

PAIR = {"members": ["a", "b"], "cables": [{"between": ["a", "b"]}], "duration": "5m"}
EMPTY = Outcome("heap", 1, 0, 100 * SECOND, ("a", "b"))
NAME = "<b>$x_$"


def of_clients(outcome):
    return {k: v for k, v in compute_metrics(outcome).items() if k.startswith("client_")}


def test_client_metrics_have_the_values_worked_out_by_hand():
    ends = (2 * SECOND, 4 * SECOND, SECOND, None)
    jobs = zip(("completed", "completed", "failed", "running"), ends, strict=True)
    letters = zip(("ok", "ok", "expired", "sending"), ends, strict=True)
    outcome = replace(
        EMPTY,
        client_jobs=tuple(JobOutcome("j", "", "a", 0, state, ended_at=at) for state, at in jobs),
        client_letters=tuple(LetterOutcome("l", "a", "b", "", 0, *each) for each in letters),
    )
    assert of_clients(outcome) == {
        **{f"client_{time}_{rank}": inf for time in ("job_s", "letter_ms") for rank in RANKS},
        "client_job_s_p50": 4,
        "client_jobs_submitted": 4,
        "client_jobs_completed": 2,
        "client_jobs_failed": 1,
        "client_jobs_unfinished": 1,
        "client_letter_ms_p50": 4_000,
        "client_letters_posted": 4,
        "client_letters_delivered": 2,
        "client_letters_failed": 1,
        "client_letters_unfinished": 1,
    }


def test_run_that_did_not_record_clients_has_no_false_zero():
    assert all(map(isnan, of_clients(EMPTY).values()))


@pytest.fixture(scope="module", params=["heap", pytest.param("real", marks=pytest.mark.extended)])
def saved(request, tmp_path_factory):
    """A run with one job and one letter of the script, beside those of a client."""
    with Simulation(PAIR, driver=request.param, allow_commands=True) as mesh:
        mesh.run_for(2)
        mesh.submit("a", "a", shards=1, estimate_s=0.1)
        mesh.post("a", "b")
        client = mesh.client("a")
        client.send("b", b"first")
        for _ in range(2):
            client.wait(client.submit(Job(name=NAME, command=["true"]), id="once"))
        failing = client.submit(Job(command=["false"]))
        with suppress(MeshError):
            client.wait(failing)
        client.retry(failing)
        with suppress(MeshError):
            client.wait(failing)
        mesh.kill("a")
        mesh.restart("a")
        mesh.run_for(2)
        client.send("b", b"after a restart")
        with pytest.raises(MeshError):
            client.send("nobody", b"refused")
        client.submit(Job(command=["sleep", "30"], estimate_s=30))
        return read_run(mesh.save(tmp_path_factory.mktemp("run"), report=False))


@pytest.mark.long
def test_work_of_clients_is_counted_apart_from_that_of_the_script(saved):
    rows = dict(result_rows(saved.record, saved.outcome))
    assert rows["jobs"].startswith("1 submitted, 1 completed; 1 of 1 shards")
    assert rows["letters"] == "1 posted, 1 delivered"
    assert rows["client jobs"] == "4 submitted, 1 completed, 2 failed, 1 unfinished"
    assert rows["client letters"] == "2 posted, 2 delivered"
    assert saved.outcome.client_jobs[-1].status == "running"
    for letter in saved.outcome.client_letters:
        assert letter.posted_at < letter.arrived_at <= letter.settled_at


@pytest.mark.long
def test_work_of_clients_loads_as_tables(saved):
    loaded = results.Results((saved.path,))
    assert loaded.client_jobs.ending.tolist() == ["finished", "failed", "failed", "unfinished"]
    assert loaded.client_letters.destination.tolist() == ["b", "b"]
    assert loaded.cdf("client_job_s")


@pytest.mark.long
def test_comparisons_show_only_the_client_metrics_that_counted_something(saved):
    groups = [RunGroup("", (saved.record,))]
    assert not is_counter("client_jobs_failed", groups)
    assert is_counter("client_letters_failed", groups)


@pytest.mark.long
def test_report_shows_clients_as_text_and_offers_no_command(saved, monkeypatch):
    monkeypatch.setattr(run_report, "LETTERS_MAX", 1)
    page = run_report.report_of(saved)
    assert "Client jobs completed" in page
    assert 'id="client-letter-times"' in page
    assert "All are in client_letters.csv." in page
    assert "<td>&lt;b&gt;$x_$ (once@" in page
    assert NAME not in page
    for text in (page, (saved.path / "CITATION.md").read_text()):
        assert "A saved folder cannot repeat this run" in text
        assert saved.record.command not in text
