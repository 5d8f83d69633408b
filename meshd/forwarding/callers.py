"""Callers: nodes that keep a standing link to this one, and are dialled back when it is lost.

A caller dials again by itself, but in vain if this node has moved. The caller still decides: its
hello says whether it wants the link, and one that does not is forgotten.
"""

from __future__ import annotations

from collections.abc import Container
from dataclasses import dataclass

from meshd.core import Effect, OpenLink, Persist
from protocols.types import SECOND, Duration, Instant, NodeId

CALLER_ROW = "caller/"
CALLERS_MAX = 64
"""Beyond it the one that called longest ago is forgotten."""

FIRST_WAIT_NS = 3 * SECOND
"""The caller has three tries of its own in this time."""

WAIT_MAX_NS = 60 * SECOND


@dataclass(slots=True)
class _Caller:
    addresses: tuple[str, ...] = ()
    dial_at: Instant | None = None
    wait_ns: Duration = FIRST_WAIT_NS


class Callers:
    """Keeps their published addresses over restarts. Waits are real time, as in `DialBackoff`."""

    def __init__(self, pace: int) -> None:
        self._pace = pace
        self._callers: dict[NodeId, _Caller] = {}

    def __contains__(self, node: object) -> bool:
        return node in self._callers

    def restore(self, rows: tuple[tuple[str, bytes], ...]) -> None:
        for key, value in rows:
            if key.startswith(CALLER_ROW):
                addresses = tuple(value.decode().split())
                self._callers[NodeId(key.removeprefix(CALLER_ROW))] = _Caller(addresses)

    def add(self, node: NodeId) -> list[Effect]:
        """Its hello has asked for a standing link."""
        self._callers[node] = _Caller(self._callers.pop(node, _Caller()).addresses)
        return self.forget(next(iter(self._callers))) if len(self._callers) > CALLERS_MAX else []

    def locate(self, node: NodeId, addresses: tuple[str, ...]) -> list[Effect]:
        """Any node has published these addresses."""
        caller = self._callers.get(node)
        if caller is None or caller.addresses == addresses:
            return []
        caller.addresses = addresses
        return [Persist(CALLER_ROW + node, "\n".join(addresses).encode())]

    def forget(self, node: NodeId) -> list[Effect]:
        return [Persist(CALLER_ROW + node, None)] if self._callers.pop(node, None) else []

    def hurry(self) -> None:
        """This node has moved: earlier failures say nothing about the next dial."""
        self._callers = {node: _Caller(caller.addresses) for node, caller in self._callers.items()}

    def dial(self, busy: Container[NodeId], now: Instant) -> list[Effect]:
        """The dials that are due, except to nodes that are linked or dialled for other reasons."""
        effects: list[Effect] = []
        for node, caller in self._callers.items():
            if node in busy or not caller.addresses:
                caller.dial_at = None
            elif caller.dial_at is None:
                caller.dial_at = now + caller.wait_ns * self._pace
            elif caller.dial_at <= now:
                caller.wait_ns = min(WAIT_MAX_NS, 2 * caller.wait_ns)
                caller.dial_at = now + caller.wait_ns * self._pace
                effects.append(OpenLink(node, caller.addresses))
        return effects

    def next_deadline(self) -> Instant | None:
        times = (caller.dial_at for caller in self._callers.values())
        return min((at for at in times if at is not None), default=None)
