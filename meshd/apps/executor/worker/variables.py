"""Gives the variables of the caller's modules the values that they have in the caller.

When a worker has imported a module, it compares each variable with the caller's fingerprint, and
fetches only those that differ. A value may also differ because the worker's machine or environment
does, as in `DEVICE = best_device()`. The worker keeps such a value if a fresh import on the
caller's machine shows that the caller has not changed it.
"""

import sys
import threading
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from importlib import import_module
from typing import Any

from .comparison import Comparison, Counterparts
from .environment import GUARD
from .fingerprints import Fingerprint, Surroundings
from .importer import CopyImporter
from .lazy_imports import LAZY_IMPORT, resolved
from .manifests import Caller, Key, Manifest, ManifestEntry, SnapshotOutline
from .places import ModulePlaces, VariablePlace, library_place


class ChangedVariables:
    """Applies the caller's values to each module, once the import that has loaded it is over."""

    def __init__(self, importer: CopyImporter) -> None:
        self._importer = importer
        importer.around_import = self._importing
        self._caller: Caller
        self._outline = SnapshotOutline()
        self.known = Counterparts()
        self._compared: set[str] = set()
        """The modules that have been compared."""
        self._left: dict[Key, object] = {}
        """The value in which the import or the caller has left each variable."""
        self._unknown: dict[str, dict[str, bytes]] = {}
        """The first fingerprints of the modules that an initializer imports before the caller."""
        self._has_applied = False
        self._thread = threading.local()

    def receive(self, outline: SnapshotOutline, caller: Caller) -> None:
        """Take over the caller's present values, for the modules that are loaded now or later."""
        self._outline = outline._replace(imported=dict.fromkeys(outline.imported))
        self._caller = caller
        for library in outline.libraries:
            with suppress(ImportError):  # No call can depend on a library that the worker lacks.
                import_module(library)
        with self._collecting() as modules:
            modules += (*outline.libraries, *outline.imported)

    @contextmanager
    def _importing(self, module: str) -> Iterator[None]:
        """Enclose the execution of one of the caller's own modules."""
        if module not in self._outline.imported:  # After a fork, it would see the changes too.
            yield
            if not self._outline.is_final:
                self._unknown[module] = self._marks(ModulePlaces(module, self._outline.own))
        elif hasattr(self._thread, "modules"):
            yield
            self._thread.modules.append(module)
        else:
            with self._collecting() as modules:
                yield
                modules.append(module)

    @contextmanager
    def _collecting(self) -> Iterator[list[str]]:
        """Collect the modules that a block imports, and then bring them up to date.

        The caller's values already include what its own imports have registered in other modules,
        so the effects of the block on the modules that were compared before are undone.
        """
        self._thread.modules = modules = list[str]()
        before = [(place, place.read()) for place in list(self.known.places.values())]
        entries = list(self.known.entries.items())
        intact = self._equal(key for key, entry in entries if entry.is_rechecked)
        reads = GUARD.given_reads
        try:
            yield modules
        finally:
            try:
                while True:
                    manifests = self._manifests_with_imports(modules)
                    for place, value in before:
                        if place.read() is not value:
                            place.assign(value)
                    stale = sorted(intact - self._equal(intact), key=str)
                    self._update(manifests, stale, has_read_env=GUARD.given_reads > reads)
                    if not modules:  # Otherwise a value's pickle has imported further ones.
                        break
                    before.clear()
                    intact.clear()
            finally:
                del self._thread.modules

    def _equal(self, keys: Iterable[Key]) -> set[Key]:
        return set(filter(Comparison(self.known, self._surroundings).is_equal, keys))

    def _surroundings(self, root: str) -> Surroundings:
        return Surroundings(self._outline.own, self._importer.folders(root, self._outline.folders))

    def _marks(self, places: ModulePlaces) -> dict[str, bytes]:
        world = self._surroundings("")
        return {path: Fingerprint(world).of(value).mark for path, value in places.values.items()}

    def _manifests_with_imports(self, modules: list[str]) -> dict[str, Manifest]:
        """Empty a list of modules, and import the further ones to which their values refer."""
        manifests: dict[str, Manifest] = {}
        while loaded := [name for name in modules if name in sys.modules]:
            modules.clear()
            manifests |= self._caller.manifests(loaded)
            entries = (fields for name in loaded for fields in manifests[name].values())
            for name in sorted({name for x in entries for name in ManifestEntry(*x).modules}):
                if name not in sys.modules:
                    with suppress(Exception):  # The value that needs the module then fails.
                        import_module(name)
        modules.clear()
        return manifests

    def _update(
        self, manifests: dict[str, Manifest], stale: list[Key], *, has_read_env: bool
    ) -> None:
        """Compare new modules, changed entries and stale values, and apply the differences."""
        known = self.known
        comparison = Comparison(known, self._surroundings)
        news = {
            key: entry
            for manifest in manifests.values()
            for key, fields in manifest.items()
            if known.entries.get(key) != (entry := ManifestEntry(*fields))
        }
        known.entries |= news
        for key in (*stale, *(key for key in news if key in known.objects)):
            comparison.compare(key)
        is_first = self._compared.isdisjoint(manifests)
        due = set(comparison.differing)
        for module, manifest in manifests.items():
            self._compare_module(module, manifest, news, comparison)
        # An import after a change may have copied the changed value, unlike the caller's import.
        may_keep = has_read_env or not (self._has_applied or self._outline.is_same_machine)
        doubtful = [key for key in comparison.differing if key not in due]
        if doubtful and is_first and may_keep:
            changed = set(self._caller.changed(doubtful))
            comparison.keep(key for key in doubtful if key not in changed)
        self._has_applied |= comparison.apply(self._caller)
        for key in comparison.differing.keys() & known.places.keys():
            self._left[key] = known.places[key].read()

    def _compare_module(
        self,
        module: str,
        manifest: Manifest,
        news: dict[Key, ManifestEntry],
        comparison: Comparison,
    ) -> None:
        known = self.known
        replaced: tuple[str, ...] = ()
        for path, place in self._variables_to_compare(module, manifest, news):
            key = (module, path)
            value = place.read()
            # A definition travels whole. What the initializer has assigned stays, as after a fork.
            if path.startswith(replaced) or self._left.get(key, value) is not value:
                continue
            if key not in manifest:
                known.entries.pop(key, None)
            elif not known.entries[key].mark:
                continue
            elif type(value) is LAZY_IMPORT:
                place.assign(value := resolved(value))
            known.places[key] = place
            self._left[key] = value
            if not comparison.compare(key):
                replaced += (f"{path}.",)

    def _variables_to_compare(
        self, module: str, manifest: Manifest, news: dict[Key, ManifestEntry]
    ) -> Iterator[tuple[str, VariablePlace]]:
        """Yield the variables whose entries are new, and then those that the caller lacks."""
        paths = [key[1] for key in manifest if not isinstance(key, int) and key in news]
        places: Iterable[Any]
        if module in self._outline.libraries:
            places = (library_place(module, path) for path in paths)
        else:
            own = ModulePlaces(module, self._outline.own)
            for path in own.values:
                # The initializer may have added a variable since an earlier comparison.
                is_initial = module not in self._compared or (module, path) in self.known.entries
                if is_initial and (module, path) not in manifest:
                    paths.append(path)
            if (first := self._unknown.pop(module, None)) is not None:
                marks = self._marks(own)
                paths = [path for path in paths if first.get(path) == marks.get(path)]
            places = map(own.place, paths)
        self._compared.add(module)
        return ((path, place) for path, place in zip(paths, places, strict=True) if place)
