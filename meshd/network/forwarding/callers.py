"""Dialling back callers, the nodes that opened a standing link to this node.

A caller redials a lost link itself, but cannot succeed if this node's address has changed, so this
node dials back as well. The caller stays in control: its hello message says whether it still wants
the link, and if it does not, it is forgotten.
"""

from collections.abc import Container, Iterator
from dataclasses import dataclass

from meshd.base.waits import Backoff, Pace
from meshd.core import Effect, OpenLink, Persist
from meshd.core.rows import RowKind, RowPolicy
from protocols.types import SECOND, Instant, NodeId

CALLER_ROW = RowKind("caller/", bytes.decode, RowPolicy.SOFT_STATE)
"""The stored rows that hold the addresses of each caller."""

CALLERS_MAX = 64
"""Maximum number of remembered callers. The one that connected least recently is evicted."""

DIAL_BACK_BACKOFF = Backoff(3 * SECOND, 60 * SECOND)
"""Delay before a lost caller is dialled back. The first leaves it three attempts of its own."""


@dataclass(slots=True)
class _Caller:
    addresses: tuple[str, ...] = ()
    dial_at: Instant | None = None
    dials: int = 0


class Callers:
    """The nodes that opened a standing link to this node, with a dial-back timer for each.

    Their published addresses are persisted across restarts.
    """

    def __init__(self, pace: Pace) -> None:
        self._pace = pace
        self._callers: dict[NodeId, _Caller] = {}

    def __contains__(self, node: object) -> bool:
        return node in self._callers

    def __iter__(self) -> Iterator[NodeId]:
        return iter(self._callers)

    def restore(self, rows: tuple[tuple[str, bytes], ...]) -> None:
        for key, value in rows:
            if key.startswith(CALLER_ROW.prefix):
                addresses = tuple(CALLER_ROW.decode(value).split())
                self._callers[NodeId(key.removeprefix(CALLER_ROW.prefix))] = _Caller(addresses)

    def add(self, node: NodeId) -> list[Effect]:
        """Remember a node whose hello asked for a standing link, and reset its dial-back delay."""
        self._callers[node] = _Caller(self._callers.pop(node, _Caller()).addresses)
        return self.forget(next(iter(self._callers))) if len(self._callers) > CALLERS_MAX else []

    def locate(self, node: NodeId, addresses: tuple[str, ...]) -> list[Effect]:
        """Update and persist a caller's published addresses. Nodes that are not callers are
        ignored.
        """
        caller = self._callers.get(node)
        if caller is None or caller.addresses == addresses:
            return []
        caller.addresses = addresses
        return [Persist(CALLER_ROW.prefix + node, "\n".join(addresses).encode())]

    def forget(self, node: NodeId) -> list[Effect]:
        """Stop dialling a node back, and delete its stored addresses."""
        return [Persist(CALLER_ROW.prefix + node, None)] if self._callers.pop(node, None) else []

    def hurry(self) -> None:
        """Reset the backoff of every caller, because this node's own addresses have changed."""
        self._callers = {node: _Caller(caller.addresses) for node, caller in self._callers.items()}

    def dial(self, busy: Container[NodeId], now: Instant) -> list[Effect]:
        """Return an `OpenLink` for each caller whose dial-back is due, and double its delay.

        Args:
            busy: Nodes to skip, because they are already linked or are dialled for another reason.
        """
        effects: list[Effect] = []
        for node, caller in self._callers.items():
            if node in busy or not caller.addresses:
                caller.dial_at = None
            elif caller.dial_at is None or caller.dial_at <= now:
                if caller.dial_at is not None:
                    caller.dials += 1
                    effects.append(OpenLink(node, caller.addresses))
                caller.dial_at = now + self._pace.stretch(DIAL_BACK_BACKOFF.delay_ns(caller.dials))
        return effects

    def next_deadline(self) -> Instant | None:
        times = (caller.dial_at for caller in self._callers.values())
        return min((at for at in times if at is not None), default=None)
