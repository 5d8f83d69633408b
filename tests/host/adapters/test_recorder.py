"""Checks that a recording file is private and limited in size, and that its failures are
contained.
"""

import os
import stat
from pathlib import Path

import pytest
import trio

from meshd.core import FrameReceived, TimerFired
from meshd.host.adapters import recorder as limits
from meshd.host.adapters.recorder import Recorder
from meshd.node.node import NodeConfig
from meshd.node.recording import Journal, RecordedEvent, RecordingEnd, RecordingHeader, read
from protocols.errors import MeshError
from protocols.types import SECOND, LinkId, NodeId
from tests import patience

HEADER = RecordingHeader("1.2", "3.11", NodeConfig(NodeId("me"), "me"), "seed", SECOND, 0, 1.0)
"""The header of every recording in these tests."""


@pytest.fixture
def recorder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Recorder:
    monkeypatch.setattr(limits, "BATCH_S", 0.01)
    return Recorder(tmp_path / "flights" / "a.rec", Journal(HEADER), 100_000)


def record_event(recorder: Recorder, size: int) -> None:
    recorder.journal.begin(FrameReceived(LinkId(1), os.urandom(size)), SECOND)
    recorder.journal.end([])


def ending(path: Path) -> tuple[int, object]:
    """Return the number of events in a recording file, and its last entry."""
    entries = list(read(path.read_bytes()))
    return sum(isinstance(entry, RecordedEvent) for entry in entries), entries[-1]


async def until_ended(recorder: Recorder) -> None:
    with patience.fail_after(10):
        await recorder.run()


def test_pending_events_are_written_at_the_end(recorder: Recorder) -> None:
    for _ in range(3):
        record_event(recorder, 100)
    recorder.close()
    assert ending(recorder.path) == (3, RecordingEnd("stopped"))
    assert recorder.path.stat().st_size == recorder.written
    assert stat.S_IMODE(recorder.path.stat().st_mode) == 0o600


async def test_batches_are_written_while_the_daemon_runs(recorder: Recorder) -> None:
    async with trio.open_nursery() as nursery:
        nursery.start_soon(recorder.run)
        for count in (1, 2, 3):
            record_event(recorder, 100)
            with patience.fail_after(10):
                while ending(recorder.path)[0] < count:  # noqa: ASYNC110 - a file has no event
                    await trio.sleep(0.01)
        nursery.cancel_scope.cancel()
    recorder.close()
    assert ending(recorder.path) == (3, RecordingEnd("stopped"))


async def test_a_full_recording_ends_with_its_reason(recorder: Recorder) -> None:
    for _ in range(30):
        record_event(recorder, 4_096)
    await until_ended(recorder)
    assert recorder.state == "full"
    record_event(recorder, 4_096)
    recorder.close()
    assert ending(recorder.path) == (30, RecordingEnd("full"))
    assert recorder.path.stat().st_size < 130_000


@pytest.mark.linux("/dev/full")
async def test_a_full_disk_ends_the_recording_and_nothing_else(recorder: Recorder) -> None:
    record_event(recorder, 100)
    full = os.open("/dev/full", os.O_WRONLY)
    os.dup2(full, recorder._file)
    os.close(full)
    await until_ended(recorder)
    assert recorder.state == "failed: No space left on device"
    record_event(recorder, 100)
    assert recorder.journal.take() == b""
    recorder.close()


def test_the_previous_recording_is_kept(recorder: Recorder) -> None:
    record_event(recorder, 100)
    recorder.close()
    restarted = Recorder(recorder.path, Journal(HEADER), 100_000)
    restarted.journal.begin(TimerFired(), SECOND)
    restarted.close()
    assert ending(recorder.path.with_name("a.rec.old"))[0] == 1
    *_, failed, ended = read(recorder.path.read_bytes())
    assert isinstance(failed, RecordedEvent) and failed.effects is None
    assert ended == RecordingEnd("stopped")


def test_an_unwritable_path_is_refused(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    for path in (tmp_path, tmp_path / "file" / "a.rec", Path("/dev/null")):
        with pytest.raises(MeshError, match="choose another --record FILE") as refused:
            Recorder(path, Journal(HEADER), 1)
        assert refused.value.code == "unwritable-file"
    assert tmp_path.is_dir() and Path("/dev/null").exists()
