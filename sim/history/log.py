"""`HistoryLog`, to which clients append their operations while a mesh runs."""

from collections.abc import Callable
from itertools import count

from protocols.types import Instant
from sim.history.entries import Entry, EntryType, Value


class HistoryLog:
    """Numbers and timestamps the operations of all clients.

    Args:
        clock: Returns the true time, which is the same for all clients.
        is_enabled: Whether entries are kept. If not, clients can still call every method.
    """

    def __init__(self, clock: Callable[[], Instant], *, is_enabled: bool = True) -> None:
        self.entries: list[Entry] = []
        self._clock = clock
        self._is_enabled = is_enabled
        self._numbers = count(1)

    def invoke(self, node: str, value: Value) -> Entry:
        """Record that a client makes a request at a node; return the entry for `complete`."""
        return self._add(Entry(self._clock(), next(self._numbers), "invoke", node, value))

    def complete(
        self, invoked: Entry, type: EntryType, value: Value | None = None, code: str = ""
    ) -> None:
        """Record the outcome of a request. `value` is the request with its answer, if it has one.

        A request that is never completed has an unknown outcome.
        """
        value = value or invoked.value
        self._add(Entry(self._clock(), invoked.op, type, invoked.node, value, code))

    def instant(self, node: str, value: Value, code: str = "", *, final: bool = False) -> None:
        """Record an operation that takes no time. It has failed if it has an error `code`."""
        type: EntryType = "fail" if code else "ok"
        self._add(Entry(self._clock(), next(self._numbers), type, node, value, code, final))

    def _add(self, entry: Entry) -> Entry:
        if self._is_enabled:
            self.entries.append(entry)
        return entry
