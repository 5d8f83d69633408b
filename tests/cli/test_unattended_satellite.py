"""Real daemons pass ten times their disk limit through a standing job, with faults on the way."""

import os
import signal
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from hashlib import sha256
from pathlib import Path
from random import Random

import pytest

from meshd.client import Mesh
from meshd.client.connection import Client
from protocols.cid import cid_of
from tests.cli.conftest import WITHIN_S, meshd, up
from tests.patience import until

pytestmark = pytest.mark.long

LIMIT_MB = 8
PICTURE_BYTES = 1 << 19
PICTURES = 10 * (LIMIT_MB << 20) // PICTURE_BYTES

DATABASE_MB = 9
"""Space allowed for the rest of the home, which is mostly the store's reserve of 8 MiB."""

FLAGS = ("--name", "sat", "--allow-command", "--slots", "1", "--blobs-max-mb", str(LIMIT_MB))

SLOW = "camera/060"
"""The picture during whose run the satellite is killed."""

DAMAGED = "camera/062"
"""The picture whose stored copy is damaged while it waits for its run."""

PROGRAM = f'[ "$MESHD_FILE" != {SLOW} ] || sleep 3; sha256sum | cut -c 1-64'


def picture(name: str) -> bytes:
    return Random(name).randbytes(PICTURE_BYTES)


def disk_bytes(folder: Path) -> int:
    """Return the space that a folder takes, as `du` counts it."""
    total = 0
    for path in folder.rglob("*"):
        with suppress(FileNotFoundError):
            total += 512 * path.lstat().st_blocks
    return total


@contextmanager
def sampling(home: Path) -> Iterator[list[tuple[int, int]]]:
    """Measure the space of a home's blobs and of the whole home, twenty times a second."""
    samples: list[tuple[int, int]] = []
    done = threading.Event()

    def sample() -> None:
        while not done.wait(0.05):
            with suppress(FileNotFoundError):
                samples.append((disk_bytes(home / "blobs"), disk_bytes(home)))

    thread = threading.Thread(target=sample)
    thread.start()
    try:
        yield samples
    finally:
        done.set()
        thread.join()


def kill_and_damage(sat: Path, moved: Path | None) -> None:
    """Kill the satellite during a run, flip a bit of a waiting file, and start it again.

    Args:
        moved: That file's original, if it must be gone first, since it would repair the damage.
    """

    def is_in_slow_run() -> bool:
        names = [row["name"] for row in Client(sat).get("/v1/files")["files"]]
        return names[:1] == [SLOW] and DAMAGED in names and not (moved and moved.exists())

    until(is_in_slow_run, WITHIN_S)
    os.kill(Mesh(sat).status()["pid"], signal.SIGKILL)
    content = bytearray(picture(DAMAGED))
    stored = sat / "blobs" / cid_of(bytes(content))
    content[len(content) // 2] ^= 1
    with stored.open("r+b") as file:
        file.write(content)
    until(lambda: meshd("up", "-d", *FLAGS, home=sat).code == 0, WITHIN_S)


@pytest.mark.extended
@pytest.mark.parametrize("watch", [(), ("--move",)], ids=["copied", "moved"])
def test_ten_times_the_disk_limit_gives_each_file_exactly_one_result(tmp_path, watch):
    ground, sat, camera = (tmp_path / name for name in ("ground", "sat", "camera"))
    names = [f"camera/{number:03}" for number in range(PICTURES)]
    camera.mkdir()
    for name in names:
        (tmp_path / name).write_bytes(picture(name))
    try:
        address = up(ground, "--name", "ground")["addresses"][0]
        up(sat, *FLAGS)
        assert meshd("connect", address, home=sat).code == 0
        until(lambda: "sat" in [node["name"] for node in Mesh(ground).nodes()], WITHIN_S)
        job = ("standing", "run", "sum", "--published", "camera/*", "--on", "sat", "--remove-files")
        run = meshd(*job, "--", "sh", "-c", PROGRAM, MESHD_HOME=str(ground))
        assert run.code == 0, run.err
        api = Client(ground)
        until(lambda: api.get("/v1/standing/sum")["nodes"][0]["state"] == "running", WITHIN_S)
        began = time.monotonic()
        with sampling(sat) as samples:
            assert (
                meshd("file", "watch", str(camera), "--settle", "0.2", *watch, home=sat).code == 0
            )
            kill_and_damage(sat, tmp_path / DAMAGED if watch else None)
            until(lambda: api.get("/v1/standing/sum")["results"] >= PICTURES, 2 * WITHIN_S)
            until(lambda: not Client(sat).get("/v1/files")["files"], WITHIN_S)
        seconds = time.monotonic() - began
        assert not Client(sat).get("/v1/watches")[0]["pending"]
        rows = api.get("/v1/standing/sum/results", {"after": "0"})["results"]
        outcomes = [(r["file"], api.blob(r["cid"]) if r["cid"] else r["code"]) for r in rows]
    finally:
        for home in (sat, ground):
            meshd("down", home=home)
    right: dict[str, object] = {n: sha256(picture(n)).hexdigest().encode() + b"\n" for n in names}
    if watch:  # The damaged copy of a moved file was the only one.
        right[DAMAGED] = "blob-damaged"
    assert sorted(outcomes, key=lambda each: each[0]) == list(right.items())
    assert cid_of(picture(DAMAGED)) in (sat / "daemon.log").read_text()
    assert len(list(camera.iterdir())) == (0 if watch else PICTURES)
    blobs, whole = (max(sizes) / (1 << 20) for sizes in zip(*samples, strict=True))
    sys.stdout.write(f"{seconds:.0f} s; at most {blobs:.2f} MiB of blobs, {whole:.2f} MiB in all\n")
    assert blobs <= 1.1 * LIMIT_MB and whole <= LIMIT_MB + DATABASE_MB
