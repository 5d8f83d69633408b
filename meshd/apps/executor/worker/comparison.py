"""Compares a worker's values with the caller's fingerprints, and loads those that differ.

A mutable object that variables hold is compared once, under a number. The worker pairs it with its
own object in the same place, and refills that one if it can, so that everything which refers to it
sees the change. Otherwise it loads a copy, and then whatever refers to the object differs too.
"""

import io
import pickle
import sys
from collections.abc import Callable, Iterable
from functools import cache, cached_property, partial
from importlib import import_module
from typing import Any

from .fingerprints import QUICK_MARK_BYTES, ROOT, Fingerprint, Local, Surroundings, quick_mark
from .manifests import Caller, Key, ManifestEntry, Reference, SentValue, UnsentValue, unsent_message
from .places import ABSENT, VariablePlace, library_globals
from .shapes import refill, shape_of
from .state import SCRIPT


class Counterparts:
    """The caller's entries, and this worker's variable or object for each that has one."""

    def __init__(self) -> None:
        self.entries: dict[Key, ManifestEntry] = {}
        self.places: dict[Key, VariablePlace] = {}
        self.objects: dict[int, Any] = {}
        self.numbers: dict[int, int] = {}
        """The number of each of those objects, by its id."""
        self.nested: dict[int, Any] = {}
        """The objects that are part of some value without a number, and must not be refilled."""

    def value_of(self, key: Key) -> Any:
        """Return this worker's value for an entry, or `ABSENT`."""
        if isinstance(key, int):
            return self.objects.get(key, ABSENT)
        return self.places[key].read() if key in self.places else ABSENT

    def pair(self, number: int, value: object) -> None:
        """Make an object stand for one of the caller's."""
        self.unpair(number)
        self.objects[number] = value
        self.numbers[id(value)] = number

    def unpair(self, number: int) -> None:
        if number in self.objects:
            self.numbers.pop(id(self.objects.pop(number)), None)


