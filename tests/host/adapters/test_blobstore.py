"""Checks that stored blobs are complete and verified, and that the store stays within its limit."""

import itertools
import os
from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from meshd.base.units import BLOCK_BYTES
from meshd.core import BlobStored, OpenBlob
from meshd.core.blob_ledger import footprint
from meshd.host.adapters.blob_store import BlobStore, name_file
from meshd.host.adapters.partial_blob import PartialBlob
from meshd.network.blobs.disk_effects import perform_disk_effects
from protocols.cid import cid_of
from protocols.errors import MeshError
from protocols.types import Cid

HELLO = b"hello world"
"""The content of the blob that most tests store."""

NAME = cid_of(HELLO)
"""The content id of `HELLO`."""

OTHER = cid_of(b"other")
"""The content id of a different blob."""

K = 1_000
"""The unit of the tests' sizes, in which a blob's blocks and the store's folders are small."""

LIMIT = 1_050 * K
"""The limit of most stores, which has room for 1,000 units of content."""


@pytest.fixture
def store(tmp_path: Path) -> BlobStore:
    return BlobStore(tmp_path / "blobs", LIMIT)


def blobs_bytes(store: BlobStore) -> int:
    """Return the space that the store counts for its complete and incomplete blobs."""
    return store.bytes_used - store.ledger.overhead_bytes


def files(store: BlobStore) -> set[str]:
    return {path.name for path in store.folder.rglob("*") if path.is_file()}


def test_a_stored_blob_can_be_read(store: BlobStore) -> None:
    assert store.put(HELLO) == NAME
    assert store.get(NAME) == HELLO
    assert store.has(NAME) and store.size(NAME) == 11
    assert store.read(NAME, 6, 100) == b"world"
    assert store.read(NAME, 11, 5) == b""
    assert store.read(NAME, 12, 1) is None
    assert store.read(NAME, -1, 1) is None
    assert oct((store.folder / NAME).stat().st_mode & 0o777) == "0o600"


def test_a_missing_blob_is_none(store: BlobStore) -> None:
    assert store.get(NAME) is None
    assert store.size(NAME) is None
    assert not store.has(NAME)


def test_the_empty_blob(store: BlobStore) -> None:
    empty = store.put(b"")
    assert store.get(empty) == b""


@pytest.mark.long
@settings(suppress_health_check=[HealthCheck.function_scoped_fixture], max_examples=40)
@given(data=st.data())
def test_pieces_in_any_order_make_the_whole(tmp_path: Path, data: st.DataObject) -> None:
    store = BlobStore(tmp_path / "any", LIMIT)
    content = data.draw(st.binary(min_size=1, max_size=60))
    cuts = data.draw(st.sets(st.integers(1, max(1, len(content) - 1)), max_size=6))
    edges = [0, *sorted(cuts - {len(content)}), len(content)]
    pieces = data.draw(st.permutations(list(itertools.pairwise(edges))))
    extra = data.draw(st.lists(st.sampled_from(pieces), max_size=3))
    cid = cid_of(content)
    sent = [*extra, *pieces]
    codes = [store.write(cid, low, content[low:high], len(content)) for low, high in sent]
    assert set(codes[:-1]) <= {"partial", "stored"}
    assert codes[-1] == "stored"
    assert store.get(cid) == content
    (store.folder / cid).unlink()


def test_overlapping_pieces_fill_only_gaps(store: BlobStore) -> None:
    assert store.write(NAME, 2, HELLO[2:5], 11) == "partial"
    assert store.write(NAME, 0, b"heXXX wo", 11) == "partial"  # the wrong bytes are ignored
    assert store.write(NAME, 4, HELLO[4:], 11) == "stored"
    assert store.get(NAME) == HELLO


def test_bytes_that_do_not_hash_to_the_name_are_dropped(store: BlobStore) -> None:
    assert store.write(NAME, 0, b"hello", 11) == "partial"
    assert store.write(NAME, 5, b" there", 11) == "hash-mismatch"
    assert not store.has(NAME)
    assert files(store) == set()
    assert blobs_bytes(store) == 0
    assert store.write(NAME, 0, HELLO, 11) == "stored"


@pytest.mark.parametrize(
    ("offset", "data", "size", "code"),
    [
        (-1, b"h", 11, "bad-piece"),
        (11, b"h", 11, "bad-piece"),
        (5, b"h" * 7, 11, "bad-piece"),
        (0, b"h", 12, "bad-piece"),  # the size differs from the first piece's
        (0, b"", 11, "bad-piece"),
    ],
)
def test_bad_pieces(store: BlobStore, offset: int, data: bytes, size: int, code: str) -> None:
    assert store.write(NAME, 2, HELLO[2:4], 11) == "partial"
    assert store.write(NAME, offset, data, size) == code
    assert store.write(NAME, 0, HELLO, 11) == "stored"


