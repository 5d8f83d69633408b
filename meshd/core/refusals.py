"""What a node has refused of others because it could not use it, counted by author."""

from __future__ import annotations

from typing import NamedTuple

from meshd.core.effects import Note
from protocols.bounds import TEXT_MAX
from protocols.errors import ProtocolError
from protocols.types import Instant, NodeId

CODES = ("bad-message", "unknown-message", "bad-record", "bad-signature", "bad-row", "bad-receipt")

AUTHORS_MAX = 256
"""Beyond it the author whose last refusal is oldest is forgotten."""


def refusal(author: NodeId, error: ProtocolError) -> Note:
    """The note by which a machine refuses a message."""
    return Note(error.code, {"node": author, "message": error.message[:TEXT_MAX]})


class RefusalCount(NamedTuple):
    """How many messages of one author were refused, and the last of them."""

    messages: int
    code: str
    reason: str
    at: Instant


class Refusals:
    """Counts the refusals among the notes of one node, since its start."""

    def __init__(self) -> None:
        self.by_author: dict[NodeId, RefusalCount] = {}
        """The latest last."""

    def on_note(self, note: Note, now: Instant) -> None:
        if note.code not in CODES or "node" not in note.fields:
            return
        author = NodeId(str(note.fields["node"]))
        reason = str(note.fields.get("message", ""))
        before = self.by_author.pop(author, None)
        messages = before.messages + 1 if before else 1
        self.by_author[author] = RefusalCount(messages, note.code, reason, now)
        if len(self.by_author) > AUTHORS_MAX:
            del self.by_author[next(iter(self.by_author))]
