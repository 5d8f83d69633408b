"""Runs the calls of a `map` in bulk, so that a tiny call costs about a microsecond.

A span is a series of calls with consecutive numbers, which travels as one call under the first of
them. The caller or the worker may split it anywhere, so each of its calls can still be delivered,
moved or retried alone. A chunk is what `chunksize` asks for: one call that is never split.
"""

import itertools
import os
import pickle
import sys
from collections.abc import Callable, Iterable
from types import SimpleNamespace
from typing import Any

from .frames import NODE_VARIABLE, PLAIN_TYPES, is_plain
from .results import Failure, failure_of

SNAPSHOT_BYTES_MAX = 4_096
"""Maximum size of the pickled arguments or result of a call within a span."""


class NotSimple(Exception):
    """A value is too large for a span, or contains an object that needs the full pickler."""


class SnapshotPickler(pickle.Pickler):
    """Freezes small built-in values and NumPy's numbers, which later code may otherwise change.

    A snapshot is the value itself if that is immutable, and otherwise its pickle in a `bytearray`.
    """

    def __init__(self) -> None:
        super().__init__(SimpleNamespace(write=self._keep), pickle.HIGHEST_PROTOCOL)
        self.constant_types: set[object] = set(PLAIN_TYPES)
        """The types whose values are known to be their own snapshots."""
        self._data = bytearray()

    def snapshot(self, value: object) -> Any:
        """Return the snapshot of a value, or raise `NotSimple`."""
        if is_plain(value):
            return value
        try:
            self.dump(value)
        except RecursionError:
            raise NotSimple from None
        finally:
            self.clear_memo()
        return self._data

    def reducer_override(self, value: Any) -> Any:
        numpy = sys.modules.get("numpy")
        if numpy is None:
            raise NotSimple
        if type(value).__module__ == "numpy" and isinstance(value, numpy.number | numpy.bool_):
            self.constant_types.add(type(value))
        elif not (
            isinstance(value, numpy.dtype)
            or value is numpy.dtype
            or value is numpy.int8().__reduce__()[0]  # the function that rebuilds a number
        ):
            raise NotSimple
        return NotImplemented

    def _keep(self, data: Any) -> None:
        if len(data) > SNAPSHOT_BYTES_MAX:  # Anything smaller arrives in one piece.
            raise NotSimple
        self._data = bytearray(data)


def restored(snapshots: list[Any]) -> list[Any]:
    """Return the values of snapshots."""
    if bytearray not in set(map(type, snapshots)):
        return snapshots
    return [pickle.loads(each) if type(each) is bytearray else each for each in snapshots]


class SpanItems(list[Any]):
    """The snapshot of the tuple of arguments for each call of a span."""


class RunningSpan:
    """The unanswered calls of a span on a worker. Another thread may split it while it runs.

    Args:
        number: The number of the first call.
        function_index: The place of the calls' function in their batch.
        items: The `SpanItems`.
    """

    def __init__(self, number: int, function_index: int, items: list[Any]) -> None:
        self.number = number
        self.function_index = function_index
        self._end = number + len(items)
        self._waiting = iter(items)
        self._first = next(self._waiting)
        self._results: list[Any] = []

    def run(self, function: Callable[..., Any]) -> Any:
        """Run calls until one raises, a result is not simple or none waits, and end as the last."""
        pickler = SnapshotPickler()
        constant_types = pickler.constant_types
        keep = self._results.append
        value = None
        for item in itertools.chain((self._first,), self._waiting):
            value = function(*(item if type(item) is tuple else pickle.loads(item)))
            try:
                keep(value if type(value) in constant_types else pickler.snapshot(value))
            except NotSimple:
                break
        return value

    def take_waiting(self) -> tuple[int, list[Any]]:
        """Remove the calls that have not started, and return their first number and their items."""
        items = list(self._waiting)  # The interpreter's lock makes this atomic.
        self._end -= len(items)
        return self._end, items

    @property
    def finished(self) -> int:
        """The number of calls that have finished and have not been removed."""
        return len(self._results)

    def take_finished(self, count: int) -> tuple[int, list[Any]]:
        """Remove `count` finished calls, and return their first number and results' snapshots.

        The last call always stays, because it is answered with the outcome of `run`.
        """
        first = self.number
        results = self._results[: min(count, self._end - first - 1)]
        del self._results[: len(results)]
        self.number += len(results)
        return first, results


def run_chunk(
    function: Callable[..., Any], *columns: Iterable[Any]
) -> tuple[list[Any], Failure | None, str]:
    """Apply a function to each row of the columns, up to the first failure.

    Returns:
        The results, the failure if there was one, and the name of this worker's node.
    """
    results = []
    failure = None
    try:
        for arguments in zip(*columns, strict=True):
            results.append(function(*arguments))
    except BaseException as error:  # noqa: BLE001 (it belongs to the call)
        failure = failure_of(error)
    return results, failure, os.environ.get(NODE_VARIABLE, "")
