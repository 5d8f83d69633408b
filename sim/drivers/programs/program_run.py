"""`ProgramRun`, one start of a user's program beside a simulated node or a real daemon."""

import asyncio
import inspect
import threading
import traceback
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass, field
from random import Random
from types import FrameType
from typing import Any

import trio

from meshd.base.program_styles import Style
from meshd.client.machine import CallCancelled
from meshd.host.adapters.private_trio import remove_shields
from protocols.errors import MeshError
from protocols.types import Instant
from sim.drivers.programs.interrupts import IS_IN_PROGRAM, ProgramInterrupt
from sim.drivers.programs.user_lines import awaiting_frames, frames_of, user_line
from sim.outcomes.program_log import ProgramLog
from sim.scenario.errors import ScenarioError, UnsupportedWait

__tracebackhide__ = True  # pytest then shows a user's frames without these between them.

CURRENT_RUN: ContextVar[ProgramRun | None] = ContextVar("program_run", default=None)
"""The run to which the calling task or worker thread belongs."""

_LOG_LOCK = threading.RLock()
"""Serialises the records of programs' threads. A finalizer may log while its thread holds it."""

_OTHER_LIBRARY = {
    "trio": ("asyncio", ("no running event loop", "no current event loop", "unrecognized yield")),
    "asyncio": ("trio", ("Task got bad yield", "must be called from async context")),
}
"""The other library of each, and parts of the messages with which its functions fail."""


@dataclass(frozen=True, slots=True)
class NodeProgram:
    """A user's function for one node, and the receivers of what it reports."""

    node: str
    title: str
    function: Callable[[Any], Any]
    """The program, which takes a `Mesh` if its style is plain, and otherwise an `AsyncMesh`."""
    style: Style
    seeds: Random
    """The source of the seeds for each start."""
    log: ProgramLog
    on_result: Callable[[Any], None]
    on_error: Callable[[BaseException], None]
    on_warning: Callable[[str], None]
    has_real_clock: bool = False
    caller: threading.Thread = field(default_factory=threading.current_thread)
    """The thread that steps the simulation."""
    code_folder: str = ""
    """The temporary folder with the files of a resident program."""


class Wakeup:
    """Ends the wait of a blocked thread. `threading.Condition` takes it for a waiter's lock."""

    def __init__(self) -> None:
        self.is_released = False
        self.on_release: Callable[[], object] = lambda: None

    def release(self) -> None:
        self.is_released = True
        self.on_release()


