"""Connects the real `Mesh` and `AsyncMesh` to the real handlers of a simulated node.

Only the socket, the clock and the threads of the client are replaced. At most one thread runs at a
time, so the order of events depends on the seed alone.
"""

import asyncio
import threading
from collections.abc import Awaitable, Callable, Iterable
from contextlib import AbstractContextManager, nullcontext, suppress
from contextvars import Context
from functools import partial
from http.client import HTTPConnection
from importlib import metadata
from pathlib import Path
from random import Random
from typing import Any, Protocol
from weakref import WeakKeyDictionary

import outcome
import trio
from packaging.requirements import InvalidRequirement, Requirement

from meshd.client.machine import ClientMachine
from meshd.daemon.access.programs import ProgramIdentity
from protocols.errors import MeshError
from protocols.types import SECOND
from sim.drivers.programs.application_world import WorldApplications
from sim.drivers.programs.asyncio_loop import ProgramLoop
from sim.drivers.programs.client_threads import CALLING_THREAD
from sim.drivers.programs.direct_requests import DirectConnection, DirectExchange
from sim.drivers.programs.host_context import LONG_POLL_S
from sim.drivers.programs.program_run import CURRENT_RUN, NodeProgram
from sim.drivers.programs.simulated_run import OWN_THREAD, THREAD_OWNERS, SimulatedRun
from sim.drivers.programs.standard_library import changes_for
from sim.drivers.programs.wait_hooks import WAIT_HOOKS
from sim.drivers.programs.worker_threads import current_worker
from sim.engine.host import Host
from sim.engine.random_streams import random_stream
from sim.scenario.errors import ScenarioError, Unsupported

_client_threads: WeakKeyDictionary[WorldApplications, threading.Thread] = WeakKeyDictionary()
"""The thread that first used a blocking client of each simulation. No other thread may."""


class Advance(Protocol):
    """A function that runs a simulation until a trio function has ended, and returns its result."""

    def __call__[T](self, task: Callable[[], Awaitable[T]], /) -> T: ...


