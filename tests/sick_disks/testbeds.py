"""Two small meshes with one interface, whose nodes can suffer: real daemons and simulated nodes."""

import errno
import math
import os
import signal
import sqlite3
import subprocess
import sys
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

import psutil

from meshd.client import Mesh, MeshError
from sim import Simulation
from tests.cli.conftest import up
from tests.control_groups import ControlGroup, control_group
from tests.patience import Patience

Links = tuple[str, ...]
"""The links of a mesh. Each node's name is one letter, so "ab" joins a and b."""

WITHIN_S = 60
"""Timeout of each wait. On real daemons it is counted as `tests.patience` does."""

POLL_S = 0.5
"""Interval at which an awaited condition is checked."""

DISK_SIZE = "40m"
"""Size of the tmpfs that holds each daemon's home."""

SCARCE = {"memory": "memory", "tasks": "pids"}
"""The resources that the victim can lack, each with the controller that limits it."""

AHEAD_S = {"+5m": 300, "+1h": 3600}
"""The faults of the victim's clock, each with the seconds by which it is ahead."""

HOG_BYTES = 256 << 20
"""Memory that another program takes on the victim. It is more than the daemon has."""

SPARE_BYTES = 12 << 20
"""Memory that the hog and the daemon leave. A worker needs more."""


class Testbed(ABC):
    """A mesh in which one node, the victim, suffers a fault. `testbed["a"]` is a client of a."""

    gate = "true"
    """A shell command that keeps a shard running until `open_gate` is called."""

    def __init__(self, links: Links) -> None:
        self.names = sorted(set("".join(links)))
        self.victim = ""
        self.last_error = ""
        """The latest error that `wait_until` has taken for a false condition."""

    @abstractmethod
    def __getitem__(self, name: str) -> Mesh: ...

    @abstractmethod
    def now_s(self) -> float:
        """Return the reading of a monotonic clock."""

    @abstractmethod
    def sleep(self, seconds: float) -> None:
        """Let the mesh run for this time."""

    @abstractmethod
    def start_timeout(self, seconds: float) -> Callable[[], bool]:
        """Return a function that says whether this time has passed."""

    @abstractmethod
    def open_gate(self) -> None:
        """Let the shards that wait at the `gate` finish."""

    @abstractmethod
    def strike(self, fault: str) -> None:
        """Make the victim "dead", or give it a fault of its disk, of `SCARCE` or of `AHEAD_S`."""

    @abstractmethod
    def mend(self) -> None:
        """End the victim's fault, without touching its node."""

    def wait_until(self, condition: Callable[[], object], within_s: float = WITHIN_S) -> bool:
        """Return whether the condition comes to hold. One that raises `MeshError` is retried."""
        is_over = self.start_timeout(within_s)
        while not is_over():
            try:
                if condition():
                    return True
            except MeshError as error:
                self.last_error = f"{error.code}: {error.message}"
            self.sleep(POLL_S)
        return False

    def prepare(self, condition: Callable[[], object]) -> None:
        """Wait for a condition without which the trial cannot begin."""
        assert self.wait_until(condition), f"{condition} never held: {self.last_error}"

    def wait_for_members(self) -> None:
        """Wait until every node knows the slots of all others."""

        def knows_all(name: str) -> bool:
            return sum(bool(node["slots"]) for node in self[name].nodes()) == len(self.names)

        self.prepare(lambda: all(map(knows_all, self.names)))
        self.sleep(2)  # Gossip about links follows that about nodes.

    def problems(self, name: str) -> list[str]:
        """Return the codes of a node's problems, as another node shows them."""
        witness = self[min(set(self.names) - {name})]
        (node,) = (each for each in witness.nodes() if each["name"] == name)
        return [problem["code"] for problem in node["problems"]]


