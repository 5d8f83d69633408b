"""Collects the settings and variables that a script has changed, for a job with a function.

An executor's workers find out what a fresh import gives. A job needs its keys before any shard
runs, so a local process takes the worker's place, and only if a variable may have changed.
"""

from __future__ import annotations

import os
import pickle
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from tempfile import TemporaryDirectory
from types import ModuleType
from typing import NamedTuple

from meshd.apps.executor.changed_variables import sent_value, suspect_variables
from meshd.apps.executor.inheritance import Inheritance, imported_modules
from meshd.apps.executor.program import PROGRAM_FILE, worker_program
from meshd.apps.executor.worker.frames import PACKAGE
from meshd.apps.executor.worker.importer import ModuleReply
from meshd.apps.executor.worker.settings import SETTINGS
from meshd.apps.executor.worker.variables import UNKNOWN, Change, SentValue, value_name
from meshd.base.child_python import python_command

IMPORT_TIMEOUT_S = 30
"""Time after which the fresh import is given up, and all suspect variables count as changed."""

_PROBE = f"""import os, pickle, sys, tempfile
tempfile.tempdir = os.getcwd()
sys.path.insert(0, os.path.abspath({PROGRAM_FILE!r}))
from {PACKAGE}.importer import CopyImporter
from {PACKAGE}.variables import fingerprint, variable_at
modules, imports, variables = pickle.load(sys.stdin.buffer)
sys.meta_path.insert(0, CopyImporter(modules.get, modules))
with open("fingerprints", "w") as report:
    for name in imports:
        __import__(name)
    report.write(" ".join(str(fingerprint(variable_at(m, path), m)) for m, path in variables))
os._exit(0)
"""
"""The source of the process that imports modules as a worker does, and reports their variables."""


class JobSettings(NamedTuple):
    """The changes that a shard takes over, in the order of the arguments of `batch._inherit`."""

    settings: dict[str, bytes | str]
    environment: tuple[dict[str, str], list[str]]
    changes: dict[tuple[str, str], Change]
    imported: list[str]
    """The own modules that the script has imported, if any variable has changed."""
    values: dict[str, SentValue]

    def pickles(self) -> list[bytes]:
        """Return the pickles of the variables, which may refer to further modules."""
        parts = (v.values() if isinstance(v, dict) else [(0, v)] for v in self.values.values())
        return [data for entries in parts for _, data in entries if isinstance(data, bytes)]


def collect_settings(
    inheritance: Inheritance,
    pickles: Sequence[bytes],
    modules: Mapping[str, ModuleReply],
    dump: Callable[[object], bytes],
) -> JobSettings:
    """Return the changes that a job may depend on, which thus enter the keys of its shards.

    Args:
        pickles: The job's function and batches of items.
        modules: The caller's own modules that the job carries.
        dump: Pickles a value reproducibly.
    """
    own = imported_modules(modules)
    texts = [*pickles, pickle.dumps(modules)]
    environment = inheritance.environment(own)
    inheritance.warn_of_what_stays()
    changes = {}
    values = {}
    for key, change in _changed_variables(own, pickles, modules).items():
        if (value := sent_value(*key, dump)) is not None:
            changes[key] = change
            values[value_name(*key, change[0])] = value
    settings = _changed_options(inheritance, texts, dump)
    return JobSettings(settings, environment, changes, sorted(own) if changes else [], values)


def _changed_variables(
    own: dict[str, ModuleType], pickles: Sequence[bytes], modules: Mapping[str, ModuleReply]
) -> dict[tuple[str, str], Change]:
    texts = [*pickles, pickle.dumps(modules)]
    suspects = {
        key: change
        for key, change in suspect_variables(own).items()
        if key[0] == "builtins" or _is_named(key[0].partition(".")[0], texts)
    }
    if not suspects:
        return {}
    imports = [name for name in sorted(own) if _is_named(name, pickles)] + [m for m, _ in suspects]
    fresh = _fresh_fingerprints(pickle.dumps((modules, imports, list(suspects))))
    marks = dict(zip(suspects, fresh, strict=False))
    changed = {k for k, (mark, *_) in suspects.items() if mark == UNKNOWN or mark != marks.get(k)}
    # A module that a shard imports after a change may copy a value that the script's has not.
    return {k: v for k, v in suspects.items() if k in changed or (changed and not v[1])}


def _is_named(module: str, texts: Sequence[bytes]) -> bool:
    return any(module.encode() in text for text in texts)


def _changed_options(
    inheritance: Inheritance, texts: Sequence[bytes], dump: Callable[[object], bytes]
) -> dict[str, bytes | str]:
    """Return the pickles of the changed options of libraries, and of a time zone that was set."""
    options: dict[str, bytes | str] = {}
    for name, setting in SETTINGS.items():
        library = setting.module
        has_defaults = library == "decimal" or library not in sys.stdlib_module_names
        is_used = has_defaults and library in sys.modules and _is_named(library, texts)
        if is_used or (name == "time zone" and inheritance.has_set_zone()):
            try:
                if value := setting.read(sys.modules[library]):
                    options[name] = dump(value)
            except Exception as error:  # noqa: BLE001 (reading and pickling run the library's code)
                options[name] = str(error)
    return options


@lru_cache(1)
def _fresh_fingerprints(request: bytes) -> tuple[int, ...]:
    """Return what `_PROBE` reports, or nothing if it fails. A sweep's jobs share one answer."""
    # A module that submits work when it is imported must not find the daemon a second time.
    environment = {key: text for key, text in os.environ.items() if not key.startswith("MESHD_")}
    with suppress(OSError, subprocess.SubprocessError), TemporaryDirectory() as folder:
        Path(folder, PROGRAM_FILE).write_bytes(worker_program())
        subprocess.run(
            python_command("-c", _PROBE),
            input=request,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            cwd=folder,
            env=environment | {"MESHD_HOME": folder},
            timeout=IMPORT_TIMEOUT_S,
            check=True,
        )
        return tuple(map(int, Path(folder, "fingerprints").read_bytes().split()))
    return ()
