"""The `real` driver, which runs complete daemons in several processes over loopback TCP.

A controller starts the processes (daemon_process.py) and exchanges commands and replies
with them over their standard input and output. The daemons learn about each other only from the
roster and from gossip. They share one mission clock, which runs at a fixed multiple of real time,
and frames are delayed by their light time.
"""

import os
import secrets
import tempfile
from collections.abc import AsyncIterator, Callable, Coroutine, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from subprocess import PIPE
from typing import IO, Any

import msgspec
import trio
from msgspec.structs import replace

from meshd.base.child_python import python_command
from meshd.core import Note
from meshd.daemon.up import first_error
from meshd.demo.fleet import HeldClock
from meshd.host.adapters.processes import usable_cores
from protocols.errors import InputError, MeshError
from protocols.types import MILLISECOND, SECOND, Duration, Instant, PacketId
from sim.drivers.daemons.commands import Command, ReportNote, StartClock, reply_type
from sim.drivers.daemons.daemon_group import NotificationCallback
from sim.drivers.daemons.daemon_mesh import DaemonMesh
from sim.drivers.daemons.process_channel import (
    CommandError,
    CommandReply,
    CommandRequest,
    DaemonNotification,
    FromProcess,
    ProcessChannel,
    ProcessSetup,
)
from sim.drivers.daemons.real_options import RealTimeOptions
from sim.drivers.mesh import Mesh
from sim.engine.identity import node_id, node_id_from
from sim.outcomes.outcome import LATENESS_COUNTER, Outcome
from sim.scenario.actions import (
    Action,
    Calm,
    Cut,
    Disturb,
    Heal,
    Mend,
    Outage,
    Partition,
    Recover,
    Restart,
    Restore,
)
from sim.scenario.actions.faults import HealPartition
from sim.scenario.errors import ScenarioError
from sim.scenario.node_selection import affected_nodes, as_names
from sim.scenario.schema import Scenario
from sim.scenario.topology import Topology

LATENESS_MAX_NS = 20 * SECOND
"""Maximum mission time by which a run may fall behind its schedule before it is aborted.

Leases and timeouts last about 6 s, so a later run would measure the computer, not the mesh.
"""

PROCESSES_MAX = 64
"""Maximum number of daemon processes in one run."""

SPEED_MAX = 10.0
"""Maximum rate of mission time relative to real time.

Leases and timeouts are in mission time, so they shrink with the speed while the software gets no
faster.
"""

CLOCK_START_DELAY_NS = 100 * MILLISECOND
"""Delay before mission time starts, which lets the start command reach every process."""

SHUTDOWN_TIMEOUT_S = 10.0
"""Time that a daemon process is given to exit before it is killed."""

STDERR_TAIL_BYTES = 2_000
"""Number of trailing bytes of a dead process's standard error that the error message quotes."""

_FAULT_EVENTS: dict[type, str] = {
    **dict.fromkeys((Cut, Partition, Outage, Disturb), "fault-injected"),
    **dict.fromkeys((Mend, Heal, HealPartition, Restore, Calm, Recover), "fault-ended"),
}
"""The event that the daemons log for each action on links, to explain the timeouts that follow."""


