"""The real driver: the same daemons in processes of their own, on loopback TCP.

A controller starts processes of daemons (sim/drivers/daemon_process.py) and sends them commands
over their standard input and output; the daemons know each other by roster and gossip alone. All
follow one mission clock, in real time or faster; frames are held for their light time.
"""

from __future__ import annotations

import os
import sys
import tempfile
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from shutil import rmtree
from subprocess import PIPE
from typing import IO, Any, TypeVar

import msgspec
import trio
from msgspec.structs import replace

from meshd.adapters.processes import usable_cores
from meshd.daemon.up import first_error
from meshd.demo.fleet import HeldClock
from protocols.errors import InputError, MeshError
from protocols.types import MILLISECOND, SECOND, Duration, Instant, PacketId
from sim.drivers.commands import A, Command, StartClock, reply_type
from sim.drivers.daemon_group import NotificationCallback
from sim.drivers.daemon_mesh import DaemonMesh
from sim.drivers.mesh import Mesh
from sim.drivers.process_channel import (
    CommandError,
    CommandReply,
    CommandRequest,
    DaemonNotification,
    FromProcess,
    ProcessChannel,
    ProcessSetup,
)
from sim.outcomes.outcome import LATENESS_COUNTER, Outcome
from sim.scenario.errors import ScenarioError
from sim.scenario.schema import Scenario
from sim.scenario.topology import Topology

T = TypeVar("T")

LATENESS_MAX_NS = 20 * SECOND
"""A run that is later is ended: its leases and time-outs, of 6 s, have long judged the computer."""

PROCESSES_MAX = 64
SPEED_MAX = 10.0
"""Leases and time-outs are mission time; software is not faster for it."""

CLOCK_START_DELAY_NS = 100 * MILLISECOND
"""How long the command to start takes to reach every process."""

SHUTDOWN_TIMEOUT_S = 10.0
"""A process that has not ended by then is killed."""

STDERR_TAIL_BYTES = 2_000


class RemoteDaemonGroup:
    """Daemons in another process. `read_replies` runs until `closing`."""

    def __init__(
        self, name: str, process: trio.Process, log: IO[bytes], hear: NotificationCallback
    ) -> None:
        self.name = name
        self.process = process
        assert process.stdin is not None and process.stdout is not None
        self.channel: ProcessChannel[FromProcess] = ProcessChannel(
            process.stdout, process.stdin, FromProcess
        )
        self.closing = False
        self._log = log
        self._hear = hear
        self._requests = 0
        self._waiting: dict[int, tuple[trio.Event, list[CommandReply | CommandError]]] = {}

    async def execute(self, command: Command[A]) -> A:
        """Raises the MeshError with which the process refused."""
        self._requests += 1
        number = self._requests
        answered, box = self._waiting[number] = (trio.Event(), [])
        with suppress(trio.BrokenResourceError):  # it has ended: `read_replies` reports that
            await self.channel.send(CommandRequest(number, command))  # type: ignore[arg-type]
        await answered.wait()
        answer = box[0]
        if isinstance(answer, CommandError):
            raise MeshError(answer.code, answer.message)
        reply: A = msgspec.msgpack.decode(answer.body, type=reply_type(type(command)))
        return reply

    async def read_replies(self) -> None:
        """Hand on notifications and replies. Raises MeshError "yard-died" if the process ends."""
        while (message := await self.channel.receive()) is not None:
            if isinstance(message, DaemonNotification):
                self._hear(message.notification, message.at)
            else:
                answered, box = self._waiting.pop(message.number)
                box.append(message)
                answered.set()
        if not self.closing:
            code = await self.process.wait()
            ended = f"{self.name} ended with code {code}. {self._last_output()}"
            raise MeshError("yard-died", ended)

    def _last_output(self) -> str:
        self._log.seek(0, 2)
        self._log.seek(max(0, self._log.tell() - STDERR_TAIL_BYTES))
        text = self._log.read().decode(errors="replace").strip()
        return f"Its last output:\n{text}" if text else "It printed nothing."

    async def close(self) -> None:
        """End the process, with its daemons and their homes."""
        self.closing = True
        assert self.process.stdin is not None
        with trio.move_on_after(SHUTDOWN_TIMEOUT_S):
            await self.process.stdin.aclose()
            await self.process.wait()
        if self.process.returncode is None:
            self.process.kill()
            await self.process.wait()
        self._log.close()


