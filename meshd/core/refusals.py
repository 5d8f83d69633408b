"""Counts the invalid messages that a node has rejected, for each node that wrote them."""

from typing import NamedTuple

from meshd.core.effects import Note
from protocols.bounds import TEXT_MAX
from protocols.errors import ProtocolError
from protocols.types import Instant, NodeId

CODES = ("bad-message", "unknown-message", "bad-record", "bad-signature", "bad-row", "bad-receipt")
"""The note codes that mean that another node's message was rejected as invalid."""

AUTHORS_MAX = 256
"""Maximum number of nodes tracked. The one whose last rejection is oldest is evicted first."""


def refusal(author: NodeId, error: ProtocolError) -> Note:
    """Return the log note with which a machine reports that it rejected a message from `author`."""
    return Note(error.code, {"node": author, "message": error.message[:TEXT_MAX]})


class RefusalCount(NamedTuple):
    """The number of rejected messages from one node, with the details of the latest rejection."""

    messages: int
    code: str
    reason: str
    at: Instant


class Refusals:
    """Per-author counts of the messages that this node has rejected since it started."""

    def __init__(self) -> None:
        self.by_author: dict[NodeId, RefusalCount] = {}
        """The count for each author, ordered from the oldest to the most recent rejection."""

    def on_note(self, note: Note, now: Instant) -> None:
        """Count a log note if it reports a rejected message, and ignore it otherwise."""
        if note.code not in CODES or "node" not in note.fields:
            return
        author = NodeId(str(note.fields["node"]))
        reason = str(note.fields.get("message", ""))
        before = self.by_author.pop(author, None)
        messages = before.messages + 1 if before else 1
        self.by_author[author] = RefusalCount(messages, note.code, reason, now)
        if len(self.by_author) > AUTHORS_MAX:
            del self.by_author[next(iter(self.by_author))]
