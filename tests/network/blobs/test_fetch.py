"""Tests that a blob is fetched piece by piece within a window, and is kept while it is pinned."""

import pytest

import protocols
from meshd.core import (
    BlobFailed,
    BlobKept,
    BlobOpened,
    BlobRejected,
    BlobsHeld,
    BlobStored,
    BlobUnwanted,
    BlobWanted,
    CloseBlob,
    Effect,
    HoldsChanged,
    Note,
    OpenBlob,
    OwnerKind,
    PayloadArrived,
    PayloadLost,
    PayloadOffered,
    Persist,
    PieceWritten,
    ReleaseBlob,
    RoutesChanged,
    ShardFinished,
    Started,
    TimerFired,
    WriteBlob,
)
from meshd.network.blobs import blobs as limits
from meshd.network.blobs import pins
from meshd.network.blobs.blobs import Blobs
from meshd.network.blobs.paths import WINDOW_BASE
from meshd.network.context import new_context
from meshd.routing.plan_router import PlanRouter
from protocols.blob import Chunk, Missing
from protocols.bounds import CHUNK_BYTES_MAX
from protocols.cid import cid_of
from protocols.types import SECOND, NodeId, PacketId
from tests.network.blobs.piece_fetches import (
    CID,
    DATA,
    ME,
    OTHER,
    SIZE,
    SOURCE,
    T0,
    deliver,
    new_blobs,
    piece,
    requested,
    wrote,
)
from tests.network.blobs.small_blobs import hold
from tests.routing.new_routers import router_and_cluster


def want(blobs: Blobs, source: NodeId = SOURCE, lifetime_s: int = 600) -> list[Effect]:
    return blobs.handle(BlobWanted(CID, source, lifetime_s * SECOND), T0)


def begin(blobs: Blobs, size: int | None = None, *held: tuple[int, int]) -> list[Effect]:
    """Start fetching the test blob, and report to the fetch which ranges are already on disk."""
    assert want(blobs) == [OpenBlob(CID)]
    return blobs.handle(BlobOpened(CID, size, held), T0)


def test_the_first_piece_gives_the_size_and_opens_the_window() -> None:
    blobs = new_blobs()
    assert requested(begin(blobs)) == [0]
    effects = deliver(blobs, piece(0))
    assert effects[0] == WriteBlob(CID, 0, piece(0).data, SIZE)
    assert requested(effects) == [1, 2]  # the window is three, and one piece is being written
    assert requested(wrote(blobs, 0)) == [3]
    assert requested(deliver(blobs, piece(3))) == [4]
    assert [requested(deliver(blobs, piece(i))) for i in (1, 2, 4, 5)] == [[5], [6], [], []]
    assert deliver(blobs, piece(6)) == [WriteBlob(CID, 6 * CHUNK_BYTES_MAX, bytes(10), SIZE)]
    assert wrote(blobs, 1, 2, 3, 4, 5) == []
    (progress,) = blobs.view()
    assert (progress.size, progress.received_bytes, progress.resumed) == (SIZE, SIZE - 10, 0)
    assert blobs.next_deadline() == blobs._fetches[CID].until  # the store has not answered yet
    assert blobs.handle(BlobStored(CID, SIZE), T0) == []
    assert want(blobs) == [BlobStored(CID, 0)]


def test_pieces_on_disk_are_not_requested_again() -> None:
    blobs = new_blobs()
    piece_bytes = CHUNK_BYTES_MAX
    held = ((0, 2 * piece_bytes), (3 * piece_bytes, 4 * piece_bytes), (6 * piece_bytes, SIZE))
    assert requested(begin(blobs, SIZE, *held)) == [2, 4]
    (progress,) = blobs.view()
    assert progress.received_bytes == progress.resumed == 3 * piece_bytes + 10
    assert requested(deliver(blobs, piece(2))) == [5]


