"""Replaces functions of Python and its libraries for users' programs, and for nobody else."""

import inspect
import sys
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from functools import update_wrapper
from pkgutil import resolve_name
from types import MethodType, ModuleType
from typing import Any

_KEEP_THEIR_IMPORTS = {*sys.stdlib_module_names, "meshd", "sim", "trio", "_pytest", "time_machine"}
"""The packages in which a name such as that of `from time import sleep` stays the real function."""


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
        self._imported: dict[int, Replacement] = {}
        """The replacements of functions that modules may have imported, by the real one's id."""
        self._users = 0
        self._lock = threading.RLock()

    @contextmanager
    def in_use(self) -> Iterator[None]:
        """Make the changes for the first user, and take them back after the last."""
        try:
            with self._lock:
                self._users += 1
                if self._users == 1:
                    self.undo.callback(self._restore_imports)
                    self._install(self)
                    _swap(_module_variables(_KEEP_THEIR_IMPORTS), self._imported)
            yield
        finally:
            with self._lock:
                self._users -= 1
                if not self._users:
                    self.undo.close()

    def replace(
        self, owner: Any, name: str, simulated: Callable[..., Any], find: Callable[[Any], object]
    ) -> None:
        """Put a `Replacement` in the place of a function, also where modules have imported it."""
        replacement = Replacement(owner, name, simulated, find)
        if isinstance(owner, ModuleType):
            self._imported.setdefault(id(replacement.real), replacement)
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

    def _restore_imports(self) -> None:
        """Give all modules the real functions, including those that were imported meanwhile."""
        _swap(_module_variables(set()), {id(each): each.real for each in self._imported.values()})
        self._imported.clear()


class ReplacementsInUse(ExitStack):
    """The sets of changes that one simulation uses. Close it after its programs have ended."""

    def __init__(self) -> None:
        super().__init__()
        self._used: set[Replacements] = set()

    def use(self, *wanted: Replacements) -> None:
        for changes in wanted:
            if changes not in self._used:
                self.enter_context(changes.in_use())
                self._used.add(changes)


def _module_variables(skipped: set[str]) -> Iterator[dict[str, Any]]:
    for name, module in list(sys.modules.items()):
        if type(module) is ModuleType and name.partition(".")[0] not in skipped:
            yield vars(module)


def _swap(namespaces: Iterable[dict[str, Any]], new_by_id: dict[int, Any]) -> None:
    ids = set(new_by_id)
    for variables in namespaces if ids else ():
        if not ids.isdisjoint(map(id, variables.values())):
            for name, value in list(variables.items()):
                if id(value) in ids:
                    variables[name] = new_by_id[id(value)]
