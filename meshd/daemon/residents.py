"""Performs the node's orders about resident programs: their processes, channels and folders."""

from __future__ import annotations

import socket
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import TYPE_CHECKING

import trio

from meshd.core import (
    DeleteResidentFolder,
    EndResident,
    KeepEnvironments,
    ResidentEnded,
    ResidentLoadChanged,
    RunResident,
)
from meshd.core.shard_runs import ProgramAccess
from meshd.daemon.access.guard import AccessGuard
from meshd.daemon.access.programs import ProgramIdentity
from meshd.daemon.api.program_channel import serve_channel
from meshd.daemon.node_ports import ResidentOrder
from meshd.daemon.sandbox import origin_refusal
from meshd.host.adapters.home_folder import resident_folder
from meshd.host.adapters.owner_files import record_owner
from meshd.host.adapters.terminal import print_warning
from meshd.host.workers.pipe import LentFiles
from meshd.host.workers.resident_folders import create_folder, delete_folder
from meshd.host.workers.resident_process import ResidentHost, ResidentProcess, cannot_run

if TYPE_CHECKING:
    from starlette.types import ASGIApp

LOAD_S = 5.0
"""Interval between two measurements of a program's CPU time, for the power model."""


class ResidentRunner:
    """Runs the resident programs of one daemon in `nursery`, whose cancellation kills them.

    Args:
        app: The control API, behind the checks of `guard`.
    """

    def __init__(
        self,
        host: ResidentHost,
        home: Path,
        guard: AccessGuard,
        app: ASGIApp,
        nursery: trio.Nursery,
    ) -> None:
        self._host = host
        self._home = home
        self._guard = guard
        self._app = app
        self._nursery = nursery
        self.processes: dict[str, ResidentProcess] = {}
        """The process of each run whose end has not been reported yet."""
        self.has_run = False
        """Whether the node has ordered any run since the daemon started."""
        self._loads: dict[str, float] = {}
        self._deletions: dict[str, trio.Event] = {}
        """The end of each deletion of a folder that is in progress, by its program's key."""
        self._loans: Counter[str] = Counter()
        """The number of commands that run in each program's folder."""
        self._returned = trio.lowlevel.ParkingLot()

    def perform(self, order: ResidentOrder) -> None:
        """Begin to carry out an order of the node, and return at once."""
        match order:
            case RunResident():
                self.has_run = True
                folder = resident_folder(self._home, order.program)
                self.processes[order.run] = ResidentProcess(self._host, order, folder)
                self._nursery.start_soon(self._run, order)
            case EndResident(run=run) if run in self.processes:
                self.processes[run].stop()
            case DeleteResidentFolder(program=program) if program not in self._deletions:
                self._deletions[program] = trio.Event()
                self._nursery.start_soon(self._delete, program)
            case KeepEnvironments(wheels=wheels):
                environments = self._host.pythons.environments
                environments.keep_for_residents(wheels)
                self._nursery.start_soon(environments.delete_dropped)

    @asynccontextmanager
    async def lend(self, program: ProgramAccess) -> AsyncIterator[LentFiles]:
        """Lend a command a program's folder, and a channel of its own with the program's rights."""
        identity = ProgramIdentity(program.key, program.name, program.ports, "", program.services)
        folder = resident_folder(self._home, program.key).resolve()
        ours, theirs = socket.socketpair()
        self._loans[program.key] += 1
        try:
            with ours, theirs:
                await self._guard.ready.wait()
                await trio.to_thread.run_sync(create_folder, folder)
                async with trio.open_nursery() as helpers:
                    helpers.start_soon(self._serve, identity, ours)
                    yield LentFiles(bytes(folder), theirs.fileno())
                    helpers.cancel_scope.cancel()
        finally:
            self._loans -= Counter([program.key])
            self._returned.unpark_all()

    def stop_all(self) -> None:
        """Send every program its stop signal, even if a full disk holds back the node's orders."""
        for process in self.processes.values():
            process.stop()

    async def _run(self, order: RunResident) -> None:
        await self._guard.ready.wait()
        if deletion := self._deletions.get(order.program):
            await deletion.wait()
        origins = [order.owner.origin] if order.owner else []
        if refusal := origin_refusal(self._home, self._host.pool.sandbox, origins):
            del self.processes[order.run]
            self._host.post(ResidentEnded(order.run, f"{refusal} [command-not-allowed]", ""))
            return
        if order.owner:
            await trio.to_thread.run_sync(record_owner, self._home, order.owner)
        try:
            ours, theirs = socket.socketpair()
        except OSError as error:
            message = cannot_run(error)
        else:
            with ours, theirs:
                async with trio.open_nursery() as helpers:
                    helpers.start_soon(self._serve, ProgramIdentity.of(order), ours)
                    helpers.start_soon(self._measure, order.run)
                    message = await self.processes[order.run].run(theirs.fileno())
                    helpers.cancel_scope.cancel()
        code = self.processes.pop(order.run).code
        if self._loads.pop(order.run, 0.0):
            self._post_load()
        self._host.post(ResidentEnded(order.run, message, code))

    async def _serve(self, program: ProgramIdentity, channel: socket.socket) -> None:
        self._guard.act_for_program(program)
        await serve_channel(self._app, channel)

    async def _measure(self, run: str) -> None:
        while True:
            begun = trio.current_time()
            await trio.sleep(LOAD_S)
            used_s = await trio.to_thread.run_sync(self.processes[run].take_cpu_seconds)
            load = round(used_s / (trio.current_time() - begun), 2)
            if load != self._loads.get(run, 0.0):
                self._loads[run] = load
                self._post_load()

    def _post_load(self) -> None:
        self._host.post(ResidentLoadChanged(sum(self._loads.values(), 0.0)))

    async def _delete(self, program: str) -> None:
        folder = resident_folder(self._home, program)
        while self._loans[program]:
            await self._returned.park()
        try:
            await trio.to_thread.run_sync(delete_folder, folder)
        except (OSError, RecursionError) as error:
            print_warning(f"cannot delete {folder}: {error}; look for its rest in {folder.parent}")
        self._deletions.pop(program).set()
