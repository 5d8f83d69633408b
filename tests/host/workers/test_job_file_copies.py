"""Tests that a job's copies of its files are its own, with and without reflinks."""

import mmap
import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from meshd.host.adapters.file_copy import COPY_BYTES, append_file
from meshd.host.workers.child import run_folder
from meshd.host.workers.pool import WorkerPool
from tests.host.workers.worker_harness import MB, WorkerHarness

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def xfs(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """A mounted XFS file system, whose image is the file `image` beside it."""
    if os.geteuid() or not shutil.which("mkfs.xfs"):
        pytest.skip("a file system with reflinks needs root and mkfs.xfs")
    image = tmp_path_factory.mktemp("xfs") / "image"
    mount = image.with_name("mount")
    mount.mkdir()
    with image.open("wb") as file:
        file.truncate(320 << 20)
    for command in (["mkfs.xfs", "-q", image], ["mount", "-o", "loop", image, mount]):
        if subprocess.run(command, check=False).returncode:
            pytest.skip("this machine cannot mount an XFS image")
    yield mount
    subprocess.run(["umount", "--lazy", mount], check=True)


def free_bytes(folder: Path) -> int:
    return shutil.disk_usage(folder).free


def joined(folder: Path, *names: str) -> bytes:
    with (folder / "joined").open("w+b") as target:
        for name in names:
            with (folder / name).open("rb") as source:
                append_file(source, target)
    return (folder / "joined").read_bytes()


@pytest.mark.parametrize(
    ("scratch", "store"), [("tmp_path", "tmp_path"), ("xfs", "xfs"), ("tmp_path", "xfs")]
)
async def test_a_job_that_changes_its_files_leaves_the_store_intact(
    request, nursery, scratch, store
):
    pool = WorkerPool(1, queue_max=8, scratch=request.getfixturevalue(scratch))
    await nursery.start(pool.run)
    folder = request.getfixturevalue(store) / f"blobs-{scratch}"
    harness = WorkerHarness(pool, folder, allow_commands=True)
    data = os.urandom(3 * MB)
    cid = harness.blobs.put(data)
    script = """
        set -e
        echo | cat x - > out/result
        for file in in/0 in/state files/x x ../stdin; do
            { cat $file; echo; } | cmp - out/result
            printf changed | dd of=$file conv=notrunc
        done
    """
    given = {"inputs": (cid,), "state": cid, "files": (("x", cid),)}
    finished = await harness.command("sh", "-c", script, **given)
    assert finished.code == "ok", finished.message
    assert harness.blobs.get(finished.output) == data + b"\n"
    assert (folder / cid).read_bytes() == data


def test_parts_are_joined_by_reflinks_wherever_they_are_aligned(xfs):
    parts = {"a": os.urandom(20 << 20), "b": os.urandom(20 * MB + 1), "c": os.urandom(COPY_BYTES)}
    for name, data in parts.items():
        (xfs / name).write_bytes(data)
    before = free_bytes(xfs)
    assert joined(xfs, *parts) == b"".join(parts.values())
    assert before - free_bytes(xfs) < 10 * MB


def test_a_reflink_makes_the_second_name_of_a_large_file_independent(xfs):
    (xfs / "program").write_bytes(bytes(2 * COPY_BYTES))
    (xfs / "program").chmod(0o755)
    run_folder._duplicate(xfs / "program", xfs / "second")
    (xfs / "second").write_bytes(b"")
    assert (xfs / "program").stat().st_size == 2 * COPY_BYTES
    assert os.access(xfs / "second", os.X_OK)


@pytest.mark.long
def test_the_two_names_of_a_very_large_file_are_two_files_without_reflinks(tmp_path):
    size = 257 << 20
    with (tmp_path / "first").open("wb") as file:
        file.truncate(size)
    run_folder._duplicate(tmp_path / "first", tmp_path / "second")
    (tmp_path / "second").write_bytes(b"")
    assert (tmp_path / "first").stat().st_size == size


def test_a_reflink_does_not_expose_a_flipped_bit_that_the_page_cache_hides(xfs):
    data = os.urandom(2 * COPY_BYTES)
    with (xfs / "cached").open("wb") as file:
        file.write(data)
        file.flush()
        os.fsync(file.fileno())
    with xfs.with_name("image").open("r+b") as file, mmap.mmap(file.fileno(), 0) as disk:
        disk[disk.find(data[-64:])] = data[-64] ^ 1
    if (xfs / "cached").read_bytes() != data:
        pytest.skip("the kernel has dropped the file from its page cache")
    assert joined(xfs, "cached") == data
