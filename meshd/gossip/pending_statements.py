"""Statements that cannot be believed yet, or were refused.

In a closed mesh a statement counts only once its author has shown a certificate, which may come
later.
"""

from __future__ import annotations

from typing import NamedTuple, TypeVar

from meshd.core import Effect, Note
from meshd.core.roster import StatementEntry
from meshd.trust.trust import UNKNOWN
from protocols.types import MINUTE, Instant, NodeId

T = TypeVar("T")

WAITING_MAX = 4_096
REFUSED_MAX = 4_096

REFUSED_NS = 5 * MINUTE
"""How long a refused statement is not asked for again, however often it is announced."""


class PendingStatement(NamedTuple):
    """A statement whose author's certificate may still come, and how it arrived."""

    via: NodeId
    entry: StatementEntry
    hops: int


class PendingStatements:
    """Bounded: digests bring dropped statements again."""

    def __init__(self) -> None:
        self._waiting: dict[int, PendingStatement] = {}
        self._refused: dict[int, tuple[int, Instant]] = {}

    def refuse(self, code: str, waiting: PendingStatement, now: Instant) -> list[Effect]:
        """Remember a refused statement, and report it unless only its author is unknown yet."""
        entry = waiting.entry
        if code == UNKNOWN:
            _put_bounded(self._waiting, entry.tag, waiting, WAITING_MAX)
            return []
        _put_bounded(
            self._refused, entry.tag, (entry.statement.sequence, now + REFUSED_NS), REFUSED_MAX
        )
        author, kind = entry.key
        return [Note(code, {"author": author, "kind": kind, "via": waiting.via})]

    def has(self, tag: int, sequence: int, now: Instant) -> bool:
        """Whether to skip a request: this statement or a newer one waits here, or it was refused.

        A refusal counts for that sequence alone: a false statement with a high one must not hide
        true ones.
        """
        waiting = self._waiting.get(tag)
        refused = self._refused.get(tag)
        if waiting is not None and sequence <= waiting.entry.statement.sequence:
            return True
        return refused is not None and sequence == refused[0] and now < refused[1]

    def of(self, author: NodeId) -> list[PendingStatement]:
        """Remove and return what waited for this author, which has shown its certificate."""
        tags = [
            tag
            for tag, pending in self._waiting.items()
            if pending.entry.statement.author == author
        ]
        return [self._waiting.pop(tag) for tag in tags]

    def __len__(self) -> int:
        return len(self._waiting) + len(self._refused)


def _put_bounded(table: dict[int, T], tag: int, value: T, max_entries: int) -> None:
    table.pop(tag, None)
    table[tag] = value
    if len(table) > max_entries:
        del table[next(iter(table))]
