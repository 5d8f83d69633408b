"""Asks an executor's caller for the variables of its modules."""

import os
import sys
from collections.abc import Callable, Collection
from typing import Any, NamedTuple

from .manifests import Key, Manifest, SentValue, SnapshotOutline

_FORKED = "a forked process cannot ask the caller for variables, so import it before the fork"
"""The reason why a module cannot be brought up to date in a child of the worker."""


class Variables(NamedTuple):
    """The announcement of a snapshot of the caller's variables."""

    snapshot: int
    outline: tuple[Any, ...]
    """The fields of the `SnapshotOutline`, except the last."""
    machine: tuple[str, str]
    """The result of `machine` in the caller."""
    manifests: dict[str, Manifest]
    """The manifests so far if they are small, which saves a round trip for each import."""


def machine() -> tuple[str, str]:
    """Return the name of this machine, and the folder of this Python's packages."""
    return os.uname().nodename, sys.prefix


class RemoteCaller:
    """The `Caller` at the other end of the worker's pipe.

    Args:
        request: Returns the answer to a question, or None in a forked process.
    """

    def __init__(self, request: Callable[[object], Any], variables: Variables) -> None:
        self._request = request
        self._variables = variables

    def outline(self) -> SnapshotOutline:
        """Return the outline of the snapshot."""
        is_same_machine = self._variables.machine == machine()
        return SnapshotOutline(*self._variables.outline)._replace(is_same_machine=is_same_machine)

    def _ask(self, method: str, keys: Collection[object]) -> Any:
        return self._request((self._variables.snapshot, method, tuple(keys)))

    def manifests(self, modules: list[str]) -> dict[str, Manifest]:
        known = self._variables.manifests
        if missing := [name for name in modules if name not in known]:
            if (further := self._ask("manifests", missing)) is None:
                raise ImportError(f"cannot import {missing[-1]}: {_FORKED}")
            known = known | further
        return {name: known[name] for name in modules}

    def changed(self, keys: list[Key]) -> Collection[Key]:
        changed: Collection[Key] | None = self._ask("changed", keys)
        return keys if changed is None else changed

    def values(self, keys: list[Key]) -> dict[Key, SentValue]:
        return self._ask("values", keys) or dict.fromkeys(keys, (_FORKED, b"", False))
