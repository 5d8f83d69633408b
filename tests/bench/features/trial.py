"""Runs the daemons of one group of features, and measures CPU time.

As a script, this file takes a module and a group, and prints the results and failures as JSON. It
uses only what the manual offers, so that it can measure other releases.
"""

import importlib
import itertools
import json
import logging
import os
import resource
import socket
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import psutil

from meshd.client import Job, Mesh
from tests import patience
from tests.bench.features.costs import Action, Floor, Result, Use

FLOOR_RUNS = 3
"""Number of runs of a floor, of which the median counts."""

QUIET_S = 0.05
"""Length of the interval in which daemons must be nearly idle before a measurement ends."""

QUIET_SHARE = 0.1
"""Share of a core below which the daemons have finished the work that follows an answer."""

QUIET_INTERVALS_MAX = 40
"""Number of intervals after which a measurement ends although the daemons are busy."""

POLL_S = 0.5
"""Pause between polls, which is long because they count toward the cost."""

IDLE_S = 3
"""Time for which the cost of doing nothing is measured."""

_numbers = itertools.count()


class Trial:
    """The daemons and the results of one group. Each daemon's home is named like it."""

    def __init__(self) -> None:
        self.results: list[Result] = []
        self.failures: list[str] = []
        self._daemons: dict[str, psutil.Process] = {}

    def up(self, name: str, options: str = "") -> Mesh:
        shell(f"meshd up --home {name} --name {name} --allow-command --detach {options}")
        self._daemons[name] = psutil.Process(Mesh(name).status()["pid"])
        return Mesh(name)

    def mesh(self) -> tuple[Mesh, Mesh]:
        """Link a station `a` without slots and the nodes `b` and `c`, and return the first two."""
        a, b, c = self.up("a", "--slots 0"), self.up("b", "--slots 2"), self.up("c", "--slots 2")
        for one, other in ((a, b), (a, c), (b, c)):
            one.connect(other.status()["addresses"][0])
        a.run(Job(command=["true"], shards=4))
        return a, b

    def down(self, *names: str) -> None:
        """Stop these daemons, or all."""
        processes = [self._daemons.pop(name) for name in names or list(self._daemons)]
        for process in processes:
            with suppress(psutil.NoSuchProcess):
                process.terminate()
        patience.until(lambda: not any(map(_is_alive, processes)), patience.HUNG_S)

    def measure(
        self, sizes: Sequence[int], *uses: Use, prepare: Callable[[int], object] = int
    ) -> None:
        """For each size, call `prepare`, and then measure the floors and the uses in order."""
        floors = dict.fromkeys(floor for use in uses for floor in use.floors)
        results = [
            Result(use.feature, use.through, " + ".join(f.name for f in use.floors), [], [], [])
            for use in uses
        ]
        for size in sizes:
            prepare(size)
            floors_s = {floor: self._floor_s(floor, size) for floor in floors}
            for use, result in zip(uses, results, strict=True):
                try:
                    result.costs_s.append(self.cost_s(use.action, size))
                except Exception as error:  # noqa: BLE001 - it is reported at the end
                    self.failures.append(f"{use.feature} ({use.through}, {size}): {error!r}")
                else:
                    result.sizes.append(size)
                    result.floors_s.append(sum(floors_s[floor] for floor in use.floors))
        self.results += [result for result in results if result.sizes]

    def cost_s(self, action: Action, size: int) -> float:
        """Return the CPU time of this process, its commands, and the daemons with their workers.

        Work that the daemons do just after their answer is included.
        """
        daemons_before_s = self._daemons_s()
        before_s = _own_s()
        if isinstance(action, str):
            shell(action, N=str(size), FRESH=fresh())
        else:
            action(size)
        own_s = _own_s() - before_s
        daemons_s = self._daemons_s()
        for _ in range(QUIET_INTERVALS_MAX if self._daemons else 0):
            time.sleep(QUIET_S)
            if (later_s := self._daemons_s()) - daemons_s < QUIET_S * QUIET_SHARE:
                break
            daemons_s = later_s
        return own_s + daemons_s - daemons_before_s

    def idle_floor(self) -> Floor:
        """Measure the daemons while they have no work, and return that cost as a floor."""
        idle_s = self.cost_s(rest, 0)
        return Floor("idle daemons", idle_s)

    def _floor_s(self, floor: Floor, size: int) -> float:
        if isinstance(floor.action, float):
            return floor.action
        return statistics.median(self.cost_s(floor.action, size) for _ in range(FLOOR_RUNS))

    def _daemons_s(self) -> float:
        total_s = 0.0
        for daemon in self._daemons.values():
            for process in (daemon, *daemon.children(recursive=True)):
                with suppress(psutil.Error, OSError):
                    total_s += _process_s(process)
        return total_s


