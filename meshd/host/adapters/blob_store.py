"""A content-addressed blob store on disk, which verifies each blob as it arrives and as it is used.

A blob stays until it is released. A released blob is marked by a file `<cid>.released` and remains
as a cache entry until its space is needed, which a `BlobLedger` decides. The pieces of incomplete
blobs are in `partial/` (see `partial_blob.py`) and survive a restart. All files have mode 0600.

Small blobs can be buffered in memory with `hold`, so that `flush` makes many of them durable with
one sync (see `small_blobs.py`).

A blob counts as lost only if its content is wrong or its file does not exist. Any other error
leaves it in the store.

A store may be used from several threads. Reading, writing, hashing and syncing happen outside its
lock. Only one thread, the driver's, may do these for incomplete blobs.
"""

import errno
import itertools
import threading
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from pathlib import Path

from meshd.core.blob_ledger import ENTRY_BYTES, PARTIALS_MAX, BlobEntry, BlobLedger
from meshd.core.packs import repeats_pattern
from meshd.core.ports import BlobUnreadable, StoreBlocked
from meshd.core.storage import DAMAGED
from meshd.host.adapters.atomic_file import fsync_path
from meshd.host.adapters.base_log import BaseLog
from meshd.host.adapters.blob_check import has_content, read_checked, unreadable_blob
from meshd.host.adapters.blob_files import (
    hash_file,
    write_hashed,
    write_in_place,
    write_parts,
    write_synced,
)
from meshd.host.adapters.blob_scan import RELEASED_SUFFIX, restore_small, scan_blobs, scan_partials
from meshd.host.adapters.disk_space import (
    BLOBS_RESERVE_BYTES,
    allocated_bytes,
    block_bytes,
    disk_full,
    free_bytes,
)
from meshd.host.adapters.partial_blob import PartialBlob
from meshd.host.adapters.small_blobs import CorruptDatabase, SmallBlobs
from meshd.host.adapters.unreported_blobs import UnreportedBlobs
from meshd.host.adapters.write_back import SyncFailed
from protocols import cid as cids
from protocols.errors import MeshError
from protocols.fixed_texts import describe_faulty_blob
from protocols.types import Cid

BLOBS_FOLDER = "blobs"
"""Name of the blob store's folder in a daemon's home."""

PARTIAL_FOLDER = "partial"
"""Name of the folder, inside a blob store, for downloads, uploads and outputs in progress."""

SMALL_DATABASE = "small.sqlite"
"""Name of the database, inside a blob store, with the second copies of small blobs."""

_FULL_ERRORS = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)
"""The error numbers that mean that a disk takes no more data."""


