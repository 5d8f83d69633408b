"""Finds the settings that a script has changed, which do not reach a job with a function.

An executor learns from its workers what a fresh import gives. A job needs its keys before any shard
runs, so a local process takes the worker's place, and only if a variable may have changed.
"""

from __future__ import annotations

import os
import pickle
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from contextvars import ContextVar
from functools import lru_cache
from operator import attrgetter
from pathlib import Path
from tempfile import TemporaryDirectory

from meshd.apps.executor.inheritance import Inheritance
from meshd.apps.executor.job_pickles import content_hash
from meshd.apps.executor.program import PROGRAM_FILE, worker_program
from meshd.apps.executor.worker.frames import PACKAGE
from meshd.apps.executor.worker.importer import ModuleReply
from meshd.apps.executor.worker.settings import SETTINGS
from meshd.apps.executor.worker.variables import fingerprint
from meshd.base.child_python import python_command

IMPORT_TIMEOUT_S = 30
"""Time after which the fresh import is given up, and all suspect variables count as changed."""

_PLACE = "the job's function"
"""The place in which the warnings advise a user to repeat a change."""

_PROBE = f"""import os, pickle, sys, tempfile
tempfile.tempdir = os.getcwd()
sys.path.insert(0, os.path.abspath({PROGRAM_FILE!r}))
from {PACKAGE}.importer import CopyImporter
from {PACKAGE}.variables import fingerprint
modules, imports, variables = pickle.load(sys.stdin.buffer)
sys.meta_path.insert(0, CopyImporter(modules.get, modules))
with open("fingerprints", "w") as report:
    for name in imports:
        __import__(name)
    report.write(" ".join(str(fingerprint(*each)) for each in variables))
os._exit(0)
"""
"""The source of the process that imports modules as a worker does, and reports their variables."""


def check_settings(
    inheritance: Inheritance, pickles: Sequence[bytes], modules: Mapping[str, ModuleReply]
) -> dict[str, str]:
    """Warn of the changed settings that a job may use, and return a hash of each by its name.

    Args:
        pickles: The job's function and batches of items.
        modules: The caller's own modules that the job carries.
    """
    inheritance.warn_of_what_stays()
    texts = [*pickles, pickle.dumps(modules)]
    hashes = _check_libraries(inheritance, texts)
    suspects = [
        (module, path)
        for module, paths in inheritance.suspect_variables(frozenset(modules)).items()
        if _is_named(module.partition(".")[0], texts)
        for path in paths
    ]
    if not suspects:
        return hashes
    own = (name for name in sorted(sys.modules) if name.partition(".")[0] in modules)
    imports = [name for name in own if _is_named(name, pickles)] + [name for name, _ in suspects]
    fresh = _fresh_fingerprints(pickle.dumps((modules, imports, suspects)))
    reported = dict(zip(suspects, fresh, strict=True)) if fresh else dict.fromkeys(suspects)
    for module, path in inheritance.on_fingerprints(reported, _PLACE):
        hashes[f"{module}.{path}"] = _variable_hash(module, path)
    return hashes


def _is_named(module: str, texts: Sequence[bytes]) -> bool:
    return any(module.encode() in text for text in texts)


def _check_libraries(inheritance: Inheritance, texts: Sequence[bytes]) -> dict[str, str]:
    """Warn of the changed options of libraries, which only an executor sends, and hash them."""
    hashes = {}
    for name, setting in SETTINGS.items():
        library = setting.module
        has_defaults = library == "decimal" or library not in sys.stdlib_module_names
        if has_defaults and library in sys.modules and _is_named(library, texts):
            with suppress(Exception):  # Reading and pickling run the library's code.
                if value := setting.read(sys.modules[library]):
                    message = f"a job does not take over the script's {name}"
                    inheritance.warn(f"{message}; make the change in {_PLACE} too")
                    hashes[name] = content_hash(value)
    return hashes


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


def _variable_hash(module: str, path: str) -> str:
    """Return a hash of a variable's whole value, or its fingerprint if it cannot be pickled."""
    with suppress(Exception):  # Pickling runs the user's code.
        value = attrgetter(path)(sys.modules[module])
        return content_hash(value.get(None) if isinstance(value, ContextVar) else value)
    return str(fingerprint(module, path))
