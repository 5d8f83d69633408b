"""Starts real daemons, one process each, and joins them in a line with standing links."""

import json
import os
import signal
import subprocess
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
    """Daemons named n0, n1 and so on, which are addressed by their number."""

    def __init__(self, folder: Path, flags: tuple[str, ...] = (), tree: Path | None = None) -> None:
        self.tree = tree
        """The source tree from which new interpreters run the daemons, or None to fork them."""
        self._folder = folder
        self._flags = flags
        self.facts: list[dict[str, Any]] = []
        """The JSON output of `meshd up` for each daemon, with its id, addresses and pid."""

    def home(self, number: int) -> Path:
        return self._folder / f"n{number}"

    def client(self, number: int) -> Client:
        return Client(self.home(number))

    def process(self, number: int) -> psutil.Process:
        return psutil.Process(self.facts[number]["pid"])

    def start(self, *numbers: int) -> None:
        """Start these daemons one after another. A daemon that ran before keeps its home."""
        self.facts += [{}] * (max(numbers) + 1 - len(self.facts))
        for number in numbers:
            self.facts[number] = self._up(self.home(number), "--name", f"n{number}", *self._flags)

    def _up(self, home: Path, *flags: str) -> dict[str, Any]:
        if self.tree is None:
            return up(home, *flags)
        command = [*MESHD, "up", "-d", "--json", "--home", str(home), *flags]
        return json.loads(subprocess.check_output(command, cwd=self.tree, timeout=patience.HUNG_S))

    def kill(self, number: int) -> None:
        """Kill a daemon with SIGKILL, and wait until it has exited."""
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
        """Return whether daemon `number` reports daemon `target` as reachable."""
        rows = self.client(number).get("/v1/nodes")
        return any(row["name"] == f"n{target}" and row["reachable"] for row in rows)

    @staticmethod
    def until(done: Callable[[], bool], within_s: float = WITHIN_S) -> None:
        patience.until(done, within_s)


@contextmanager
def line(folder: Path, count: int, *flags: str, tree: Path | None = None) -> Iterator[Line]:
    """Start `count` linked daemons with the given `meshd up` flags, and kill them on exit."""
    daemons = Line(folder, flags, tree)
    try:
        daemons.start(*range(count))
        daemons.join()
        yield daemons
    finally:
        for facts in daemons.facts:
            if facts and psutil.pid_exists(facts["pid"]):
                os.kill(facts["pid"], signal.SIGKILL)
