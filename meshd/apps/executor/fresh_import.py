"""Finds the variables that differ from those of a fresh import on the caller's own machine.

A local process takes a worker's place. A job needs this for its keys before any shard runs. An
executor needs it only if a worker on another machine, or with another environment, finds a
difference.
"""

import os
import pickle
import subprocess
from collections.abc import Iterable, Mapping
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple

from meshd.apps.executor.environment import CallerEnvironment
from meshd.apps.executor.program import PROGRAM_FILE, worker_program
from meshd.apps.executor.snapshot import VariableSnapshot
from meshd.apps.executor.worker.frames import PACKAGE
from meshd.apps.executor.worker.importer import ModuleReply
from meshd.apps.executor.worker.manifests import Key
from meshd.base.child_python import python_command

IMPORT_TIMEOUT_S = 30
"""Time after which the fresh import is given up, and all variables count as changed."""

_MAIN = f"""import os, sys
sys.path.insert(0, os.path.abspath({PROGRAM_FILE!r}))
from {PACKAGE}.loading import compile_once
compile_once()
from {PACKAGE}.rehearsal import main
main()
"""
"""The source of the local process."""


class FreshImport(NamedTuple):
    """The outcome of a comparison with a fresh import."""

    changed: set[Key]
    """The keys that differ, including those of the variables that the caller has deleted."""
    has_read_secrets: bool
    """Whether it may have read an environment variable that is withheld from workers."""


def compare_with_fresh_import(
    snapshot: VariableSnapshot,
    sources: Mapping[str, ModuleReply],
    environment: CallerEnvironment,
    files: Iterable[str],
) -> FreshImport:
    """Compare a snapshot with what a local process gets by importing the same modules.

    Args:
        sources: The top-level modules to import, with all their submodules in the snapshot.
        files: The paths below the working directory that a worker has too.
    """
    imported = [name for name in snapshot.taken if name.partition(".")[0] in sources]
    outline = (imported, snapshot.libraries, sorted(sources), snapshot.folders)
    manifests = snapshot.manifests([*snapshot.libraries, *imported])
    if not manifests:
        return FreshImport(set(), False)
    withheld = [*environment.rules.assigned, *environment.rules.inherited]
    request = pickle.dumps((sources, outline, manifests, withheld))
    variables = tuple(environment.for_fresh_import().items())
    links = tuple((name, Path(name).absolute()) for name in files)
    equal, deleted, has_read_secrets = _rehearse(request, variables, links) or (set(), set(), True)
    keys = {key for manifest in manifests.values() for key in manifest}
    return FreshImport(keys - equal | deleted, has_read_secrets)


@lru_cache(1)
def _rehearse(
    request: bytes, environment: tuple[tuple[str, str], ...], files: tuple[tuple[str, Path], ...]
) -> Any:
    """Return what `rehearsal.main` reports, or None if it fails. A sweep's jobs share it."""
    with suppress(OSError, subprocess.SubprocessError), TemporaryDirectory() as folder:
        Path(folder, PROGRAM_FILE).write_bytes(worker_program())
        for name, path in files:
            if not os.path.lexists(link := Path(folder, name)):
                link.parent.mkdir(parents=True, exist_ok=True)
                link.symlink_to(path)
        subprocess.run(
            python_command("-c", _MAIN),
            input=request,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            cwd=folder,
            # A module that submits work when it is imported must not find the daemon again.
            env=dict(environment) | {"MESHD_HOME": folder},
            timeout=IMPORT_TIMEOUT_S,
            check=True,
        )
        return pickle.loads(Path(folder, ".report").read_bytes())
    return None
