"""Records the variables of the caller's modules at one moment, for workers to compare and fetch.

Only a worker knows what its fresh import gives, so every variable gets a fingerprint, and every
mutable one is pickled at once, before the script can change it again.
"""

import pickle
import sys
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import cached_property, partial
from pathlib import Path
from types import FunctionType, ModuleType
from typing import Any, TypeAlias

from meshd.apps.executor.caches import is_cache
from meshd.apps.executor.environment import CallerEnvironment
from meshd.apps.executor.library_patches import assigned_by_script, patched_by_function
from meshd.apps.executor.own_modules import OwnModules
from meshd.apps.executor.pickling import Named, Reduced, Substitute
from meshd.apps.executor.worker.environment import withheld_message
from meshd.apps.executor.worker.fingerprints import (
    ROOT,
    Fingerprint,
    Local,
    Surroundings,
    quick_mark,
)
from meshd.apps.executor.worker.frames import PACKAGE
from meshd.apps.executor.worker.importer import working_folders
from meshd.apps.executor.worker.lazy_annotations import copy_of
from meshd.apps.executor.worker.lazy_imports import LAZY_IMPORT
from meshd.apps.executor.worker.manifests import (
    RECHECKED_BYTES_MAX,
    Key,
    Manifest,
    ManifestEntry,
    SentValue,
    unsent_message,
)
from meshd.apps.executor.worker.places import (
    ABSENT,
    ModulePlaces,
    is_own,
    library_globals,
    library_place,
    name_of,
)
from meshd.apps.executor.worker.shapes import (
    GENERATORS,
    LOCKS,
    class_names,
    contents_of,
    has_identity,
    shape_of,
)

VALUE_BYTES_MAX = 64 << 20
"""Maximum size of the pickle of a changed variable."""

SHARED_PARTS_MAX = 100
"""Maximum number of parts that a value may share with others. Beyond it, all travel as copies."""

Dump: TypeAlias = Callable[[object, Substitute | None], bytes]
"""Pickles a value, in which a function may replace parts."""

Numbers: TypeAlias = dict[int, tuple[int, object]]
"""The number of each shared object by its id, together with the object, which keeps that id."""


@dataclass(slots=True)
class _Item:
    """A variable, or an object that variables share."""

    key: Key
    variable: tuple[str, str]
    """The variable itself, or the first one in which the object was found."""
    value: Any
    found: Fingerprint | None = None
    """The fingerprint, unless the value has a quick mark or needs no mark."""
    home: tuple[str, ...] = ()
    is_assigned: bool = False
    """Whether the script assigns the variable by its name."""
    data: bytes | str | None = None
    """The pickle, or the reason why there is none."""
    contents: Any = None
    """A copy of the contents, which takes the place of the pickle if nothing in them can change."""

    @property
    def name(self) -> str:
        return ".".join(self.variable)