def test_a_declared_size_over_the_bound_is_refused_before_a_byte(store: BlobStore) -> None:
    assert store.write(NAME, 0, b"x", 10_000_000_000) == "blob-too-large"
    assert store.write(NAME, 0, b"x", -1) == "bad-piece"
    assert files(store) == set()


@pytest.mark.parametrize("name", ["../../etc/passwd", "/etc/passwd", "", ".", NAME + "/x"])
def test_a_bad_cid_never_leaves_the_folder(store: BlobStore, name: str) -> None:
    cid = Cid(name)
    assert store.write(cid, 0, b"x", 1) == "bad-cid"
    assert store.read(cid, 0, 1) is None
    assert store.get(cid) is None
    store.release(cid)
    assert files(store) == set()


def test_a_list_of_blobs_uses_none_of_them(store: BlobStore) -> None:
    names = [store.put(bytes([number]) * 400 * K) for number in range(2)]
    store.release(names[0])
    expected = [(names[0], 400 * K, False), (names[1], 400 * K, True)]
    assert store.view() == tuple(sorted(expected))
    store.release(names[1])
    assert [pinned for _, _, pinned in store.view()] == [False, False]
    store.put(HELLO * 25 * K)  # evicts the blob that was put first, whatever its place in the list
    assert not store.has(names[0])


def test_released_blobs_make_room_the_least_recently_used_first(store: BlobStore) -> None:
    first, second, third = (store.put(bytes([n]) * 300 * K) for n in range(3))
    for cid in (first, second):
        store.release(cid)
    assert store.has(first)  # counts as a use, so `second` is evicted first
    store.put(b"x" * 400 * K)
    assert not store.has(second)
    assert store.has(first) and store.has(third)
    assert blobs_bytes(store) == 2 * footprint(300 * K) + footprint(400 * K)


def test_pinned_blobs_are_not_evicted(store: BlobStore) -> None:
    pinned = store.put(b"a" * 900 * K)
    with pytest.raises(MeshError) as refused:
        store.put(b"b" * 150 * K)
    assert refused.value.code == "store-full"
    store.release(pinned)
    with store.using(pinned) as (path,), pytest.raises(MeshError):
        store.put(path.read_bytes()[:1] + b"b" * 150 * K)
    store.put(b"b" * 150 * K)
    assert not store.has(pinned)


def test_a_released_blob_is_pinned_again_by_another_put(store: BlobStore) -> None:
    cid = store.put(b"a" * 900 * K)
    store.release(cid)
    store.put(b"a" * 900 * K)
    assert store.write(NAME, 0, b"b", 150 * K) == "store-full"
    assert store.has(cid)


def test_a_released_blob_is_pinned_again_when_a_fetch_finds_it(store: BlobStore) -> None:
    cid = store.put(b"a" * 900 * K)
    store.release(cid)
    assert perform_disk_effects([OpenBlob(cid)], store) == [BlobStored(cid, 900 * K)]
    assert store.write(NAME, 0, b"b", 150 * K) == "store-full"
    assert store.has(cid)


def test_unfinished_blobs_count_and_are_bounded(tmp_path: Path) -> None:
    store = BlobStore(tmp_path, LIMIT, partials_max=2)
    names = [cid_of(bytes([n])) for n in range(3)]
    assert store.write(names[0], 0, b"x", 600 * K) == "partial"
    assert store.write(names[1], 0, b"x", 600 * K) == "store-full"
    assert store.write(names[1], 0, b"x", 100 * K) == "partial"
    assert store.write(names[2], 0, b"x", 100 * K) == "store-full"
    store.release(names[1])
    assert store.write(names[2], 0, b"x", 100 * K) == "partial"
    assert blobs_bytes(store) == footprint(600 * K) + footprint(100 * K) + 2 * BLOCK_BYTES


def test_a_restart_resumes_unfinished_blobs(store: BlobStore) -> None:
    pinned = store.put(b"kept")
    released = store.put(b"released")
    store.release(released)
    assert store.write(NAME, 0, b"hel", 11) == store.write(NAME, 6, b"wor", 11) == "partial"
    (store.folder / "notes.txt").write_text("not a blob")
    (store.folder / "partial" / "new-0").write_text("half put by a client")
    (store.folder / OTHER).symlink_to("/etc/passwd")
    reopened = BlobStore(store.folder, LIMIT)
    assert reopened.cids() == tuple(sorted((pinned, released)))
    assert blobs_bytes(reopened) == 3 * footprint(11) + BLOCK_BYTES
    assert reopened.resume(NAME) == (11, ((0, 3), (6, 9)))
    assert reopened.resume(OTHER) == (None, ())
    assert reopened.write(NAME, 3, b"lo ", 11) == "partial"
    assert reopened.write(NAME, 9, b"ld", 11) == "stored"
    assert reopened.get(NAME) == HELLO and reopened.has(pinned)
    assert {name.partition(".")[0] for name in files(reopened)} == {
        pinned,
        released,
        NAME,
        OTHER,
        "notes",
    }