class BlobStore:
    """A `BlobPort` whose folder takes up to `bytes_max` bytes of disk space.

    Methods that verify a blob raise `BlobUnreadable` if its file cannot be read at present.
    """

    def __init__(self, folder: Path, bytes_max: int, partials_max: int = PARTIALS_MAX) -> None:
        self.folder = folder
        self.bytes_max = bytes_max
        self.ledger = BlobLedger(bytes_max, partials_max)
        """The store's accounts. Others may read its totals, but must not change it."""
        self.bases = BaseLog(folder, self.ledger.entries)
        self.on_damage: Callable[[Cid], None] = lambda cid: None
        self.has_modelled_data = False
        """Whether the node is simulated, so that a repeated pattern stands for other data."""
        self.unreported = UnreportedBlobs()
        self._partials: dict[Cid, PartialBlob] = {}
        self._lock = threading.RLock()
        self._unflushed: dict[Cid, bytes] = {}
        """The content of the small blobs that are buffered in memory until the next flush."""
        self._roomless: set[Cid] = set()
        """The buffered blobs that flushes pass over while the disk has no room."""
        self._dropped: dict[str, None] = {}
        """The deleted small blobs whose copies in SQLite the next flush must remove."""
        self._stale_marks: dict[Cid, None] = {}
        """The pinned blobs whose marker files could not be removed, which the next flush does."""
        self._small = SmallBlobs(folder / SMALL_DATABASE, bytes_max)
        self._flushing = threading.Lock()
        """Guards `_small`. A thread that holds `_lock` must not wait for it."""
        self._database_overhead = 0
        self._opened = False
        self._names = itertools.count()

    def open(self) -> None:
        """Create the folder or index its content, unless that has been done already.

        Raises:
            MeshError: "store-failed" if the folder cannot be used.
        """
        if self._opened:
            return
        try:
            self._scan()
        except OSError as error:
            message = f"cannot use the blob folder {self.folder}: {error.strerror}"
            raise MeshError("store-failed", message) from error
        self._opened = True

    def close_database(self) -> None:
        """Close the database of small blobs, so that the process's exit changes no file."""
        with self._flushing:
            self._small.close()

    # --- reading --------------------------------------------------------------------------------

    def read(self, cid: Cid, offset: int, length: int, *, whole: bool = True) -> bytes | None:
        """Return up to `length` verified bytes of a blob.

        This may hash the whole blob (see `BlobEntry.range_to_verify`). The result is None if the
        blob is missing or damaged, or if `offset` is invalid.
        """
        while (entry := self._find(cid)) is not None and 0 <= offset <= entry.size and length >= 0:
            end = min(offset + length, entry.size)
            if (data := self._unflushed.get(cid)) is not None:
                return data[offset:end]
            checked = entry.range_to_verify(offset, end - offset, whole)
            try:
                data = self._read_file(cid, entry, checked, (offset, end))
                if data is None and (copy := self._repair(cid, entry)) is not None:
                    data = copy[offset:end]
            except OSError as error:
                raise unreadable_blob(self._path(cid), error) from error
            if data is not None:
                return data
            with self._lock:
                if self.ledger.entries.get(cid) is entry:
                    self._delete(cid)
                    self.ledger.record_loss(cid)
                    self.on_damage(cid)
        return None

    def get(self, cid: Cid) -> bytes | None:
        """Return the verified content of a blob, or None if it is missing or damaged."""
        return self.read(cid, 0, self.size(cid) or 0)

    def verify(self, cid: Cid) -> bool:
        """Return whether a blob is stored and intact. A damaged one is repaired or deleted."""
        return self.read(cid, 0, 0) is not None

    def check(self, names: Iterable[Cid]) -> None:
        """Verify all of these blobs.

        Raises:
            MeshError: The error of `absence` for the first that is missing or damaged.
        """
        if faulty := [cid for cid in names if not self.verify(cid)]:
            raise self.absence(faulty[0])

    def is_lost(self, cid: Cid) -> bool:
        """Return whether a blob is missing because of recent damage."""
        return self.ledger.is_lost(cid)

    def absence(self, cid: Cid) -> MeshError:
        """Return the error, "blob-damaged" or "blob-missing", for a blob that is not stored."""
        if self.is_lost(cid):
            return MeshError(DAMAGED, describe_faulty_blob(cid))
        return MeshError("blob-missing", f"the blob {cid} is not here")

    def is_modelled(self, cid: Cid) -> bool:
        head = self.read(cid, 0, 1_024, whole=False) if self.has_modelled_data else None
        return head is not None and repeats_pattern(head)

    def has(self, cid: Cid) -> bool:
        return self._find(cid) is not None

    def size(self, cid: Cid) -> int | None:
        with self._lock:
            self.open()
            entry = self.ledger.entries.get(cid)
            return None if entry is None else entry.size

    def cids(self) -> tuple[Cid, ...]:
        """Return the content ids of all complete blobs, sorted."""
        with self._lock:
            self.open()
            return tuple(sorted(self.ledger.entries))

    def is_pinned(self, cid: Cid) -> bool:
        """Return whether a blob is stored and has not been released."""
        entry = self.ledger.entries.get(cid)
        return entry is not None and not entry.is_released

    def view(self) -> tuple[tuple[Cid, int, bool], ...]:
        """Return (cid, size, pinned) for every complete blob, without affecting the eviction order.

        A blob is pinned unless it has been released.
        """
        with self._lock:
            entries = self.ledger.entries
            return tuple(
                (cid, entries[cid].size, not entries[cid].is_released) for cid in self.cids()
            )

    @property
    def bytes_used(self) -> int:
        """The disk space of the store, with incomplete blobs counted at their final size."""
        self.open()
        return self.ledger.bytes_used

    @contextmanager
    def using(self, *names: Cid) -> Iterator[tuple[Path, ...]]:
        """Yield the file paths of the given blobs, and protect them from eviction meanwhile.

        A caller that reads the files must `check` the blobs first.

        Raises:
            MeshError: The error of `absence` if one of the blobs is not in the store.
        """
        with self._lock:
            for cid in names:
                if not self.has(cid):
                    raise self.absence(cid)
            self.ledger.begin_use(names)
        try:
            yield tuple(self._path(cid) for cid in names)
        finally:
            with self._lock:
                self.ledger.end_use(names)

    # --- downloads ------------------------------------------------------------------------------

    def resume(self, cid: Cid) -> tuple[int | None, tuple[tuple[int, int], ...]]:
        """Reopen an incomplete blob, and return its total size and the byte ranges on disk.

        The result is `(None, ())` if no part of the blob is stored.
        """
        with self._lock:
            self.open()
            partial = self._partials.get(cid)
            if partial is None:
                return None, ()
            self.ledger.add_partial(cid, partial.size)
        partial.close()
        try:
            resumed = PartialBlob.resume(partial.path)
        except OSError as error:
            self.close(cid, keep=True)
            raise unreadable_blob(partial.path, error) from error
        with self._lock:
            if resumed is not None and cid in self._partials:
                self._partials[cid] = resumed
                return resumed.size, resumed.held
            self._drop_partial(cid)
        (resumed or partial).drop()
        return None, ()

    def close(self, cid: Cid, *, keep: bool) -> None:
        """End the download of a blob. With `keep`, its pieces stay until space is needed."""
        with self._lock:
            if keep and cid in self._partials:
                self._partials[cid].close()
                self.ledger.pause_partial(cid)
            else:
                self._drop_partial(cid)

    def write(self, cid: Cid, offset: int, data: bytes, size: int) -> str:
        """Store a piece of a blob whose total length is `size`.

        Intact bytes are never overwritten, so writing the same piece twice is harmless. A late
        piece of a stored blob verifies only as much of it as a `read` of that piece does.

        Returns:
            "partial" if pieces are still missing, "stored" if the blob is complete, verified and
                synced, or an error code: "bad-cid"; "bad-piece" if the piece is empty or out of
                range or `size` differs from before; "blob-too-large"; "store-full"; "store-failed"
                for a disk error; or "hash-mismatch", in which case all pieces are discarded.
        """
        try:
            cids.check(cid)
            start = max(0, min(offset, self.size(cid) or 0))
            if self.read(cid, start, len(data)) is not None and self.retain(cid) is not None:
                return "stored"
            if cid in self._partials and not self._partials[cid].open:
                self.resume(cid)
            with self._lock:
                partial = self._partials.get(cid)
                if code := self._check_piece(partial, offset, len(data), size):
                    return code
                partial = partial or self._begin(cid, size)
            partial.write(offset, data)
            return "partial" if partial.missing(0, size) else self._finish(cid, partial)
        except MeshError as error:
            return error.code
        except (OSError, KeyError) as error:  # `resume` later finds out which pieces are whole.
            self.close(cid, keep=not isinstance(error, SyncFailed))
            return "stored" if self.has(cid) else "store-failed"

    # --- pins -----------------------------------------------------------------------------------

    def retain(self, cid: Cid) -> int | None:
        """Protect a complete blob from eviction and return its size, or None if there is none."""
        with self._lock:
            size = self.size(cid)
            if size is not None:
                self.unreported.add(cid)
            if self.ledger.set_released(cid, is_released=False):
                self._unmark(cid)
            return size

    def sparing_unreported(self) -> AbstractContextManager[None]:
        """Return a block in which `release` spares the blobs that the node may not know of."""
        return self.unreported.batch()

    def until_posted(self) -> AbstractContextManager[None]:
        """Return a block that protects the blobs which it pins, until it has told the node."""
        return self.unreported.until_posted()

    def release(self, cid: Cid) -> None:
        """Mark a blob as no longer needed, so that it may be evicted. Discard it if incomplete."""
        with self._lock:
            if cid not in self.unreported:
                self._release(cid)

    def evict(self, cid: Cid) -> None:
        """Delete a blob if it has been released, and nothing is reading it."""
        with self._lock:
            if self.has(cid) and not self.ledger.is_used(cid):
                self._evict([cid])

    def _release(self, cid: Cid) -> None:
        with self._lock:
            self.open()
            self._drop_partial(cid)
            if not self.ledger.set_released(cid, is_released=True):
                return
            if cid in self._unflushed and not self.ledger.is_used(cid):
                return self._delete(cid)
            self._stale_marks.pop(cid, None)
            with suppress(OSError):  # without the marker it is only kept longer
                self._released_mark(cid).touch(0o600)
            self._measure_overhead()

    # --- small blobs ----------------------------------------------------------------------------

    def hold(self, data: bytes) -> Cid:
        """Buffer a small blob in memory until the next `flush`, and return its content id.

        If the blob is stored already but its file differs, the flush repairs it.

        Raises:
            MeshError: "blob-too-large" or "store-full" if the blob does not fit.
        """
        cid = cids.cid_of(data)
        with self._lock:
            if self.retain(cid) is None or cid in self._roomless:
                self._make_room(self.ledger.space_for(len(data), has_copy=True), len(data))
                self._roomless.discard(cid)
            elif cid in self._unflushed or has_content(self._path(cid), data):
                return cid
            self._unflushed[cid] = data
            self.ledger.add(cid, len(data), has_copy=True)
            self.unreported.add(cid)
        return cid

    def hold_without_room(self, data: bytes) -> Cid:
        """Buffer a small blob as `hold` does, but keep it only in memory while it does not fit.

        The caller must bound the number of such blobs, which a restart loses.
        """
        with self._lock:
            with suppress(MeshError):
                return self.hold(data)
            cid = cids.cid_of(data)
            self._unflushed[cid] = data
            self._roomless.add(cid)
            self.ledger.add(cid, len(data), has_copy=True)
            self.unreported.add(cid)
        return cid

    def _to_flush(self) -> dict[Cid, bytes]:
        """Return the buffered blobs that the next flush writes."""
        with self._lock:
            if self._roomless and self._disk_shortage(0) <= 0:
                self._roomless.clear()
            return {cid: data for cid, data in self._unflushed.items() if cid not in self._roomless}

    @property
    def has_unflushed(self) -> bool:
        """Whether any change is buffered in memory and not yet on disk."""
        blobs = self._to_flush() if self._roomless else self._unflushed
        return bool(blobs or self._dropped or self._stale_marks)

    def flush(self) -> None:
        """Write all blobs that `hold` has buffered, and return once they are durable.

        Raises:
            StoreBlocked: The blobs cannot be written at present.
        """
        with self._flushing:
            with self._lock:
                blobs = self._to_flush()
                dropped = self._dropped
                self._dropped = {}
                copies_bytes = self.ledger.copies_bytes
            try:
                self._commit_small(blobs, dropped)
                for cid, data in blobs.items():
                    write_in_place(self._path(cid), data)
                with self._lock:
                    for cid in list(self._stale_marks):
                        self._released_mark(cid).unlink(missing_ok=True)
                        del self._stale_marks[cid]
            except OSError as error:
                with self._lock:
                    self._dropped |= dropped
                raise self._blocked(error) from error
            self._database_overhead = max(0, self._small.disk_bytes - copies_bytes)
            with self._lock:
                for cid in blobs:
                    if self._unflushed.pop(cid, None) is None and not self.has(cid):
                        self._delete(cid)  # It was released during the flush.
                        self._dropped[cid] = None
                self._measure_overhead()

    def are_on_disk(self, names: Iterable[Cid]) -> bool:
        """Return whether none of these blobs awaits a `flush`, so that `using` finds
        their files.
        """
        return not any(cid in self._unflushed for cid in names)

    def _commit_small(self, blobs: Mapping[Cid, bytes], dropped: Mapping[str, None]) -> None:
        try:
            if blobs or dropped:
                self._small.commit(blobs, dropped)
        except CorruptDatabase:
            self._discard_copies()
            self._small.commit(blobs, ())

    def _discard_copies(self) -> None:
        """Delete a corrupt database of second copies, once the files are durable without it."""
        with self._lock:
            copied = [cid for cid, entry in self.ledger.entries.items() if entry.has_copy]
        for cid in copied:
            with suppress(FileNotFoundError):
                fsync_path(self._path(cid))
        fsync_path(self.folder)
        self._small.discard()

    def _blocked(self, error: OSError) -> StoreBlocked:
        message = f"cannot keep blobs in {self.folder}: {error.strerror}"
        if error.errno in _FULL_ERRORS:
            return StoreBlocked("disk-full", f"{message}; check its disk")
        code = "store-locked" if error.errno == errno.EBUSY else "store-unavailable"
        return StoreBlocked(code, message)

    # --- whole blobs ----------------------------------------------------------------------------

    def put(self, data: bytes) -> Cid:
        """Store a complete blob and return its content id. This repairs a damaged blob.

        Raises:
            MeshError: An error of `adopt`.
        """
        self.open()
        if self.ledger.space_for(len(data)) > self.bytes_max:
            raise self._refusal("blob-too-large", len(data))
        return self.put_stream([data])[0]

    def put_stream(self, parts: Iterable[bytes], expected: Cid | None = None) -> tuple[Cid, int]:
        """Store a blob from its parts, unless they raise. Return its content id and size."""
        path = self.fresh_path()
        try:
            cid, size, checksums = write_parts(path, parts)
            cids.check_upload(cid, expected)
            self.adopt(path, cid, size, checksums)
        except OSError as error:
            raise self._failure(error) from error
        finally:
            with suppress(OSError):
                path.unlink()
        return cid, size

    def put_batch(self, contents: Sequence[bytes]) -> list[Cid]:
        """Store several small blobs or none, and return their content ids once they are durable.

        This takes fewer syncs than `put`, and less space than `hold`, which keeps second copies.

        Raises:
            MeshError: An error of `adopt`.
        """
        names = list(map(cids.cid_of, contents))
        blobs = dict(zip(names, contents, strict=True))
        paths = {cid: self.fresh_path() for cid in blobs}
        try:
            write_synced({paths[cid]: data for cid, data in blobs.items()})
        except OSError as error:
            _unlink_all(paths.values())
            raise self._failure(error) from error
        self._adopt_all([(paths[cid], cid, len(data), None) for cid, data in blobs.items()])
        return names

    async def receive(
        self, chunks: AsyncIterator[bytes], expected: Cid | None = None
    ) -> tuple[Cid, int]:
        """Store a stream as a blob, unless the stream raises. Return its content id and size.

        Raises:
            MeshError: "hash-mismatch" if `expected` is given and is not the stream's content id;
                "disk-full", or an error of `adopt`.
        """
        path = self.fresh_path()
        try:
            cid, size, checksums = await write_hashed(path, chunks)
            cids.check_upload(cid, expected)
            self.adopt(path, cid, size, checksums)
        except OSError as error:
            if error.errno in (errno.ENOSPC, errno.EDQUOT):
                raise disk_full(self.folder) from error
            raise MeshError("store-failed", f"cannot store the blob: {error.strerror}") from error
        finally:
            path.unlink(missing_ok=True)
        return cid, size

    def prepare(self, sizes: Mapping[Cid, int]) -> list[Cid]:
        """Make room for a set of blobs, pin those that are stored and intact, and return the rest.

        Args:
            sizes: The size in bytes of each blob in the set.

        Raises:
            MeshError: "blob-too-large" or "store-full" if the missing blobs do not fit.
        """
        unreadable = set()
        for cid in sizes:
            try:
                self.verify(cid)
            except BlobUnreadable:  # An upload replaces its file.
                unreadable.add(cid)
        with self._lock:
            here = [cid for cid in sizes if self.has(cid)]
            missing = [cid for cid in sizes if cid in unreadable or not self.has(cid)]
            new = [sizes[cid] for cid in missing if not (cid in self._partials or self.has(cid))]
            with self.using(*here):
                if new:
                    self._make_room(sum(map(self.ledger.space_for, new)), sum(new))
            for cid in here:
                self.retain(cid)
            return missing

    def make_room(self, size: int) -> None:
        """Evict cached blobs until a blob of `size` bytes fits.

        Raises:
            MeshError: "blob-too-large" or "store-full" if it cannot.
        """
        with self._lock:
            self.open()
            self._make_room(self.ledger.space_for(size), size)

    def fresh_path(self) -> Path:
        """Return an unused path in the store's folder, where a file for `adopt` can be written."""
        self.open()
        return self.folder / PARTIAL_FOLDER / f"new-{next(self._names)}"

    def adopt(self, path: Path, cid: Cid, size: int, checksums: bytes | None = None) -> None:
        """Move a finished file into the store as a blob, in place of any file that the blob has.

        Args:
            path: The file, at a path from `fresh_path`.
            cid: The content id that `hash_file` returned for it. `hash_file` also syncs the file.
            size: The size that `hash_file` returned.
            checksums: The checksums that `hash_file` returned, which speed up the first use.

        Raises:
            MeshError: "blob-too-large", "store-full" or "store-failed".
        """
        self._adopt_all([(path, cid, size, checksums)])

    def _adopt_all(self, files: Sequence[tuple[Path, Cid, int, bytes | None]]) -> None:
        """Adopt several files or none, each given as to `adopt`, with one sync of the folder."""
        new: dict[Cid, int] = {}
        try:
            for _, cid, size, _ in files:
                if cid in self._roomless:
                    self.make_room(size)
                if cid in self._unflushed:
                    self.flush()
            with self._lock:
                for _, cid, _, _ in files:
                    self._drop_partial(cid)
                new = {cid: size for _, cid, size, _ in files if not self.has(cid)}
                if new:
                    space = sum(map(self.ledger.space_for, new.values()))
                    with self.using(*(cid for _, cid, _, _ in files if cid not in new)):
                        self._make_room(space, sum(new.values()), written=sum(new.values()))
                for file in files:
                    self._install(*file)
            fsync_path(self.folder)
        except OSError as error:
            for cid in new:  # Nobody learns of these blobs, so nobody would release them.
                self._release(cid)
            raise self._failure(error) from error
        finally:
            _unlink_all(path for path, _, _, _ in files)

    # --- verification ---------------------------------------------------------------------------

    def _read_file(
        self, cid: Cid, entry: BlobEntry, checked: tuple[int, int], wanted: tuple[int, int]
    ) -> bytes | None:
        try:
            return read_checked(self._path(cid), cid, entry, checked, wanted)
        except FileNotFoundError:
            (self.folder / PARTIAL_FOLDER).stat()  # If this is gone too, the disk is not mounted.
            return None

    def _repair(self, cid: Cid, entry: BlobEntry) -> bytes | None:
        """Restore a small blob's file from its second copy, and return the content or None."""
        if not entry.has_copy:
            return None
        with self._flushing:
            data = self._small.get(cid)
        if data is None or cids.cid_of(data) != cid:
            return None
        with self._lock:
            if self.ledger.entries.get(cid) is entry:
                write_in_place(self._path(cid), data)
                self.ledger.repaired_count += 1
        return data

    # --- space ----------------------------------------------------------------------------------

    def _make_room(self, space: int, size: int, written: int = 0) -> None:
        """Evict blobs until `space` more bytes fit, for blobs whose content has `size` bytes.

        Args:
            written: The number of those bytes that are already on the disk.

        Raises:
            MeshError: "blob-too-large" or "store-full" if they cannot fit.
        """
        self._measure_overhead()
        code, victims = self.ledger.room_for(space, self._disk_shortage(space - written))
        self._evict(victims)
        if code:
            raise self._refusal(code, size)

    def _disk_shortage(self, space: int) -> int:
        return space + BLOBS_RESERVE_BYTES - free_bytes(self.folder)

    def _evict(self, victims: Iterable[Cid]) -> None:
        for cid in victims:
            self._drop_partial(cid)
            if cid in self.ledger.entries and self.ledger.entries[cid].is_released:
                self._delete(cid)

    def _measure_overhead(self) -> None:
        """Count what the folders and the database take beyond the blobs' shares of them.

        A folder keeps its blocks when its files are deleted, so their share does not always do.
        """
        folders = allocated_bytes(self.folder) + allocated_bytes(f"{self.folder}/{PARTIAL_FOLDER}")
        beyond = max(0, folders - ENTRY_BYTES * len(self.ledger.entries))
        self.ledger.overhead_bytes = beyond + self._database_overhead

    def _refusal(self, code: str, size: int) -> MeshError:
        message = f"cannot keep a blob of {size:,} bytes in {self.folder}"
        space = self.ledger.space_for(size)
        if code == "store-full" and self._disk_shortage(space) > 0:
            message += f": its disk has {free_bytes(self.folder):,} bytes left; free some space"
        else:
            message += (
                f": {self.ledger.bytes_pinned:,} of its {self.bytes_max:,} bytes are in use; raise "
                "--blobs-max-mb, or free some (meshd disk)"
            )
        return MeshError(code, message)

    def _failure(self, error: OSError) -> MeshError:
        return MeshError("store-failed", f"cannot keep a blob in {self.folder}: {error.strerror}")

    # --- the scan at the start ------------------------------------------------------------------

    def _scan(self) -> None:
        self.folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        self.ledger.block_bytes = block_bytes(self.folder)
        self._partials |= scan_partials(self.folder / PARTIAL_FOLDER, self.ledger)
        copied: set[str] = set()
        try:
            restore_small(self.folder, self._small, copied, self._dropped)
        except CorruptDatabase:
            scan_blobs(self.folder, self.ledger, copied)
            self._discard_copies()
            self._dropped.clear()
            copied.clear()
        scan_blobs(self.folder, self.ledger, copied)
        self._database_overhead = max(0, self._small.disk_bytes - self.ledger.copies_bytes)
        self._measure_overhead()
        self.bases.load()

    # --- files ----------------------------------------------------------------------------------

    def _path(self, cid: Cid) -> Path:
        return self.folder / cid

    def _released_mark(self, cid: Cid) -> Path:
        return self.folder / (cid + RELEASED_SUFFIX)

    def _find(self, cid: Cid) -> BlobEntry | None:
        with self._lock:
            self.open()
            return self.ledger.touch(cid)

    def _unmark(self, cid: Cid) -> None:
        try:
            self._released_mark(cid).unlink(missing_ok=True)
        except OSError:
            self._stale_marks[cid] = None

    def _delete(self, cid: Cid) -> None:
        """Remove a complete blob. A file that cannot be deleted is found at the next start."""
        entry = self.ledger.remove(cid)
        self._roomless.discard(cid)
        if self._unflushed.pop(cid, None) is None and entry is not None and entry.has_copy:
            self._dropped[cid] = None
        with suppress(OSError):
            self._path(cid).unlink()
        if entry is not None and entry.is_released:
            self._unmark(cid)

    def _check_piece(self, partial: PartialBlob | None, offset: int, length: int, size: int) -> str:
        if partial is not None and partial.size != size:
            return "bad-piece"
        if size < 0 or offset < 0 or offset + length > size or (length == 0 and size > 0):
            return "bad-piece"
        if partial is not None:
            return ""
        self._measure_overhead()
        shortage = self._disk_shortage(self.ledger.space_for_partial(size))
        code, victims = self.ledger.room_for_partial(size, shortage)
        self._evict(victims)
        return code

    def _begin(self, cid: Cid, size: int) -> PartialBlob:
        partial = self._partials[cid] = PartialBlob.begin(self.folder / PARTIAL_FOLDER / cid, size)
        self.ledger.add_partial(cid, size)
        return partial

    def _finish(self, cid: Cid, partial: PartialBlob) -> str:
        if partial.finish() != cid:
            self._drop_partial(cid)
            return "hash-mismatch"
        with self._lock:
            self._install(partial.path, cid, partial.size, partial.checksums)
            self._drop_partial(cid)
        fsync_path(self.folder)
        return "stored"

    def _install(self, path: Path, cid: Cid, size: int, checksums: bytes | None) -> None:
        path.chmod(0o600)
        path.replace(self._path(cid))
        self.retain(cid)
        earlier = self.ledger.entries.get(cid)
        entry = self.ledger.add(cid, size, has_copy=earlier is not None and earlier.has_copy)
        entry.checksums = checksums
        self.unreported.add(cid)

    def _drop_partial(self, cid: Cid) -> None:
        with self._lock:
            self.ledger.remove_partial(cid)
            if (partial := self._partials.pop(cid, None)) is not None:
                partial.drop()


def _unlink_all(paths: Iterable[Path]) -> None:
    for path in paths:
        with suppress(OSError):
            path.unlink()


def name_file(path: Path) -> tuple[Cid, int]:
    """Hash a file, sync it to disk, and return its content id and size. Safe in any thread."""
    return hash_file(path)[:2]