class ProgramRun(ABC):
    """A program from one start to its end, with the clock and the randomness that it sees."""

    def __init__(self, program: NodeProgram) -> None:
        self.program = program
        self.generator = Random(program.seeds.getrandbits(64))
        """The generator behind the functions of the module `random`."""
        self.ids = Random(program.seeds.getrandbits(64))
        """The generator behind `uuid4`, which `random.seed` must not affect."""
        self._scope = trio.CancelScope()
        self.task: trio.lowlevel.Task | None = None
        self.is_cancelled = False
        self.has_crashed = False
        self.has_failed = False
        self.signal_handlers: dict[int, Callable[[], object]] = {}
        self._warnings: set[str] = set()

    @abstractmethod
    def times(self) -> tuple[Instant, Instant]:
        """Return the true mission time, and the time that the node's clock shows."""

    @abstractmethod
    def block(self, wakeup: Wakeup, timeout_s: float | None) -> None:
        """Block a worker thread until a wake-up or a timeout, or raise `CallCancelled`."""

    @abstractmethod
    def can_block(self) -> bool:
        """Return whether the calling thread is one of the program's worker threads."""

    @abstractmethod
    async def _call(self) -> Any:
        """Run the program in its style, and return its result."""

    def time_ns(self) -> Instant:
        """Return what `time.time_ns` gives the program."""
        return self.times()[1]

    async def run(self) -> None:
        """Run the program in the current task, and report how it has ended."""
        IS_IN_PROGRAM.set(True)
        CURRENT_RUN.set(self)
        self.task = trio.lowlevel.current_task()
        self.log("INFO", "started")
        try:
            with self._scope:
                result = await self._call()
                if inspect.iscoroutine(result) and self.program.style == "plain":
                    result.close()
                    advice = "pass the `async def` itself, as in spawn(nodes, program, *args)"
                    raise ScenarioError(f"a plain function has returned a coroutine: {advice}")
                self.log("INFO", "returned")
                if not self.has_crashed:
                    self.program.on_result(result)
        except BaseException as error:  # noqa: BLE001 - the simulation's caller raises it
            if own := [each for each in _leaves_of(error) if not self._is_imposed(each)]:
                self.fail(self._explained(own[0] if len(own) == 1 else error))

    def crash(self, reason: str = "ended by a crash of its node") -> None:
        """End the program at once, even where it is shielded."""
        self.log("WARNING", reason)
        self.has_crashed = True
        self.cancel()
        if self.task:
            remove_shields(self.task)

    def cancel(self) -> None:
        """End the program, apart from its shielded cleanup."""
        self.is_cancelled = True
        self._scope.cancel()

    def fail(self, error: BaseException) -> None:
        """Report the program's first error. Later ones only follow from it."""
        if not self.has_failed:
            self.has_failed = True
            self.log("ERROR", "".join(traceback.format_exception(error)).rstrip())
            self.program.on_error(error)

    def refuse(self, message: str, line: str = "") -> UnsupportedWait:
        """Stop the simulation, and return the error for the calling thread to raise.

        Raising alone would not do, because the program may catch the error and try again.
        """
        error = UnsupportedWait(f"{line or self.line()}: {message}")
        self.fail(error)
        return error

    def log(self, level: str, text: str) -> None:
        """Add a record to the run's log, unless the program is only being unwound after a crash."""
        if not self.has_crashed:
            at, clock = self.times()
            with _LOG_LOCK:
                self.program.log.add(at, self.program.node, self.program.title, level, text, clock)

    def log_output(self, level: str, text: str) -> None:
        """Log a text that the program itself has produced."""
        self.log(level, text)

    def warn(self, message: str, line: str = "") -> None:
        """Warn once of something that a line does, by default the present one."""
        warning = f"{line or self.line()}: {message}"
        if warning not in self._warnings:
            self._warnings.add(warning)
            self.log("WARNING", warning)
            self.program.on_warning(warning)

    def line(self) -> str:
        """Return the file and line of the user's code that has led to this call."""
        return user_line(self._frames()) or self.program.title

    def on_asyncio_error(self, loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        """Fail if a callback or an unawaited task has raised, which asyncio would only log."""
        error = context.get("exception")
        if error is None or not (
            "handle" in context or isinstance(context.get("future"), asyncio.Task)
        ):
            loop.default_exception_handler(context)
        elif not self._is_imposed(error):
            self.on_task_error(error)

    def on_task_error(self, error: BaseException) -> None:
        """Handle the exception of an asyncio callback, or of a task that nobody awaits."""
        self.fail(error)

    def _frames(self) -> Iterator[FrameType]:
        yield from frames_of(threading.current_thread())
        with suppress(RuntimeError):  # A worker thread has no task.
            task = trio.lowlevel.current_task()
            while task.parent_nursery:  # A library may wait in a task of its own.
                task = task.parent_nursery.parent_task
                yield from awaiting_frames(task.coro)

    def _is_imposed(self, error: BaseException) -> bool:
        """Return whether an exception only says that the program or its node has been ended."""
        if isinstance(error, MeshError):
            return self.is_cancelled and error.code in ("daemon-gone", "no-daemon")
        if isinstance(error, asyncio.CancelledError):
            return self.is_cancelled
        return isinstance(error, trio.Cancelled | ProgramInterrupt | CallCancelled)

    def _explained(self, error: BaseException) -> BaseException:
        """Return the exception to raise for a program's: the same, unless it would mislead."""
        style = self.program.style
        other, symptoms = _OTHER_LIBRARY.get(style, ("", ()))
        explained: Exception
        if isinstance(error, SystemExit | asyncio.CancelledError):  # Either ends callers silently.
            explained = RuntimeError(f"a spawned program raised {error!r}: let it return instead")
        elif all(any(part in str(each) for part in symptoms) for each in _leaves_of(error)):
            advice = f'pass library="{other}" to `spawn`, and use only that library or anyio'
            explained = ScenarioError(f"a program that runs under {style} uses {other}: {advice}")
        else:
            return error
        explained.__cause__ = error
        return explained


def _leaves_of(error: BaseException) -> list[BaseException]:
    if isinstance(error, BaseExceptionGroup):
        return [leaf for each in error.exceptions for leaf in _leaves_of(each)]
    return [error]
