"""Link policies, routing rules and placement rules that a Python caller gives as objects.

A scenario is plain data, so it refers to each object as to a function in a file. That file is a
placeholder, which tells whoever repeats a saved run to put the function there.
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any

from meshd.base.intake.functions import CODE, CallableKind, UserFunction, kind_of
from meshd.routing.rule_instance import HOOKS
from protocols.errors import InputError
from sim.scenario.errors import ScenarioError

_GIVEN: ContextVar[tuple[FunctionObject, ...]] = ContextVar("function_objects", default=())
"""The objects of the innermost `resolving` block."""


@dataclass(frozen=True)
class FunctionObject(UserFunction):
    """A rule that is a callable of this process. Its exceptions and output pass unchanged."""

    key: str
    """The setting that has this value, such as `link.routing`."""
    target: Callable[..., Any] = field(hash=False)
    errors: list[BaseException] = field(default_factory=list, compare=False, init=False)
    """The first failure within `raising_failures`, kept because a node may catch it."""

    @classmethod
    def from_callable(cls, key: str, target: Callable[..., Any]) -> FunctionObject:
        """Wrap the value of a setting, or raise `ScenarioError` if its hooks would be ignored."""
        hooks = [hook for hook in HOOKS if hasattr(target, hook)]
        if hooks and key.endswith("routing") and not isinstance(target, type):
            advice = "give the class, of which each node makes an instance"
            raise ScenarioError(f"{hooks[0]} of a single object is never called: {advice}", key)
        name = str(getattr(target, "__name__", type(target).__name__))
        name = name if name.isidentifier() else "rule"
        refusal = f"this run cannot be repeated: {key} was a Python object; define {name} here"
        file = f"{key.replace('.', '_')}_object.py"
        return cls(file, name, f"raise RuntimeError({refusal!r})\n", key, target)

    def __str__(self) -> str:
        return f"{self.name} ({self.key})"

    @property
    def reference(self) -> str:
        """The `FILE.py:FUNCTION` that stands for this object in a scenario."""
        return f"{self.file}:{self.name}"

    def error(self, message: str) -> InputError:
        error = InputError(CODE, f"{self} {message}")
        self._remember(error)
        return error

    @contextmanager
    def running(self, when: str | Callable[[], str]) -> Iterator[None]:
        """Add a note of the circumstances to any exception from the user's code."""
        try:
            yield
        except Exception as error:
            error.add_note(f"Raised by {self} {when if isinstance(when, str) else when()}.")
            self._remember(error)
            raise

    def _remember(self, error: Exception) -> None:
        if not self.errors:
            self.errors.append(error)

    def _kind(self) -> CallableKind:
        return kind_of(self.target)

    def _execute(self) -> Callable[..., Any]:
        return self.target

    def _watch_module(self) -> None:
        """Watch nothing, because the module is the caller's, whose variables change anyway."""


def split_objects(data: dict[str, Any]) -> tuple[dict[str, Any], tuple[FunctionObject, ...]]:
    """Return a scenario's dictionary with references in place of callables, and those callables."""
    objects = []
    for name, key in (("link", "isl"), ("link", "routing"), ("node", "placement")):
        table = data.get(name)
        if isinstance(table, dict) and callable(table.get(key)):
            objects.append(FunctionObject.from_callable(f"{name}.{key}", table[key]))
            data = data | {name: table | {key: objects[-1].reference}}
    return data, tuple(objects)


@contextmanager
def resolving(objects: Iterable[FunctionObject]) -> Iterator[None]:
    """Let `object_named` find these objects while a scenario is opened or its topology is built."""
    token = _GIVEN.set(tuple(objects))
    try:
        yield
    finally:
        _GIVEN.reset(token)


def object_named(reference: str) -> FunctionObject | None:
    """Return the object for which a `FILE.py:FUNCTION` stands, or None if it names a real file."""
    return next((each for each in _GIVEN.get() if each.reference == reference), None)


@contextmanager
def raising_failures(objects: tuple[FunctionObject, ...]) -> Iterator[None]:
    """Raise the failure of any of these rules in the block, even if it was caught or wrapped."""
    for each in objects:
        each.errors.clear()
    try:
        yield
    except Exception:
        if not any(each.errors for each in objects):
            raise
    for each in objects:
        if each.errors:
            raise each.errors[0]
