"""The registry of mutants: small, deliberate bugs in a node that the fuzzer must detect.

A feature that gives a guarantee also adds a mutant that breaks that guarantee.
"""

import builtins
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, replace
from typing import Any, TypeAlias

from tests.mutants.seed_kinds import ANY_SEEDS, SeedKind

Make: TypeAlias = Callable[[Callable[..., Any]], Callable[..., Any]]


@dataclass(frozen=True, slots=True)
class Mutant:
    """A deliberate bug: its description, its location, and a context manager that plants it."""

    name: str
    does: str
    where: str
    plant: Callable[[], AbstractContextManager[None]]
    order: bool = False
    """Whether the bug is nondeterminism, found only by comparing traces across hash seeds."""
    among: SeedKind = ANY_SEEDS
    """The seeds whose scenarios can show the bug. Its search skips all others."""


MUTANTS: dict[str, Mutant] = {}
"""All registered mutants by name. Importing a module of mutants adds its entries."""


def mutant(
    does: str, owner: Any, name: str, *, order: bool = False, among: SeedKind = ANY_SEEDS
) -> Any:
    """Return a decorator that registers a mutant of the attribute `name` of a class or module.

    The decorated function takes the attribute's original value and returns its replacement. The
    function's name, with hyphens for underscores, becomes the mutant's name.

    Args:
        does: A description of the bug, for the report.
        order: Whether the bug shows only when traces under different hash seeds are compared.
        among: The seeds whose scenarios can show it.
    """

    def register(make: Make) -> Make:
        key = make.__name__.replace("_", "-")
        home = getattr(owner, "__module__", None) or owner.__name__
        where = f"{home}:{getattr(owner, '__qualname__', '')}.{name}".replace(":.", ":")
        MUTANTS[key] = Mutant(key, does, where, lambda: planted(owner, name, make), order, among)
        return make

    return register


def together_with(owner: Any, name: str, replacement: Any) -> Any:
    """Return a decorator, to stand above `mutant`, that makes the bug replace a second attribute.

    It is for a fault against which the code has two defences.
    """

    def extend(make: Make) -> Make:
        first = MUTANTS[make.__name__.replace("_", "-")]

        @contextmanager
        def plant() -> Iterator[None]:
            with first.plant(), planted(owner, name, lambda original: replacement):
                yield

        MUTANTS[first.name] = replace(first, plant=plant)
        return make

    return extend


@contextmanager
def planted(owner: Any, name: str, make: Make) -> Iterator[None]:
    """Replace an attribute of `owner` by `make(original)` for the duration of the `with` block."""
    missing = object()
    previous = vars(owner).get(name, missing)
    original = getattr(builtins, name) if hasattr(builtins, name) else getattr(owner, name)
    replacement = make(original)
    static = isinstance(previous, staticmethod)
    setattr(owner, name, staticmethod(replacement) if static else replacement)
    try:
        yield
    finally:
        if previous is missing:
            delattr(owner, name)
        else:
            setattr(owner, name, previous)