def test_requests_wait_for_the_disk() -> None:
    blobs = new_blobs()
    size = 500 * CHUNK_BYTES_MAX
    begin(blobs)
    received = 0
    effects = deliver(blobs, Chunk(CID, 0, size, bytes(CHUNK_BYTES_MAX)))
    while new := requested(effects):
        effects = []
        for number in new:
            received += 1
            chunk = Chunk(CID, number * CHUNK_BYTES_MAX, size, bytes(CHUNK_BYTES_MAX))
            effects += deliver(blobs, chunk)
    assert received + 1 == WINDOW_BASE  # and then it waits for the disk
    next_pieces = requested(blobs.handle(PieceWritten(CID, 0, 20 * CHUNK_BYTES_MAX), T0))
    assert next_pieces == [
        *range(WINDOW_BASE, WINDOW_BASE + 16)
    ]  # while a quarter of the window is free


def test_rejected_bytes_of_an_earlier_fetch_are_fetched_once_more() -> None:
    blobs = new_blobs()
    begin(blobs, SIZE, (0, CHUNK_BYTES_MAX))
    rejected = BlobRejected(CID, "hash-mismatch")
    assert blobs.handle(rejected, T0) == [OpenBlob(CID)]
    assert requested(blobs.handle(BlobOpened(CID, None), T0)) == [0]
    assert blobs.handle(rejected, T0) == [CloseBlob(CID, False), BlobFailed(CID, "hash-mismatch")]


def test_empty_blob_is_one_empty_piece() -> None:
    blobs = new_blobs()
    begin(blobs)
    assert deliver(blobs, Chunk(CID, 0, 0, b"")) == [WriteBlob(CID, 0, b"", 0)]


def test_a_piece_that_was_not_requested_is_ignored() -> None:
    blobs = new_blobs()
    assert deliver(blobs, piece(0)) == []
    begin(blobs)
    assert deliver(blobs, piece(1)) == []
    assert deliver(blobs, piece(0), OTHER) == []
    deliver(blobs, piece(0))
    assert deliver(blobs, piece(0)) == []


@pytest.mark.parametrize(
    ("chunk", "code"),
    [
        (piece(1, SIZE + 1), "size-changed"),
        (Chunk(CID, CHUNK_BYTES_MAX, SIZE, b"short"), "piece-length"),
    ],
)
def test_a_source_of_inconsistent_pieces_fails_the_fetch(chunk: Chunk, code: str) -> None:
    blobs = new_blobs()
    begin(blobs)
    deliver(blobs, piece(0))
    assert deliver(blobs, chunk) == [CloseBlob(CID, keep=False), BlobFailed(CID, code)]
    assert blobs.view() == ()


def test_a_piece_that_was_requested_at_another_rate_is_ignored() -> None:
    blobs = new_blobs()
    begin(blobs)
    assert deliver(blobs, Chunk(CID, 0, SIZE, bytes(2_048))) == []
    assert WriteBlob(CID, 0, bytes(CHUNK_BYTES_MAX), SIZE) in deliver(blobs, piece(0))


def test_missing_blob_fails_when_its_source_says_so() -> None:
    blobs = new_blobs()
    begin(blobs)
    assert deliver(blobs, Missing(CID), OTHER) == []
    assert deliver(blobs, Missing(CID)) == [CloseBlob(CID, True), BlobFailed(CID, "blob-missing")]
    assert deliver(blobs, Missing(CID)) == []


def test_rejected_bytes_fail_the_fetch() -> None:
    blobs = new_blobs()
    begin(blobs)
    rejected = BlobRejected(CID, "hash-mismatch")
    failed = [CloseBlob(CID, keep=False), BlobFailed(CID, "hash-mismatch")]
    assert blobs.handle(rejected, T0) == failed


