"""Runs one shard of a `Job(function=..., items=...)`: applies the function to a batch of items."""

from __future__ import annotations

import io
import os
import pickle
import reprlib
import sys
import traceback
from functools import partial
from pathlib import Path
from typing import Any

from .frames import PLAIN_TYPES
from .importer import CopyImporter
from .pickler import CALLER_PACKAGE, ScriptPickler
from .settings import apply_settings
from .start_method import fork_if_sockets_are_denied
from .state import SCRIPT
from .variables import Change, ChangedVariables, SentValue, guard_environment

RESULTS_MAGIC = b"meshd values, Python "
"""The start of a shard's output. The version, a newline and the pickled list of results follow."""


def _inherit(
    importer: CopyImporter,
    settings: dict[str, bytes | str],
    environment: tuple[dict[str, str], list[str]],
    changes: dict[tuple[str, str], Change],
    imported: list[str],
    values: dict[str, SentValue],
) -> None:
    """Take over what the script has changed, or end the shard with the reason for failing to."""
    guard_environment(*environment)
    for failure in apply_settings(settings, unpickle).values():
        sys.exit(failure)
    variables = ChangedVariables(values.get, partial(SCRIPT.loads_value, unpickle=unpickle))
    importer.around_import = variables.importing
    variables.receive((changes, frozenset(imported)))


def main(function_pickle: bytes, settings_pickle: bytes, importer: CopyImporter) -> None:
    """Read the batch from the shard's input, and write its results to `out/result`."""
    result = Path("out", "result").absolute()
    os.dup2(2, 1)  # What the function prints belongs in the job's log.
    items = Path("in", "0").read_bytes()
    fork_if_sockets_are_denied()
    SCRIPT.install()
    _inherit(importer, *unpickle(settings_pickle))
    function = SCRIPT.loads(function_pickle, unpickle)
    values = []
    for index, item in enumerate(SCRIPT.loads(items, unpickle)):
        try:
            value = function(item)
            values.append(value if type(value) in PLAIN_TYPES else _Snapshot(value))
        except BaseException as error:  # noqa: BLE001 (even sys.exit(0) must fail the shard)
            sys.stdout.flush()
            traceback.print_exception(type(error), error, error.__traceback__)
            brief = reprlib.Repr()
            brief.maxstring = 200
            brief.maxother = 200
            sys.exit(f"the function failed on item {index} of its batch: {brief.repr(item)}")
    with result.open("wb") as file:
        file.write(RESULTS_MAGIC + b"%d.%d\n" % sys.version_info[:2])
        pickle.dump(values, file, pickle.HIGHEST_PROTOCOL)


def unpickle(data: bytes) -> Any:
    """Load a job's function or items, in whose pickle each persistent id is the value itself."""
    return _JobUnpickler(io.BytesIO(data)).load()


class _JobUnpickler(pickle.Unpickler):
    def persistent_load(self, pid: Any) -> Any:
        return pid


class _Snapshot:
    """A result that is pickled at once, because the next call may change the same object."""

    def __init__(self, value: object) -> None:
        file = io.BytesIO()
        pickler = ScriptPickler(file, CALLER_PACKAGE)
        pickler.refers_to_caller = False  # Any program may read the results of a job.
        pickler.dump(value)
        self._data = file.getvalue()

    def __reduce__(self) -> tuple[Any, ...]:
        return pickle.loads, (self._data,)
