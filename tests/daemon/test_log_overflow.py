"""Tests that the reader of a job's log is told when the log has dropped text."""

from collections.abc import Iterator
from types import SimpleNamespace

import pytest

from meshd.cli.job_log_lines import whole_lines
from meshd.client import Job
from meshd.daemon.handlers.jobs import LOG_LOSSES, LOG_OVERFLOW
from meshd.scheduler.jobs.coordinator.job_log import LOG_CHARS_MAX, JobLog
from meshd.scheduler.jobs.coordinator.splitter import _keep_log
from protocols.children import ChildReport, LogChunk
from protocols.fixed_texts import tail_heading
from sim import Simulation

NOISY_SECOND_SHARD = "echo hello >&2; [ {shard} = 0 ] || seq $LINES >&2"


@pytest.fixture
def mesh() -> Iterator[Simulation]:
    """Yield one node, which runs one shard at a time."""
    scenario = {"members": ["a"], "node": {"slots": 1}, "duration": "1m"}
    with Simulation(scenario, allow_commands=True) as mesh:
        yield mesh


@pytest.mark.long
@pytest.mark.parametrize(("lines", "overflows"), [(20_000, False), (100_000, True)])
def test_a_reader_gets_both_ends_and_a_notice_between_them(mesh, caplog, lines, overflows):
    client = mesh.client("a")
    command = ["sh", "-c", NOISY_SECOND_SHARD]
    job = client.submit(Job(command=command, shards=2, env={"LINES": str(lines)}, guardians=1))
    client.wait(job)
    caplog.clear()

    text = "".join(entry["text"] for entry in client.logs(job))
    assert text.startswith("hello\nhello\n1\n") and text.endswith(f"\n{lines}\n")
    assert caplog.messages == [LOG_OVERFLOW] * overflows
    entries = list(client.logs(job, follow=True, tails=True))
    notices = [entry for entry in entries[1:-1] if not entry["node"]]
    assert [entry["text"] for entry in notices] == [f"meshd: {LOG_OVERFLOW}\n"] * overflows


@pytest.mark.long
def test_a_follower_is_told_once_that_a_restart_has_erased_the_start(mesh, caplog):
    client = mesh.client("a")
    command = ["sh", "-c", "echo shard {shard} >&2"]
    job = client.submit(Job(command=command, shards=2, estimate_s=5, guardians=1))
    mesh.run_for(7)
    assert next(client.logs(job))["text"] == "shard 0\n"
    mesh.do("kill", nodes="a", lasting=1)
    mesh.run_for(2)
    caplog.clear()

    assert [entry["text"] for entry in client.logs(job, follow=True)] == ["shard 1\n"]
    assert caplog.messages == [LOG_LOSSES["restart"]]


def test_a_long_line_is_not_joined_with_the_text_after_a_gap():
    entries = ((0, "x" * 4_096), (None, "meshd: a gap\n"), (0, "another line\n"))
    rows = [{"shard": shard, "copy": False, "node": "a", "text": text} for shard, text in entries]
    assert list(whole_lines(rows, joins_stdout=True)) == rows


@pytest.mark.parametrize(
    "tail", [{"text": "[any words]\n", "is_tail": True}, {"text": tail_heading("output")}]
)
def test_a_long_line_is_not_joined_with_a_tail(tail):
    run = {"shard": 0, "copy": False, "node": "a"}
    rows = [run | {"text": "x" * 4_096}, run | tail]
    assert list(whole_lines(rows, joins_stdout=True)) == rows


def test_a_tail_in_the_log_of_a_child_job_is_one_in_that_of_its_parent():
    job = SimpleNamespace(name="x", log=JobLog())
    chunks = tuple(LogChunk(number, 0, "a", "text") for number in (0, 1))
    report = ChildReport("child", "", log=chunks, log_tails=(1,))
    _keep_log(job, SimpleNamespace(shards=[0], log_first=0), report, 0)
    assert [line.is_tail for line in job.log.lines] == [False, True]


def test_only_dropped_standard_error_makes_a_log_incomplete():
    log = JobLog()
    for offset in (0, LOG_CHARS_MAX):
        log.add(0, 0, "a", "o" * LOG_CHARS_MAX, offset)
    assert (len(log.lines), log.complete_from) == (1, 0)

    for _ in range(3):
        log.add(0, 0, "a", "e" * LOG_CHARS_MAX)
    assert log.complete_from == log.lines[-1].number == 4
    assert [line.number for line in log.lines] == [1, 2, 4]


def test_text_that_a_child_job_has_dropped_is_missing_from_the_log_of_its_parent():
    job = SimpleNamespace(name="x", log=JobLog())
    child = SimpleNamespace(shards=[0], log_first=0)

    def report(*numbers):
        chunks = tuple(LogChunk(number, 0, "a", f"{number}\n") for number in numbers)
        _keep_log(job, child, ChildReport("child", "", log=chunks), 0)

    report(0, 1)
    report(1, 2)
    assert job.log.complete_from == 0

    reader_at = job.log.count
    report(7)
    assert reader_at < job.log.complete_from
    assert [line.text for line in job.log.since(job.log.complete_from)] == ["7\n"]
