"""Gives a simulated program the state that a process of its own would have.

Only one program runs at a time, so a context switch around each step of its tasks is enough. Its
modules keep their real names, on which `pickle`, dataclasses and `importlib` rely.
"""

import logging
import os
import sys
from collections.abc import Callable, Mapping, MutableMapping
from contextlib import suppress
from pathlib import Path
from typing import Any, TextIO

from meshd.base.resident_variables import LIBRARY_VARIABLE
from sim.drivers.programs.sent_modules import RequiredLibraries, SentModules

_NEVER_INHERITED = ("PYTHONPATH", LIBRARY_VARIABLE)
"""The test's variables that a program does not see, because they would change the code it runs."""


class ProcessState:
    """A program's working directory, which is the process's between `enter` and `leave`."""

    def __init__(self, directory: Path) -> None:
        self._directory = str(directory)
        self._is_entered = False

    def enter(self) -> None:
        if not self._is_entered:
            self._is_entered = True
            self._exchange()

    def leave(self) -> None:
        if self._is_entered:
            self._is_entered = False
            self._exchange()

    def _exchange(self) -> None:
        """Swap the saved state with that of the process."""
        wanted = self._directory
        with suppress(OSError):  # Either folder may have been deleted.
            self._directory = os.getcwd()  # noqa: PTH109 - a `Path` would be a third of a switch
        with suppress(OSError):
            os.chdir(wanted)


class FreshProcess(ProcessState):
    """The state of a program that also has its own variables, arguments, modules and root logger.

    Args:
        redirect: Returns the program's replacement for standard output or error.
        required: The libraries that the program may import, even from the developer's folders.
    """

    def __init__(
        self,
        directory: Path,
        variables: Mapping[str, str],
        redirect: Callable[[TextIO], Any],
        required: RequiredLibraries,
    ) -> None:
        super().__init__(directory)
        self._variables: dict[str, str | None] = {**dict.fromkeys(_NEVER_INHERITED), **variables}
        self._system: dict[str, Any] = {
            "stdout": redirect(sys.stdout),
            "stderr": redirect(sys.stderr),
            "argv": ["-c"],  # A daemon starts a function with `python -c`.
        }
        self._modules = SentModules(directory, variables.get("PYTHONPATH", ""), required)
        self._root_logger = _RootLogger()

    def close(self) -> None:
        """Leave for good, and close the files of the program's globals and of its root logger."""
        self.leave()
        self._root_logger.close_handlers()
        self._modules.close()

    def _exchange(self) -> None:
        super()._exchange()
        _exchange_items(vars(sys), self._system)
        _exchange_items(os.environ, self._variables)
        self._root_logger.exchange()
        if self._is_entered:
            self._modules.enter()
        else:
            self._modules.leave()


class _RootLogger(logging.Handler):
    """The settings of the root logger that are not in force: the program's, or else the test's.

    During a step it is also the handler that passes the program's records to the test's handlers,
    such as pytest's. It sits above the root logger, where it does not disable `basicConfig`, and
    its own level is then that of the test's root logger.
    """

    def __init__(self) -> None:
        super().__init__(logging.INFO)
        self._handlers: list[logging.Handler] = []
        self._parent: logging.Logger | None = logging.Logger("test")
        self._parent.addHandler(self)

    def exchange(self) -> None:
        root = logging.root
        root.handlers, self._handlers = self._handlers, root.handlers
        root.parent, self._parent = self._parent, root.parent
        if root.level != self.level:
            level = self.level
            self.level = root.level
            root.setLevel(level)

    def handle(self, record: logging.LogRecord) -> bool:
        for handler in self._handlers:
            if record.levelno >= handler.level:
                handler.handle(record)
        return True

    def close_handlers(self) -> None:
        for handler in self._handlers:
            with suppress(OSError, ValueError):  # `logging.shutdown` ignores these too.
                handler.close()


def close_log_files(folder: Path) -> None:
    """Remove the handlers of `logging` that write below a folder whose programs have ended."""
    for logger in (logging.root, *logging.root.manager.loggerDict.values()):
        if isinstance(logger, logging.Logger):
            for handler in tuple(logger.handlers):
                if Path(getattr(handler, "baseFilename", "")).is_relative_to(folder):
                    logger.removeHandler(handler)
                    handler.close()


def _exchange_items[T](shared: MutableMapping[str, T], saved: dict[str, T | None]) -> None:
    """Swap the values of the keys of `saved`, in which None stands for a missing key."""
    for key, value in saved.items():
        saved[key] = shared.get(key)
        if value is None:
            shared.pop(key, None)
        else:
            shared[key] = value
