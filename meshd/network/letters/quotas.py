"""Quotas on the letters in a mailbox or outbox, so that no single port or peer can fill it."""

from typing import NamedTuple, TypeAlias

from protocols.letter import Letter
from protocols.types import NodeId

LANE_LETTERS_MAX = 1_024
"""Maximum number of letters in a mailbox or outbox for one combination of peer and port."""

LANE_BYTES_MAX = 64 << 20
"""Maximum total body size in a mailbox or outbox for one combination of peer and port."""

SHARE_LETTERS_MAX = 2_048
"""Maximum number of waiting letters per peer, and in a mailbox also per port."""

SHARE_BYTES_MAX = 128 << 20
"""Maximum total body size of waiting letters per peer, and in a mailbox also per port."""

BOX_LETTERS_MAX = 8_192
"""Maximum number of letters in a whole mailbox or outbox."""

BOX_BYTES_MAX = 256 << 20
"""Maximum total body size of the letters in a whole mailbox or outbox."""

RESERVE_DIVISOR = 4
"""One part in this many of an outbox is reserved for the receivers with few undelivered letters."""

FREE_ROOM_DIVISOR = 32
"""A receiver may use the reserve while its letters take at most one part in this many of the free
room. This is the dynamic threshold of a switch with shared buffers.
"""

Scope: TypeAlias = tuple[NodeId | None, str | None]
"""The (peer, port) pair to which a quota applies. None in either position means all."""

_Limit: TypeAlias = tuple[Scope, int, int, str]
"""A scope, its maximum number of letters and of bytes, and the error code for exceeding either."""


class LetterCount(NamedTuple):
    """A number of letters and the total size of their bodies."""

    letters: int = 0
    bytes: int = 0


class LetterQuotas:
    """Counts the letters in a mailbox or outbox by peer and port, and applies the quotas."""

    def __init__(self) -> None:
        self._counts: dict[Scope, LetterCount] = {}

    @property
    def total(self) -> LetterCount:
        return self._counts.get((None, None), LetterCount())

    def refusal(self, node: NodeId, port: str, size: int) -> str:
        """Return the error code with which a mailbox refuses a letter of `size` bytes, or ""."""
        port_share = ((None, port), SHARE_LETTERS_MAX, SHARE_BYTES_MAX, "port-full")
        return self._exceeded([port_share, *_common_limits(node, port)], size)

    def can_send(self, node: NodeId, port: str, size: int) -> bool:
        """Return whether an outbox has room for another letter of `size` bytes.

        Letters to dead receivers stay for days. They must not block those to a live one, so an
        outbox has no quota per port, and keeps a reserve for receivers with few letters.
        """
        if self._exceeded(_common_limits(node, port), size):
            return False
        own = self._counts.get((node, None), LetterCount())
        limits = (BOX_LETTERS_MAX, BOX_BYTES_MAX)
        return all(
            limit - used > limit // RESERVE_DIVISOR or taken <= (limit - used) // FREE_ROOM_DIVISOR
            for limit, used, taken in zip(limits, self.total, own, strict=True)
        )

    def _exceeded(self, limits: list[_Limit], size: int) -> str:
        for scope, letters_max, bytes_max, code in limits:
            count = self._counts.get(scope, LetterCount())
            if count.letters >= letters_max or count.bytes + size > bytes_max:
                return code
        return ""

    def add(self, node: NodeId, letter: Letter) -> None:
        self._count(node, letter, 1)

    def remove(self, node: NodeId, letter: Letter) -> None:
        self._count(node, letter, -1)

    def _count(self, node: NodeId, letter: Letter, sign: int) -> None:
        for scope in ((node, letter.port), (None, letter.port), (node, None), (None, None)):
            letters, size = self._counts.pop(scope, LetterCount())
            if letters + sign:
                self._counts[scope] = LetterCount(letters + sign, size + sign * len(letter.body))


def _common_limits(node: NodeId, port: str) -> list[_Limit]:
    """Return the limits that apply in both a mailbox and an outbox."""
    return [
        ((node, port), LANE_LETTERS_MAX, LANE_BYTES_MAX, "port-full"),
        ((node, None), SHARE_LETTERS_MAX, SHARE_BYTES_MAX, "share-full"),
        ((None, None), BOX_LETTERS_MAX, BOX_BYTES_MAX, "mailbox-full"),
    ]
