"""FrameSession: the frames of one client, from their offer to their answers in order.

A frame is kept until it is answered, so one whose replica falls silent is sent to another. Times
are real nanoseconds.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Mapping
from dataclasses import dataclass

from protocols.serve import Inferred, Rejected
from protocols.types import SECOND, Duration, Instant, NodeId

WAIT_HALF_LIFE_NS = SECOND
"""The queue that a replica had is forgotten at this rate, so that it is tried again."""


@dataclass(slots=True)
class ClientFrame:
    """A frame, and in the end its reply."""

    number: int
    inputs: bytes
    offered_at: Instant
    node: NodeId | None = None
    """Where it was sent; in the end, the node that has answered."""
    reply: Inferred | Rejected | None = None
    answered_at: Instant = 0
    gap_ns: Duration | None = None
    """Of the first answer after a hand-over: how much longer it took than the one before."""

    @property
    def round_trip_ns(self) -> Duration:
        return self.answered_at - self.offered_at


class FrameSession:
    """At most `window` frames are under way. With `latest` a new frame replaces one that waits."""

    def __init__(self, window: int, *, latest: bool = False) -> None:
        self._window = window
        self._latest = latest
        self._count = 0
        self._due_since: Instant = 0
        self._frames: dict[int, ClientFrame] = {}
        self._waiting: deque[ClientFrame] = deque()
        self._last: ClientFrame | None = None
        self._serving: frozenset[NodeId] = frozenset()
        self._compute_ns: Duration = 0
        self._queues: dict[NodeId, tuple[Duration, Instant]] = {}

    @property
    def has_room(self) -> bool:
        return self._latest or len(self._frames) + len(self._waiting) < self._window

    @property
    def oldest(self) -> ClientFrame | None:
        """The frame whose answer is due next."""
        return next(iter(self._frames.values() or self._waiting), None)

    @property
    def waiting_since(self) -> Instant | None:
        """Since when an answer is due: a frame that replaces another waits in its stead."""
        return None if self.oldest is None else self._due_since

    @property
    def nodes(self) -> list[NodeId]:
        """Those that owe an answer, once for each."""
        return [frame.node for frame in self._frames.values() if frame.node and not frame.reply]

    def offer(self, inputs: bytes, now: Instant) -> None:
        assert self.has_room
        if self.oldest is None:
            self._due_since = now
        if self._latest:
            self._waiting.clear()
        self._waiting.append(ClientFrame(self._count, inputs, now))
        self._count += 1

    def dispatch(self, round_trips: Mapping[NodeId, Duration], now: Instant) -> list[ClientFrame]:
        """The frames to send now, each to the one of these nodes that would answer it first."""
        if not round_trips:
            return []
        for node in sorted(self._serving.difference(round_trips)):
            self.recall(node)  # its answers may have a long way now: the first to come counts
        self._serving = frozenset(round_trips)
        while self._waiting and len(self._frames) < self._window:
            frame = self._waiting.popleft()
            self._frames[frame.number] = frame
        leaving = [frame for frame in self._frames.values() if frame.node is None]
        owed = Counter(self.nodes) if leaving else Counter()

        def answers_in(node: NodeId) -> tuple[Duration, NodeId]:
            wait_ns, at = self._queues.get(node, (0, now))
            queue_ns = max(
                wait_ns >> (now - at) // WAIT_HALF_LIFE_NS, owed[node] * self._compute_ns
            )
            return round_trips[node] + queue_ns, node

        for frame in leaving:
            frame.node = min(round_trips, key=answers_in)
            owed[frame.node] += 1
        return leaving

    def recall(self, node: NodeId) -> None:
        """What this node owes is sent again."""
        for frame in self._frames.values():
            if frame.node == node and frame.reply is None:
                frame.node = None

    def on_reply(self, node: NodeId, reply: Inferred | Rejected, now: Instant) -> None:
        """The first reply to a frame counts."""
        frame = self._frames.get(reply.number)
        if frame is None or frame.reply is not None:
            return
        frame.node = node
        frame.reply = reply
        frame.answered_at = now
        frame.inputs = b""
        if isinstance(reply, Inferred):
            self._compute_ns = reply.compute_ns
            self._queues = {n: queue for n, queue in self._queues.items() if n in self._serving}
            self._queues[node] = reply.wait_ns, now

    def take(self) -> ClientFrame | None:
        """The next answer in the order of the frames, if it is here."""
        frame = next(iter(self._frames.values()), None)
        if frame is None or frame.reply is None:
            return None
        del self._frames[frame.number]
        self._due_since = frame.answered_at
        last = self._last
        self._last = frame
        if last is not None and last.node != frame.node and last.node not in self._serving:
            frame.gap_ns = max(0, frame.round_trip_ns - last.round_trip_ns)
        return frame
