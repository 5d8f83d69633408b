"""The standing links that have ended: those that a user has removed, and those that have failed."""

from typing import NamedTuple

from meshd.core import Effect, Persist
from meshd.core.rows import RowKind, RowPolicy, decode_time
from protocols.errors import ProtocolError
from protocols.link import REDIAL_FEATURE, Hello
from protocols.types import Instant, NodeId

DISCONNECTED = ProtocolError("disconnected", "a user has removed this standing link")
"""The content of the `Bye` that asks a peer to remove its end of a standing link."""

REMOVED_ROW = RowKind("disconnected/", decode_time, RowPolicy.DATA)
"""The stored rows that hold the time at which each standing link was removed."""

ENDED_MAX = 256
"""Maximum number of removed links, and of failed ones, that are kept. The oldest is evicted."""


class RemovedLinks:
    """Tombstones of the standing links that a user has removed, which survive restarts.

    A peer that was down or cut off has missed the `Bye`, so it gets one when it redials.
    """

    def __init__(self) -> None:
        self._removed_at: dict[NodeId, Instant] = {}

    def __contains__(self, node: object) -> bool:
        return node in self._removed_at

    def refuses(self, hello: Hello) -> bool:
        """Return whether a hello would reopen a link that has been removed."""
        return REDIAL_FEATURE in hello.features and hello.node in self._removed_at

    def restore(self, rows: tuple[tuple[str, bytes], ...]) -> None:
        self._removed_at = {NodeId(node): at for node, at in REMOVED_ROW.read(rows)}

    def add(self, node: NodeId, now: Instant) -> list[Effect]:
        effects: list[Effect] = []
        if len(self._removed_at) >= ENDED_MAX:
            effects += self.forget(min(self._removed_at, key=self._removed_at.__getitem__))
        self._removed_at[node] = now
        return [*effects, Persist(REMOVED_ROW.prefix + node, b"%d" % now)]

    def forget(self, node: NodeId) -> list[Effect]:
        """Delete a node's tombstone, because either end has requested the link anew."""
        was_removed = self._removed_at.pop(node, None) is not None
        return [Persist(REMOVED_ROW.prefix + node, None)] if was_removed else []


class LinkFailure(NamedTuple):
    """The time since which a standing link is down, with its latest error."""

    since: Instant
    code: str
    message: str


class LinkFailures(dict[NodeId, LinkFailure]):
    """The failure of each standing link that has not completed a handshake since, by peer."""

    def record(self, node: NodeId, code: str, message: str, now: Instant) -> None:
        """Record a lost link or a failed dial. A repeated failure keeps the time of the first."""
        self[node] = LinkFailure(self[node].since if node in self else now, code, message)
        if len(self) > ENDED_MAX:
            del self[next(iter(self))]
