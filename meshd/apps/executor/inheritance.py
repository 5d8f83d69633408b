"""Collects what a forked worker would inherit from the script, and warns of what stays behind."""

from __future__ import annotations

import ast
import ctypes
import dis
import itertools
import logging
import os
import re
import sys
import threading
import warnings
from collections.abc import Iterator, Mapping
from contextlib import suppress
from contextvars import ContextVar
from functools import lru_cache
from pathlib import Path
from types import CodeType, FunctionType, ModuleType
from typing import Any

from meshd.apps.executor.pickling import pickled
from meshd.apps.executor.worker.settings import SETTINGS
from meshd.apps.executor.worker.variables import fingerprint
from meshd.base.telemetry import telemetry_environment

WARNINGS_MAX = 100
"""Maximum number of different warnings that one executor logs."""

_NOT_THE_SCRIPTS = (
    *("MESHD_", "KMP_", "PYTEST_", "PYDEVD_", "LC_CTYPE", "__CF_", "PYTHONHASHSEED"),
    *("CLICOLOR", "FORCE_COLOR", "GIT_PAGER", "MPLBACKEND"),
)
"""The starts of the names of variables that Python, meshd, OpenMP, pytest and Jupyter set."""

_ASSIGNMENT = re.compile(r"^(?!__)(\w+) *(?::[^=\n]+)?= *(.*(?:\n[ \t)\]}].*)*)", re.MULTILINE)
"""An assignment at the top level of a module. Parsing a large package whole would take seconds."""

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
    """The settings that one executor's workers take over, and the warnings about the rest.

    A job with a function uses only the warnings.

    Args:
        given: The environment variables that the user has passed in `env`.
        defaults: The other environment variables of a worker.
    """

    def __init__(self, given: Mapping[str, str], defaults: Mapping[str, str]) -> None:
        self._given = given
        self._defaults = defaults
        self._settings: dict[str, bytes] = {}
        self._fingerprints: dict[tuple[str, str], int] = {}
        self._warned: set[str] = set()

    def warn(self, message: str) -> None:
        """Log a warning, unless this executor has logged it before."""
        if message not in self._warned and len(self._warned) < WARNINGS_MAX:
            self._warned.add(message)
            is_last = len(self._warned) == WARNINGS_MAX
            _log.warning("%s%s", message, " (further warnings are not shown)" if is_last else "")

    def changed_settings(self) -> dict[str, bytes]:
        """Return the pickles of the calling thread's settings that differ from the last time."""
        changed = {}
        for name, setting in SETTINGS.items():
            module = sys.modules.get(setting.module)
            if module is None or (name == "time zone" and "TZ" in self._given):
                continue
            try:
                data = pickled(setting.read(module)).data
            except Exception as error:  # noqa: BLE001 (pickling runs the user's code)
                self.warn(f"the script's {name} cannot be sent to workers: {error}")
                continue
            if data != self._settings.get(name):
                changed[name] = self._settings[name] = data
        return changed

    def warn_of_what_stays(self) -> None:
        """Warn of the environment variables and of the random seed that the script has set."""
        ours = {**telemetry_environment(), **self._defaults}
        names = {
            name
            for name in _assigned_variables()
            - {"TZ", "TERM", "PAGER", "LINES", "COLUMNS", *self._given}
            if not name.startswith(_NOT_THE_SCRIPTS) and os.environ.get(name) != ours.get(name)
        }
        if names := names - _named_variables:
            _named_variables.update(names)
            message = "the script has set environment variables that do not reach the workers"
            self.warn(f"{message}: {', '.join(sorted(names))}; pass those that calls need in env=")
        with suppress(AttributeError, KeyError):
            generator = sys.modules["numpy.random.mtrand"]._rand._bit_generator
            if generator._seed_seq is None and _SEED not in _named_variables:
                _named_variables.add(_SEED)
                message = f"the seed of {_SEED} does not reach the workers"
                self.warn(f"{message}; pass a seed to each call that needs one")

    def suspect_variables(self, own_names: frozenset[str]) -> dict[str, list[str]]:
        """Return the variables of modules that the script may have changed, by their module."""
        found = set(_assigned_by_script())
        for name, module in dict(sys.modules).items():
            if name.partition(".")[0] in own_names and isinstance(module, ModuleType):
                found.update((name, variable) for variable in _changed_globals(module))
        paths: dict[str, list[str]] = {}
        for name, path in sorted(found):
            self._fingerprints[name, path] = fingerprint(name, path)
            paths.setdefault(name, []).append(path)
        return paths

    def on_fingerprints(
        self, fingerprints: Mapping[tuple[str, str], int | None], place: str = "an initializer"
    ) -> list[tuple[str, str]]:
        """Warn of the variables that have other values on a worker, and return them.

        Args:
            fingerprints: The worker's fingerprints by module and path, or None for unknown ones.
            place: Where the user should repeat the change.
        """
        changed = [key for key, value in fingerprints.items() if value != self._fingerprints[key]]
        for module, path in changed:
            verb = "may have" if fingerprints[module, path] is None else "has"
            message = f"the script {verb} changed {module}.{path}, but workers import {module}"
            self.warn(f"{message} afresh; make the change in {place} too")
        return changed


