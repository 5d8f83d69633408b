"""Which end of a link dials, and when it dials again after a failure."""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator

from protocols.types import MILLISECOND, SECOND, Duration, Instant, NodeId

DIAL_TIMEOUT_NS = 15 * SECOND
"""A dial without an answer by then has failed."""

DIAL_REAL_NS = 3 * SECOND
"""What a dial may take by the computers' own clock, however fast mission time is."""

NOT_DIALLED_NS = 8 * SECOND
"""A planned link that the other end has not dialled by then counts as down."""

RETRY_FIRST_NS = 500 * MILLISECOND
RETRY_MAX_NS = 8 * SECOND

UNTRUSTED_RETRY_NS = 60 * SECOND
"""A node without a valid certificate cannot announce a new one: it is dialled again this often."""


def dial_timeout_ns(pace: int) -> Duration:
    """How long a dial may take where mission time is `pace` times as fast as the computers."""
    return max(DIAL_TIMEOUT_NS, DIAL_REAL_NS * pace)


def light_allowance_ns(light_ns: Duration) -> Duration:
    """What a far link adds to the time-outs of its handshake, which takes 16 light times.

    The fixed ones cover 200 ms of light: from the ground to beyond the geostationary ring.
    """
    return 20 * max(0, light_ns - 200 * MILLISECOND)


class DialRoles:
    """The node with the lower id dials.

    The other end waits, but not for ever, and then dials too: the first may have had a reason that
    no longer holds, such as a certificate that has been renewed since.
    """

    def __init__(self, me: NodeId) -> None:
        self._me = me
        self._waits: dict[NodeId, Instant] = {}
        """Until when each node has time to dial."""
        self._taken: dict[NodeId, None] = {}
        """Nodes that this one dials in their place."""

    def we_dial(self, node: NodeId) -> bool:
        return self._me < node or node in self._taken

    def take_over(self, node: NodeId, patience_ns: Duration, now: Instant) -> bool:
        """Whether the other end has had its time to dial, so that this one does from now on."""
        if self._waits.setdefault(node, now + patience_ns) > now:
            return False
        del self._waits[node]
        self._taken[node] = None
        return True

    def retain(self, nodes: Container[NodeId]) -> None:
        """Forget all other nodes."""
        for node in [node for node in (*self._waits, *self._taken) if node not in nodes]:
            self.forget(node)

    def forget(self, node: NodeId) -> None:
        """There is a link, or none is needed: next time the other end has its time again."""
        self._waits.pop(node, None)
        self._taken.pop(node, None)

    def next_deadline(self) -> Instant | None:
        return min(self._waits.values(), default=None)


class DialBackoff:
    """When a node may be dialled again: the wait doubles with each failure, up to a bound.

    Waits are real time: where mission time is `pace` times as fast, dials that fail because the
    computers are busy must not keep them busy.
    """

    def __init__(self, pace: int = 1) -> None:
        self._pace = pace
        self._at: dict[NodeId, Instant] = {}
        self._waits: dict[NodeId, Duration] = {}

    def failed(self, node: NodeId, now: Instant, *, barred: bool) -> None:
        """A dial failed, or a link went down."""
        wait = min(RETRY_MAX_NS, self._waits.get(node, RETRY_FIRST_NS // 2) * 2)
        self._waits[node] = wait
        self._at[node] = now + (UNTRUSTED_RETRY_NS if barred else wait) * self._pace

    def forget(self, node: NodeId) -> None:
        """There is a link, or a new request for one."""
        self._at.pop(node, None)
        self._waits.pop(node, None)

    def retain(self, nodes: Iterable[NodeId]) -> None:
        """Forget all other nodes."""
        for node in self._at.keys() - nodes:
            self.forget(node)

    def is_waiting(self, node: NodeId, now: Instant) -> bool:
        return self._at.get(node, now) > now

    def items(self) -> Iterator[tuple[NodeId, Instant]]:
        return iter(self._at.items())
