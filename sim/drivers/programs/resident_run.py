"""`ResidentRun`, one start of a resident function on a simulated node.

It does in simulated time what `meshd.client.resident_main` does in a process of its own.
"""

import asyncio
import atexit
import os
import pkgutil
import signal
import sys
import traceback
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from types import FrameType
from typing import Any, TextIO

import trio

from meshd.base.program_styles import resident_style
from meshd.client.machine import CallCancelled, ClientMachine
from meshd.client.resident_main import EXIT_S, failure_line
from sim.drivers.programs.guest_loop import GuestLoop
from sim.drivers.programs.program_run import CURRENT_RUN, NodeProgram
from sim.drivers.programs.replacements import Replacements
from sim.drivers.programs.simulated_run import SimulatedRun
from sim.drivers.programs.user_lines import package_of
from sim.engine.host import Host
from sim.outcomes.program_log import TEXT_CHARS_MAX
from sim.scenario.errors import Unsupported

__tracebackhide__ = True  # pytest then shows a user's frames without these between them.


class ResidentRun(SimulatedRun):
    """A run that imports its function first, and whose exception ends only itself.

    Args:
        program: Its function and style are replaced by those that `target` names.
        target: The function, as "module:function".
        on_text: Receives what a real process would write to standard output or error.
    """

    def __init__(
        self,
        program: NodeProgram,
        loop: GuestLoop,
        host: Host,
        machine: ClientMachine,
        target: str,
        on_text: Callable[[str], None],
    ) -> None:
        super().__init__(program, loop, host, machine)
        self.error = ""
        """The exception that has ended the program in one line, or "" if none has."""
        self.stop_requested = trio.Event()
        """Setting this has the effect of SIGTERM."""
        self.exit_handlers: list[partial[None]] = []
        """The calls that the program has registered with `atexit`."""
        self._target = target
        self._on_text = on_text
        self._unfinished_line = ""

    async def _call(self) -> Any:
        try:
            return await super()._call()
        finally:
            was_killed = self.has_crashed or (
                self.is_cancelled and not self.stop_requested.is_set()
            )
            if self.exit_handlers and not was_killed:
                await self._exit()
            if self._unfinished_line:
                self.write("\n")

    async def _exit(self) -> None:
        """Give the handlers of `atexit` the time that a daemon allows them, even after a stop."""
        with trio.CancelScope(shield=True), trio.move_on_after(EXIT_S) as limit:
            async with trio.open_nursery() as self.nursery:
                with suppress(CallCancelled):
                    await self.in_thread(self._call_exit_handlers, None)
                self.nursery.cancel_scope.cancel()
        if limit.cancel_called and not self.error:
            self.error = f"its exit handlers took more than {EXIT_S:.0f} s"
        self._kill_processes()

    def _call_exit_handlers(self) -> None:
        while self.exit_handlers and not self.has_crashed:
            try:
                self.exit_handlers.pop()()
            except Unsupported as error:
                self.fail(error)
            except CallCancelled:
                raise
            except (Exception, SystemExit) as error:  # noqa: BLE001 - Python only prints it
                self._log_error(error)

    async def _call_in_style(self) -> Any:
        await trio.lowlevel.checkpoint()  # The next step has the program's own modules.
        try:
            function = pkgutil.resolve_name(self._target)
            style = resident_style(function, os.environ)
            self.program = replace(self.program, function=function, style=style)
            self.nursery.start_soon(self._handle_stop)
            return await super()._call_in_style()
        finally:
            self._kill_processes()

    async def _handle_stop(self) -> None:
        await self.stop_requested.wait()
        self.log("INFO", "asked to stop")
        handler = self.signal_handlers.get(signal.SIGTERM)
        if self._asyncio:
            self._asyncio.call_soon(handler or self._asyncio.main.cancel)
        elif self.program.style == "trio":
            (handler or self.cancel)()
        else:
            try:
                await self.in_thread(handler or sys.exit, None)
            except (Exception, SystemExit) as error:  # noqa: BLE001 - the function raises it
                for worker in self._workers[:1]:
                    worker.interrupt(error)

    def fail(self, error: BaseException) -> None:
        if isinstance(error, Unsupported):  # A daemon would not have failed here.
            super().fail(error)
        elif not self.has_crashed:
            if isinstance(error, SystemExit):
                self._on_exit(error.code)
            else:
                self._log_error(error)
                self.error = failure_line(error)
            while isinstance(error, BaseExceptionGroup):
                error = error.exceptions[0]
            traceback.clear_frames(error.__traceback__)  # This closes its files, as an exit does.

    def _on_exit(self, code: object) -> None:
        """End as Python does after `sys.exit`, whose argument is a status or a message."""
        if not isinstance(code, int | None):
            self.log_output("ERROR", str(code))
            self.error = f"the command ended with exit code 1: {code}".splitlines()[0]
        elif status := (code or 0) % 256:
            self.error = f"the command ended with exit code {status}"

    def on_task_error(self, error: BaseException) -> None:
        """Only log the error, as asyncio does on a daemon."""
        if isinstance(error, Unsupported):
            self.fail(error)
        else:
            self._log_error(error)
            self.warn(f"a task that nobody has awaited raised {error!r}", self.program.title)

    def _log_error(self, error: BaseException) -> None:
        summary = traceback.TracebackException.from_exception(error)
        files = [frame.filename for frame in summary.stack]
        own = (at for at, file in enumerate(files) if file.startswith(self.program.code_folder))
        del summary.stack[: next(own, len(files))]
        self.log_output("ERROR", "".join(summary.format()).rstrip())

    def _is_imposed(self, error: BaseException) -> bool:
        is_exit = isinstance(error, SystemExit | asyncio.CancelledError)
        return (is_exit and self.stop_requested.is_set()) or super()._is_imposed(error)

    def _explained(self, error: BaseException) -> BaseException:
        return error

    def log_output(self, level: str, text: str) -> None:
        text = text.replace(f"{self.program.code_folder}/", "")
        super().log_output(level, text)
        if not self.has_crashed:
            self._on_text(f"{text}\n")

    def write(self, text: str) -> None:
        """Log each complete line that the program prints."""
        *lines, rest = (self._unfinished_line + text).split("\n")
        self._unfinished_line = rest[-TEXT_CHARS_MAX:]
        for line in lines:
            self.log_output("INFO", line)


