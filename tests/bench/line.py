"""A line of real daemons, a process each, joined by standing links: n0 - n1 - n2 ..."""

from __future__ import annotations

import os
import signal
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import psutil

from meshd.client.connection import Client
from tests import patience
from tests.cli.conftest import MESHD as MESHD
from tests.cli.conftest import WITHIN_S, up


class Line:
    """Daemons by number. `kill` sends SIGKILL; `start` also restarts a daemon in its old home."""

    def __init__(self, folder: Path, flags: tuple[str, ...] = ()) -> None:
        self._folder, self._flags = folder, flags
        self.facts: list[dict[str, Any]] = []

    def home(self, number: int) -> Path:
        return self._folder / f"n{number}"

    def client(self, number: int) -> Client:
        return Client(self.home(number))

    def process(self, number: int) -> psutil.Process:
        return psutil.Process(self.facts[number]["pid"])

    def start(self, *numbers: int) -> None:
        """Start daemons one after another."""
        self.facts += [{}] * (max(numbers) + 1 - len(self.facts))
        for number in numbers:
            name = ("--name", f"n{number}")
            self.facts[number] = up(self.home(number), *name, *self._flags)

    def kill(self, number: int) -> None:
        os.kill(self.facts[number]["pid"], signal.SIGKILL)
        self.process(number).wait(patience.HUNG_S) if psutil.pid_exists(
            self.facts[number]["pid"]
        ) else None

    def join(self) -> None:
        """Link each daemon to the previous one, and wait until the ends reach each other."""
        for number in range(1, len(self.facts)):
            before = self.facts[number - 1]["addresses"][0]
            self.client(number).post("/v1/connect", address=before)
        last = len(self.facts) - 1
        self.until(lambda: self.reaches(last, 0) and self.reaches(0, last))

    def reaches(self, number: int, target: int) -> bool:
        rows = self.client(number).get("/v1/nodes")
        return any(row["name"] == f"n{target}" and row["reachable"] for row in rows)

    @staticmethod
    def until(done: Callable[[], bool], within_s: float = WITHIN_S) -> None:
        patience.until(done, within_s)


@contextmanager
def line(folder: Path, count: int, *flags: str) -> Iterator[Line]:
    """Start `count` daemons in a line and wait until they are linked."""
    daemons = Line(folder, flags)
    try:
        daemons.start(*range(count))
        daemons.join()
        yield daemons
    finally:
        for facts in daemons.facts:
            if facts and psutil.pid_exists(facts["pid"]):
                os.kill(facts["pid"], signal.SIGKILL)
