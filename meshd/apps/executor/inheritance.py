"""Collects what a forked worker would inherit from the script, and warns of what stays behind."""

import logging
import os
import sys
import threading
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from types import ModuleType
from typing import Any

from meshd.apps.executor.environment import CallerEnvironment
from meshd.apps.executor.fresh_import import compare_with_fresh_import
from meshd.apps.executor.own_modules import OwnModules
from meshd.apps.executor.pickling import (
    CallPickler,
    Need,
    Substitute,
    for_variables,
    pickled,
    stored_values,
)
from meshd.apps.executor.reachable_modules import reachable, words_of_running_code
from meshd.apps.executor.snapshot import Numbers, VariableSnapshot
from meshd.apps.executor.worker.manifests import Key
from meshd.apps.executor.worker.remote_caller import Variables, machine
from meshd.apps.executor.worker.settings import SETTINGS

ANNOUNCED_VARIABLES_MAX = 1_000
"""Number of variables up to which a worker gets all their fingerprints without asking."""

WARNINGS_MAX = 100
"""Maximum number of different warnings that one executor logs."""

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
        files: The paths below the working directory that a worker gets.
    """

    def __init__(
        self, given: Mapping[str, str], defaults: Mapping[str, str], files: Sequence[str]
    ) -> None:
        self._given = given
        self.files = files
        self.environment = CallerEnvironment(given, defaults)
        self._settings: dict[str, bytes | str] = {}
        self._snapshots: list[VariableSnapshot] = []
        self._numbers: Numbers = {}
        self._changes: dict[object, set[Key]] = {}
        """The changed keys of a snapshot, by its number and the modules that were compared."""
        self._lock = threading.Lock()
        self._needs: list[Need] = []
        """The shared arrays in the values, to which calls may write."""
        self._warned: set[str] = set()

    def warn(self, message: str) -> None:
        """Log a warning, unless this executor has logged it before."""
        if message not in self._warned and len(self._warned) < WARNINGS_MAX:
            self._warned.add(message)
            is_last = len(self._warned) == WARNINGS_MAX
            _log.warning("%s%s", message, " (further warnings are not shown)" if is_last else "")

    def snapshot(self, own: OwnModules, *, is_final: bool) -> tuple[object, ...]:
        """Return the message of `FrameKind.SETTINGS`. It omits the settings that are as before."""
        modules = imported_modules(own.names())
        for name in own.edited():  # A value that differs from the new file is no change.
            modules.pop(name, None)
        reached = reachable(modules, words_of_running_code, own.source_of)
        rules = self.environment.survey(map(own.source_of, reached))
        taken = VariableSnapshot(modules, own, self.environment, self._pickle, self._numbers)
        taken.take(reached)
        taken.take_patches()
        taken.freeze()
        self._snapshots.append(taken)
        outline = (list(modules), taken.libraries, own.names(), taken.folders, is_final)
        is_small = len(taken) <= ANNOUNCED_VARIABLES_MAX
        manifests = taken.manifests([*taken.libraries, *reached] if is_small else ())
        variables = Variables(len(self._snapshots) - 1, outline, machine(), manifests)
        return self._changed_settings(), rules, tuple(variables)

    def answer(self, own: OwnModules, number: int, method: str, keys: Sequence[Any]) -> object:
        """Answer a worker's question about a snapshot, which names a method of `Caller`."""
        snapshot = self._snapshots[number]
        with self._lock:
            if method == "manifests":
                snapshot.take(keys)
                snapshot.freeze()
                return snapshot.manifests(keys)
            if method == "values":
                return snapshot.values(keys)
            question = (number, own.sent(), len(snapshot.taken))
            if question not in self._changes:
                sources = {name: own.source(name) for name in own.sent()}
                fresh = compare_with_fresh_import(snapshot, sources, self.environment, self.files)
                self._changes[question] = fresh.changed
            return self._changes[question].intersection(keys)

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

    def _pickle(self, value: object, substitute: Substitute | None) -> bytes:
        data, needs = pickled(value, for_variables(CallPickler, substitute))
        if stored_values(needs):
            raise TypeError("a stored value travels only in a call")
        self._needs += needs
        return data

    def warn_of_what_stays(self) -> None:
        """Warn of the environment variables and of the random seed that the script has set."""
        if names := self.environment.left_behind() - _named_variables:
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
