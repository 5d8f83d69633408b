"""Replaces functions of Python and its libraries for users' programs, and for nobody else."""

import inspect
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import update_wrapper
from itertools import product
from pkgutil import resolve_name
from types import MethodType, ModuleType
from typing import Any

_KEEP_THEIR_IMPORTS = {*sys.stdlib_module_names, "meshd", "sim", "trio", "_pytest", "time_machine"}
"""The packages in which a name such as that of `from time import sleep` stays the real function."""

_LOCK = threading.RLock()
"""Simulations in several threads share the changes."""


class Replacement:
    """A function that calls `simulated(run, real, ...)` in a program, and the real one elsewhere.

    Args:
        find: Returns the run of the calling program, or None. It gets the caller's frame.
    """

    def __init__(
        self, owner: Any, name: str, simulated: Callable[..., Any], find: Callable[[Any], object]
    ) -> None:
        self.real = getattr(owner, name)
        self._owner = owner
        self._name = name
        self._simulated = simulated
        self._find = find
        self._is_method = inspect.isclass(owner) and not inspect.ismethod(self.real)
        update_wrapper(self, self.real, updated=())
        if inspect.iscoroutinefunction(self.real):  # `inspect` and `mock` must still see one.
            for part in ("__code__", "__defaults__", "__kwdefaults__"):
                setattr(self, part, getattr(self.real, part))

    def __call__(self, /, *arguments: Any, **keys: Any) -> Any:
        __tracebackhide__ = True
        if (run := self._find(sys._getframe(1))) is None:
            return self.real(*arguments, **keys)
        return self._simulated(run, self.real, *arguments, **keys)

    def __get__(self, instance: object, owner: object = None) -> Callable[..., Any]:
        return MethodType(self, instance) if self._is_method and instance is not None else self

    def __reduce__(self) -> tuple[Any, ...]:
        """Travel by name in a job's function, so that its worker gets the real one."""
        return resolve_name, (f"{self._owner.__name__}:{self._name}",)


class Replacements:
    """A set of changes to the process that lasts for as long as any simulation uses it."""

    def __init__(self, install: Callable[[Replacements], None]) -> None:
        self.undo = ExitStack()
        """The callbacks that take the changes back."""
        self._install = install
        self._importable: list[Replacement] = []
        """The replacements of the functions of modules, which other modules may have imported."""
        self._users = 0

    def begin(self) -> list[Replacement]:
        """Make the changes for the first user, and return the importable ones that were made."""
        self._users += 1
        if self._users > 1:
            return []
        self._install(self)
        return self._importable

    def end(self) -> list[Replacement]:
        """Take the changes back after the last user, and return the importable ones among them."""
        self._users -= 1
        if self._users:
            return []
        self.undo.close()
        undone = self._importable
        self._importable = []
        return undone

    def replace(
        self, owner: Any, name: str, simulated: Callable[..., Any], find: Callable[[Any], object]
    ) -> None:
        """Put a `Replacement` in the place of a function, also where modules have imported it."""
        replacement = Replacement(owner, name, simulated, find)
        if isinstance(owner, ModuleType):
            self._importable.append(replacement)
        self.assign(owner, name, replacement)

    def assign(self, owner: Any, name: str, value: object) -> None:
        """Set an attribute until the end, unless somebody else has changed it by then."""
        before = vars(owner).get(name)

        def restore() -> None:
            if vars(owner).get(name) is value:
                setattr(owner, name, before)
                if before is None:  # It was inherited.
                    delattr(owner, name)

        self.undo.callback(restore)
        setattr(owner, name, value)


class ReplacementsInUse:
    """The sets of changes that one simulation uses. Close it after its programs have ended.

    A search of all modules for imported functions takes long, so the sets share it.
    """

    def __init__(self) -> None:
        self._used: list[Replacements] = []

    def use(self, *wanted: Replacements) -> None:
        with _LOCK:
            made = []
            for changes in wanted:
                if changes not in self._used:
                    self._used.append(changes)  # Even a part of them must be taken back.
                    made += changes.begin()
            _swap([(each.real, each) for each in made], _KEEP_THEIR_IMPORTS)

    def close(self) -> None:
        """Give all modules the real functions, including those that were imported meanwhile."""
        with _LOCK:
            undone: list[Replacement] = []
            while self._used:
                undone += reversed(self._used.pop().end())
            _swap([(each, each.real) for each in undone], set())


def _swap(pairs: list[tuple[object, object]], skipped: set[str]) -> None:
    """Put the second object of each pair in the place of the first, except in some packages."""
    address = object.__hash__  # Unlike `id`, this calls no audit hook for each variable.
    addresses = {address(old) for old, _ in pairs}
    for variables in _module_variables(skipped) if pairs else ():
        if not addresses.isdisjoint(map(address, variables.values())):
            found = [name for name, value in list(variables.items()) if address(value) in addresses]
            for name, (old, new) in product(found, pairs):
                if variables.get(name) is old:
                    variables[name] = new


def _module_variables(skipped: set[str]) -> Iterator[dict[str, Any]]:
    for name, module in list(sys.modules.items()):
        if type(module) is ModuleType and name.partition(".")[0] not in skipped:
            yield vars(module)
