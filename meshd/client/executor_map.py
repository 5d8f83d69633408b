"""The calls of one `MeshExecutor.map`: their packing into spans or chunks, and their results."""

import dataclasses
import itertools
import operator
import pickle
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future
from dataclasses import dataclass
from functools import partial
from typing import Any

from meshd.apps.executor.errors import exception_of
from meshd.apps.executor.pickling import Named
from meshd.apps.executor.worker.frames import PACKAGE, is_plain
from meshd.apps.executor.worker.spans import NotSimple, SnapshotPickler, restored
from meshd.client.executor_futures import MeshFuture, stop_calls
from meshd.client.executor_session import ExecutorSession
from meshd.client.worker_link import PendingCall

SPAN_CALLS_MAX = 4_096
"""Maximum number of calls that `map` queues at a time, so that workers start on them meanwhile."""

READING_S = 0.01
"""Time after which `map` queues the calls that it has, if its input is slow to read or pickle."""

Arguments = tuple[Any, ...]
"""The positional arguments of one call."""


@dataclass(frozen=True)
class ChunkFunction:
    """A function as it is sent with `chunksize`: the worker applies it to columns of arguments."""

    function: Callable[..., Any]

    def __reduce__(self) -> tuple[Any, ...]:
        return partial, (Named(f"{PACKAGE}.spans:run_chunk"), self.function)


@dataclass(slots=True)
class _Part:
    """Consecutive calls of a map that share a future. It does not keep their arguments alive."""

    future: MeshFuture[Any]
    count: int = 1
    """The number of calls. Above 1, the future's result is a list of snapshots."""
    rest: _Part | None = None
    """The next part of the same original span."""


class MapResults:
    """The futures of one map, in the order of its items.

    Args:
        session: The executor's session.
        is_chunked: Whether each future stands for a chunk.
    """

    def __init__(self, session: ExecutorSession, *, is_chunked: bool) -> None:
        self.session = session
        self.unread: deque[_Part] = deque()
        self.is_closed = False
        self._is_chunked = is_chunked

    def iterate(self, deadline: float | None) -> Iterator[Any]:
        """Yield the results in order, and cancel the calls that were not sent when it is closed."""
        try:
            while self.unread:
                results = self._next_results(deadline)
                if isinstance(results, list):  # A result is released as soon as it is yielded.
                    results.reverse()
                    while results:
                        yield results.pop()
                else:
                    yield from results
        except KeyboardInterrupt:
            self.stop()
            raise
        finally:
            self.is_closed = True  # The garbage collector may run this, so it takes no lock.
            for future in reversed(self._futures()):
                future.cancel()
            self.unread.clear()

    def stop(self) -> None:
        """Stop all calls whose results have not been read."""
        with self.session.changed:  # No span may be split meanwhile.
            stop_calls(self._futures())

    def _next_results(self, deadline: float | None) -> Iterable[Any]:
        """Wait for the first unread part, and return its results. An interrupt leaves it unread."""
        timeout = None if deadline is None else deadline - time.monotonic()
        result = Future.result(self.unread[0].future, timeout)  # `stop` needs only one request.
        part = self.unread.popleft()
        if part.rest is not None:
            self.unread.appendleft(part.rest)
        if self._is_chunked:
            return _chunk_results(*result)
        return restored(result) if part.count > 1 else [result]

    def _futures(self) -> list[MeshFuture[Any]]:
        futures = []
        for first in self.unread:
            part: _Part | None = first
            while part is not None:
                futures.append(part.future)
                part = part.rest
        return futures


