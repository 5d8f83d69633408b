"""Tests what the commands show of a job that hangs or fails on another daemon."""

import re
from pathlib import Path

import pytest

from meshd.cli.job_failures import RetryFilter
from meshd.daemon.handlers.job_tails import sections_of, unseen_part
from tests.cli.conftest import WITHIN_S, Homes, meshd
from tests.patience import until


def job_file(folder: Path, script: str) -> str:
    (folder / "job.toml").write_text(f'kind = "command"\ncommand = ["sh", "-c", "{script}"]\n')
    return str(folder / "job.toml")


@pytest.mark.long
def test_a_hung_shard_shows_both_streams_before_and_after_it_is_cancelled(
    mesh: Homes, tmp_path: Path
) -> None:
    def job(*words: str) -> str:
        return meshd("job", *words, home=mesh["bob"]).out

    name = job("submit", "-d", job_file(tmp_path, "seq 20000 >&2; echo step 42; sleep 50")).strip()
    until(lambda: "step 42" in job("logs", name), WITHIN_S)
    log = job("logs", name)  # The previous answer may have read stderr before it was complete.
    assert "step 42" in log and "shard 0: 20000\n" in log
    assert re.search(r"(?m)^0 .* running .* \d+\.\d+ s", job("show", name))
    job("cancel", name)
    log = job("logs", name)
    assert (log.count("step 42"), log.count("shard 0: 20000\n")) == (1, 1)
    assert re.search(r"(?m)^0 .* stopped .* (?!0\.000)\d+\.\d+ s", job("show", name))


@pytest.mark.long
@pytest.mark.extended
@pytest.mark.parametrize("verb", ["run", "submit"])
def test_a_failure_is_printed_once_with_its_node_and_attempts(
    mesh: Homes, tmp_path: Path, verb: str
) -> None:
    script = "echo no fuel >&2; exit 3"
    words = ("--", "sh", "-c", script) if verb == "run" else (job_file(tmp_path, script),)
    run = meshd("job", verb, "--home", str(mesh["bob"]), *words)
    assert (run.err.count("no fuel"), run.err.count("exit code 3")) == (1, 1), run.err
    assert re.search(r"shard 0 on \w+, after 3 attempts", run.err)


def test_a_retry_is_printed_whole_as_soon_as_it_differs() -> None:
    log = RetryFilter()
    chunks = [(0, "a"), (0, "a"), (1, "aa"), (2, "a"), (2, "b"), (2, "c")]
    rows = [{"shard": 0, "copy": False, "failures": n, "text": text} for n, text in chunks]
    assert [log.fresh(row) for row in rows] == ["a", "a", "", "", "ab", "c"]


def test_a_follower_gets_only_the_new_lines_of_a_sliding_tail() -> None:
    heading = "[a heading in any words]\n"

    def tail(lines: int) -> str:
        return heading + "".join(f"{number}\n" for number in range(lines))[-4_000:]

    def unseen(before: str, after: str) -> str:
        return unseen_part(sections_of(before.encode(), [0]), sections_of(after.encode(), [0]))

    assert unseen(tail(3_000), tail(3_002)) == f"{heading}3000\n3001\n"
    assert unseen(tail(3_000), tail(3_000)) == ""
    assert unseen(tail(3_000), tail(9_000)) == tail(9_000) == unseen("", tail(9_000))
    assert unseen(f"{heading}a\n5\n", f"{heading}a\n50%\n") == f"{heading}50%\n"
