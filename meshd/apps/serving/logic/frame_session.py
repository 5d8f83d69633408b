"""Client-side sliding window for a stream of inference requests (frames) to a served model.

Each frame is kept until a replica has responded, so it can be resent to another replica after a
failure or a handover. Responses are delivered once and in the order of the frames. All times are
nanoseconds of real time.
"""

from collections import Counter, deque
from collections.abc import Mapping
from dataclasses import dataclass

from protocols.serve import Inferred, Rejected
from protocols.types import SECOND, Duration, Instant, NodeId

WAIT_HALF_LIFE_NS = SECOND
"""Half-life of the queueing delay that a replica last reported.

The estimate decays so that a replica that was once busy is eventually tried again.
"""


@dataclass(slots=True)
class ClientFrame:
    """One inference request (a frame) as the client tracks it, with its response once
    that arrives.
    """

    number: int
    """Sequence number of the frame within its session, starting at 0."""
    inputs: bytes
    """The encoded input tensors. They are released when the response arrives."""
    offered_at: Instant
    node: NodeId | None = None
    """The replica that was sent the frame or has responded; None while the frame awaits sending."""
    reply: Inferred | Rejected | None = None
    answered_at: Instant = 0
    gap_ns: Duration | None = None
    """Extra latency caused by a handover, or None unless this is the first response after one.

    The gap is this frame's round-trip time minus that of the previous frame, and at least 0.
    """

    @property
    def round_trip_ns(self) -> Duration:
        """Time from the submission of the frame to the arrival of its response."""
        return self.answered_at - self.offered_at


class FrameSession:
    """Tracks one client's frames: limits those in flight, picks replicas and orders the responses.

    Args:
        window: Maximum number of frames in flight.
        latest: If false, a full window applies backpressure through `has_room`. If true, new frames
            are always accepted, and each replaces any frame still waiting for the window.
    """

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
        """Whether `offer` may be called with another frame."""
        return self._latest or len(self._frames) + len(self._waiting) < self._window

    @property
    def oldest(self) -> ClientFrame | None:
        """The frame whose response must be delivered next, or None if no frame is outstanding."""
        return next(iter(self._frames.values() or self._waiting), None)

    @property
    def waiting_since(self) -> Instant | None:
        """The time since which the client has been waiting for its next response, or None if idle.

        Replacing a waiting frame with a newer one does not restart this time.
        """
        return None if self.oldest is None else self._due_since

    @property
    def nodes(self) -> list[NodeId]:
        """The replica of each frame in flight. A node appears once for each response that
        it owes.
        """
        return [frame.node for frame in self._frames.values() if frame.node and not frame.reply]

    def offer(self, inputs: bytes, now: Instant) -> None:
        """Queue a new frame for sending. The caller must check `has_room` first."""
        assert self.has_room
        if self.oldest is None:
            self._due_since = now
        if self._latest:
            self._waiting.clear()
        self._waiting.append(ClientFrame(self._count, inputs, now))
        self._count += 1

    def dispatch(self, round_trips: Mapping[NodeId, Duration], now: Instant) -> list[ClientFrame]:
        """Return the frames to send now, with `node` set to the replica expected to respond first.

        Unanswered frames at a replica that has stopped serving are returned again, for resending.

        Args:
            round_trips: The replicas that serve now, with the round-trip time to each.
            now: The current real time.
        """
        if not round_trips:
            return []
        for node in sorted(self._serving.difference(round_trips)):
            # After a handover the old replica may be many hops away. Resend its frames and keep
            # whichever response arrives first.
            self.recall(node)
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
        """Mark all unanswered frames sent to a node, so that the next `dispatch` resends them."""
        for frame in self._frames.values():
            if frame.node == node and frame.reply is None:
                frame.node = None

    def on_reply(self, node: NodeId, reply: Inferred | Rejected, now: Instant) -> None:
        """Record a replica's response to a frame. Only the first response to each frame is kept."""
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
        """Remove and return the oldest frame if its response has arrived; otherwise return None."""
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