def test_a_late_piece_is_requested_again_at_growing_intervals_until_the_fetch_fails() -> None:
    blobs = new_blobs()
    begin(blobs)
    waits = []
    now = T0
    while True:
        at = blobs.next_deadline()
        assert at is not None
        effects = blobs.handle(TimerFired(), at)
        if not requested(effects):
            break
        waits.append((at - now) // SECOND)
        now = at
    assert waits[:7] == [4, 8, 12, 16, 20, 20, 20]
    assert at == T0 + 600 * SECOND
    assert effects == [CloseBlob(CID, keep=True), BlobFailed(CID, "fetch-timeout")]
    assert blobs.next_deadline() is None


def failure_times(blobs: Blobs, until_s: int) -> list[int]:
    """Let the timers run while the source is silent, and return the second of each failure."""
    times = []
    while (at := blobs.next_deadline()) is not None and at <= T0 + until_s * SECOND:
        for effect in blobs.handle(TimerFired(), at):
            if isinstance(effect, BlobFailed):
                times.append((at - T0) // SECOND)
    return times


def test_a_long_queue_at_a_silent_source_fails_after_one_timeout() -> None:
    blobs = new_blobs()
    for number in range(100):
        blobs.handle(BlobWanted(cid_of(bytes(number)), SOURCE, 60 * SECOND), T0)
    blobs.handle(BlobWanted(cid_of(b"patient"), SOURCE, 100 * SECOND), T0)
    blobs.handle(BlobWanted(cid_of(b"late"), SOURCE, 60 * SECOND), T0 + 30 * SECOND)
    assert failure_times(blobs, 1_000) == [60] * 100 + [120, 160]


def test_waiting_fetches_outlive_a_timeout_at_a_source_that_answers_others() -> None:
    blobs = new_blobs()
    begin(blobs)
    for number in range(100):
        blobs.handle(BlobWanted(cid_of(bytes(number)), SOURCE, 60 * SECOND), T0)
    assert failure_times(blobs, 30) == []
    missing = protocols.BLOB.encode(Missing(CID))
    blobs.handle(
        PayloadArrived(PacketId("p"), SOURCE, "blob", missing, T0, (), ()), T0 + 30 * SECOND
    )
    assert failure_times(blobs, 60) == [60] * (limits.FROM_ONE_MAX - 1)


def test_a_lost_request_is_repeated_soon_however_distant_its_source(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Right after a partition, routing may overestimate how long the source will be unreachable."""
    monkeypatch.setattr(PlanRouter, "delays_from", lambda *_: {SOURCE: 100 * SECOND})
    blobs = new_blobs()
    (request,) = (e for e in begin(blobs) if isinstance(e, PayloadOffered))
    assert blobs.next_deadline() == T0 + 204 * SECOND
    blobs.handle(PayloadLost(request.packet, "blob", SOURCE, "expires-before-arrival", ME), T0)
    deadline = blobs.next_deadline()
    assert deadline == T0 + 4 * SECOND
    assert requested(blobs.handle(TimerFired(), deadline))


def test_lost_requests_are_not_repeated_at_every_change_of_routes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(PlanRouter, "delays_from", lambda *_: {SOURCE: SECOND})
    blobs = new_blobs()
    requests = [e for e in begin(blobs) if isinstance(e, PayloadOffered)]
    for tick in range(100):
        now = T0 + tick * SECOND // 10
        blobs.handle(PayloadLost(requests[-1].packet, "blob", SOURCE, "no-route", ME), now)
        blobs.handle(RoutesChanged(), now)
        deadline = blobs.next_deadline()
        if deadline is not None and deadline <= now:
            effects = blobs.handle(TimerFired(), now)
            requests += [e for e in effects if isinstance(e, PayloadOffered)]
    assert len(requests) == 10


def test_a_request_across_an_outage_is_repeated_when_that_ends_early(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The delayed request may have arrived while its response was dropped, so a retry is needed."""
    delays = {SOURCE: 100 * SECOND}
    monkeypatch.setattr(PlanRouter, "delays_from", lambda *_: delays)
    blobs = new_blobs()
    begin(blobs)
    assert blobs.handle(RoutesChanged(), T0) == []
    assert blobs.next_deadline() == T0 + 204 * SECOND
    delays[SOURCE] = SECOND
    blobs.handle(RoutesChanged(), T0 + 10 * SECOND)
    assert blobs.next_deadline() == T0 + 16 * SECOND


def test_a_fetch_goes_on_while_pieces_arrive() -> None:
    blobs = new_blobs()
    assert want(blobs, lifetime_s=3) == [OpenBlob(CID)]
    blobs.handle(BlobOpened(CID, None), T0)
    for number in range(7):
        now = T0 + number * 2 * SECOND
        data = protocols.BLOB.encode(piece(number))
        arrived = PayloadArrived(PacketId("p"), SOURCE, "blob", data, T0, (), ())
        blobs.handle(TimerFired(), now)
        blobs.handle(arrived, now)
        blobs.handle(PieceWritten(CID, number * CHUNK_BYTES_MAX, len(piece(number).data)), now)
    assert blobs.view()[0].received_bytes == SIZE


def test_a_blob_stays_while_it_is_wanted() -> None:
    blobs = new_blobs()
    assert requested(begin(blobs)) == [0]
    assert want(blobs) == []
    deliver(blobs, Chunk(CID, 0, 0, b""))
    blobs.handle(BlobStored(CID, 0), T0)
    hold(blobs, "other", CID)
    assert blobs.handle(BlobUnwanted(CID), T0) == []
    assert hold(blobs, "other") == [ReleaseBlob(CID)]
    assert blobs.handle(BlobUnwanted(CID), T0) == []


def test_an_unwanted_fetch_ends_and_keeps_its_pieces() -> None:
    blobs = new_blobs()
    begin(blobs)
    assert want(blobs) == []
    hold(blobs, "other", CID)
    assert blobs.handle(BlobUnwanted(CID), T0) == []
    assert hold(blobs, "other") == [CloseBlob(CID, keep=True)]
    assert deliver(blobs, piece(0)) == []
    assert blobs.handle(BlobOpened(CID, None), T0) == wrote(blobs, 0) == []


def test_a_kept_blob_survives_restarts_and_releases() -> None:
    blobs = new_blobs(DATA)
    row = Persist(f"blob/{CID}", b"")
    assert blobs.handle(BlobKept(CID, True), T0) == [row]
    assert blobs.handle(BlobKept(CID, True), T0) == []
    assert want(blobs) == [BlobStored(CID, 0)]
    assert blobs.handle(BlobUnwanted(CID), T0) == []
    restarted = Blobs(new_context(*router_and_cluster(ME)))
    restarted.handle(Started(((row.key, b""),), (CID,)), T0)
    assert restarted.next_deadline() is None and restarted.pins.is_kept(CID)
    removed = [Persist(row.key, None), ReleaseBlob(CID)]
    assert restarted.handle(BlobKept(CID, False), T0) == removed
    assert restarted.handle(BlobKept(CID, False), T0) == []


@pytest.mark.parametrize("pins_first", [False, True])
def test_an_upload_does_not_let_a_job_end_a_users_pin(pins_first: bool) -> None:
    blobs = new_blobs(DATA)
    for until_used in (not pins_first, pins_first):
        blobs.handle(BlobKept(CID, True, until_used), T0)
    assert blobs.handle(BlobsHeld(OwnerKind.JOB, ("j",), (CID,)), T0) == []
    assert blobs.handle(BlobsHeld(OwnerKind.JOB, ("j",), ()), T0) == []


def test_a_download_does_not_end_the_pin_of_an_upload() -> None:
    blobs = new_blobs(DATA)
    blobs.handle(BlobKept(CID, True, until_used=True), T0)
    assert hold(blobs, "reader", CID) == hold(blobs, "reader") == []
    taken = blobs.handle(BlobsHeld(OwnerKind.JOB, ("j",), (CID,)), T0)
    assert taken == [Persist(f"blob/{CID}", None)]


def test_a_blob_may_be_kept_before_it_arrives() -> None:
    blobs = new_blobs()
    blobs.handle(BlobKept(CID, True), T0)
    begin(blobs)
    blobs.handle(BlobStored(CID, SIZE), T0)
    assert blobs.handle(BlobUnwanted(CID), T0) == []
    assert blobs.handle(BlobKept(CID, False), T0)[1:] == [ReleaseBlob(CID)]


def test_kept_blobs_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pins, "KEPT_MAX", 1)
    blobs = new_blobs(DATA)
    blobs.handle(BlobKept(CID, True), T0)
    (note,) = blobs.handle(BlobKept(cid_of(b"other"), True), T0)
    assert isinstance(note, Note) and note.code == "kept-full"


def test_output_of_a_shard_is_released_unless_it_is_held() -> None:
    blobs = new_blobs()
    blobs.handle(ShardFinished("j/0/1", "ok", "", CID, SIZE, 1), T0)
    assert blobs.handle(HoldsChanged(), T0) == [ReleaseBlob(CID)]


def test_later_source_takes_over() -> None:
    blobs = new_blobs()
    begin(blobs)
    assert requested(want(blobs, OTHER), OTHER) == [0]
    assert deliver(blobs, piece(0), SOURCE) == []
    assert requested(deliver(blobs, piece(0), OTHER), OTHER) == [1, 2]


def test_own_blob_is_here_or_missing() -> None:
    assert want(new_blobs(DATA), ME) == [BlobStored(CID, 0)]
    assert want(new_blobs(), ME) == [BlobFailed(CID, "blob-missing")]


def test_fetches_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "FETCHES_MAX", 1)
    blobs = new_blobs()
    blobs.handle(BlobWanted(cid_of(b"x"), SOURCE, SECOND), T0)
    assert want(blobs) == [BlobFailed(CID, "fetches-full")]


def test_concurrent_fetches_from_one_source_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "FROM_ONE_MAX", 1)
    blobs = new_blobs()
    names = [cid_of(bytes([number])) for number in range(4)]
    wanted = [(names[0], SOURCE), (names[1], SOURCE), (names[2], SOURCE), (names[3], OTHER)]
    effects = [blobs.handle(BlobWanted(cid, source, SECOND), T0) for cid, source in wanted]
    assert effects == [[OpenBlob(names[0])], [], [], [OpenBlob(names[3])]]
    # A queued fetch cannot time out: its timeout starts when the fetch does.
    assert blobs.next_deadline() == T0 + SECOND
    later = T0 + SECOND // 2
    assert OpenBlob(names[1]) in blobs.handle(BlobUnwanted(names[0]), later)
    blobs.handle(BlobUnwanted(names[3]), later)
    assert blobs.next_deadline() == later + SECOND
    assert blobs.handle(BlobUnwanted(names[2]), later) == [CloseBlob(names[2], keep=True)]