class RemoteDaemonGroup:
    """The controller's proxy for the daemons in one child process.

    `read_replies` must run in a background task for as long as commands are executed.
    """

    def __init__(
        self,
        name: str,
        process: trio.Process,
        log: IO[bytes],
        on_notification: NotificationCallback,
    ) -> None:
        self.name = name
        self.process = process
        assert process.stdin is not None and process.stdout is not None
        self.channel: ProcessChannel[FromProcess] = ProcessChannel(
            process.stdout, process.stdin, FromProcess
        )
        self.closing = False
        self._log = log
        self._on_notification = on_notification
        self._requests = 0
        self._waiting: dict[int, tuple[trio.Event, list[CommandReply | CommandError]]] = {}

    async def execute[A](self, command: Command[A]) -> A:
        """Send a command to the process and return its reply.

        Raises:
            MeshError: The error that the command raised in the child process.
        """
        self._requests += 1
        number = self._requests
        answered, box = self._waiting[number] = (trio.Event(), [])
        with suppress(trio.BrokenResourceError):  # `read_replies` reports a dead process
            await self.channel.send(CommandRequest(number, command))  # type: ignore[arg-type]
        await answered.wait()
        answer = box[0]
        if isinstance(answer, CommandError):
            raise MeshError(answer.code, answer.message)
        reply: A = msgspec.msgpack.decode(answer.body, type=reply_type(type(command)))
        return reply

    async def read_replies(self) -> None:
        """Dispatch the process's replies and notifications until its output ends.

        Raises:
            MeshError: "yard-died" if the process exits before `close` is called.
        """
        while (message := await self.channel.receive()) is not None:
            if isinstance(message, DaemonNotification):
                self._on_notification(message.notification, message.at)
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
        """Shut down the process with its daemons, and kill it if it does not exit in time."""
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
    """The `Mesh` of the `real` driver, whose daemons run in several processes in real time."""

    driver = "real"

    def __init__(
        self,
        scenario: Scenario,
        setting: Topology,
        seed: int,
        nursery: trio.Nursery,
        speed: float,
        homes: Path,
        keys: Mapping[str, bytes],
    ) -> None:
        super().__init__(scenario, setting, seed, nursery, lambda name: node_id_from(keys[name]))
        self.clock = HeldClock(scenario.start, speed)
        self.homes = homes
        """The temporary folder that holds the home of each daemon."""
        self.awaits_restarts = False
        """Whether `restart` returns only when its daemons are up, which delays the timeline."""
        self._late_ns: Duration = 0
        """The longest delay, in mission time, with which a scheduled time has been reached."""

    async def act(self, action: Action) -> str:
        name = await super().act(action)
        if code := _FAULT_EVENTS.get(type(action)):
            nodes = " and ".join(as_names(affected_nodes(action))) or "all"
            note = Note(code, {"nodes": nodes, "fault": str(action.__struct_config__.tag)})
            await self._execute_all([(group, ReportNote(note)) for group in self.groups])
        return name

    async def _restart(self, action: Restart) -> None:
        if self.awaits_restarts:
            await self._start_and_connect(as_names(action.nodes))
        else:
            await super()._restart(action)

    async def _start_clock(self) -> None:
        real = self.clock.real() + CLOCK_START_DELAY_NS
        await self._execute_all([(host, StartClock(real)) for host in self.groups])
        await self.clock.start_at(real)

    @property
    def now(self) -> Instant:
        return self.clock.now()

    async def run_until(self, at: Instant) -> None:
        """Sleep until the mission time `at`.

        Raises:
            MeshError: "fell-behind" if the computer is too slow for the run to be meaningful.
        """
        await trio.sleep(self.clock.real_seconds_until(at))
        self._late_ns = max(self._late_ns, self.now - at)
        if self._late_ns > LATENESS_MAX_NS:
            raise MeshError("fell-behind", self._fell_behind_message(at))

    def _fell_behind_message(self, at: Instant) -> str:
        speed = self.clock.speed
        processes = len(self.groups)
        cores = usable_cores()
        more = f" --processes {cores}," if processes < cores else ""
        return (
            f"{(at - self.start) / SECOND:.0f} s after the start this computer was"
            f" {self._late_ns / SECOND:.1f} s late: {len(self._alive)} daemons in {processes}"
            f" processes at speed {speed:g} are too much for its {cores} cores (load average"
            f" {os.getloadavg()[0]:.1f}). Try --speed {speed / 4:g},{more} or stop other programs."
            f" Or use --driver full, which runs in simulated time"
        )

    async def outcome(self) -> Outcome:
        outcome = await super().outcome()
        counters = {**outcome.counters, LATENESS_COUNTER: self._late_ns / MILLISECOND}
        return replace(outcome, counters=counters)

    async def _held(self) -> set[PacketId]:
        """Return the ids of the packets in custody, merged from three rounds of snapshots.

        One round could miss a packet that moves from a process not yet queried to one already
        queried.
        """
        held: set[PacketId] = set()
        for _ in range(3):
            held |= await super()._held()
        return held