class SimulatedMachine(ClientMachine):
    """The computer beside a simulated node. Its clients share it, so that ids do not repeat.

    Args:
        advance: Lets simulated time pass while a blocking `Mesh` waits.
    """

    long_poll_s = LONG_POLL_S
    hash_seed = "1"
    models_servers = True

    def __init__(self, shared: WorldApplications, host: Host, advance: Advance) -> None:
        self.name = host.name
        self._shared = shared
        self._host = host
        self._advance = advance
        self._folder = shared.program_data_of(host) / "clients"
        self._began_at = shared.world.now
        self._rng = random_stream(shared.world.seed, host.name, "client")
        self._failure: Exception | None = None
        self._identity: ProgramIdentity | None = None

    def dedicate(self, identity: ProgramIdentity, folder: Path, ids: Random) -> None:
        """Give this computer's clients the rights, the folder and the ids of a resident program."""
        self._identity = identity
        self._folder = folder
        self._rng = ids

    def new_run(self, program: NodeProgram) -> SimulatedRun:
        """Return a run of a program on this computer, which has not started yet."""
        self._shared.replacements.use(WAIT_HOOKS, *changes_for(program))
        return SimulatedRun(program, self._shared.loop, self._host, self)

    def monotonic(self) -> float:
        return (self._shared.world.now - self._began_at) / SECOND

    def sleep(self, seconds: float) -> None:
        self.wait(partial(trio.sleep, seconds))

    def random_id(self) -> str:
        return self._rng.randbytes(8).hex()

    def folder(self, home: Path | None) -> Path:
        self._folder.mkdir(parents=True, exist_ok=True)
        return self._folder

    def connection(self, answer_s: float | None) -> HTTPConnection:
        return DirectConnection(self, answer_s)

    def cancellable(self, connection: HTTPConnection) -> AbstractContextManager[None]:
        return nullcontext()  # `wait` raises trio's cancellation in the call's thread.

    def require_threads(self, feature: str, alternative: str) -> None:
        reason = f"{feature} needs threads, which cannot run in simulated time"
        raise Unsupported(f'{reason}: {alternative}, or use driver="real"')

    def require_installation(self, key: str) -> None:
        raise Unsupported(
            f"simulated nodes cannot run a job with {key!r}: install what it needs beside the "
            "simulation, or use daemons of `meshd up`"
        )

    def has_installed(self, requirements: Iterable[str]) -> bool:
        for requirement in requirements:
            if not _is_installed(requirement):
                raise Unsupported(
                    f"simulated nodes install nothing, and {requirement!r} is not installed beside "
                    'the simulation: install it and require it by name, or use driver="real"'
                )
            self._shared.requirements.add(requirement)
        return True

    def raise_if_stopped(self) -> None:
        if self._failure is not None:
            raise self._failure

    def classify(self, error: MeshError) -> MeshError:
        return Unsupported(error.message) if error.code == "unsupported-action" else error

    async def run_blocking[T](self, call: Callable[[], T]) -> T:
        if not self._is_in_simulation():
            raise Unsupported(
                f"the `AsyncMesh` of the simulated node {self.name} works only in a program that "
                "`spawn` has started: elsewhere, use the simulation's `client`"
            )
        if isinstance(loop := asyncio._get_running_loop(), ProgramLoop):
            return await loop.start_in_trio(partial(self.run_blocking, call))
        await trio.lowlevel.checkpoint_if_cancelled()
        return await self._shared.client_threads.run(call)

    def wait[T](self, task: Callable[[], Awaitable[T]]) -> T:
        """Block while a trio function runs in the simulation, and return its result.

        Raises:
            Unsupported: If a blocking client is used on a program's loop or in a second thread.
        """
        if calling := CALLING_THREAD.get():
            return calling.wait(task)
        run = CURRENT_RUN.get()
        if (worker := current_worker()) and run and run.program.node == self.name:
            return worker.wait(task)
        if self._is_in_simulation():
            raise Unsupported(
                "a blocking `Mesh` would stop the simulation from inside: a spawned program may "
                "only use the `AsyncMesh` that it gets"
            )
        thread = threading.current_thread()
        if owner := THREAD_OWNERS.get(thread):
            raise owner.refuse(OWN_THREAD)
        if _client_threads.setdefault(self._shared, thread) is not thread:
            self.require_threads(
                "calling clients from several threads", "`spawn` a program for each"
            )
        self.raise_if_stopped()
        try:
            result = self._advance(lambda: outcome.acapture(task))
        except ScenarioError, Unsupported:
            raise
        except Exception as error:
            # The client would take a program's `TimeoutError` or `NotFound` for its own request's.
            self._failure = error
            raise
        return result.unwrap()

    def start_handler(self, exchange: DirectExchange) -> None:
        """Give a request to the node's handlers, or raise "no-daemon" if the node is down."""
        applications = self._shared.running.get(self.name)
        if applications is None:
            advice = f'start it with the simulation\'s start("{self.name}")'
            raise MeshError("no-daemon", f"the simulated node {self.name} is not running; {advice}")
        # A task inherits its context, and with it the clock of the program that calls.
        Context().run(applications.nursery.start_soon, applications.serve, exchange, self._identity)

    def call_after(self, delay_s: float, function: Callable[[], Any]) -> None:
        """Call a function in a step of the simulation, since only its thread may touch trio."""
        self._shared.world.call_after(round(delay_s * SECOND), function)

    def _is_in_simulation(self) -> bool:
        with suppress(RuntimeError):
            return trio.lowlevel.current_clock() is self._shared.loop
        return False


def _is_installed(text: str) -> bool:
    """Return whether this process meets a requirement, or its marker excludes this platform."""
    try:
        wanted = Requirement(text)
        if wanted.marker and not wanted.marker.evaluate():
            return True
        return wanted.specifier.contains(metadata.version(wanted.name), prereleases=True)
    except InvalidRequirement, metadata.PackageNotFoundError:
        return False
