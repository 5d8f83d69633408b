"""A content-addressed blob store on disk, which exposes a blob only once it is verified.

A blob stays until it is released. A released blob is marked by a file `<cid>.released` and remains
as a cache entry, subject to least-recently-used eviction when space is needed. The pieces of
incomplete blobs are in `partial/` (see `partial_blob.py`) and survive a restart. Incomplete blobs
that are not being downloaded are evicted after the cached ones. All files have mode 0600.

Small blobs can be buffered in memory with `hold`, so that `flush` makes many of them durable with
one sync (see `small_blobs.py`).

A store may be used from several threads. Reading, writing, hashing and syncing happen outside its
lock. Only one thread, the driver's, may do these for incomplete blobs.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import threading
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from meshd.core.ports import StoreBlocked
from meshd.host.adapters.atomic_file import fsync_path
from meshd.host.adapters.disk_space import BLOBS_RESERVE_BYTES, free_bytes
from meshd.host.adapters.partial_blob import HELD, PartialBlob
from meshd.host.adapters.small_blobs import SmallBlobs
from protocols import cid as cids
from protocols.bounds import PUSHED_BYTES_MAX
from protocols.errors import MeshError
from protocols.types import Cid

PARTIALS_MAX = 256
"""Default maximum number of incomplete blobs in the store."""

_READ_BYTES = 1 << 20
"""Number of bytes read at a time when a file is hashed."""

_RELEASED = ".released"
"""The suffix of the empty marker file that records that a blob may be evicted."""


class BlobStore:
    """A `BlobPort` that stores up to `bytes_max` bytes, including incomplete blobs, in
    one folder.
    """

    def __init__(self, folder: Path, bytes_max: int, partials_max: int = PARTIALS_MAX) -> None:
        self.folder = folder
        self.bytes_max = bytes_max
        self.partials_max = partials_max
        self._blobs: dict[Cid, _Blob] = {}
        """All complete blobs, ordered from the least to the most recently used."""
        self._partials: dict[Cid, PartialBlob] = {}
        """All incomplete blobs, oldest first."""
        self._lock = threading.RLock()
        self._unflushed: dict[Cid, bytes] = {}
        """The content of the small blobs that are buffered in memory until the next flush."""
        self._dropped: dict[Cid, None] = {}
        """The deleted small blobs whose copies in SQLite the next flush must remove."""
        self._small = SmallBlobs(folder / "small.sqlite")
        self._flushing = threading.Lock()
        self._bytes = 0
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

    # --- BlobPort ---

    def read(self, cid: Cid, offset: int, length: int) -> bytes | None:
        """Return up to `length` bytes of a blob, or None if it is missing or `offset` is
        invalid.
        """
        blob = self._find(cid)
        if blob is None or not 0 <= offset <= blob.size or length < 0:
            return None
        if (data := self._unflushed.get(cid)) is not None:
            return data[offset : offset + length]
        try:
            file = os.open(self._path(cid), os.O_RDONLY)
            try:
                return os.pread(file, min(length, blob.size - offset), offset)
            finally:
                os.close(file)
        except OSError:  # the file was probably deleted; treat the blob as missing
            self._forget(cid)
            return None

    def resume(self, cid: Cid) -> tuple[int | None, tuple[tuple[int, int], ...]]:
        """Reopen an incomplete blob, and return its total size and the byte ranges on disk.

        The result is `(None, ())` if no part of the blob is stored.
        """
        with self._lock:
            self.open()
            partial = self._partials.pop(cid, None)
            if partial is None:
                return None, ()
            self._bytes -= partial.size
        if partial.open:
            partial.close()
        resumed = PartialBlob.resume(partial.path)
        if resumed is None:
            partial.drop()
            return None, ()
        with self._lock:
            self._partials[cid] = resumed
            self._bytes += resumed.size
        return resumed.size, resumed.held

    def close(self, cid: Cid, *, keep: bool) -> None:
        """End the download of a blob. With `keep`, its pieces stay until space is needed."""
        partial = self._partials.get(cid)
        if partial is not None and keep:
            partial.close()
        else:
            self._drop_partial(cid)

    def write(self, cid: Cid, offset: int, data: bytes, size: int) -> str:
        """Store a piece of a blob whose total length is `size`.

        Bytes already stored are never overwritten, so writing the same piece twice is harmless.

        Returns:
            "partial" if pieces are still missing, "stored" if the blob is complete, verified and
                synced, or an error code: "bad-cid"; "bad-piece" if the piece is empty or out of
                range or `size` differs from before; "blob-too-large"; "store-full"; "store-failed"
                for a disk error; or "hash-mismatch", in which case all pieces are discarded.
        """
        try:
            cids.check(cid)
            with self._lock:
                if self._find(cid) is not None:
                    self._unrelease(cid)
                    return "stored"
                partial = self._partials.get(cid)
                code = self._check_piece(partial, offset, len(data), size)
                if code:
                    return code
                partial = partial or self._begin(cid, size)
            if not partial.open:
                self.resume(cid)
                partial = self._partials[cid]
            partial.write(offset, data)
            return "partial" if partial.missing(0, size) else self._finish(cid, partial)
        except MeshError as error:
            return error.code
        except (OSError, KeyError):  # disk full, EIO: a piece may be half written
            self._drop_partial(cid)
            return "stored" if self.has(cid) else "store-failed"

    def retain(self, cid: Cid) -> int | None:
        """Protect a complete blob from eviction and return its size, or None if there is none."""
        with self._lock:
            size = self.size(cid)
            if size is not None:
                self._unrelease(cid)
            return size

    def release(self, cid: Cid) -> None:
        """Mark a blob as no longer needed, so that it may be evicted. Discard it if incomplete."""
        self._drop_partial(cid)
        with self._lock:
            blob = self._find(cid)
            if blob is None or blob.released:
                return
            if cid in self._unflushed and not blob.users:
                return self._forget(cid)
            blob.released = True
            with contextlib.suppress(OSError):  # without the marker it is only kept longer
                self._released_mark(cid).touch(0o600)

    def hold(self, data: bytes) -> Cid:
        """Buffer a small blob in memory until the next `flush`, and return its content id.

        Raises:
            MeshError: "blob-too-large" or "store-full" if the blob does not fit.
        """
        cid = cids.cid_of(data)
        with self._lock:
            if self._find(cid) is not None:
                self._unrelease(cid)
                return cid
            if code := self._make_room(len(data)):
                raise self._refusal(code, len(data))
            self._unflushed[cid] = data
            self._blobs[cid] = _Blob(len(data))
            self._bytes += len(data)
        return cid

    @property
    def has_unflushed(self) -> bool:
        """Whether any small blobs are buffered in memory and not yet on disk."""
        return bool(self._unflushed)

    def flush(self) -> None:
        """Write all blobs that `hold` has buffered, and return once they are durable.

        Raises:
            StoreBlocked: "disk-full" if the blobs cannot be written.
        """
        with self._flushing:
            with self._lock:
                blobs = dict(self._unflushed)
                dropped = self._dropped
                self._dropped = {}
            try:
                if blobs or dropped:
                    self._small.commit(blobs, dropped)
                for cid, data in blobs.items():
                    self._write_small(cid, data)
            except OSError as error:
                message = f"cannot keep blobs in {self.folder}: {error.strerror}; check its disk"
                raise StoreBlocked("disk-full", message) from error
            with self._lock:
                for cid in blobs:
                    if self._unflushed.pop(cid, None) is None and cid not in self._blobs:
                        self._path(cid).unlink(missing_ok=True)  # released during the flush
                        self._dropped[cid] = None

    def are_on_disk(self, names: Iterable[Cid]) -> bool:
        """Return whether none of these blobs awaits a `flush`, so that `using` finds
        their files.
        """
        return not any(cid in self._unflushed for cid in names)

    def _write_small(self, cid: Cid, data: bytes) -> None:
        file = os.open(f"{self.folder}/{cid}", os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
        try:
            while data:
                data = data[os.write(file, data) :]
        finally:
            os.close(file)

    # --- whole blobs ---

    def put(self, data: bytes) -> Cid:
        """Store a complete blob and return its content id.

        Raises:
            MeshError: The blob cannot be stored. The code is one that `write` would return.
        """
        cid = cids.cid_of(data)
        self._drop_partial(cid)
        code = self.write(cid, 0, data, len(data))
        if code != "stored":
            raise self._refusal(code, len(data))
        return cid

    def get(self, cid: Cid) -> bytes | None:
        """Return the whole content of a blob, or None if it is missing or incomplete."""
        size = self.size(cid)
        return None if size is None else self.read(cid, 0, size)

    def verify(self, cid: Cid) -> bool:
        return self.has(cid)

    def is_lost(self, cid: Cid) -> bool:
        return False

    def has(self, cid: Cid) -> bool:
        return self._find(cid) is not None

    def size(self, cid: Cid) -> int | None:
        blob = self._find(cid)
        return None if blob is None else blob.size

    def cids(self) -> tuple[Cid, ...]:
        """Return the content ids of all complete blobs, sorted."""
        with self._lock:
            self.open()
            return tuple(sorted(self._blobs))

    def view(self) -> tuple[tuple[Cid, int, bool], ...]:
        """Return (cid, size, pinned) for every complete blob, without affecting the eviction order.

        A blob is pinned unless it has been released.
        """
        with self._lock:
            self.open()
            blobs = self._blobs
            return tuple((cid, blobs[cid].size, not blobs[cid].released) for cid in sorted(blobs))

    @property
    def bytes_used(self) -> int:
        """The total size of all blobs, with incomplete ones counted at their full declared size."""
        self.open()
        return self._bytes

    @contextmanager
    def using(self, *names: Cid) -> Iterator[tuple[Path, ...]]:
        """Yield the file paths of the given blobs, and protect them from eviction meanwhile.

        Raises:
            MeshError: "blob-missing" if one of the blobs is not in the store.
        """
        with self._lock:
            for cid in names:
                if self._find(cid) is None:
                    raise MeshError("blob-missing", f"the blob {cid} is not here")
            pinned = [self._blobs[cid] for cid in names]
            for blob in pinned:
                blob.users += 1
        try:
            yield tuple(self._path(cid) for cid in names)
        finally:
            with self._lock:
                for blob in pinned:
                    blob.users -= 1

    def prepare(self, sizes: Mapping[Cid, int]) -> list[Cid]:
        """Make room for a set of blobs, pin those already stored, and return the missing ones.

        Args:
            sizes: The size in bytes of each blob in the set.

        Raises:
            MeshError: "blob-too-large" or "store-full" if the missing blobs do not fit.
        """
        with self._lock:
            here = [cid for cid in sizes if self.has(cid)]
            missing = [cid for cid in sizes if not self.has(cid)]
            size = sum(sizes[cid] for cid in missing if cid not in self._partials)
            with self.using(*here):
                if size:
                    self.make_room(size)
            for cid in here:
                self._unrelease(cid)
            return missing

    def make_room(self, size: int) -> None:
        """Evict cached blobs until a blob of `size` bytes fits.

        Raises:
            MeshError: "blob-too-large" or "store-full" if it cannot.
        """
        with self._lock:
            self.open()
            if code := self._make_room(size):
                raise self._refusal(code, size)

    def fresh_path(self) -> Path:
        """Return an unused path in the store's folder, where a file for `adopt` can be written."""
        self.open()
        return self.folder / "partial" / f"new-{next(self._names)}"

    def adopt(self, path: Path, cid: Cid, size: int) -> None:
        """Move a finished file into the store as a blob.

        Args:
            path: The file, at a path from `fresh_path`.
            cid: The content id that `name_file` returned for it. `name_file` also syncs the file.
            size: The size that `name_file` returned.

        Raises:
            MeshError: The blob cannot be stored. The code is one that `write` would return.
        """
        if cid in self._unflushed:
            self.flush()
        try:
            with self._lock:
                if self._find(cid) is not None:
                    path.unlink()
                    self._unrelease(cid)
                    return
                self._drop_partial(cid)
                code = self._make_room(size, written=size)
                if code:
                    path.unlink()
                    raise self._refusal(code, size)
                self._install(path, cid, size)
            fsync_path(self.folder)
        except OSError as error:
            message = f"cannot keep a blob in {self.folder}: {error.strerror}"
            raise MeshError("store-failed", message) from error

    # --- internals ---

    def _refusal(self, code: str, size: int) -> MeshError:
        message = f"cannot keep a blob of {size:,} bytes in {self.folder}"
        if code == "store-full" and self._bytes + size <= self.bytes_max:
            message += f": its disk has {free_bytes(self.folder):,} bytes left; free some space"
        elif code in ("store-full", "blob-too-large"):
            message += (
                f": {self._bytes:,} of its {self.bytes_max:,} bytes are in use; raise "
                "--blobs-max-mb, or drop blobs (meshd blob ls)"
            )
        return MeshError(code, message)

    def _scan(self) -> None:
        self.folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        partials_folder = self.folder / "partial"
        partials_folder.mkdir(mode=0o700, exist_ok=True)
        for path in sorted(partials_folder.iterdir(), key=lambda path: path.stat().st_mtime_ns):
            if _is_cid(path.name) and path.with_name(path.name + HELD).exists():
                self._keep_partial(Cid(path.name), path)
            elif not (path.name.endswith(HELD) and path.with_suffix("").exists()):
                path.unlink(missing_ok=True)  # a leftover that cannot be resumed
        for data in self._small.load():
            path = self._path(cid := cids.cid_of(data))
            if not path.exists() or path.read_bytes() != data:
                self._write_small(cid, data)
        blobs = []
        for path in self.folder.iterdir():
            if not path.is_symlink() and path.is_file() and _is_cid(path.name):
                stat = path.stat()
                blobs.append((stat.st_mtime_ns, Cid(path.name), stat.st_size))
        for _, cid, size in sorted(blobs):
            self._blobs[cid] = _Blob(size, released=self._released_mark(cid).exists())
            self._bytes += size

    def _keep_partial(self, cid: Cid, path: Path) -> None:
        """Register an incomplete blob from an earlier run. Its data is checked when it resumes."""
        partial = PartialBlob.find(path)
        if partial is None or len(self._partials) >= self.partials_max:
            PartialBlob(path, 0).drop()
            return
        self._partials[cid] = partial
        self._bytes += partial.size

    def _path(self, cid: Cid) -> Path:
        return self.folder / cid

    def _released_mark(self, cid: Cid) -> Path:
        return self.folder / (cid + _RELEASED)

    def _find(self, cid: Cid) -> _Blob | None:
        with self._lock:
            self.open()
            blob = self._blobs.pop(cid, None)
            if blob is not None:
                self._blobs[cid] = blob  # now the most recently used one
            return blob

    def _unrelease(self, cid: Cid) -> None:
        blob = self._blobs[cid]
        if blob.released:
            blob.released = False
            self._released_mark(cid).unlink(missing_ok=True)

    def _forget(self, cid: Cid) -> None:
        with self._lock:
            blob = self._blobs.pop(cid, None)
            self._bytes -= blob.size if blob is not None else 0
            if self._unflushed.pop(cid, None) is not None and blob and not blob.released:
                return
            if blob is not None and blob.size <= PUSHED_BYTES_MAX:
                self._dropped[cid] = None
            with contextlib.suppress(OSError):
                self._released_mark(cid).unlink()

    def _check_piece(self, partial: PartialBlob | None, offset: int, length: int, size: int) -> str:
        if partial is not None and partial.size != size:
            return "bad-piece"
        if size < 0 or offset < 0 or offset + length > size or (length == 0 and size > 0):
            return "bad-piece"
        if partial is None:
            if sum(partial.open for partial in self._partials.values()) >= self.partials_max:
                return "store-full"
            if len(self._partials) >= self.partials_max:
                self._drop_partial(
                    next(cid for cid, partial in self._partials.items() if not partial.open)
                )
            return self._make_room(size)
        return ""

    def _make_room(self, size: int, written: int = 0) -> str:
        """Evict blobs until `size` more bytes fit, and return "", or an error code if they cannot.

        `written` is the number of those bytes that are already on the disk.
        """
        if size > self.bytes_max:
            return "blob-too-large"
        beyond_disk = size - written + BLOBS_RESERVE_BYTES - free_bytes(self.folder)
        excess = max(self._bytes + size - self.bytes_max, beyond_disk)
        if excess <= 0:
            return ""
        cached = [
            (cid, blob.size)
            for cid, blob in self._blobs.items()
            if blob.released and not blob.users
        ]
        unused = [
            (cid, partial.size) for cid, partial in self._partials.items() if not partial.open
        ]
        if excess > sum(size for _, size in (*cached, *unused)):
            return "store-full"
        for cid, freed in (*cached, *unused):
            if excess <= 0:
                break
            excess -= freed
            if cid in self._partials:
                self._drop_partial(cid)
            else:
                self._path(cid).unlink(missing_ok=True)
                self._forget(cid)
        return ""

    def _begin(self, cid: Cid, size: int) -> PartialBlob:
        partial = PartialBlob.begin(self.folder / "partial" / cid, size)
        self._partials[cid] = partial
        self._bytes += size
        return partial

    def _finish(self, cid: Cid, partial: PartialBlob) -> str:
        if partial.finish() != cid:
            self._drop_partial(cid)
            return "hash-mismatch"
        with self._lock:
            self._install(partial.path, cid, partial.size)
            self._drop_partial(cid)
        fsync_path(self.folder)
        return "stored"

    def _install(self, path: Path, cid: Cid, size: int) -> None:
        path.chmod(0o600)
        path.replace(self._path(cid))
        self._blobs[cid] = _Blob(size)
        self._bytes += size

    def _drop_partial(self, cid: Cid) -> None:
        with self._lock:
            partial = self._partials.pop(cid, None)
            if partial is not None:
                self._bytes -= partial.size
                partial.drop()


@dataclass(slots=True)
class _Blob:
    size: int
    released: bool = False
    users: int = 0
    """Number of open `using` blocks that protect the blob from eviction."""


def name_file(path: Path) -> tuple[Cid, int]:
    """Hash a file, sync it to disk, and return its content id and size. Safe in any thread."""
    hasher = cids.Hasher()
    size = 0
    with path.open("rb") as file:
        while data := file.read(_READ_BYTES):
            hasher.update(data)
            size += len(data)
        os.fsync(file.fileno())
    return hasher.cid(), size


def _is_cid(name: str) -> bool:
    try:
        cids.check(name)
    except MeshError:
        return False
    return True