class VariableSnapshot:
    """The variables of some own modules, and the attributes of libraries that may be patched.

    Args:
        modules: The own modules that the caller has imported, in the order of `sys.modules`.
        numbers: The numbers that shared objects have had in an earlier snapshot.
    """

    def __init__(
        self,
        modules: Mapping[str, ModuleType],
        own: OwnModules,
        environment: CallerEnvironment,
        dump: Dump,
        numbers: Numbers,
    ) -> None:
        self.modules = modules
        self._own = own
        self._names = own.names()
        self._environment = environment
        self._dump = dump
        self._numbers = numbers
        self._assigned = set(assigned_by_script())
        self.folders = working_folders()
        self._roots: dict[str, Surroundings] = {}
        self._variables: dict[str, list[_Item]] = {}
        self._shared: dict[int, _Item] = {}
        """The shared objects, by their ids."""
        self._items: dict[Key, _Item] = {}
        self._entries: dict[Key, ManifestEntry] = {}

    @property
    def libraries(self) -> list[str]:
        """The modules of libraries in which the script may have replaced attributes."""
        return [name for name in self._variables if name not in self.modules]

    @property
    def taken(self) -> list[str]:
        """The own modules whose variables have been hashed."""
        return [name for name in self.modules if name in self._variables]

    # --- taking the snapshot --------------------------------------------------------------------

    def take(self, modules: Iterable[str]) -> None:
        """Hash the variables of some own modules, unless that has been done."""
        first = len(self._items)
        for module in modules:
            if module not in self._variables:
                self._variables[module] = []
                for path, value in ModulePlaces(module, self._names).values.items():
                    self._add_variable((module, path), value)
        self._complete(first)

    def take_patches(self, is_relevant: Callable[[str], bool] = bool) -> None:
        """Hash the attributes that may have been replaced in the libraries that are relevant."""
        first = len(self._items)
        namespaces = [vars(sys.modules[name]) for name in ("__main__", *self._variables)]
        patched = self._assigned.union(patched_by_function(namespaces, self._names))
        for module, path in sorted(patched):
            is_library = module.partition(".")[0] not in self._names and is_relevant(module)
            place = library_place(module, path) if is_library else None
            if place and (value := place.read()) is not ABSENT:
                self._add_variable((module, path), value)
        self._complete(first)

    def _complete(self, first: int) -> None:
        """Give the items from an index on their entries."""
        new = [item for item in list(self._items.values())[first:] if item.key not in self._entries]
        self._hash(new)
        self._hash(self._share_common_parts(new))
        for item in list(self._items.values())[first:]:
            if item.key not in self._entries:
                self._entries[item.key] = self._entry(item)

    def _add_variable(self, key: tuple[str, str], value: Any) -> None:
        item = self._items[key] = _Item(key, key, value, is_assigned=key in self._assigned)
        self._variables.setdefault(key[0], []).append(item)
        if type(value) is LAZY_IMPORT:
            self._entries[key] = ManifestEntry(item.name, b"")
        elif quick := quick_mark(value, self._names):
            mark, module = quick
            modules = (module,) if module != key[0] and module in self.modules else ()
            self._entries[key] = ManifestEntry(item.name, mark, modules=modules)
        elif key[0] in self.modules and has_identity(value, self._names):
            self._share(value, key).is_assigned |= item.is_assigned

    def _share(self, value: object, variable: tuple[str, str]) -> _Item:
        if id(value) not in self._shared:
            number, _ = self._numbers.setdefault(id(value), (len(self._numbers), value))
            item = _Item(number, variable, value, home=self._home_of(value))
            self._shared[id(value)] = self._items[number] = item
        return self._shared[id(value)]

    @cached_property
    def _held_by_libraries(self) -> dict[int, str]:
        return library_globals(self._names)

    def _home_of(self, value: object) -> tuple[str, ...]:
        """Return the public name of an object that is a library's own, such as `os.environ`.

        A dictionary or an own object that a library holds may be one that the user has given it.
        """
        name = value.get("__name__") if type(value) is dict else None
        if type(name) is str and getattr(sys.modules.get(name), "__dict__", None) is value:
            return name, "__dict__"
        module = self._held_by_libraries.get(id(value))
        if module is None or is_own(type(value), self._names):
            return ()
        if type(value) in (dict, list, set) and module not in sys.stdlib_module_names:
            return ()
        variables = list(vars(sys.modules[module]).items())
        names = (name for name, each in variables if each is value and not name.startswith("_"))
        return next(((module, name) for name in names), ())

    def _hash(self, items: Iterable[_Item]) -> None:
        for item in list(items):
            if not item.home:
                is_link = partial(self._is_link, item)
                found = Fingerprint(self._surroundings(item), is_link, self._shared.keys())
                item.found = found.of(item.value, is_shared=isinstance(item.key, int))

    def _is_link(self, item: _Item, part: object, position: int) -> bool:
        if id(part) in self._shared:
            return True
        # A patch is held by the library in which it stands.
        is_patch = position == ROOT and item.variable[0] not in self.modules
        if is_patch or not (has_identity(part, self._names) and self._home_of(part)):
            return False
        self._share(part, item.variable)
        return True

    def _share_common_parts(self, items: list[_Item]) -> list[_Item]:
        """Number the objects that occur inside several values, and return what to hash again."""
        parts = [(x, x.found.objects) for x in items if x.found and x.found.objects]
        counts = Counter[int]()
        for _, objects in parts:
            counts.update(objects.keys())
        common = {number for number, count in counts.items() if count > 1} - self._shared.keys()
        new = []
        for item, objects in parts if common else ():
            found = [each for number, each in objects.items() if number in common]
            found = [each for each in found if has_identity(each, self._names)]
            if len(found) <= SHARED_PARTS_MAX:
                new += [self._share(x, item.variable) for x in found if id(x) not in self._shared]
        ids = {id(item.value) for item in new}
        return new + [item for item, objects in parts if not ids.isdisjoint(objects)]

    def _surroundings(self, item: _Item) -> Surroundings:
        module = item.variable[0]
        if module not in self._roots:
            folders = (_import_root(module), *self.folders)
            self._roots[module] = Surroundings(self._names, tuple((x, x) for x in folders))
        return self._roots[module]

    def _entry(self, item: _Item) -> ManifestEntry:
        found = item.found
        if found is None:
            return ManifestEntry(item.name, b"", home=item.home)
        is_shared = isinstance(item.key, int)
        surroundings = self._surroundings(item)
        shape = shape_of(item.value) if is_shared else None
        modules = {*found.modules, item.variable[0]} if is_shared else found.modules
        return ManifestEntry(
            item.name,
            b"replaced" if _is_replaced(item) else found.mark,
            surroundings.folders[0][0],
            tuple((at, self._numbers[id(part)][0]) for at, part in found.links.items()),
            tuple(found.expanded),
            tuple(sorted(name for name in modules if name in self.modules)),
            is_rechecked=found.mutable_parts > 0 and found.size_bytes <= RECHECKED_BYTES_MAX,
            shape=b"" if shape is None else Fingerprint(surroundings).of(shape).mark,
            is_held=is_shared and id(item.value) in self._held_by_libraries,
        )

    def freeze(self) -> None:
        """Copy or pickle the values that the script can still change."""
        for item in self._items.values():
            if item.found is None or not (item.found.mutable_parts and item.found.objects):
                continue
            if item.found.mutable_parts == 1 and self._entries[item.key].shape:
                item.contents = contents_of(item.value).copy()
            else:
                item.data = self._pickle(item)
            item.found.objects.clear()

    # --- answering workers ----------------------------------------------------------------------

    def __len__(self) -> int:
        return len(self._items)

    def data_keys(self, bytes_max: int) -> Iterator[Key]:
        """Yield the small values that an import may have computed or copied, unlike definitions."""
        for key, item in self._items.items():
            if item.found is None:
                is_data = name_of(item.value, self._names) != item.variable
            else:
                has_code = FunctionType in map(type, item.found.objects.values())
                is_method = has_code and "." in item.variable[1]
                is_data = item.found.size_bytes <= bytes_max and not is_method
            if is_data:
                yield key

    def manifests(self, modules: Iterable[str]) -> dict[str, Manifest]:
        """Return the entries of the variables of some modules, and of the objects in them."""
        manifests: dict[str, Manifest] = {}
        for module in modules:
            manifest = manifests[module] = {}
            keys = [item.key for item in self._variables[module]]
            for key in keys:  # The list grows.
                if key not in manifest:
                    manifest[key] = tuple(self._entries[key])
                    keys += (number for _, number in self._entries[key].links)
        return manifests

    def values(self, keys: Iterable[Key]) -> dict[Key, SentValue]:
        """Return some values. A variable that the caller lacks has an empty one."""
        return {key: self._sent_value(self._items.get(key)) for key in keys}

    def _sent_value(self, item: _Item | None) -> SentValue:
        if item is None or not self._entries[item.key].mark:
            return "", b"", False
        if item.found is None:
            self._hash([item])
        assert item.found is not None
        data = self._pickle(item) if item.data is None else item.data
        if isinstance(data, bytes) and (secret := self._environment.secret_in(data)):
            return withheld_message(secret), b"", False
        shape = b""
        if self._entries[item.key].shape and isinstance(data, bytes):
            build, *arguments = shape_of(item.value) or ()
            try:
                shape = self._dump(Reduced((build, tuple(arguments))), None)
            except Exception as error:  # noqa: BLE001 (pickling runs the user's code)
                data = str(error)
        module, path = item.variable
        may_fail = not item.is_assigned and (isinstance(data, str) or bool(item.found.locals))
        return data, shape, may_fail and is_cache(self._own.source_of(module), path)

    def _pickle(self, item: _Item) -> bytes | str:
        assert item.found is not None
        too_large = f"it exceeds {VALUE_BYTES_MAX >> 20} MiB"
        if item.found.size_bytes > 2 * VALUE_BYTES_MAX:  # A pickle is somewhat more compact.
            return too_large
        value = item.value
        if self._entries[item.key].shape:
            value = contents_of(value).copy() if item.contents is None else item.contents
        elif type(value) is FunctionType and name_of(value, self._names) == item.variable:
            # A patch has taken the name of the original, for which `pickle` would mistake it.
            value = copy_of(value)
        try:
            data = self._dump(value, self._substitute(item, value))
        except Exception as error:  # noqa: BLE001 (pickling runs the user's code)
            return str(error)
        return data if len(data) <= VALUE_BYTES_MAX else too_large

    def _substitute(self, item: _Item, root: object) -> Substitute | None:
        """Return the function that replaces shared, local and named parts in a value's pickle."""
        assert item.found is not None
        fields: dict[int, tuple[Any, ...]] = {
            id(local.value): (None, at, *self._stand_in(item, local))
            for at, local in reversed(item.found.locals.items())
        }
        for part in item.found.links.values():
            if part is not root or not isinstance(item.key, int):
                fields[id(part)] = (self._numbers[id(part)][0],)
        reference = Named(f"{PACKAGE}.manifests:Reference")
        parts: dict[int, object] = {k: Reduced((reference, each)) for k, each in fields.items()}
        for part, name in item.found.wrappers:
            if name != item.variable:
                parts[id(part)] = Named(":".join(name))
        return (lambda part: parts.get(id(part))) if parts else None

    def _stand_in(self, item: _Item, local: Local) -> tuple[str, int, bytes | str]:
        """Return the last three fields of the `Reference` to a local part."""
        description = "" if _is_replaced(item) else local.description
        kind = type(local.value)
        if issubclass(kind, str | Path) or not class_names(local.value).isdisjoint(GENERATORS):
            return description, local.entry, pickle.dumps(local.value)
        name = item.name
        if type(item.value) is dict and local.entry < len(item.value):
            key = list(item.value)[local.entry]
            name += f"[{key!r}]" if type(key) is str else ""
        return description, local.entry, unsent_message(name, f"it has a {kind.__name__}")


def _is_replaced(item: _Item) -> bool:
    """Return whether the script has assigned a variable an object that nothing else tells apart."""
    local = item.found and item.is_assigned and item.found.locals.get(ROOT)
    if not local or issubclass(type(local.value), str | Path):
        return False
    return class_names(local.value).isdisjoint(LOCKS)


def _import_root(module: str) -> str:
    """Return the folder from which a module's top-level package was imported."""
    file = Path(vars(sys.modules[module]).get("__file__") or "/")
    depth = module.count(".") + (file.stem == "__init__")
    return str(file.parents[depth]) if depth < len(file.parents) else "/"
