"""Tests the progress line that `meshd job submit` and `watch` show on a terminal."""

import io
import os
import re
import sys
from typing import Any

import pytest

from meshd.cli import job
from meshd.host.adapters import terminal
from tests.patience import until

STATE: dict[str, Any] = {
    "name": "digits\n",
    "event": "delivered",
    "shards": 8,
    "running": 2,
    "counts": {"delivered": 3, "held": 2, "offered": 0, "waiting": 3},
}
"""A running job, as the daemon reports it. The newline in its name must be escaped."""

CLEAR = "\r\x1b[K"
"""The escape sequence that erases a progress line."""


class FakeTerminal(io.StringIO):
    """A text buffer that claims to be a terminal."""

    def isatty(self) -> bool:
        return True

    def fileno(self) -> int:
        return 2


@pytest.fixture(autouse=True)
def _show_progress_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv(terminal.NO_PROGRESS_VARIABLE, raising=False)
    for name in ("QUIET_S", "LOG_QUIET_S"):
        monkeypatch.setattr(terminal, name, 0.0)
    monkeypatch.setattr(terminal, "REDRAW_S", 0.01)


def use_terminal(monkeypatch: pytest.MonkeyPatch, columns: int) -> FakeTerminal:
    screen = FakeTerminal()
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setattr(sys, "stderr", screen)
    monkeypatch.setattr(os, "get_terminal_size", lambda *_: os.terminal_size((columns, 24)))
    return screen


def test_progress_advances_between_events_and_is_erased(monkeypatch: pytest.MonkeyPatch) -> None:
    screen = use_terminal(monkeypatch, 80)
    line = re.compile(r"digits\\n \.\.\. 3 of 8 shards in (\d+\.\d) s; 2 running, 3 waiting")
    with job._job_progress(silent=False) as update:
        update(STATE)
        until(lambda: len(set(line.findall(screen.getvalue()))) > 1, 10)
    assert screen.getvalue().endswith(CLEAR)
    assert "\n" not in screen.getvalue()


def test_a_dumb_terminal_gets_whole_lines_and_no_escapes(monkeypatch: pytest.MonkeyPatch) -> None:
    screen = use_terminal(monkeypatch, 80)
    monkeypatch.setenv("TERM", "dumb")
    with terminal.ProgressLine() as line:
        line.show("copying")
    assert screen.getvalue() == "copying\n"


@pytest.mark.parametrize(
    ("columns", "text", "shown"),
    [(10, "x" * 20, "x" * 9), (10, "東" * 20, "東" * 4), (0, "x" * 99, "x" * 79)],
)
def test_a_progress_line_is_cut_to_the_terminal(
    monkeypatch: pytest.MonkeyPatch, columns: int, text: str, shown: str
) -> None:
    screen = use_terminal(monkeypatch, columns)
    with terminal.ProgressLine() as line:
        line.show(text)
    assert screen.getvalue() == shown + CLEAR


@pytest.mark.parametrize(("stream", "silent"), [(io.StringIO, False), (FakeTerminal, True)])
def test_no_job_progress_in_a_pipe_or_with_json(
    monkeypatch: pytest.MonkeyPatch, stream: type[io.StringIO], silent: bool
) -> None:
    monkeypatch.setattr(sys, "stderr", stream())
    monkeypatch.setattr(job, "live_progress", lambda _: pytest.fail("progress is shown"))
    with job._job_progress(silent=silent) as update:
        update(STATE)


@pytest.mark.parametrize("program", ["meshd", "meshsim"])
def test_a_warning_names_the_running_command(program, monkeypatch, capsys) -> None:
    monkeypatch.setattr("sys.argv", [f"/opt/bin/{program}", "route"])
    terminal.print_warning("a row was left out")
    assert capsys.readouterr().err == f"{program}: warning: a row was left out\n"
