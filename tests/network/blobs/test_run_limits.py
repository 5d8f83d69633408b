"""Tests that only runs may be large, and that a peer's odd runs and requests do no harm."""

import tracemalloc

import msgspec
import pytest
from msgspec.structs import replace

import protocols
from meshd.core import BlobOpened, BlobWanted, PayloadLost, ReadBlob, WriteBlob
from meshd.network.blobs.blobs import Blobs
from protocols.blob import BLOB_PORT, Chunk, Run, Want, WantRun
from protocols.bounds import CHUNK_BYTES_MAX, PAYLOAD_BYTES_MAX, RUN_BYTES_MAX
from protocols.errors import BrokenProtocol, ProtocolError
from protocols.forward import Packet, RoutedPacket
from protocols.frame import FRAME_BYTES_MAX, RUN_FRAME_BYTES_MAX, FrameDecoder
from protocols.priority import Priority
from protocols.transfer_budget import DEFAULT_BUDGET
from protocols.types import MINUTE, PacketId
from tests.network.blobs.piece_fetches import (
    CID,
    ME,
    OTHER,
    SIZE,
    SOURCE,
    T0,
    deliver,
    new_blobs,
    piece,
    requested,
)

PIECE = CHUNK_BYTES_MAX


def run_packet(size_bytes: int, kind: type[Packet] = Packet) -> Packet:
    payload = bytes(size_bytes)
    return kind(PacketId("p"), SOURCE, ME, BLOB_PORT, payload, 0, 1, 9, priority=Priority.BULK)


@pytest.mark.parametrize("kind", [Packet, RoutedPacket])
@pytest.mark.parametrize("size_bytes", [PAYLOAD_BYTES_MAX + 17, RUN_BYTES_MAX])
@pytest.mark.parametrize("change", [{"port": "app"}, {"durable": True}, {"priority": Priority(1)}])
def test_only_bulk_packets_of_blobs_may_exceed_the_old_limit(
    kind: type[Packet], size_bytes: int, change: dict[str, object]
) -> None:
    run = run_packet(size_bytes, kind)
    assert protocols.LINK.decode(protocols.LINK.encode(run)) == run
    with pytest.raises(ProtocolError):
        protocols.LINK.decode(protocols.LINK.encode(replace(run, **change)))


def test_a_large_frame_that_is_no_run_ends_its_link() -> None:
    heartbeat = msgspec.msgpack.encode(["heartbeat", 1, 0, bytes(FRAME_BYTES_MAX)])
    too_large = protocols.LINK.encode(run_packet(RUN_BYTES_MAX + PIECE))
    for frame in (heartbeat, too_large):
        with pytest.raises(BrokenProtocol):
            protocols.LINK.decode(frame)


@pytest.mark.parametrize(
    "message",
    [
        Chunk(CID, 0, SIZE, bytes(PIECE + 1)),
        Run(CID, 0, SIZE, bytes(RUN_BYTES_MAX + 1)),
        Want(CID, 0, 8 * PIECE + 1),
        WantRun(CID, 0, RUN_BYTES_MAX + 1),
    ],
    ids=lambda message: type(message).__name__,
)
def test_a_message_beyond_its_limit_is_refused(message: Chunk | Want) -> None:
    with pytest.raises(ProtocolError):
        protocols.BLOB.decode(protocols.BLOB.encode(message))


def test_a_run_that_stalls_costs_only_what_has_arrived() -> None:
    decoder = FrameDecoder(RUN_FRAME_BYTES_MAX)
    tracemalloc.start()
    try:
        assert decoder.feed(RUN_FRAME_BYTES_MAX.to_bytes(4) + bytes(1_000)) == []
        assert tracemalloc.get_traced_memory()[1] < FRAME_BYTES_MAX
    finally:
        tracemalloc.stop()


def reads_of(effects: list[object]) -> list[ReadBlob]:
    return [effect for effect in effects if isinstance(effect, ReadBlob)]


def test_the_largest_run_is_read_at_once() -> None:
    (read,) = reads_of(deliver(new_blobs(), WantRun(CID, 0, RUN_BYTES_MAX)))
    assert read.length == RUN_BYTES_MAX


def test_requests_for_runs_get_no_more_in_flight_than_those_for_pieces() -> None:
    blobs = new_blobs()
    wants = [WantRun(CID, number * 24 * PIECE, 24 * PIECE) for number in range(100)]
    reads = [read for want in wants for read in reads_of(deliver(blobs, want))]
    assert [read.length // PIECE for read in reads] == [24] * 5 + [8]
    assert blobs.serving() == (DEFAULT_BUDGET.server_peer_pieces, DEFAULT_BUDGET.receiver_pieces)


def test_a_dropped_run_is_sent_in_pieces_and_so_are_the_next_ones_of_that_peer() -> None:
    blobs = new_blobs()
    (run,) = reads_of(deliver(blobs, WantRun(CID, 0, 4 * PIECE)))
    lost = PayloadLost(run.packet, BLOB_PORT, SOURCE, "payload-too-large", OTHER)
    assert [read.offset // PIECE for read in reads_of(blobs.handle(lost, T0))] == [0, 1, 2, 3]
    assert reads_of(blobs.handle(lost, T0)) == []
    later = WantRun(CID, 4 * PIECE, 2 * PIECE)
    assert len(reads_of(deliver(blobs, later))) == 2
    assert len(reads_of(deliver(blobs, later, OTHER))) == 1


def fetching() -> tuple[Blobs, list[int]]:
    """Return a node that has the first piece of a blob, and the pieces that it awaits."""
    blobs = new_blobs()
    blobs.handle(BlobWanted(CID, SOURCE, MINUTE), T0)
    blobs.handle(BlobOpened(CID, None, ()), T0)
    return blobs, requested(deliver(blobs, piece(0))[1:])


@pytest.mark.parametrize(
    ("first", "size_bytes", "written"),
    [
        (1, 2 * PIECE, [(1, 2)]),
        (0, 3 * PIECE, [(1, 1), (2, 1)]),
        (4, 2 * PIECE, []),
        (1, 0, []),
    ],
)
def test_only_the_awaited_pieces_of_a_run_are_written(
    first: int, size_bytes: int, written: list[tuple[int, int]]
) -> None:
    blobs, awaited = fetching()
    assert awaited == [1, 2]
    run = Run(CID, first * PIECE, SIZE, bytes(size_bytes))
    assert deliver(blobs, run, OTHER) == []
    writes = [effect for effect in deliver(blobs, run) if isinstance(effect, WriteBlob)]
    assert [(write.offset // PIECE, len(write.data) // PIECE) for write in writes] == written
