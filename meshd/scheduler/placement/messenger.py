"""Wraps the scheduler's messages in packets, each with a unique packet id."""

from collections import OrderedDict

import protocols
from meshd.base.waits import REAL_TIME, Pace
from meshd.core import Effect, PayloadOffered, ReadBlob
from meshd.network.blobs.push_batches import pack
from protocols.blob import BLOB_PORT, Chunk, ChunkBatch
from protocols.bounds import PUSHED_BYTES_MAX
from protocols.codecs import Codec
from protocols.forward import PacketIds
from protocols.job import JobMessage
from protocols.packet_labels import PacketLabel
from protocols.priority import Priority
from protocols.types import SECOND, Cid, Duration, Instant, NodeId

JOB_PORT = "job"
"""The mesh port to which job protocol messages are addressed."""

MESSAGE_LIFETIME_NS = 30 * SECOND
"""Time after which an undelivered job message is dropped."""

ANSWER_GAP_NS = 6 * SECOND
"""Time for which an identical reply to the same node is suppressed."""

ANSWERS_MAX = 4_096
"""Maximum number of replies remembered to suppress duplicates. The oldest is evicted first."""


class Messenger[T]:
    """Builds the effects that send the messages of one protocol for one component of a node.

    Args:
        me: This node's id.
        use: The label that keeps this component's packet ids distinct from those of others.
        lifetime_ns: Time after which an undelivered message is dropped.
    """

    def __init__(
        self, me: NodeId, use: PacketLabel, port: str, codec: Codec[T], lifetime_ns: Duration
    ) -> None:
        self._ids = PacketIds(me, use)
        self._port = port
        self._codec = codec
        self._lifetime_ns = lifetime_ns

    def send(
        self, node: NodeId, message: T, now: Instant, haul_bytes: int | None = None
    ) -> PayloadOffered:
        """Return the effect that sends `message` to a node or to a site address.

        `haul_bytes` announces how many bytes the recipient will fetch from this node as a result,
        so that links can account for the transfer. A value of 0 only asks for the link load.
        """
        return self._payload(node, self._port, self._codec.encode(message), now, haul_bytes)

    def push(self, node: NodeId, cid: Cid, data: bytes, now: Instant) -> PayloadOffered:
        """Return the effect that pushes a small blob to a node that is about to need it."""
        chunk = protocols.BLOB.encode(Chunk(cid, 0, len(data), data))
        return self._payload(node, BLOB_PORT, chunk, now)

    def push_batches(
        self, node: NodeId, blobs: dict[Cid, bytes], now: Instant
    ) -> list[PayloadOffered]:
        """Return the effects that push small blobs to a node that understands `ChunkBatch`."""
        sizes = {cid: len(data) for cid, data in blobs.items()}
        batches = (
            ChunkBatch(tuple([Chunk(cid, 0, sizes[cid], blobs[cid]) for cid in cids]))
            for cids in pack(sizes)
        )
        return [self._payload(node, BLOB_PORT, protocols.BLOB.encode(b), now) for b in batches]

    def push_stored(self, node: NodeId, cid: Cid, now: Instant) -> ReadBlob:
        """Return the effect that pushes a stored blob to a node, provided that it is small."""
        packet = self._ids.next(now)
        return ReadBlob(packet, cid, 0, PUSHED_BYTES_MAX, node, self._lifetime_ns, whole=True)

    def _payload(
        self, node: NodeId, port: str, data: bytes, now: Instant, haul_bytes: int | None = None
    ) -> PayloadOffered:
        return PayloadOffered(
            packet=self._ids.next(now),
            destination=node,
            port=port,
            payload=data,
            lifetime_ns=self._lifetime_ns,
            priority=Priority.CONTROL,
            haul_bytes=haul_bytes,
        )


class JobMessenger(Messenger[JobMessage]):
    """The messenger of the job protocol, which also suppresses duplicate replies.

    Args:
        pace: Stretches the lifetime of messages and the interval between repeated replies.
    """

    def __init__(self, me: NodeId, use: PacketLabel, pace: Pace = REAL_TIME) -> None:
        super().__init__(me, use, JOB_PORT, protocols.JOB, pace.stretch(MESSAGE_LIFETIME_NS))
        self._answer_gap_ns = pace.stretch(ANSWER_GAP_NS)
        self._answered: OrderedDict[tuple[NodeId, JobMessage], Instant] = OrderedDict()

    def answer(self, node: NodeId, message: JobMessage, now: Instant) -> list[Effect]:
        """Reply to a retransmitted request, unless the same reply was sent within `ANSWER_GAP_NS`.

        The earlier reply may still be in flight, and one reply per retransmission would swamp a
        node that is already lagging.
        """
        answer = (node, message)
        if now < self._answered.get(answer, now - self._answer_gap_ns) + self._answer_gap_ns:
            return []
        self._answered.pop(answer, None)
        self._answered[answer] = now
        since = now - self._answer_gap_ns
        while len(self._answered) > ANSWERS_MAX or next(iter(self._answered.values())) < since:
            self._answered.popitem(last=False)
        return [self.send(node, message, now)]
