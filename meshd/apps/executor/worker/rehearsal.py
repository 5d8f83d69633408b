"""Imports the caller's modules as a worker does, and reports what it finds equal to the caller's.

This runs on the caller's machine, and changes no variable.
"""

import os
import pickle
import sys
from contextlib import suppress
from importlib import import_module
from pathlib import Path

from .environment import GUARD, EnvironmentRules
from .importer import CopyImporter
from .manifests import Key, Manifest, SentValue, SnapshotOutline
from .variables import ChangedVariables


class _Recorder:
    """A `Caller` that sends no values, and notes which ones a worker would have asked for."""

    def __init__(self, manifests: dict[str, Manifest]) -> None:
        self._manifests = manifests
        self.differing: set[Key] = set()

    def manifests(self, modules: list[str]) -> dict[str, Manifest]:
        return {name: self._manifests[name] for name in modules}

    def changed(self, keys: list[Key]) -> list[Key]:
        self.differing.update(keys)
        return []

    def values(self, keys: list[Key]) -> dict[Key, SentValue]:
        self.differing.update(keys)
        return {}


def main() -> None:
    """Read a request, and report the equal keys, the deleted ones, and if secrets were read."""
    report = Path(".report").absolute()
    sources, fields, manifests, withheld = pickle.load(sys.stdin.buffer)
    GUARD.install(EnvironmentRules(given=withheld))
    outline = SnapshotOutline(*fields)
    importer = CopyImporter(sources.get, sources, folder=str(report.parent))
    sys.meta_path.insert(0, importer)
    variables = ChangedVariables(importer)
    recorder = _Recorder(manifests)
    variables.receive(outline, recorder)
    # Each module precedes those that import it, so it is compared before they register anything.
    for name in outline.imported:
        with suppress(BaseException):  # Its variables then count as changed.
            import_module(name)
    known = variables.known
    equal = {*known.places, *known.objects} - recorder.differing
    deleted = recorder.differing - known.entries.keys()
    report.write_bytes(pickle.dumps((equal, deleted, GUARD.given_reads > 0)))
    os._exit(0)  # A module may have started threads.
