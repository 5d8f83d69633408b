"""Collects the settings and variables that a script has changed, for a job with a function."""

import pickle
import sys
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from meshd.apps.executor.fresh_import import compare_with_fresh_import
from meshd.apps.executor.inheritance import Inheritance, imported_modules
from meshd.apps.executor.own_modules import OwnModules
from meshd.apps.executor.reachable_modules import reachable, words_in
from meshd.apps.executor.snapshot import Dump, VariableSnapshot
from meshd.apps.executor.worker.importer import ModuleReply
from meshd.apps.executor.worker.manifests import Key, Manifest, SentValue
from meshd.apps.executor.worker.settings import SETTINGS

SPARE_BYTES_MAX = 4_096
"""Size up to which an unchanged value travels with a job that has changes.

A shard may import a module after a change, and so compute a value that the script's import has not.
"""


class JobSettings(NamedTuple):
    """The changes that a shard takes over, in the order of the arguments of `batch._inherit`."""

    settings: dict[str, bytes | str]
    environment: tuple[object, ...]
    refused: list[str]
    """The script's modules whose variables were not compared, and which no shard may import."""
    outline: tuple[object, ...] = ()
    """The fields of a `SnapshotOutline`. This and the rest are empty if nothing has changed."""
    manifests: Mapping[str, Manifest] = {}
    changes: Sequence[Key] = ()
    values: Mapping[Key, SentValue] = {}

    def pickles(self) -> list[bytes]:
        """Return the pickles of the variables, which may refer to further modules."""
        parts = (part for key in self.changes for part in self.values[key])
        return [data for data in parts if isinstance(data, bytes)]


def collect_settings(
    inheritance: Inheritance,
    own: OwnModules,
    pickles: Sequence[bytes],
    modules: Mapping[str, ModuleReply],
    dump: Dump,
) -> JobSettings:
    """Return the changes that a job may depend on, which thus enter the keys of its shards.

    Args:
        pickles: The job's function and batches of items.
        modules: The caller's own modules that the job carries.
        dump: Pickles a value reproducibly.
    """
    imported = imported_modules(name for name in modules if isinstance(modules[name], dict))
    texts = [*pickles, pickle.dumps(modules)]
    environment = inheritance.environment
    reached = reachable(imported, lambda: words_in(pickles), own.source_of)
    refused = sorted(imported.keys() - reached)
    rules = environment.survey(_sources(modules))
    inheritance.warn_of_what_stays()
    settings = _changed_options(inheritance, texts, dump)
    snapshot = VariableSnapshot(imported, own, environment, dump, {})
    snapshot.take(reached)
    snapshot.take_patches(
        lambda name: name == "builtins" or _is_named(name.partition(".")[0], texts)
    )
    fresh = compare_with_fresh_import(snapshot, modules, environment, inheritance.files)
    if not fresh.changed:
        return JobSettings(settings, rules, refused)
    changes = sorted(fresh.changed, key=str)
    # Any value may have been computed from a secret that the import has read.
    spare = () if fresh.has_read_secrets else snapshot.data_keys(SPARE_BYTES_MAX)
    outline = (reached, snapshot.libraries, sorted(modules), snapshot.folders)
    manifests = snapshot.manifests([*snapshot.libraries, *reached])
    values = snapshot.values(dict.fromkeys([*changes, *spare]))
    return JobSettings(settings, rules, refused, outline, manifests, changes, values)


def _sources(modules: Mapping[str, ModuleReply]) -> list[bytes]:
    packages = (reply for reply in modules.values() if isinstance(reply, dict))
    return [text or b"" for x in packages for key, (_, text) in x.items() if key.endswith(".py")]


def _is_named(module: str, texts: Sequence[bytes]) -> bool:
    return any(module.encode() in text for text in texts)


def _changed_options(
    inheritance: Inheritance, texts: Sequence[bytes], dump: Dump
) -> dict[str, bytes | str]:
    """Return the pickles of the changed options of libraries, and of a time zone that was set."""
    options: dict[str, bytes | str] = {}
    for name, setting in SETTINGS.items():
        library = setting.module
        has_defaults = library == "decimal" or library not in sys.stdlib_module_names
        is_used = has_defaults and library in sys.modules and _is_named(library, texts)
        if is_used or (name == "time zone" and inheritance.environment.has_set_zone()):
            try:
                if value := setting.read(sys.modules[library]):
                    options[name] = dump(value, None)
            except Exception as error:  # noqa: BLE001 (reading and pickling run the library's code)
                options[name] = str(error)
    return options
