"""Collects what a forked worker would inherit from the script, and warns of what stays behind."""

from __future__ import annotations

import ctypes
import itertools
import logging
import os
import re
import sys
from collections.abc import Iterable, Mapping
from contextlib import suppress
from types import ModuleType

from meshd.apps.executor.changed_variables import (
    script_code,
    sent_value,
    source_of,
    suspect_variables,
)
from meshd.apps.executor.own_modules import OwnModules
from meshd.apps.executor.pickling import Need, pickled, stored_values
from meshd.apps.executor.worker.settings import SETTINGS
from meshd.apps.executor.worker.variables import UNKNOWN, Change, Changes, SentValue, value_name
from meshd.base.telemetry import telemetry_environment

WARNINGS_MAX = 100
"""Maximum number of different warnings that one executor logs."""

_NOT_THE_SCRIPTS = (
    *("MESHD_", "KMP_", "PYTEST_", "PYDEVD_", "LC_CTYPE", "__CF_", "PYTHONHASHSEED"),
    *("CLICOLOR", "FORCE_COLOR", "GIT_PAGER", "MPLBACKEND", "XDG_"),
)
"""The starts of the names of variables that Python, meshd, OpenMP, pytest and Jupyter set."""

_SWITCH = re.compile(r"-?[0-9.,]{0,5}|true|false|yes|no|on|off", re.IGNORECASE)
"""The values of environment variables that are too plain to be secrets."""

_TOP_LEVEL_ASSIGNMENT = r"^(?:if .*\n\s+)?(?:os\.)?environ(?:\.setdefault\(|\[)."
"""Pattern of the text before the name of an environment variable that a module's import sets."""

_SEED = "numpy.random.seed"
"""The function that seeds NumPy's global generator."""

_named_variables: set[str] = set()
"""The environment variables that this process has warned of, and `_SEED` once it has been named."""

_log = logging.getLogger("meshd")


def interpreter_environment(default_seed: int) -> dict[str, str]:
    """Return the variables with which all workers hash strings alike and follow `python -O`."""
    seed = os.environ.get("PYTHONHASHSEED", "")
    if not (seed.isascii() and seed.isdigit() and int(seed) < 1 << 32):
        seed = str(default_seed % (1 << 32))
    level = {"PYTHONOPTIMIZE": str(sys.flags.optimize)} if sys.flags.optimize else {}
    return {"PYTHONHASHSEED": seed} | level


