"""Tests that `meshd up --detach` waits for a starting daemon only while it makes progress."""

import itertools
import subprocess
from pathlib import Path
from types import SimpleNamespace

import pytest

from meshd.base.watchdog import Watchdog
from meshd.cli import detach
from meshd.client.connection import Client
from protocols.errors import MeshError


def test_a_watchdog_counts_from_the_last_progress() -> None:
    watchdog = Watchdog(10, now=0)
    looks = [(0, 0), (0, 9), (1, 500), (1, 509), (1, 510)]
    assert [watchdog.has_stalled(*look) for look in looks] == [False] * 4 + [True]
    assert [now for now in range(12) if watchdog.is_report_due(now)] == [5, 10]


@pytest.mark.long
def test_a_start_that_works_for_ten_minutes_is_given_up_a_minute_later(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    seconds = itertools.count()
    work = iter(range(600))
    clock = SimpleNamespace(monotonic=lambda: next(seconds), sleep=lambda _: None)
    monkeypatch.setattr(detach, "time", clock)
    monkeypatch.setattr(detach, "processor_seconds", lambda _: next(work, 599))
    (tmp_path / "log").write_text("meshd: of an earlier start\n")
    log = detach.StartLog(tmp_path / "log")
    with log.path.open("a") as file:
        file.write("meshd: compiling the kernels: 3 of 9\nmeshd: half a li")
    with (
        subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child,
        pytest.raises(MeshError, match="did nothing for 60 s"),
    ):
        detach.await_start(Client(tmp_path), child.pid, log)
    assert next(seconds) == 661
    assert capsys.readouterr().err.splitlines()[:2] == [
        "meshd: compiling the kernels: 3 of 9",
        "waiting for the daemon to start: 9 s of CPU time",
    ]