@asynccontextmanager
async def open_daemon_processes(
    count: int, setup: ProcessSetup, on_notification: NotificationCallback
) -> AsyncIterator[tuple[RemoteDaemonGroup, ...]]:
    """Start `count` daemon processes, and stop them on exit.

    Args:
        count: The number of processes.
        setup: The first message to each process.
        on_notification: Called with every notification from a daemon and its mission time.
    """
    groups: list[RemoteDaemonGroup] = []
    try:
        async with trio.open_nursery() as nursery:
            for number in range(count):
                group = await _start(f"process {number + 1} of {count}", on_notification)
                groups.append(group)
                nursery.start_soon(group.read_replies)
                await group.channel.send(setup)
            yield tuple(groups)
            nursery.cancel_scope.cancel()
    finally:
        with trio.CancelScope(shield=True):
            async with trio.open_nursery() as nursery:
                for group in groups:
                    nursery.start_soon(group.close)


async def _start(name: str, on_notification: NotificationCallback) -> RemoteDaemonGroup:
    """Start one daemon process in a new session.

    Ctrl-C then reaches only the controller, which shuts its processes down in order.
    """
    log = tempfile.TemporaryFile()  # noqa: SIM115 - must stay open until the process exits
    process = await trio.lowlevel.open_process(
        python_command("-m", "sim.drivers.daemons.daemon_process"),
        stdin=PIPE,
        stdout=PIPE,
        stderr=log,
        start_new_session=True,
    )
    return RemoteDaemonGroup(name, process, log, on_notification)


def run_mesh[T](
    scenario: Scenario,
    setting: Topology,
    seed: int,
    body: Callable[[Mesh], Coroutine[Any, Any, T]],
    options: RealTimeOptions,
) -> T:
    """Run the coroutine function `body` on a new mesh under the `real` driver; return its result.

    This starts its own trio event loop, and raises the errors of `open_mesh`.
    """

    async def main() -> T:
        async with open_mesh(scenario, setting, seed, options) as mesh:
            return await body(mesh)

    try:
        return trio.run(main)
    except BaseExceptionGroup as group:
        raise first_error(group) from None


@asynccontextmanager
async def open_mesh(
    scenario: Scenario, setting: Topology, seed: int, options: RealTimeOptions
) -> AsyncIterator[RealMesh]:
    """Start the daemons of a scenario, and stop them and delete their homes on exit.

    Raises:
        InputError: As `check_possible` does.
        MeshError: "yard-died", in an exception group, if a child process exits unexpectedly.
    """
    check_possible(scenario, options)
    count = min(options.processes, len(setting.names))
    speed = float(options.speed)
    logs = str(options.logs or "")
    with tempfile.TemporaryDirectory(prefix="meshd-real-", ignore_cleanup_errors=True) as homes:
        folder = str(setting.folder)
        keys = secret_keys(seed, setting.names)
        setup = ProcessSetup(
            scenario,
            folder,
            homes,
            seed,
            keys,
            speed,
            logs,
            options.allow_commands,
            options.sandbox,
        )
        async with trio.open_nursery() as nursery:
            mesh = RealMesh(scenario, setting, seed, nursery, speed, Path(homes), keys)
            async with open_daemon_processes(count, setup, mesh.recorder.record) as mesh.groups:
                await mesh.launch()
                if options.on_homes:
                    options.on_homes(mesh.homes)
                yield mesh
            nursery.cancel_scope.cancel()


def secret_keys(seed: int, names: Sequence[str]) -> dict[str, bytes]:
    """Return random private keys for daemons on real sockets, whose ids sort like the seed's.

    Anybody can derive the keys of a seed, and could then join the mesh as one of its nodes.
    """
    keys = sorted((secrets.token_bytes(32) for _ in names), key=node_id_from)
    return dict(zip(sorted(names, key=lambda name: node_id(seed, name)), keys, strict=True))


def check_possible(scenario: Scenario, options: RealTimeOptions) -> None:
    """Raise `InputError` if an option is out of range, or the scenario has link loss."""
    processes = options.processes
    speed = options.speed
    if not 1 <= processes <= PROCESSES_MAX:
        message = f"the number of processes must be from 1 to {PROCESSES_MAX}, not {processes}"
        raise InputError("bad-processes", message)
    if not 0 < speed <= SPEED_MAX:
        message = f"the real driver needs a speed above 0 and at most {SPEED_MAX:g}, not {speed:g}"
        raise InputError("bad-speed", message)
    if scenario.link.loss:
        why = "loopback TCP has no loss; use the full driver, which models loss as delay"
        raise ScenarioError(f"the real driver needs link.loss = 0: {why}", "link.loss")