def _assigned_variables() -> set[str]:
    """Return the names of the environment variables that were set since this process started.

    On Linux, the first environment lies on the stack above `argv[0]`, and setenv(3) allocates below
    it, which needs no /proc. Other systems report the first environment through sysctl(3).
    """
    try:
        libc = ctypes.CDLL(None)
        first = ctypes.c_size_t.in_dll(libc, "program_invocation_name").value
        entries = ctypes.POINTER(ctypes.c_size_t).in_dll(libc, "environ")
    except (OSError, ValueError):
        import psutil

        inherited = psutil.Process().environ()
        return {name for name, value in os.environ.items() if inherited.get(name, "") != value}
    addresses = itertools.takewhile(bool, (entries[index] for index in itertools.count()))
    texts = [ctypes.string_at(address) for address in addresses if address < first]
    return {os.fsdecode(text.partition(b"=")[0]) for text in texts} & os.environ.keys()


def _assigned_by_script() -> Iterator[tuple[str, str]]:
    """Yield the module and path of each imported attribute that the script assigns."""
    script = vars(sys.modules["__main__"])
    functions = [each for each in list(script.values()) if type(each) is FunctionType]
    codes = [each.__code__ for each in functions if each.__globals__ is script]
    frame = sys._current_frames().get(threading.main_thread().ident or 0)
    while frame is not None:
        if frame.f_globals is script:
            codes.append(frame.f_code)
        frame = frame.f_back
    for first, *rest in itertools.chain.from_iterable(map(_attribute_targets, codes)):
        holder = script.get(first)
        if isinstance(holder, type):
            module = holder.__module__
            rest.insert(0, holder.__qualname__)
        else:
            module = holder.__name__ if isinstance(holder, ModuleType) else "__main__"
        if module in sys.modules and module not in ("__main__", "sys"):
            yield module, ".".join(rest)


@lru_cache(256)
def _attribute_targets(code: CodeType) -> list[tuple[str, ...]]:
    """Return the dotted names that code assigns, such as ("json", "dumps")."""
    targets = []
    chain: list[str] = []
    for instruction in dis.get_instructions(code):
        if instruction.opname in ("LOAD_NAME", "LOAD_GLOBAL"):
            chain = [instruction.argval]
        elif chain and instruction.opname == "LOAD_ATTR":
            chain.append(instruction.argval)
        elif instruction.opname != "EXTENDED_ARG":
            if chain and instruction.opname == "STORE_ATTR":
                targets.append((*chain, instruction.argval))
            chain = []
    nested = (each for each in code.co_consts if isinstance(each, CodeType))
    return [*targets, *itertools.chain.from_iterable(map(_attribute_targets, nested))]


def _changed_globals(module: ModuleType) -> Iterator[str]:
    """Yield the globals that differ from their literal in the source, and context variables."""
    variables = dict(vars(module))
    yield from (name for name, value in variables.items() if type(value) is ContextVar)
    with suppress(Exception):  # The file may be gone, and comparing runs the user's code.
        source = Path(variables.get("__file__") or "").read_bytes()
        for name, literal in _literals(source).items():
            value = variables.get(name)
            if type(value) is not type(literal) or value != literal:
                yield name


@lru_cache(256)
def _literals(source: bytes) -> dict[str, Any]:
    """Return the literals that the top level of a module assigns, by their names."""
    literals = {}
    for name, text in _ASSIGNMENT.findall(source.decode(errors="replace")):
        with suppress(SyntaxError, ValueError, TypeError), warnings.catch_warnings(action="ignore"):
            literals[name] = ast.literal_eval(text)
    return literals