def _own_s() -> float:
    children = resource.getrusage(resource.RUSAGE_CHILDREN)
    return time.process_time() + children.ru_utime + children.ru_stime


def _process_s(process: psutil.Process) -> float:
    """Return the CPU time of a process and of the children that it has reaped."""
    times = process.cpu_times()
    own_s = times.user + times.system
    if sys.platform == "linux":  # The clock of clock_getcpuclockid(3) is finer than 10 ms.
        own_s = time.clock_gettime(~process.pid << 3 | 2)
    return own_s + times.children_user + times.children_system


def _is_alive(process: psutil.Process) -> bool:
    try:
        return process.status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False


def shell(command: str, **variables: str) -> bytes:
    """Run a shell command, which stops at its first failure, and return its output."""
    done = subprocess.run(
        ["sh", "-ec", command], capture_output=True, env=os.environ | variables, check=False
    )
    assert done.returncode == 0, f"{command}: {done.stderr.decode()[-300:]}"
    return done.stdout


def fresh() -> str:
    """Return a name that has not been used, so that no cache knows it."""
    return f"x{next(_numbers)}"


def rest(_: int) -> None:
    time.sleep(IDLE_S)


def until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 10 * patience.HUNG_S
    while not condition():
        assert time.monotonic() < deadline, "the work did not finish"
        time.sleep(POLL_S)


def request(path: str, times: int = 1, home: str = "a", body: bytes | None = None) -> None:
    """Repeat a GET, or with a body a POST, over one connection to a daemon."""
    with closing(HTTPConnection("meshd")) as connection:
        connection.sock = socket.socket(socket.AF_UNIX)
        connection.sock.connect(f"{home}/api.sock")
        for _ in range(times):
            connection.request("GET" if body is None else "POST", path, body)
            response = connection.getresponse()
            answer = response.read()
            assert response.status < 300, answer[:200]


def requests(count: int, *, each: bool = False) -> Floor:
    """Return the floor of `count` of the cheapest requests, in all or for each unit of work."""
    name = f"{count} request{'s' * (count > 1)}{' each' * each}"
    return Floor(name, lambda size: request("/v1/id", count * size if each else count))


def _listing(size: int) -> Any:
    request("/v1/id")
    rows = [{key: f"{key} {number}" for key in "abcdefghij"} for number in range(size)]
    return json.loads(json.dumps(rows))


LISTING = Floor("JSON rows", _listing)
"""One request, and a record of ten fields for each unit, which is built, encoded and decoded."""


def small_files(count: int) -> None:
    """Make the folder `files{count}`, with that many different files of about 200 bytes."""
    folder = Path(f"files{count}")
    folder.mkdir(exist_ok=True)
    for number in range(count):
        (folder / f"{number:06}.txt").write_text(f"{count} {number}\n" * 20)


def _main(module: str, group: str) -> None:
    logging.getLogger("meshd").setLevel(logging.ERROR)
    trial = Trial()
    try:
        getattr(importlib.import_module(f"tests.bench.features.{module}"), group)(trial)
    except Exception as error:  # noqa: BLE001 - it is reported at the end
        trial.failures.append(f"the rest of {group}: {error!r}")
    finally:
        trial.down()
    json.dump([trial.results, trial.failures], sys.stdout)


if __name__ == "__main__":
    _main(*sys.argv[1:])