class RealMesh(DaemonMesh):
    """A `Mesh` of daemons in several processes."""

    driver = "real"

    def __init__(
        self,
        scenario: Scenario,
        setting: Topology,
        seed: int,
        nursery: trio.Nursery,
        speed: float,
    ) -> None:
        super().__init__(scenario, setting, seed, nursery)
        self.clock = HeldClock(scenario.start, speed)
        self._late_ns: Duration = 0
        """The most by which an action was late, as this computer did not keep up."""

    async def _set_off(self) -> None:
        real = self.clock.real() + CLOCK_START_DELAY_NS
        await self._ask([(host, StartClock(real)) for host in self.groups])
        await self.clock.start_at(real)

    @property
    def now(self) -> Instant:
        return self.clock.now()

    async def run_until(self, at: Instant) -> None:
        """Raises MeshError "fell-behind" when the computer is too slow for a meaningful run."""
        await trio.sleep(self.clock.real_seconds_until(at))
        self._late_ns = max(self._late_ns, self.now - at)
        if self._late_ns > LATENESS_MAX_NS:
            raise MeshError("fell-behind", self._behind(at))

    def _behind(self, at: Instant) -> str:
        speed = self.clock.speed
        processes = len(self.groups)
        cores = usable_cores()
        more = f" --processes {cores}," if processes < cores else ""
        return (
            f"{(at - self.start) / SECOND:.0f} s after the start this computer was"
            f" {self._late_ns / SECOND:.1f} s late: {len(self._alive)} daemons in {processes}"
            f" processes at speed {speed:g} are more than its {cores} processors carry beside all"
            f" else (load {os.getloadavg()[0]:.1f}). Try --speed {speed / 4:g},{more} or end what"
            f" else runs; --driver full needs no real time"
        )

    async def outcome(self) -> Outcome:
        outcome = await super().outcome()
        counters = {**outcome.counters, LATENESS_COUNTER: self._late_ns / MILLISECOND}
        return replace(outcome, counters=counters)

    async def _held(self) -> set[PacketId]:
        """Three looks, as a packet may pass from a process not yet asked to one already asked."""
        held: set[PacketId] = set()
        for _ in range(3):
            held |= await super()._held()
        return held


@asynccontextmanager
async def open_daemon_processes(
    count: int, setup: Callable[[Path], ProcessSetup], hear: NotificationCallback
) -> AsyncIterator[tuple[RemoteDaemonGroup, ...]]:
    """Processes, each with a folder for its homes; in the end no process and no folder is left."""
    folder = Path(tempfile.mkdtemp(prefix="meshd-real-"))
    groups: list[RemoteDaemonGroup] = []
    try:
        async with trio.open_nursery() as nursery:
            for number in range(count):
                group = await _start(f"process {number + 1} of {count}", hear)
                groups.append(group)
                nursery.start_soon(group.read_replies)
                await group.channel.send(setup(folder / f"process-{number}"))
            yield tuple(groups)
            nursery.cancel_scope.cancel()
    finally:
        with trio.CancelScope(shield=True):
            async with trio.open_nursery() as nursery:
                for group in groups:
                    nursery.start_soon(group.close)
            await trio.to_thread.run_sync(lambda: rmtree(folder, ignore_errors=True))


async def _start(name: str, hear: NotificationCallback) -> RemoteDaemonGroup:
    """In a session of its own: Ctrl-C is for the controller, which then ends its processes."""
    log = tempfile.TemporaryFile()  # noqa: SIM115 - the process writes to it until its end
    process = await trio.lowlevel.open_process(
        [sys.executable, "-m", "sim.drivers.daemon_process"],
        stdin=PIPE,
        stdout=PIPE,
        stderr=log,
        start_new_session=True,
    )
    return RemoteDaemonGroup(name, process, log, hear)


def run_mesh(
    scenario: Scenario,
    setting: Topology,
    seed: int,
    body: Callable[[Mesh], Coroutine[Any, Any, T]],
    processes: int = 2,
    speed: float = 1.0,
) -> T:
    """Run a body over a mesh of this driver: a trio run and some processes of its own.

    Raises InputError for what it cannot run, MeshError "yard-died" when a process ends.
    """
    if not 1 <= processes <= PROCESSES_MAX:
        raise InputError("bad-processes", f"1 to {PROCESSES_MAX} processes, not {processes}")
    if not 0 < speed <= SPEED_MAX:
        raise InputError("bad-speed", f"real daemons go at most {SPEED_MAX:g} times as fast")
    if scenario.link.loss:
        why = "loopback TCP loses nothing (under full, what is lost comes late)"
        raise ScenarioError(f"the real driver needs link.loss = 0: {why}", "link.loss")

    async def main() -> T:
        def setup(homes: Path) -> ProcessSetup:
            return ProcessSetup(scenario, str(setting.folder), str(homes), seed, speed)

        async with trio.open_nursery() as nursery:
            mesh = RealMesh(scenario, setting, seed, nursery, speed)
            count = min(processes, len(setting.names))
            async with open_daemon_processes(count, setup, mesh.recorder.record) as groups:
                mesh.groups = groups
                await mesh.launch()
                result = await body(mesh)
            nursery.cancel_scope.cancel()
        return result

    try:
        return trio.run(main)
    except BaseExceptionGroup as group:
        raise first_error(group) from None
