"""Tests that the shards of a job share its unpacked files, but never one another's changes."""

import io
import sys
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import cast

import pytest

from meshd.core import RunShard
from meshd.host.adapters.folder_archive import list_entries, pack
from meshd.host.workers.child import kept_files
from meshd.host.workers.child.kept_files import KeptFiles
from protocols.jobspec import RunOptions
from tests.daemon.conftest import until
from tests.host.workers.worker_harness import WorkerHarness

LOOK = """
import glob, os, sys
print(os.stat("tiles/1").st_mtime_ns)
for path in sorted(glob.glob("**", recursive=True)):
    print(path, os.lstat(path).st_mode, os.path.isfile(path) and open(path).read())
sys.stdout.flush()
os.system(sys.argv[1])
"""
"""A program that prints when its files were unpacked and all that it sees, then runs a script."""

CHANGES = (
    "printf X | dd of=tiles/7 conv=notrunc",
    "printf X | dd of=files/top conv=notrunc",
    "chmod 600 top",
    "touch files/tiles/new",
    "rm tiles/9",
    "mv tiles other; ln -s other tiles",
    "chmod 755 files",
)
"""Scripts after which a job's files must be unpacked again."""

SHARD = cast(RunShard, SimpleNamespace(run="j/0/1", kind="command", files=(), options=RunOptions()))


@pytest.fixture
def sent(tmp_path: Path) -> Path:
    (tmp_path / "sent/tiles").mkdir(parents=True)
    for name in ("top", *(f"tiles/{number}" for number in range(100))):
        (tmp_path / "sent" / name).write_text(name)
    return tmp_path / "sent"


@pytest.mark.long
async def test_files_are_unpacked_again_only_for_another_job_or_after_a_change(
    harness: WorkerHarness, sent: Path
) -> None:
    archive = io.BytesIO()
    pack(sent, list_entries(sent), archive)
    files = (("files.tar", harness.blobs.put(archive.getvalue())),)
    given = {"files": files, "given_options": RunOptions(archives=("files.tar",))}

    async def look(job: str, script: str = "") -> tuple[bytes, set[bytes]]:
        run = f"{job}/{len(harness.posted)}/1"
        command = (sys.executable, "-ISc", LOOK, script)
        harness.order(run=run, kind="command", command=command, **given)
        finished = await harness.answer(run)
        assert finished.code == "ok", finished.message
        unpacked_at, *lines = harness.blobs.get(finished.output).splitlines()
        return unpacked_at, set(lines)

    unpacked_at, seen = await look("a", "touch stray files/stray in/stray")
    for change in CHANGES:
        same, again = await look("a", change)
        assert same == unpacked_at and not again ^ seen, change
        later, again = await look("a")
        assert later != unpacked_at and not again ^ seen, change
        unpacked_at = later
    assert (await look("b"))[0] != unpacked_at
    other = await harness.command("sh", "-c", "find . -type f")
    assert harness.blobs.get(other.output) == b""
    await look("c")
    await until(lambda: not (harness.pool.folder / "0/run/work/tiles").exists())


def test_a_change_that_leaves_all_attributes_is_noticed(sent: Path) -> None:
    kept = KeptFiles.record(SHARD, [str(sent)], str(sent.parent))
    assert kept is not None and kept.are_unchanged()
    (sent / "top").write_text("pot")
    hidden = replace(kept, statuses=kept_files._statuses(kept.tops))
    assert hidden.look_unchanged() and not hidden.are_unchanged()


def test_files_are_not_kept_where_the_clock_is_too_coarse(sent: Path, monkeypatch) -> None:
    monkeypatch.setattr(Path, "touch", lambda *_, **__: None)
    monkeypatch.setattr(Path, "unlink", lambda *_: None)
    assert KeptFiles.record(SHARD, [str(sent)], str(sent.parent)) is None