def test_a_malformed_message_is_noted() -> None:
    arrived = PayloadArrived(PacketId("p"), SOURCE, "blob", b"\xc1", T0, (), ())
    (note,) = new_blobs().handle(arrived, T0)
    assert isinstance(note, Note) and note.code == "bad-message"


def test_a_fetch_ends_when_a_shard_of_this_node_puts_out_the_blob() -> None:
    """The shard and the fetch each pin the blob, so one release does not drop a stored result."""
    blobs = new_blobs()
    want(blobs)
    finished = ShardFinished("run", "ok", "", CID, SIZE, SECOND)
    assert blobs.handle(finished, T0) == [CloseBlob(CID, keep=False), BlobStored(CID, 0)]
    assert blobs.view() == () and deliver(blobs, piece(0)) == []
    hold(blobs, "other", CID)
    assert blobs.handle(BlobUnwanted(CID), T0) == []
    assert hold(blobs, "other") == [ReleaseBlob(CID)]


def test_a_request_that_relays_need_not_carry_after_all_counts_from_now() -> None:
    """It was to be carried until 6,000 s, and a pass comes early at 100 s."""
    blobs = new_blobs()
    begin(blobs)
    (fetch,) = blobs.fetches()
    fetch.on_requested(PacketId("p"), (0, 10), fetch.paths[0], 0, 6_000 * SECOND)
    fetch.retry_soon(0, 100 * SECOND)
    request = fetch.asked[0]
    assert request.asked_at == 100 * SECOND < request.again_at < 110 * SECOND