@dataclass(slots=True, eq=False, kw_only=True)
class Span(PendingCall):
    """Consecutive calls of a map with simple arguments, which travel together."""

    results: MapResults
    part: _Part
    items: list[Any]
    """The snapshots of arguments, which all parts of the original span share."""
    offset: int = 0
    """The index of the first call's item."""

    def split(self, count: int) -> Span:
        """Split the span, and give the rest a future of its own. The session's lock is held."""
        rest = PendingCall.split(self, count)
        rest.offset += count
        rest.future = MeshFuture(self.results.session, rest.number)
        rest.part = _Part(rest.future, rest.count, self.part.rest)
        self.part.count = count
        self.part.rest = rest.part
        self.results.session.add_rest(self, rest)
        if self.results.is_closed:
            rest.future.cancel()
        return rest

    def encoded_arguments(self) -> bytearray:
        return bytearray(pickle.dumps(self.items[self.offset : self.offset + self.count]))


class MapSubmitter:
    """Reads the items of one map, and submits their calls.

    Args:
        results: Receives the futures.
        make_call: Returns a call of the mapped function. It raises if the arguments cannot be sent.
    """

    def __init__(self, results: MapResults, make_call: Callable[[Arguments], PendingCall]) -> None:
        self._results = results
        self._make_call = make_call
        self._pickler = SnapshotPickler()
        self._calls: list[PendingCall] = []
        """The calls that have not been submitted yet."""

    def submit(self, rows: Iterator[Arguments], chunksize: int) -> None:
        """Submit a call for each row of arguments, or for each chunk if `chunksize` is above 1."""
        try:
            while self._read_chunk(rows, chunksize) if chunksize > 1 else self._read_rows(rows):
                self._results.session.submit(self._calls)
                self._calls = []
        except KeyboardInterrupt:
            self._results.stop()
            raise

    def _read_chunk(self, rows: Iterator[Arguments], chunksize: int) -> bool:
        """Add a call for the next chunk, or return False if no rows are left."""
        chunk = list(itertools.islice(rows, chunksize))
        if chunk:
            # A few long columns are pickled several times as fast as many short rows.
            getters = map(operator.itemgetter, range(len(chunk[0])))
            self._add_call(tuple(list(map(getter, chunk)) for getter in getters))
        return bool(chunk)

    def _read_rows(self, rows: Iterator[Arguments]) -> bool:
        """Add spans for the next simple rows and a call for each other, or return False if none."""
        items: list[Any] = []
        row = None
        due = time.monotonic() + READING_S
        for row in itertools.islice(rows, SPAN_CALLS_MAX):
            try:
                items.append(_snapshot(row, self._pickler))
            except NotSimple:
                self._add_span(items)
                self._add_call(row)
                items = []
            if time.monotonic() >= due:
                break
        self._add_span(items)
        return row is not None

    def _add_call(self, row: Arguments) -> None:
        if call := self._call_or_failure(row):
            self._calls.append(call)
            self._results.unread.append(_Part(call.future))

    def _add_span(self, items: list[Any]) -> None:
        if items and (call := self._call_or_failure(())):
            fields = {each.name: getattr(call, each.name) for each in dataclasses.fields(call)}
            part = _Part(call.future, len(items))
            span = Span(**fields, results=self._results, part=part, items=items)
            span.count = len(items)
            span.size_bytes += sum(len(item) for item in items if type(item) is bytearray)
            self._calls.append(span)
            self._results.unread.append(part)

    def _call_or_failure(self, row: Arguments) -> PendingCall | None:
        """Return a call, or add a failed future to the results if the row cannot be sent."""
        try:
            return self._make_call(row)
        except Exception as error:  # noqa: BLE001 (pickling runs the user's code)
            future: MeshFuture[Any] = MeshFuture(self._results.session, -1)
            future.set_exception(error)
            self._results.unread.append(_Part(future))
            return None


def _snapshot(row: Arguments, pickler: SnapshotPickler) -> Any:
    """Return a row itself if it is immutable, or else its pickle, or raise `NotSimple`."""
    for value in row:
        if type(value) not in pickler.constant_types and not is_plain(value):
            return pickler.snapshot(row)
    return row


def _chunk_results(results: list[Any], failure: Any, node: str) -> Iterator[Any]:
    yield from results
    if failure is not None:
        raise exception_of(failure, node)