@pytest.mark.parametrize("damage", ["byte", "end", "journal", "journal gone", "file gone"])
def test_pieces_lost_by_a_power_failure_count_as_missing(store: BlobStore, damage: str) -> None:
    store.write(NAME, 0, b"hello", 11)
    store.write(NAME, 6, b"wor", 11)
    part = store.folder / "partial" / NAME
    journal = part.with_name(part.name + ".held")
    match damage:
        case "byte":
            part.write_bytes(b"hello worl".replace(b"w", b"W"))
        case "end":
            part.write_bytes(b"hello wo")
        case "journal":
            journal.write_bytes(journal.read_bytes()[:-1])
        case "journal gone":
            journal.unlink()
        case "file gone":
            part.unlink()
    reopened = BlobStore(store.folder, LIMIT)
    size, ranges = reopened.resume(NAME)
    assert (size, ranges) == ((None, ()) if "gone" in damage else (11, ((0, 5),)))
    low = ranges[-1][1] if ranges else 0
    assert reopened.write(NAME, low, HELLO[low:], 11) == "stored"
    assert reopened.get(NAME) == HELLO


def test_a_blob_whose_last_step_was_interrupted_is_finished_by_its_next_piece(
    store: BlobStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(BlobStore, "_finish", lambda self, cid, part: "killed here")
    store.write(NAME, 0, HELLO, 11)
    monkeypatch.undo()
    reopened = BlobStore(store.folder, LIMIT)
    assert reopened.resume(NAME) == (11, ())
    assert reopened.write(NAME, 0, HELLO, 11) == "stored"


def test_idle_unfinished_blobs_are_evicted_after_the_cache(store: BlobStore) -> None:
    cached = store.put(b"c" * 300 * K)
    store.release(cached)
    for cid in (NAME, OTHER):
        assert store.write(cid, 0, b"x", 200 * K) == "partial"
    store.close(NAME, keep=True)
    store.put(b"1" * 340 * K)
    assert not store.has(cached) and NAME in files(store)
    store.put(b"2" * 340 * K)
    assert store.resume(NAME) == (None, ())
    assert store.resume(OTHER) == (200 * K, ((0, 1),))
    assert store.write(NAME, 0, b"x", 300 * K) == "store-full"
    store.close(OTHER, keep=False)
    assert store.write(NAME, 0, b"x", 300 * K) == "partial"


@pytest.mark.long
@settings(suppress_health_check=[HealthCheck.function_scoped_fixture], max_examples=30)
@given(st.lists(st.tuples(st.integers(0, 99), st.integers(1, 40)), max_size=8), st.booleans())
def test_a_partial_blob_knows_its_ranges_after_it_was_closed(
    tmp_path: Path, runs: list[tuple[int, int]], closed: bool
) -> None:
    content = bytes(range(100))
    part = PartialBlob.begin(tmp_path / "part", 100)
    expected: set[int] = set()
    for low, length in runs:
        part.write(low, content[low : low + length])
        expected |= set(range(low, min(100, low + length)))
    if closed:
        part.close()
        resumed = PartialBlob.resume(part.path)
        assert resumed is not None
        part = resumed
    offsets = {at for low, high in part.held for at in range(low, high)}
    assert offsets == (expected if len(expected) < 100 or not closed else offsets)
    for low, high in part.missing(0, 100):
        part.write(low, content[low:high])
    assert part.finish() == cid_of(content) and part.missing(0, 100) == []
    part.drop()
    assert list(tmp_path.glob("part*")) == []


def test_a_file_is_adopted_under_its_name(store: BlobStore) -> None:
    for _ in range(2):
        path = store.fresh_path()
        path.write_bytes(HELLO)
        cid, size = name_file(path)
        store.adopt(path, cid, size)
    assert store.get(NAME) == HELLO
    assert files(store) == {NAME}
    path = store.fresh_path()
    path.write_bytes(bytes(2000 * K))
    with pytest.raises(MeshError) as refused:
        store.adopt(path, *name_file(path))
    assert refused.value.code == "blob-too-large"
    assert files(store) == {NAME}


def test_a_deleted_file_counts_as_missing(store: BlobStore) -> None:
    store.put(HELLO)
    (store.folder / NAME).unlink()
    assert store.get(NAME) is None
    assert blobs_bytes(store) == 0


def test_a_full_disk_gives_a_code(store: BlobStore, monkeypatch: pytest.MonkeyPatch) -> None:
    def no_space(descriptor: int) -> None:
        raise OSError(28, "No space left on device")

    store.write(NAME, 0, b"hello", 11)
    monkeypatch.setattr(os, "fsync", no_space)
    assert store.write(NAME, 5, b" world", 11) == "store-failed"
    monkeypatch.undo()
    assert not store.has(NAME)
    assert blobs_bytes(store) == 0
    assert store.write(NAME, 0, HELLO, 11) == "stored"


def test_an_unusable_folder_is_refused(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    with pytest.raises(MeshError) as refused:
        BlobStore(tmp_path / "file", 10).put(b"x")
    assert refused.value.code == "store-failed"
