"""Runs Dask's tasks on a worker, so that its shuffles are right across machines.

`meshd/client/dask_shuffle.py` is the caller's side, and explains the method.
"""

import hashlib
import importlib
import io
import pickle
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import cache
from typing import Any

from .definitions import IDENTITIES

Execute = Callable[[list[Any]], list[Any]]
"""Dask's `batch_execute_tasks`, which returns an outcome for each task."""

Appends = list[tuple[Any, Any]]
"""The data that a task has appended, each with the Dask key of its store."""


class _NotSent(Exception):
    """Ends a task that reads a partition which the caller has not sent."""


@dataclass
class _RemoteStore:
    """A proxy for a store of `partd` in the caller, which records what a task asks of it."""

    name: Any
    """The Dask key of the store."""
    partitions: dict[Any, Any]
    """The partitions that the caller has sent, by their key in the store."""
    appends: Appends
    missing: list[tuple[Any, Any]]

    def append(self, data: Any, **_: Any) -> None:
        self.appends.append((self.name, data))

    def get(self, key: Any, **_: Any) -> Any:
        if key not in self.partitions:
            self.missing.append((self.name, key))
            raise _NotSent
        return self.partitions[key]

    def drop(self) -> None:
        """Do nothing. Dask calls this when a task fails, and the caller deletes the files."""

    def __reduce__(self) -> tuple[Any, ...]:
        # A bag's task returns its store to a barrier, which ignores the value.
        return type(None), ()


def run_batch(execute: Execute, batch: list[Any]) -> list[Any]:
    """Run a batch of tasks, and return Dask's outcome of each."""
    _make_tokens_agree()
    return execute(batch)


def run_with_stores(
    execute: Execute, entry: tuple[Any, ...], stores: dict[Any, Any]
) -> tuple[Any, Appends, list[tuple[Any, Any]]]:
    """Run one task with a proxy in place of each store.

    Args:
        execute: Dask's function that runs a batch.
        entry: The task's entry in its batch, whose inputs lack the stores.
        stores: The partitions that the task may read, by the Dask key of their store.

    Returns:
        Dask's outcome of the task, the data that it appended, and the store and key of each
        partition that it missed. The outcome is None if it missed one.
    """
    appends: Appends = []
    missing: list[tuple[Any, Any]] = []
    key, (task, inputs), *rest = entry
    proxies = {name: _RemoteStore(name, sent, appends, missing) for name, sent in stores.items()}
    try:
        (outcome,) = run_batch(execute, [(key, (task, inputs | proxies), *rest)])
    except _NotSent:
        return None, appends, missing
    # Some of Dask's schedulers return an exception in the outcome instead of raising it.
    return None if missing else outcome, appends, missing


@cache
def _make_tokens_agree() -> None:
    """Make Dask's `tokenize` give an instance of a script's class the same token on every worker.

    A bag's `groupby` chooses a key's partition by its token. Dask hashes the key's cloudpickle, in
    which each process gives a class another random id, so a group would be split among partitions.
    """
    tokenize: Any = importlib.import_module("dask.base").tokenize
    names = tokenize.__globals__  # Dask has moved this function between its modules.
    original = names.get("_normalize_pickle")

    def normalize(value: object) -> Any:
        file = io.BytesIO()
        pickler = _TokenPickler(file, pickle.HIGHEST_PROTOCOL)
        with suppress(Exception):  # Pickling runs the user's code, and Dask has its own fallback.
            pickler.dump(value)
            if pickler.has_script_class:
                return hashlib.sha256(file.getbuffer()).hexdigest()
        return original(value)

    names["_normalize_pickle"] = normalize


class _TokenPickler(pickle.Pickler):
    """Pickles each class of the script as the token that it has in all processes."""

    has_script_class = False

    def persistent_id(self, value: object) -> str | None:
        if not isinstance(value, type) or value not in IDENTITIES:
            return None
        self.has_script_class = True
        return IDENTITIES[value].token
