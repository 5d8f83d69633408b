"""Keeps a call from computing with a default where its caller has an environment variable."""

import os
from collections.abc import Callable, Collection, Mapping
from typing import Any, NamedTuple

from .probes import is_called_by_user


class EnvironmentRules(NamedTuple):
    """The caller's environment variables that its code names, and those that a worker is given."""

    switches: Mapping[str, str] = {}
    """The variables whose values are too plain to be secrets."""
    assigned: Collection[str] = ()
    """The other variables that the script has set, which no code on the worker may read."""
    inherited: Collection[str] = ()
    """The other variables that the script has inherited, which the user's code may not read."""
    given: Collection[str] = ()
    """The variables that the worker has with another value than the caller."""


def withheld_message(name: str) -> str:
    """Return the message for the use of an environment variable that only the caller has."""
    return (
        f"your program has the environment variable {name}, which may be a secret and so is not "
        f"sent; pass it with env={{{name!r}: os.environ[{name!r}]}}, or pass another value there"
    )


class EnvironmentGuard:
    """Watches what is read from `os.environ`."""

    def __init__(self) -> None:
        self.given_reads = 0
        """The number of times that a variable in `EnvironmentRules.given` has been read."""
        self.on_missing: Callable[[str], None] = lambda _: None
        """Takes the name of any other variable that the user's code has looked for in vain."""
        self._rules = EnvironmentRules()
        self._switches: dict[str, str] = {}
        """The variables that this worker has taken over."""

    def install(self, rules: EnvironmentRules) -> None:
        """Set the caller's harmless variables, and make reading one of its others an error.

        A variable that the worker has itself, such as `PATH`, is left alone.
        """
        own = os.environ.copy()
        for name, text in rules.switches.items():
            if own.get(name) == self._switches.get(name):
                os.environ[name] = self._switches[name] = text
        self._rules = rules
        os.environ.__class__ = _GuardedEnvironment

    def on_read(self, name: str, *, is_found: bool) -> None:
        """Note that a variable has been read, or raise RuntimeError if only the caller has it."""
        if is_found:
            self.given_reads += name in self._rules.given
        elif name in self._rules.assigned:
            raise RuntimeError(withheld_message(name)) from None
        elif is_called_by_user(through=("os",)):
            if name in self._rules.inherited:
                raise RuntimeError(withheld_message(name)) from None
            self.on_missing(name)


class _GuardedEnvironment(os._Environ):  # type: ignore[type-arg]
    def __getitem__(self, name: str) -> Any:
        try:
            text = super().__getitem__(name)
        except KeyError:
            GUARD.on_read(name, is_found=False)
            raise
        GUARD.on_read(name, is_found=True)
        return text


GUARD = EnvironmentGuard()
"""The guard of this worker's environment."""
