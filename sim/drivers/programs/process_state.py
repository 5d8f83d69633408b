"""Gives a simulated program the state that a process of its own would have.

Only one program runs at a time, so a context switch around each step of its tasks is enough. Its
modules keep their real names, on which `pickle`, dataclasses and `importlib` rely.
"""

from __future__ import annotations

import logging
import os
import pkgutil
import sys
from collections.abc import Callable, Iterator, Mapping, MutableMapping
from contextlib import suppress
from pathlib import Path
from types import ModuleType
from typing import Any, TextIO, TypeVar

from meshd.base.program_styles import is_users_code

T = TypeVar("T")

_SHARED_MODULES = {*sys.stdlib_module_names, "__main__", "meshd", "protocols", "sim", "trio"}
"""The modules that no file of a program hides, because the code that runs it needs them."""


class ProcessState:
    """A program's working directory, which is the process's between `enter` and `leave`."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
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
            self._directory = Path.cwd()
        with suppress(OSError):
            os.chdir(wanted)


class FreshProcess(ProcessState):
    """The state of a program that also has its own variables, and its directory's modules.

    Args:
        redirect: Returns the program's replacement for standard output or error.
    """

    def __init__(
        self, directory: Path, variables: Mapping[str, str], redirect: Callable[[TextIO], Any]
    ) -> None:
        super().__init__(directory)
        self._code = directory
        self._variables: dict[str, str | None] = dict(variables)
        self._streams = {"stdout": redirect(sys.stdout), "stderr": redirect(sys.stderr)}
        self._path = [str(directory)]
        sent = set(_module_names(directory))
        hidden = set(sent)
        for entry in (str(Path(each).absolute()) for each in sys.path):
            is_users = is_users_code("", entry) and not entry.endswith("-packages")
            found = {each.name for each in pkgutil.iter_modules([entry] if is_users else [])}
            if found & sent:  # A file that the user forgot to send must be missing, as on a daemon.
                hidden |= found
            else:
                self._path.append(entry)
        hidden |= {name for name in list(sys.modules) if name.partition(".")[0] in hidden}
        self._modules: dict[str, ModuleType | None] = {
            name: None for name in sorted(hidden) if name.partition(".")[0] not in _SHARED_MODULES
        }

    def close(self) -> None:
        """Leave for good, and drop the program's globals, which closes the files among them."""
        self.leave()
        for module in filter(None, self._modules.values()):
            if str(vars(module).get("__file__")).startswith(str(self._code)):
                vars(module).clear()
        for entry in list(sys.path_importer_cache):
            if str(entry).startswith(str(self._code)):
                del sys.path_importer_cache[entry]

    def _exchange(self) -> None:
        super()._exchange()
        sys.path, self._path = self._path, sys.path
        _exchange_items(vars(sys), self._streams)
        _exchange_items(sys.modules, self._modules)
        _exchange_items(os.environ, self._variables)


def close_log_files(folder: Path) -> None:
    """Remove the handlers of `logging` that write below a folder whose programs have ended."""
    for logger in (logging.root, *logging.root.manager.loggerDict.values()):
        if isinstance(logger, logging.Logger):
            for handler in tuple(logger.handlers):
                if Path(getattr(handler, "baseFilename", "")).is_relative_to(folder):
                    logger.removeHandler(handler)
                    handler.close()


def _exchange_items(shared: MutableMapping[str, T], saved: dict[str, T | None]) -> None:
    """Swap the values of the keys of `saved`, in which None stands for a missing key."""
    for key, value in saved.items():
        saved[key] = shared.get(key)
        if value is None:
            shared.pop(key, None)
        else:
            shared[key] = value


def _module_names(directory: Path) -> Iterator[str]:
    """Yield the name of each module and package below a directory."""
    for file in directory.rglob("*.py"):
        parts = file.relative_to(directory).with_suffix("").parts
        yield from (".".join(parts[: end + 1]) for end in range(len(parts)))