def resident_run(caller: FrameType) -> ResidentRun | None:
    """Return the run of the calling resident program, or None for any other code."""
    run = CURRENT_RUN.get()
    return run if isinstance(run, ResidentRun) else None


def _run_in_sent_code(caller: FrameType) -> ResidentRun | None:
    """Return the calling run, unless a library calls, which outlives it in the test's process."""
    run = resident_run(caller)
    return run if run and caller.f_code.co_filename.startswith(run.program.code_folder) else None


def _register(
    run: ResidentRun, real: object, function: Any, /, *arguments: Any, **keys: Any
) -> Any:
    run.exit_handlers.append(partial(_call_handler, function, arguments, keys))
    return function


def _call_handler(function: Any, arguments: tuple[Any, ...], keys: dict[str, Any]) -> None:
    function(*arguments, **keys)


def _unregister(run: ResidentRun, real: object, function: object) -> None:
    run.exit_handlers = [each for each in run.exit_handlers if each.args[0] != function]


def _install_exit_handlers(changes: Replacements) -> None:
    changes.replace(atexit, "register", _register, _run_in_sent_code)
    changes.replace(atexit, "unregister", _unregister, _run_in_sent_code)


EXIT_HANDLERS = Replacements(_install_exit_handlers)
"""The changes that make `atexit` call a program's handlers at its own end, and not the test's."""


class ResidentOutput:
    """Standard output or error, which leads to the log of the resident program that writes."""

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream

    def write(self, text: str) -> int:
        caller = sys._getframe(1)
        if (run := resident_run(caller)) is None:
            return self._stream.write(text)
        if package_of(caller) != "logging":  # The log has its records already.
            run.write(text)
        return len(text)

    def writelines(self, lines: Iterable[str]) -> None:
        self.write("".join(lines))

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)
