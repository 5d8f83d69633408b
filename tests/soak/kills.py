"""Kills: SIGKILL at random for three processes in a row; all that they acknowledged survives."""

import json
import os
import signal
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from threading import Event

from meshd.client.connection import Client
from meshd.client.mesh import Mesh
from protocols.errors import MeshError
from tests.cli.conftest import meshd

NAMES = ("a", "b", "c")
SETTLE_S = 120.0


@dataclass
class Kills:
    """Acknowledged letters and blobs, and those that were there in the end."""

    kills: int = 0
    letters: set[str] = field(default_factory=set)
    read: set[str] = field(default_factory=set)
    blobs: dict[str, int] = field(default_factory=dict)
    """By cid, its seed."""
    blobs_lost: int = 0

    @property
    def letters_lost(self) -> int:
        return len(self.letters - self.read)

    def summary(self) -> str:
        """The figures."""
        return (
            f"{self.kills} SIGKILLs; {len(self.letters)} letters acknowledged, "
            f"{self.letters_lost} lost; {len(self.blobs)} blobs acknowledged, "
            f"{self.blobs_lost} lost"
        )

    def broken(self) -> list[str]:
        """The promises that were not held."""
        lost = {"letters": self.letters_lost, "blobs": self.blobs_lost}
        return [f"{count} acknowledged {what} are lost" for what, count in lost.items() if count]


def kills(count: int, seed: int, folder: Path) -> Kills:
    """Letters go from a over b to c, and blobs to a, until there were so many kills."""
    report, rng, stop = Kills(), Random(seed), Event()
    pids = {name: _up(folder / name) for name in NAMES}
    address = {name: Client(folder / name).get("/v1/id")["addresses"][0] for name in NAMES}
    for dialer, listener in (("a", "b"), ("b", "c")):
        Client(folder / dialer).post("/v1/connect", address=address[listener])
    try:
        with ThreadPoolExecutor() as threads:
            jobs = [threads.submit(_until, stop, work, folder, report) for work in _WORK]
            try:
                while report.kills < count:
                    time.sleep(rng.uniform(0.2, 2.0))
                    name = rng.choice(NAMES)
                    os.kill(pids[name], signal.SIGKILL)
                    report.kills += 1
                    pids[name] = _up(folder / name)
                _settle(folder, report)
            finally:
                stop.set()  # or the threads would go on for ever
            for job in jobs:
                job.result()
        client = Client(folder / "a")
        report.blobs_lost = sum(client.blob(cid) != _bytes(n) for cid, n in report.blobs.items())
    finally:
        for pid in pids.values():
            os.kill(pid, signal.SIGTERM)
    return report


def _up(home: Path) -> int:
    """Start a daemon, and return its process when it answers."""
    run = meshd("up", "--name", home.name, "--detach", "--json", home=home)
    assert run.code == 0, run.err
    return int(json.loads(run.out)["pid"])


def _until(stop: Event, work: Callable[[Path, Kills], None], folder: Path, report: Kills) -> None:
    while not stop.is_set():
        with suppress(MeshError):  # its daemon has just been killed: nothing was acknowledged
            work(folder, report)
        time.sleep(0.05)


def _write(folder: Path, report: Kills) -> None:
    body = f"letter {time.monotonic_ns()}"
    Mesh(folder / "a").send("c", body.encode(), lifetime_s=86_400.0, wait=False)
    report.letters.add(body)


def _read(folder: Path, report: Kills) -> None:
    mesh = Mesh(folder / "c")
    for letter in mesh.read(wait_s=1.0, count=64):
        report.read.add(letter.body.decode())
        mesh.take(letter)


def _put(folder: Path, report: Kills) -> None:
    seed = time.monotonic_ns()
    cid = Client(folder / "a").put_blob(_bytes(seed))
    Client(folder / "a").post(f"/v1/blobs/{cid}/keep", kept=True)
    report.blobs[cid] = seed
    time.sleep(0.5)


def _bytes(seed: int) -> bytes:
    return Random(seed).randbytes(100_000)


def _settle(folder: Path, report: Kills) -> None:
    until = time.monotonic() + SETTLE_S
    while report.letters_lost and time.monotonic() < until:
        time.sleep(0.5)


_WORK = (_write, _read, _put)