class Inheritance:
    """The settings that the workers of one executor or job take over, and warnings of the rest.

    Args:
        given: The environment variables that the user has passed in `env`.
        defaults: The other environment variables of a worker.
    """

    def __init__(self, given: Mapping[str, str], defaults: Mapping[str, str]) -> None:
        self._given = given
        self._defaults = defaults
        self._settings: dict[str, bytes | str] = {}
        self._changes: dict[tuple[str, str], Change] = {}
        self._needs: list[Need] = []
        """The shared arrays in the values, to which calls may write."""
        self._switches: dict[str, str] = {}
        self.values: dict[str, SentValue] = {}
        """The values of the changed variables, for which workers ask by their `value_name`."""
        self._warned: set[str] = set()

    def warn(self, message: str) -> None:
        """Log a warning, unless this executor has logged it before."""
        if message not in self._warned and len(self._warned) < WARNINGS_MAX:
            self._warned.add(message)
            is_last = len(self._warned) == WARNINGS_MAX
            _log.warning("%s%s", message, " (further warnings are not shown)" if is_last else "")

    def snapshot(self, own: OwnModules) -> tuple[object, ...]:
        """Return the message of `FrameKind.SETTINGS`, with what has changed since the last one."""
        modules = imported_modules(own.names())
        for name in own.edited():  # A value that differs from the new file is no change.
            modules.pop(name, None)
        return self._changed_settings(), self.environment(modules), self._changed_variables(modules)

    def _changed_settings(self) -> dict[str, bytes | str]:
        """Return the pickle of each of the calling thread's settings, or why there is none."""
        changed = {}
        for name, setting in SETTINGS.items():
            module = sys.modules.get(setting.module)
            if module is None or (name == "time zone" and "TZ" in self._given):
                continue
            try:
                data: bytes | str = pickled(setting.read(module)).data
            except Exception as error:  # noqa: BLE001 (pickling runs the user's code)
                data = str(error)
            if data != self._settings.get(name):
                changed[name] = self._settings[name] = data
        return changed

    def _changed_variables(self, modules: dict[str, ModuleType]) -> Changes:
        changes = {}
        for key, change in suspect_variables(modules).items():
            is_new = change[0] == UNKNOWN or change != self._changes.get(key)
            if is_new and (value := sent_value(*key, self._pickle)) is not None:
                self.values[value_name(*key, change[0])] = value
                changes[key] = self._changes[key] = change
        return changes, frozenset(modules)

    def _pickle(self, value: object) -> bytes:
        data, needs = pickled(value)
        if stored_values(needs):
            raise TypeError("a stored value travels only in a call")
        self._needs += needs
        return data

    def environment(self, modules: dict[str, ModuleType]) -> tuple[dict[str, str], list[str]]:
        """Return the arguments of `guard_environment`, for the variables that the code names.

        The other variables that this process has set are mostly those of libraries.
        """
        if not (names := self._set_variables()):
            return {}, []
        texts = {c for code in script_code() for c in code.co_consts if isinstance(c, str)}
        source = "\n".join(map(source_of, modules.values()))
        named = []
        for name in sorted(names - self._defaults.keys()):
            # A worker repeats what the top level of a module does.
            statement = rf"{_TOP_LEVEL_ASSIGNMENT}{re.escape(name)}\b"
            is_used = f'"{name}"' in source or f"'{name}'" in source
            if name in texts or (is_used and not re.search(statement, source, re.MULTILINE)):
                named.append(name)
        self._switches = {n: os.environ[n] for n in named if _SWITCH.fullmatch(os.environ[n])}
        return self._switches, [name for name in named if name not in self._switches]

    def has_set_zone(self) -> bool:
        """Return whether the script has set `TZ`, and `env` does not."""
        return "TZ" in _assigned_variables() and "TZ" not in self._given

    def _set_variables(self) -> set[str]:
        ours = {**telemetry_environment(), **self._defaults}
        return {
            name
            for name in _assigned_variables()
            - {"TZ", "TERM", "PAGER", "LINES", "COLUMNS", *self._given}
            if not name.startswith(_NOT_THE_SCRIPTS) and os.environ.get(name) != ours.get(name)
        }

    def warn_of_what_stays(self) -> None:
        """Warn of the environment variables and of the random seed that the script has set."""
        if names := self._set_variables() - self._switches.keys() - _named_variables:
            _named_variables.update(names)
            message = "the script has set environment variables that do not reach the workers"
            self.warn(f"{message}: {', '.join(sorted(names))}; pass those that calls need in env=")
        with suppress(AttributeError, KeyError):
            generator = sys.modules["numpy.random.mtrand"]._rand._bit_generator
            if generator._seed_seq is None and _SEED not in _named_variables:
                _named_variables.add(_SEED)
                message = f"the seed of {_SEED} does not reach the workers"
                self.warn(f"{message}; pass a seed to each call that needs one")


def imported_modules(names: Iterable[str]) -> dict[str, ModuleType]:
    """Return the imported modules below some top-level names."""
    wanted = frozenset(names)
    return {
        name: module
        for name, module in dict(sys.modules).items()
        if name.partition(".")[0] in wanted and isinstance(module, ModuleType)
    }


def _assigned_variables() -> set[str]:
    """Return the names of the environment variables that were set since this process started.

    On Linux, the first environment lies on the stack above `argv[0]`, and setenv(3) allocates below
    it, which needs no /proc. Other systems report the first environment through sysctl(3).
    """
    try:
        libc = ctypes.CDLL(None)
        first = ctypes.c_size_t.in_dll(libc, "program_invocation_name").value
        entries = ctypes.POINTER(ctypes.c_size_t).in_dll(libc, "environ")
    except OSError, ValueError:
        import psutil

        inherited = psutil.Process().environ()
        return {name for name, value in os.environ.items() if inherited.get(name, "") != value}
    addresses = itertools.takewhile(bool, (entries[index] for index in itertools.count()))
    texts = [ctypes.string_at(address) for address in addresses if address < first]
    return {os.fsdecode(text.partition(b"=")[0]) for text in texts} & os.environ.keys()
