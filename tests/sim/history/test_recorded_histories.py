"""Tests of the histories that the simulator records, and of `meshsim history`."""

import pytest
from click.testing import CliRunner
from msgspec.structs import replace

from sim.cli import app
from sim.drivers.heap.history_clients import HistoryClients
from sim.fuzz.histories import history_of_run
from sim.history.checker import check_history
from sim.history.entries import PostLetter, ReceiveLetter, StartJob, parse_history
from sim.history.operations import Operations
from sim.history.promises import (
    BYTES_ONCE,
    KEPT,
    LETTERS_ONCE,
    ONE_MODEL,
    ONE_RESULT,
    STOP_IS_FINAL,
)
from sim.scenario.actions import Kill, Post, Submit
from tests.mutants.hunt import MUTANTS, SCENARIOS, stored_for
from tests.stored_scenarios import StoredScenario

WIPED_SENDER = SCENARIOS / "stream-numbers-restart.toml"


def operations_in(*timeline, **changes):
    """Run a timeline on the nodes a and b, check its history, and return its operations."""
    scenario = StoredScenario.from_file(WIPED_SENDER).scenario
    history = history_of_run(replace(scenario, timeline=timeline, **changes), 1)
    assert check_history(history) == []
    return Operations.from_history(history)


@pytest.mark.long
@pytest.mark.parametrize(
    ("bug", "promise"),
    [
        ("stream-numbers-restart", KEPT),
        ("results-mixed-on-restart", ONE_RESULT),
        ("cancellation-not-persisted", STOP_IS_FINAL),
        ("always-durable", KEPT),
        ("id-is-identity", KEPT),
        pytest.param("old-ticket-accepted", BYTES_ONCE, marks=pytest.mark.long),
        pytest.param("name-conflict-ignored", ONE_MODEL, marks=pytest.mark.long),
        pytest.param("letters-not-restored", KEPT, marks=pytest.mark.long),
        pytest.param("read-twice", LETTERS_ONCE, marks=pytest.mark.long),
    ],
)
def test_the_history_alone_exposes_a_planted_bug(bug, promise):
    ((_, stored),) = stored_for(bug)
    assert check_history(history_of_run(stored.scenario, stored.seed)) == []
    with MUTANTS[bug].plant():
        anomalies = check_history(history_of_run(stored.scenario, stored.seed))
    assert promise in {anomaly.promise for anomaly in anomalies}


def test_a_broken_promise_fails_a_run():
    with MUTANTS["stream-numbers-restart"].plant():
        assert StoredScenario.from_file(WIPED_SENDER).run().violated == KEPT


@pytest.mark.long
def test_clients_do_not_change_the_trace(monkeypatch):
    stored = StoredScenario.from_file(SCENARIOS / "results-mixed-on-restart.toml")
    observed = stored.run()
    monkeypatch.setattr(HistoryClients, "attached_to", lambda world, log: None)
    assert stored.run().trace_hash == observed.trace_hash


def test_a_request_fails_at_a_node_that_is_down_and_is_unknown_at_one_that_crashes():
    rules = replace(StoredScenario.from_file(WIPED_SENDER).scenario.node, commit="80ms")
    operations = operations_in(
        Submit(source="a", sink="b", shards=1, at="5s"),
        Kill(nodes="a", at="5.01s", lasting="5s"),
        Post(source="a", destination="b", at="6s"),
        node=rules,
    )
    assert [submit.type for submit in operations.all(StartJob)] == ["unknown"]
    assert [send.type for send in operations.all(PostLetter)] == ["fail"]


def test_a_letter_is_read_again_if_its_reader_crashes_before_confirming_it():
    operations = operations_in(
        Post(source="a", destination="b", at="5s"), Kill(nodes="b", at="6s", lasting="1s")
    )
    first, again, empty = operations.ok(ReceiveLetter)
    assert (first.value, again.final, empty.value) == (again.value, True, ReceiveLetter())


@pytest.mark.long
def test_the_command_reads_a_run_its_scenario_and_its_own_output(tmp_path):
    cli = CliRunner()
    ran = cli.invoke(app, ["run", str(WIPED_SENDER), "--out", str(tmp_path / "run")])
    assert ran.exit_code == 0, ran.output
    saved = cli.invoke(app, ["history", str(tmp_path / "run"), "--json"]).stdout
    assert saved == cli.invoke(app, ["history", str(WIPED_SENDER), "--json"]).stdout
    assert "every promise held" in cli.invoke(app, ["history", str(tmp_path / "run")]).stdout
    lines = zip(saved.splitlines(), parse_history(saved), strict=True)
    kept = [
        line for line, entry in lines if not isinstance(entry.value, ReceiveLetter) or entry.final
    ]
    (tmp_path / "lost.jsonl").write_text("\n".join(kept))
    lost = cli.invoke(app, ["history", str(tmp_path / "lost.jsonl")])
    assert lost.exit_code == 1 and f"broken  {KEPT}" in lost.stdout


@pytest.mark.parametrize("text", ["", "not JSON\n", "[]\n"])
def test_the_command_refuses_what_is_no_history(tmp_path, text):
    (tmp_path / "file").write_text(text)
    refused = CliRunner().invoke(app, ["history", str(tmp_path / "file")])
    assert refused.exit_code == 2 and "bad-history" in refused.stderr
