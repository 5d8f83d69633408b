"""The programs of `Simulation.spawn`, which start and end with their nodes under every driver."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from typing import Any

import trio

from meshd.host.adapters.trio_shields import remove_shields
from protocols.errors import MeshError
from sim.drivers.programs.interrupts import IS_IN_PROGRAM, ProgramInterrupt
from sim.scenario.errors import Unsupported

__tracebackhide__ = True  # pytest then shows a user's frames without these between them.

CLEANUP_S = 5
"""Time for which a program's shielded cleanup may go on when its simulation is closed."""

_ASYNCIO_SYMPTOMS = ("no running event loop", "no current event loop", "unrecognized yield message")
"""Parts of the messages with which asyncio's functions fail under trio."""


@dataclass(frozen=True, slots=True)
class NodeProgram:
    """A user's async function with its arguments, for one node, and the receivers of its end."""

    node: str
    function: Callable[[], Awaitable[Any]]
    on_result: Callable[[Any], None]
    on_error: Callable[[BaseException], None]


class NodePrograms:
    """Runs each program once in each incarnation of its node.

    Args:
        spawn: Starts a trio task. All methods must be called in the thread of that trio run.
    """

    def __init__(self, spawn: Callable[[Callable[[], Awaitable[None]]], None]) -> None:
        self._spawn = spawn
        self._programs: defaultdict[str, list[NodeProgram]] = defaultdict(list)
        self._scopes: defaultdict[str, list[trio.CancelScope]] = defaultdict(list)
        self._tasks: set[trio.lowlevel.Task] = set()

    def is_any_running(self) -> bool:
        """Return whether a program has begun and has not finished its cleanup."""
        return bool(self._tasks)

    def add(self, program: NodeProgram, *, is_up: bool) -> None:
        """Run a program at each start of its node, and now if the node is up."""
        self._programs[program.node].append(program)
        if is_up:
            self._start(program)

    def on_started(self, name: str) -> None:
        """Start the programs of a node that has started."""
        for program in self._programs.get(name, ()):
            self._start(program)

    def on_killed(self, name: str) -> None:
        """Cancel the programs of a node that has crashed."""
        for scope in self._scopes.pop(name, ()):
            scope.cancel()

    def cancel(self) -> None:
        """Cancel all programs, and never start them again."""
        self._programs.clear()
        for name in list(self._scopes):
            self.on_killed(name)

    def cancel_cleanup(self) -> None:
        """Let the cancellation reach the programs that have shielded themselves from it."""
        for task in self._tasks:
            remove_shields(task)

    def _start(self, program: NodeProgram) -> None:
        scope = trio.CancelScope()
        self._scopes[program.node].append(scope)
        self._spawn(partial(self._run, program, scope))

    async def _run(self, program: NodeProgram, scope: trio.CancelScope) -> None:
        if scope.cancel_called:
            return
        IS_IN_PROGRAM.set(True)
        task = trio.lowlevel.current_task()
        self._tasks.add(task)
        try:
            with scope:
                program.on_result(await program.function())
        except BaseException as error:  # noqa: BLE001 - the simulation's caller raises it
            leaves = _leaves_of(error)
            if not all(_is_imposed(each, scope) for each in leaves):
                program.on_error(_explained(leaves[0] if len(leaves) == 1 else error))
        finally:
            self._tasks.remove(task)


def _leaves_of(error: BaseException) -> list[BaseException]:
    if isinstance(error, BaseExceptionGroup):
        return [leaf for each in error.exceptions for leaf in _leaves_of(each)]
    return [error]


def _is_imposed(error: BaseException, scope: trio.CancelScope) -> bool:
    """Return whether an exception only says that the simulation has ended a program or its node."""
    if isinstance(error, MeshError):
        return scope.cancel_called and error.code in ("daemon-gone", "no-daemon")
    return isinstance(error, trio.Cancelled | ProgramInterrupt)


def _explained(error: BaseException) -> BaseException:
    """Return the exception to raise for a program's, which is the same unless it would mislead."""
    explained: Exception
    if isinstance(error, SystemExit):  # It would end the caller without a word, perhaps with 0.
        explained = RuntimeError(f"a spawned program raised {error!r}: let it return instead")
    elif all(map(_is_from_asyncio, _leaves_of(error))):
        advice = "use trio or anyio, such as anyio.sleep in place of asyncio.sleep"
        explained = Unsupported(f"a spawned program cannot use asyncio: {advice}")
    else:
        return error
    explained.__cause__ = error
    return explained


def _is_from_asyncio(error: BaseException) -> bool:
    is_candidate = isinstance(error, RuntimeError | TypeError)
    return is_candidate and any(each in str(error) for each in _ASYNCIO_SYMPTOMS)