class Comparison:
    """One round of comparing, after an import or after news from the caller.

    Args:
        surroundings: Takes the root of an entry.
    """

    def __init__(self, known: Counterparts, surroundings: Callable[[str], Surroundings]) -> None:
        self._known = known
        self._surroundings = cache(surroundings)
        self._own = surroundings("").own
        self.differing: dict[Key, None] = {}
        self._candidates: dict[int, Any] = {}
        """The worker's first object that was found in the place of each of the caller's."""
        self._locals: dict[Key, dict[int, Local]] = {}
        self._sent: dict[Key, SentValue] = {}
        self._caches: set[int] = set()
        """The objects that cannot be sent, and which their module makes again when it needs to."""

    # --- comparing ------------------------------------------------------------------------------

    def is_equal(self, key: Key) -> bool:
        """Return whether a value is equal to the caller's, without pairing any further object."""
        known = self._known
        value = known.value_of(key)
        return self._matches(key, value, lambda n, part: known.objects.get(n, ABSENT) is part)

    def compare(self, key: Key) -> bool:
        """Compare a variable or a paired object, and return whether it is equal."""
        value = self._known.value_of(key)
        if self._matches(key, value, self._pair):
            return True
        self.differing[key] = None
        if isinstance(key, int) and not self._can_refill(key, value):
            self._known.unpair(key)
        return False

    def _matches(self, key: Key, value: object, pair: Callable[[int, Any], bool]) -> bool:
        known = self._known
        entry = known.entries.get(key)
        if entry is None or value is ABSENT:
            return entry is None and value is ABSENT
        if entry.home:
            return value is getattr(sys.modules.get(entry.home[0]), entry.home[1], ABSENT)
        if len(entry.mark) == QUICK_MARK_BYTES:
            quick = quick_mark(value, self._own)
            return quick is not None and quick[0] == entry.mark
        links = dict(entry.links)
        found = Fingerprint(
            self._surroundings(entry.root),
            lambda part, position: position in links or id(part) in known.numbers,
            known.numbers.keys(),
            entry.expanded,
        ).of(value, is_shared=isinstance(key, int))
        self._locals[key] = found.locals
        known.nested |= {
            number: part
            for number, part in found.objects.items()
            if part is not value and (type(part) in (list, dict) or shape_of(part))
        }
        paired = [pair(links[at], part) for at, part in found.links.items() if at in links]
        return found.mark == entry.mark and len(paired) == len(links) and all(paired)

    def _pair(self, number: int, value: object) -> bool:
        """Return whether an object stands for one of the caller's, and make it do so if it can."""
        known = self._known
        if number in known.objects or id(value) in known.numbers:
            return known.objects.get(number, ABSENT) is value
        if self._candidates.get(number, ABSENT) is value:
            return False
        self._candidates.setdefault(number, value)
        self.differing.pop(number, None)
        known.pair(number, value)  # Its parts may refer back to it.
        self.compare(number)
        return number in known.objects

    def _can_refill(self, number: int, value: object) -> bool:
        entry = self._known.entries[number]
        shape = shape_of(value)
        return (
            shape is not None
            and id(value) not in self._known.nested
            and Fingerprint(self._surroundings(entry.root)).of(shape).mark == entry.shape
            and (entry.is_held or id(value) not in self._held_by_libraries)
        )

    @cached_property
    def _held_by_libraries(self) -> dict[int, str]:
        return library_globals(self._own)

    def keep(self, keys: Iterable[Key]) -> None:
        """Keep this worker's own values for some of the keys that differ."""
        for key in keys:
            del self.differing[key]
            if isinstance(key, int) and key not in self._known.objects:
                value = self._candidates.get(key, ABSENT)
                if value is not ABSENT and id(value) not in self._known.numbers:
                    self._known.pair(key, value)

    # --- loading --------------------------------------------------------------------------------

    def apply(self, caller: Caller) -> bool:
        """Give all that differs the caller's value, and return whether the caller has sent any."""
        known = self._known
        has_values = False
        keys = list(self.differing)
        replaced = {key for key in keys if isinstance(key, int) and key not in known.objects}
        while keys:
            keys = list(dict.fromkeys([*keys, *self._referrers(replaced)]))
            self._sent = caller.values(self._with_unpaired_parts(keys))
            has_values |= bool(self._sent)
            self.differing |= dict.fromkeys(keys)
            refilled = [key for key in keys if isinstance(key, int) and key in known.objects]
            before = dict(known.objects)
            for key in keys:
                if isinstance(key, int):
                    self._object(key)
                elif key in self._sent:
                    self._assign(key)
            replaced = {key for key in refilled if known.objects[key] is not before[key]}
            keys = self._referrers(replaced)
        return has_values

    def _referrers(self, replaced: set[int]) -> list[Key]:
        """Return the values that hold replaced objects, and unpair those that need a copy too."""
        known = self._known
        found: list[Key] = []
        while replaced:
            holders = [
                key
                for key in (*known.objects, *known.places)
                if key in known.entries
                and any(number in replaced for _, number in known.entries[key].links)
            ]
            found += holders
            replaced = {k for k in holders if isinstance(k, int) and not known.entries[k].shape}
            for number in replaced:
                known.unpair(number)
        return found

    def _with_unpaired_parts(self, keys: list[Key]) -> list[Key]:
        known = self._known
        needed = dict.fromkeys(keys)
        waiting = list(keys)
        while waiting:
            entry = known.entries.get(waiting.pop())
            for _, number in () if entry is None else entry.links:
                if number not in known.objects and number not in needed:
                    needed[number] = None
                    waiting.append(number)
        return list(needed)

    def _assign(self, key: Key) -> None:
        data, _, is_cache = self._sent.pop(key)
        place = self._known.places[key]
        if (entry := self._known.entries.get(key)) is None:
            place.assign(ABSENT)
            return
        value, lacking = self._load(key, data)
        if not (is_cache and lacking) and dict(entry.links).get(ROOT) not in self._caches:
            place.assign(value)

    def _object(self, number: int) -> Any:
        """Return the object with a number, after loading it if it has been sent."""
        known = self._known
        entry = known.entries[number]
        if number in self._sent:
            data, shape, is_cache = self._sent.pop(number)
            is_paired = number in known.objects
            if shape and not is_paired:  # Its contents may refer back to it.
                known.pair(number, self._load(number, shape)[0])
            value, lacking = self._load(number, data)
            is_mapping = isinstance(known.objects.get(number), dict) and type(value) is dict
            if is_cache and lacking and is_mapping:
                value = {k: v for at, (k, v) in enumerate(value.items()) if at not in lacking}
            elif is_cache and lacking:
                self._caches.add(number)
                if is_paired:
                    return known.objects[number]
            if not entry.shape or type(value) is UnsentValue:
                known.pair(number, value)
            elif type(known.objects[number]) is not UnsentValue:
                refill(known.objects[number], value)
        if number not in known.objects:
            return UnsentValue(unsent_message(entry.name, "it refers to itself"))
        return known.objects[number]

    def _load(self, key: Key, data: bytes | str) -> tuple[Any, set[int]]:
        """Return a value, and the indexes of its entries in which a part has stayed behind."""
        entry = self._known.entries[key]
        lacking: set[int] = set()
        try:
            if entry.home:
                return getattr(import_module(entry.home[0]), entry.home[1]), lacking
            if isinstance(data, bytes):
                return _loads(data, partial(self._resolve, key, lacking)), lacking
        except Exception as error:  # noqa: BLE001 (unpickling runs the user's code)
            data = f"{type(error).__name__}: {error}"
        return UnsentValue(unsent_message(entry.name, data)), {ROOT}

    def _resolve(self, key: Key, lacking: set[int], reference: Reference) -> Any:
        if reference.number is not None:
            return self._object(reference.number)
        own = self._locals.get(key, {}).get(reference.position)
        if own is not None and own.description and own.description == reference.description:
            return own.value
        lacking.add(reference.entry)
        if isinstance(reference.fallback, str):
            return UnsentValue(reference.fallback)
        return _loads(reference.fallback, partial(self._resolve, key, lacking))


def _loads(data: bytes, resolve: Callable[[Reference], Any]) -> Any:
    class Unpickler(pickle.Unpickler):
        def persistent_load(self, pid: Any) -> Any:
            return resolve(pid) if type(pid) is Reference else pid

    return SCRIPT.loads_value(data, lambda data: Unpickler(io.BytesIO(data)).load())
