"""A child process of the `real` driver, which runs daemons on real sockets and disks.

The controller (real_time.py) starts it with `python -m`, and sends it commands over standard input.
The process exits when its standard input is closed.
"""

import os
import sys
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
import trio
import trio.lowlevel

from meshd.core import LetterKept, LetterSettled, Note, PayloadArrived, PayloadLost, ReportJob
from meshd.daemon.daemon import Daemon
from meshd.daemon.driver import Notification
from meshd.daemon.up import first_error, write_log
from meshd.demo.fleet import OPERATOR, HeldClock, open_fleet
from meshd.host.adapters.log_file import LogFile
from meshd.host.workers.pool import WorkerPool
from meshd.host.workers.sandbox.policy import Sandbox
from meshd.queries.warm_up import load_compiled
from protocols.errors import MeshError
from protocols.types import Instant
from sim.drivers.daemons.commands import Command
from sim.drivers.daemons.daemon_group import LocalDaemonGroup
from sim.drivers.daemons.environment import EnvironmentOptions, RealEnvironment
from sim.drivers.daemons.process_channel import (
    CommandError,
    CommandReply,
    CommandRequest,
    DaemonNotification,
    FromProcess,
    ProcessChannel,
    ProcessSetup,
    ToProcess,
)
from sim.outcomes.client_work import ClientJob, ClientLetter, ClientWork
from sim.scenario.hardware import computers_of
from sim.scenario.topology import Topology, build_topology

UNSENT_MESSAGES_MAX = 65_536
"""Maximum number of messages queued for the controller; the process fails beyond that."""


class DaemonProcess:
    """Receives the controller's commands over a pipe and executes them on local daemons."""

    def __init__(self, channel: ProcessChannel[ToProcess]) -> None:
        self._channel = channel
        self._send, self._unsent = trio.open_memory_channel[FromProcess](UNSENT_MESSAGES_MAX)
        self._logging: dict[str, trio.CancelScope] = {}
        """The scope of the task that writes each daemon's log, by the daemon's name."""

    async def run(self) -> None:
        """Read the setup message, then execute commands until the controller closes the pipe."""
        setup = await self._channel.receive()
        if not isinstance(setup, ProcessSetup):
            return
        setting = build_topology(setup.scenario, Path(setup.folder))
        if setting.plan is not None:
            load_compiled()  # this is slow, so do it before mission time starts
        try:
            await self._serve(setup, setting)
        finally:
            with suppress(OSError):
                # The processes share the folder, so only the last to exit can remove it.
                await trio.Path(setup.homes_folder).rmdir()

    async def _serve(self, setup: ProcessSetup, setting: Topology) -> None:
        scenario = setup.scenario
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._send_all)
            clock = HeldClock(scenario.start, setup.speed)
            options = EnvironmentOptions.from_scenario(scenario, setting)
            options = replace(options, allow_commands=setup.allow_commands)
            pool = _worker_pool(setup, setting)
            await nursery.start(pool.run)
            environment = RealEnvironment(
                setup.seed, clock, nursery, setting, options, pool, setup.keys
            )
            environment.operator = Path(setup.homes_folder) / OPERATOR
            async with open_fleet(environment, Path(setup.homes_folder)) as fleet:
                group = LocalDaemonGroup(
                    scenario, setting, environment, fleet, self._on_notification
                )
                if setup.logs_folder:
                    logs = Path(setup.logs_folder)
                    group.on_started = partial(nursery.start_soon, self._log, logs)
                while (request := await self._channel.receive()) is not None:
                    if isinstance(request, CommandRequest):
                        fleet.nursery.start_soon(self._answer, group, request)
            nursery.cancel_scope.cancel()

    async def _log(self, folder: Path, daemon: Daemon) -> None:
        """Write a daemon's events to its log, until a restart replaces that daemon."""
        if earlier := self._logging.get(daemon.name):
            earlier.cancel()
        with trio.CancelScope() as self._logging[daemon.name]:
            await write_log(daemon, LogFile(folder, json=False, name=f"{daemon.home.name}.log"))

    async def _answer(self, group: LocalDaemonGroup, request: CommandRequest) -> None:
        try:
            command: Command[Any] = request.command
            reply = await group.execute(command)
        except MeshError as error:
            self._notify(CommandError(request.number, error.code, error.message))
        else:
            self._notify(CommandReply(request.number, msgspec.Raw(msgspec.msgpack.encode(reply))))

    def _on_notification(self, notification: Notification | ClientWork, at: Instant) -> None:
        match notification:
            case PayloadArrived():  # the controller does not need the payload
                self._notify(DaemonNotification(at, arrived=replace(notification, payload=b"")))
            case PayloadLost():
                self._notify(DaemonNotification(at, lost=notification))
            case Note():
                self._notify(DaemonNotification(at, note=notification))
            case ReportJob():
                self._notify(DaemonNotification(at, report=notification))
            case LetterKept():
                self._notify(DaemonNotification(at, kept=notification))
            case LetterSettled():
                self._notify(DaemonNotification(at, settled=notification))
            case ClientJob() | ClientLetter():
                self._notify(DaemonNotification(at, work=notification))

    def _notify(self, message: FromProcess) -> None:
        try:
            self._send.send_nowait(message)
        except trio.WouldBlock:
            problem = f"the controller is not keeping up: {UNSENT_MESSAGES_MAX} messages are unread"
            raise MeshError("yard-unheard", problem) from None

    async def _send_all(self) -> None:
        async for message in self._unsent:
            await self._channel.send(message)


def _worker_pool(setup: ProcessSetup, setting: Topology) -> WorkerPool:
    """Return a pool with a worker for every slot of the mesh. Each starts at its first shard.

    The workers' files lie beside the homes, where the controller removes them after a crash.
    """
    homes = Path(setup.homes_folder)
    sandbox = Sandbox(*setup.sandbox, is_local=True)
    sandbox.hide(homes)  # It also holds the homes of the other processes.
    slots = sum(each.slots for each in computers_of(setup.scenario, setting).values())
    return WorkerPool(slots, scratch=homes, sandbox=sandbox)


async def _main(inbound: int, outbound: int) -> None:
    async with trio.lowlevel.FdStream(inbound) as read, trio.lowlevel.FdStream(outbound) as write:
        await DaemonProcess(ProcessChannel(read, write, ToProcess)).run()


def main() -> None:
    """Run the process until standard input is closed.

    The exit status is 0 after a normal shutdown and 1 after a failure. A `MeshError` is reported as
    one line on standard error.
    """
    inbound = os.dup(0)
    outbound = os.dup(1)
    os.dup2(2, 1)  # redirect stdout to stderr, so that a print cannot corrupt the protocol
    try:
        trio.run(_main, inbound, outbound)
    except BaseExceptionGroup as group:
        error = first_error(group)
        if isinstance(error, trio.BrokenResourceError):
            sys.exit(1)  # the controller has exited
        if not isinstance(error, MeshError):
            raise
        sys.exit(f"{error.code}: {error.message}")


if __name__ == "__main__":
    main()
