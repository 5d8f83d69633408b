"""Runs shards of a `Job(function=..., items=...)`: applies the function to batches of items."""

import io
import os
import pickle
import reprlib
import sys
import traceback
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any, NamedTuple, NoReturn

from .environment import GUARD, EnvironmentRules
from .frames import PLAIN_TYPES
from .importer import CopyImporter, ModuleReply
from .lookups import Lookups, is_read
from .manifests import Key, Manifest, SentValue, SnapshotOutline
from .pickler import CALLER_PACKAGE, ScriptPickler
from .settings import apply_settings
from .start_method import fork_by_default
from .state import SCRIPT
from .stray_files import NAMINGS, StrayFiles, move_private_folders, stray_message, written_path

RESULTS_MAGIC = b"meshd values, Python "
"""The start of a shard's output. The version, a newline and the pickled list of results follow."""

LOOKUPS_MAGIC = b"meshd lookups"
"""The end of an output that has a pickled list of `Lookup` fields, and its length in 8 bytes."""

_NOT_CARRIED = "its module was imported after another had changed, and the job does not carry it"
"""The reason why a shard lacks a value that was equal to a fresh import's."""


class _CarriedVariables(NamedTuple):
    """The `Caller` of a shard, which is what its job carries."""

    carried: dict[str, Manifest]
    changes: list[Key]
    sent: dict[Key, SentValue]

    def manifests(self, modules: list[str]) -> dict[str, Manifest]:
        return {name: self.carried[name] for name in modules}

    def changed(self, _keys: list[Key]) -> list[Key]:
        return self.changes

    def values(self, keys: list[Key]) -> dict[Key, SentValue]:
        return {key: self.sent.get(key, (_NOT_CARRIED, b"", False)) for key in keys}


def _inherit(
    importer: CopyImporter,
    settings: dict[str, bytes | str],
    environment: tuple[Any, ...],
    refused: list[str],
    outline: tuple[Any, ...],
    *variables: Any,
) -> None:
    """Take over what the script has changed, or end the shard with the reason for failing to."""
    GUARD.install(EnvironmentRules(*environment))
    importer.refused = frozenset(refused)
    for failure in apply_settings(settings, unpickle).values():
        sys.exit(failure)
    if outline:
        from .variables import ChangedVariables  # Most shards save the time of compiling it.

        caller = _CarriedVariables(*variables)
        ChangedVariables(importer).receive(SnapshotOutline(*outline), caller)


def _watch(lookups: Lookups, strays: StrayFiles) -> None:
    """Watch what the function looks for and saves."""

    def audit(event: str, arguments: tuple[Any, ...]) -> None:
        if event in NAMINGS:
            strays.on_naming(arguments[0])
        elif is_read(event, arguments):
            lookups.audit(event, arguments)
        elif event in ("open", "os.rename") and (path := written_path(event, arguments)):
            strays.on_write(path)

    lookups.install()
    sys.addaudithook(audit)


def main(function_pickle: bytes, settings_pickle: bytes, modules: dict[str, ModuleReply]) -> None:
    """Read the batch from the shard's input, and write its results to `out/result`.

    With an initializer, which an argument announces, go on with the batches that the node sends.
    """
    has_initializer = len(sys.argv) > 1
    del sys.argv[1:]  # The user's code may parse its arguments.
    result = Path("out", "result").absolute()
    os.dup2(2, 1)  # What the function prints belongs in the job's log.
    items = Path("in", "0").read_bytes()
    fork_by_default()
    strays = StrayFiles(move_private_folders(), str(Path.cwd()))
    importer = CopyImporter(modules.get, modules)
    sys.meta_path.insert(0, importer)
    lookups = Lookups(importer)
    _watch(lookups, strays)
    SCRIPT.install()
    _inherit(importer, *unpickle(settings_pickle))
    function = SCRIPT.loads(function_pickle, unpickle)
    batches: Iterable[bytes] = [items]
    common = lookups.take()  # Every result depends on these, and may be reused alone.
    if has_initializer:
        from .next_batch import read_batches, take_channel

        batches = read_batches(items, take_channel(), result.parent)
        function, initializer, arguments = function
        _initialize(initializer, arguments)
        common += lookups.take()
        strays.take()  # What the initializer saves is for the function, and is no result.
    for batch in batches:
        lookups.take()  # Between two batches, only this program has looked at files.
        values = _apply(function, SCRIPT.loads(batch, unpickle))
        found = sorted(map(tuple, {*common, *lookups.take()}))
        for name, inode in strays.take():
            if inode is None:
                sys.exit(stray_message(name, "save it below out/"))
        _write(result, values, found)


def _initialize(initializer: Callable[..., object], arguments: tuple[Any, ...]) -> None:
    """Run the initializer, whose variables no batch's items may reset, or end the shard."""
    try:
        initializer(*arguments)
    except BaseException as error:  # noqa: BLE001 (even sys.exit(0) must fail the shard)
        _fail(error, "the job's initializer failed, so the function was not called")
    SCRIPT.own_all()


def _fail(error: BaseException, message: str) -> NoReturn:
    sys.stdout.flush()
    traceback.print_exception(error)
    sys.exit(message)


def _apply(function: Callable[[Any], Any], items: list[Any]) -> list[Any]:
    """Return the function's results, or end the shard at its first exception."""
    values = []
    for index, item in enumerate(items):
        try:
            value = function(item)
            values.append(value if type(value) in PLAIN_TYPES else _Snapshot(value))
        except BaseException as error:  # noqa: BLE001 (even sys.exit(0) must fail the shard)
            brief = reprlib.Repr(maxstring=200, maxother=200)
            _fail(error, f"the function failed on item {index} of its batch: {brief.repr(item)}")
    return values


def _write(path: Path, values: list[Any], lookups: list[tuple[object, ...]]) -> None:
    with path.open("wb") as file:
        file.write(RESULTS_MAGIC + b"%d.%d\n" % sys.version_info[:2])
        pickle.dump(values, file, pickle.HIGHEST_PROTOCOL)
        if lookups:
            trailer = pickle.dumps(lookups, pickle.HIGHEST_PROTOCOL)
            file.write(trailer + len(trailer).to_bytes(8) + LOOKUPS_MAGIC)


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