class RealTestbed(Testbed):
    """Daemons on loopback, each with a tmpfs as its disk. It needs `slow_fsync.c` preloaded."""

    def __init__(self, links: Links, folder: Path) -> None:
        super().__init__(links)
        self._folder = folder
        self._pids: dict[str, int] = {}
        self._fault = ExitStack()
        self._groups: dict[str, ControlGroup] = {}
        self.gate = f"until [ -e {folder}/open ]; do sleep 0.2; done"

    @classmethod
    @contextmanager
    def start(cls, links: Links, fsync_s: float = 0, fault: str = "") -> Iterator[RealTestbed]:
        """Start and link daemons that can suffer a fault. Their fsyncs then take `fsync_s`."""
        with ExitStack() as cleanup:
            testbed = cls(links, Path(cleanup.enter_context(TemporaryDirectory(prefix="sick-"))))
            for name in testbed.names:
                testbed._start_daemon(name, cleanup)
                if fault in SCARCE:
                    testbed._groups[name] = cleanup.enter_context(control_group(SCARCE[fault]))
                    testbed._groups[name].add(testbed._pids[name])
            cleanup.callback(testbed.mend)
            for one, other in links:
                testbed[one].connect(testbed[other].status()["addresses"][0])
            testbed.wait_for_members()
            for name in testbed.names:
                testbed._delay_file(name).write_text(str(fsync_s))
            yield testbed

    def _start_daemon(self, name: str, cleanup: ExitStack) -> None:
        home = self._folder / name
        home.mkdir()
        options = f"size={DISK_SIZE},mode=700"
        subprocess.run(["mount", "-t", "tmpfs", "-o", options, "none", home], check=True)
        cleanup.callback(subprocess.run, ["umount", "--lazy", home], check=True)
        flags = ("--name", name, "--allow-command", "--slots", "1", "--share", str(self._folder))
        clock = self._folder / f"{name}.clock"
        clock.write_bytes(bytes(8))
        up(home, *flags, FSYNC_DELAY_FILE=str(self._delay_file(name)), CLOCK_AHEAD_FILE=str(clock))
        self._pids[name] = self[name].status()["pid"]
        cleanup.callback(self._kill, name)

    def _delay_file(self, name: str) -> Path:
        return self._folder / f"{name}.delay"

    def open_gate(self) -> None:
        (self._folder / "open").touch()

    def _kill(self, name: str) -> None:
        if name in self._pids:
            with suppress(ProcessLookupError):
                os.kill(self._pids.pop(name), signal.SIGKILL)

    def __getitem__(self, name: str) -> Mesh:
        return Mesh(self._folder / name)

    def now_s(self) -> float:
        return time.monotonic()

    def sleep(self, seconds: float) -> None:
        time.sleep(seconds)

    def start_timeout(self, seconds: float) -> Callable[[], bool]:
        return Patience(seconds).is_over

    def strike(self, fault: str) -> None:
        home = self._folder / self.victim
        match fault:
            case "dead":
                self._kill(self.victim)
            case "full":
                _fill_disk(home / "filler")
                self._fault.callback((home / "filler").unlink)
            case "locked":
                store = sqlite3.connect(home / "store.db", isolation_level=None, timeout=WITHIN_S)
                self._fault.enter_context(closing(store)).execute("BEGIN IMMEDIATE")
            case "hangs":
                self._delay_file(self.victim).write_text(str(math.inf))
                self._fault.callback(self._delay_file(self.victim).unlink)
            case "memory":
                group = self._groups[self.victim]
                workers = psutil.Process(self._pids[self.victim]).children(recursive=True)
                daemon_bytes = group.held_bytes() - sum(map(_private_bytes, workers))
                group.limit(daemon_bytes + HOG_BYTES + SPARE_BYTES)
                self._fault.enter_context(group.hog(HOG_BYTES))
            case "tasks":  # The daemon is refused every new thread, too.
                self._groups[self.victim].limit(1)
                self._fault.callback(self._groups[self.victim].limit, 1000)
            case _:
                self._set_clock(AHEAD_S[fault])
                self._fault.callback(self._set_clock, 0)

    def _set_clock(self, ahead_s: int) -> None:
        with (self._folder / f"{self.victim}.clock").open("r+b") as clock:
            clock.write(ahead_s.to_bytes(8, sys.byteorder))

    def mend(self) -> None:
        self._fault.close()


def _private_bytes(process: psutil.Process) -> int:
    with suppress(psutil.Error):
        usage = process.memory_info()
        return usage.rss - usage.shared
    return 0


def _fill_disk(filler: Path) -> None:
    """Write to a file until its disk has no byte left."""
    with filler.open("wb", buffering=0) as file:
        try:
            for block in iter(partial(bytes, 1 << 20), None):
                file.write(block)
        except OSError as error:
            if error.errno != errno.ENOSPC:
                raise


class SimulatedTestbed(Testbed):
    """Simulated nodes. A shard takes its estimate there, so it needs no gate."""

    def __init__(self, links: Links, simulation: Simulation) -> None:
        super().__init__(links)
        self._simulation = simulation
        self._remedy: dict[str, str] = {}

    @classmethod
    @contextmanager
    def start(cls, links: Links, fsync_s: float = 0, fault: str = "") -> Iterator[SimulatedTestbed]:
        """Start nodes whose commits take `fsync_s`, and let them meet."""
        scenario = {
            "members": sorted(set("".join(links))),
            "cables": [{"between": list(link)} for link in links],
            "node": {"slots": 1, "commit": f"{fsync_s}s"},
            "duration": "1h",
        }
        with Simulation(scenario, allow_commands=True, trace=False) as simulation:
            testbed = cls(links, simulation)
            testbed.wait_for_members()
            yield testbed

    def __getitem__(self, name: str) -> Mesh:
        return self._simulation.client(name)

    def now_s(self) -> float:
        return self._simulation.now_s

    def sleep(self, seconds: float) -> None:
        self._simulation.run_for(seconds)

    def start_timeout(self, seconds: float) -> Callable[[], bool]:
        end_s = self.now_s() + seconds
        return lambda: self.now_s() >= end_s

    def open_gate(self) -> None:
        """Do nothing, since no simulated shard waits."""

    def strike(self, fault: str) -> None:
        if fault == "dead":
            self._simulation.kill(self.victim)
        elif fault in SCARCE:
            self._simulation.do("starve", nodes=self.victim, of=fault)
            self._remedy = {"do": "relieve"}
        elif fault in AHEAD_S:
            self._simulation.do("skew", nodes=self.victim, by=f"{AHEAD_S[fault]}s")
            self._remedy = {"do": "skew", "by": "0s"}
        else:
            self._simulation.do("fill-disk", nodes=self.victim, how=fault)
            self._remedy = {"do": "clear-disk"}

    def mend(self) -> None:
        self._simulation.do(self._remedy.pop("do"), nodes=self.victim, **self._remedy)
