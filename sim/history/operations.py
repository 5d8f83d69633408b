"""A history as a table of whole operations, and the anomalies that the checkers report in it."""

from collections import defaultdict
from collections.abc import Callable, Collection, Hashable, Iterable
from dataclasses import dataclass, replace
from typing import Any

from protocols.types import Instant
from sim.history.entries import EntryType, History, InjectFault

NODE_LOSSES = ("destroy", "revoke")
"""The kinds of fault after which a node never takes part again."""

CLOCK_FAULTS = ("skew", "reboot")
"""The kinds of fault that make a clock wrong."""

DISK_LOSSES = (*NODE_LOSSES, "wipe", "rollback", "restore-backup")
"""The kinds of fault that lose something which a node had written to its disk."""


@dataclass(frozen=True, slots=True)
class Operation[V]:
    """A request with its outcome. `begin` and `end` are the positions of its entries."""

    op: int
    node: str
    value: V
    type: EntryType
    code: str
    invoked_at: Instant
    begin: int
    end: int
    final: bool

    @property
    def is_ok(self) -> bool:
        return self.type == "ok"


@dataclass(frozen=True, slots=True)
class Anomaly:
    """A broken promise, with the numbers of the operations that show it."""

    promise: str
    what: str
    ops: tuple[int, ...]

    def __str__(self) -> str:
        return f"{self.promise}: {self.what} (operations {', '.join(map(str, self.ops))})"


def anomaly(promise: str, what: str, *shown_by: Operation[Any]) -> Anomaly:
    return Anomaly(promise, what, tuple(operation.op for operation in shown_by))


class Operations:
    """The operations of a history by their function, each in the order of invocation."""

    def __init__(self, by_function: dict[type, list[Operation[Any]]]) -> None:
        self._by_function = by_function

    @classmethod
    def from_history(cls, history: History) -> Operations:
        """Pair each invocation with its completion. One that has none is `unknown`."""
        paired: dict[int, Operation[Any]] = {}
        for position, entry in enumerate(history):
            is_open = entry.type == "invoke"
            operation = Operation(
                op=entry.op,
                node=entry.node,
                value=entry.value,
                type="unknown" if is_open else entry.type,
                code=entry.code,
                invoked_at=entry.at,
                begin=position,
                end=len(history) if is_open else position,
                final=entry.final,
            )
            first = paired.get(entry.op, operation)
            paired[entry.op] = replace(operation, invoked_at=first.invoked_at, begin=first.begin)
        return cls(grouped(paired.values(), type))

    def all[V](self, function: type[V]) -> list[Operation[V]]:
        """Return the operations of one function, whatever their outcome."""
        return self._by_function.get(function, [])

    def ok[V](self, function: type[V]) -> list[Operation[V]]:
        """Return the successful operations of one function."""
        return [operation for operation in self.all(function) if operation.is_ok]

    def struck(
        self, kinds: Collection[str], after: int = -1, before: int | None = None
    ) -> set[str]:
        """Return the nodes that had one of these kinds of fault between two positions."""
        return {
            fault.node
            for fault in self.all(InjectFault)
            if fault.value.kind in kinds
            and after < fault.end
            and (before is None or fault.begin < before)
        }

    def lost_disks(self, after: int = -1, before: int | None = None) -> set[str]:
        """Return the nodes that lost their disk between two positions, or are lost for good."""
        return self.struck(DISK_LOSSES, after, before) | self.struck(NODE_LOSSES, before=before)


def grouped[V, K: Hashable](
    operations: Iterable[Operation[V]], key: Callable[[V], K]
) -> dict[K, list[Operation[V]]]:
    """Group operations by a function of their values. A missing key gives an empty list."""
    groups: dict[K, list[Operation[V]]] = defaultdict(list)
    for operation in operations:
        groups[key(operation.value)].append(operation)
    return groups
