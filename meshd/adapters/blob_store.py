"""Blobs on disk, named by their hash: complete and verified, or absent.

A blob is kept until it is released. A released blob, marked by a file `<cid>.released`, stays as a
cache until room is needed: the least recently used is deleted first. The pieces of an unfinished
blob are in `partial/` (`partial_blob.py`) and survive a restart; those that no fetch uses are
deleted after the cache. Files have mode 0600.

A small blob may wait in memory (`hold`) until `flush` writes all that wait (`small_blobs.py`).

Several threads may use a store. Reading, writing, hashing and syncing happen outside its lock, and
for unfinished blobs in one thread, the driver's.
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

from meshd.adapters.atomic_file import fsync_path
from meshd.adapters.disk_space import BLOBS_RESERVE_BYTES, free_bytes
from meshd.adapters.partial_blob import HELD, PartialBlob
from meshd.adapters.small_blobs import SmallBlobs
from meshd.core.ports import StoreBlocked
from protocols import cid as cids
from protocols.bounds import PUSHED_BYTES_MAX
from protocols.errors import MeshError
from protocols.types import Cid

PARTIALS_MAX = 256
_READ_BYTES = 1 << 20
_RELEASED = ".released"


class BlobStore:
    """`BlobPort` over one folder of at most `bytes_max` bytes, unfinished blobs included."""

    def __init__(self, folder: Path, bytes_max: int, partials_max: int = PARTIALS_MAX) -> None:
        self.folder = folder
        self.bytes_max = bytes_max
        self.partials_max = partials_max
        self._blobs: dict[Cid, _Blob] = {}
        """Least recently used first."""
        self._partials: dict[Cid, PartialBlob] = {}
        """Oldest first."""
        self._lock = threading.RLock()
        self._unflushed: dict[Cid, bytes] = {}
        self._dropped: dict[Cid, None] = {}
        """Small blobs whose durable copies go with the next flush."""
        self._small = SmallBlobs(folder / "small.sqlite")
        self._flushing = threading.Lock()
        self._bytes = 0
        self._opened = False
        self._names = itertools.count()

    def open(self) -> None:
        """On first use create or read the folder. Raises MeshError "store-failed"."""
        if self._opened:
            return
        try:
            self._scan()
        except OSError as error:
            message = f"cannot use the blob folder {self.folder}: {error.strerror}"
            raise MeshError("store-failed", message) from error
        self._opened = True

    # --- the port ---

    def read(self, cid: Cid, offset: int, length: int) -> bytes | None:
        """Up to `length` bytes from `offset`; None if the blob is not here or ends before."""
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
        except OSError:  # the file was removed: a blob that cannot be read does not exist
            self._forget(cid)
            return None

    def resume(self, cid: Cid) -> tuple[int | None, tuple[tuple[int, int], ...]]:
        """Open an unfinished blob; returns its size and the intervals held."""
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
        """End the fetch of a blob. With `keep`, its pieces stay until room is needed."""
        partial = self._partials.get(cid)
        if partial is not None and keep:
            partial.close()
        else:
            self._drop_partial(cid)

    def write(self, cid: Cid, offset: int, data: bytes, size: int) -> str:
        """Store a piece: "partial", "stored" (complete, verified, synced), or an error code.

        Codes: "bad-cid", "bad-piece" (out of range, empty, or another size than before),
        "blob-too-large", "store-full", "store-failed" (the disk), "hash-mismatch" (all pieces are
        dropped). Bytes that came before are not overwritten; a repeated piece does nothing.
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

    def release(self, cid: Cid) -> None:
        """Nothing here needs the blob any more: it may be deleted when room is needed."""
        self._drop_partial(cid)
        with self._lock:
            blob = self._find(cid)
            if blob is None or blob.released:
                return
            if cid in self._unflushed and not blob.users:
                return self._forget(cid)
            blob.released = True
            with contextlib.suppress(OSError):  # then only kept longer
                self._released_mark(cid).touch(0o600)

    def hold(self, data: bytes) -> Cid:
        """Keep a small blob in memory until the next `flush`. Raises as `prepare`."""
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
        return bool(self._unflushed)

    def flush(self) -> None:
        """Return once all blobs held so far are on disk. Raises StoreBlocked."""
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
                        self._path(cid).unlink(missing_ok=True)  # released meanwhile
                        self._dropped[cid] = None

    def are_on_disk(self, names: Iterable[Cid]) -> bool:
        """Whether `using` finds their files without a `flush`."""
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
        """Store a complete blob. Raises MeshError with the codes of `write`."""
        cid = cids.cid_of(data)
        self._drop_partial(cid)
        code = self.write(cid, 0, data, len(data))
        if code != "stored":
            raise self._refusal(code, len(data))
        return cid

    def get(self, cid: Cid) -> bytes | None:
        size = self.size(cid)
        return None if size is None else self.read(cid, 0, size)

    def has(self, cid: Cid) -> bool:
        return self._find(cid) is not None

    def size(self, cid: Cid) -> int | None:
        blob = self._find(cid)
        return None if blob is None else blob.size

    def cids(self) -> tuple[Cid, ...]:
        """Every complete blob, in order."""
        with self._lock:
            self.open()
            return tuple(sorted(self._blobs))

    def view(self) -> tuple[tuple[Cid, int, bool], ...]:
        """Every complete blob: (cid, size, not released). Does not count as a use."""
        with self._lock:
            self.open()
            blobs = self._blobs
            return tuple((cid, blobs[cid].size, not blobs[cid].released) for cid in sorted(blobs))

    @property
    def bytes_used(self) -> int:
        """Complete blobs, and the declared sizes of unfinished ones."""
        self.open()
        return self._bytes

    @contextmanager
    def using(self, *names: Cid) -> Iterator[tuple[Path, ...]]:
        """The files of these blobs, not deleted inside the context. Raises "blob-missing"."""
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
        """Make room for those of these blobs that are missing, and return them; keep the others.

        Raises MeshError "blob-too-large" or "store-full".
        """
        with self._lock:
            here = [cid for cid in sizes if self.has(cid)]
            missing = [cid for cid in sizes if not self.has(cid)]
            size = sum(sizes[cid] for cid in missing if cid not in self._partials)
            with self.using(*here):
                if size and (code := self._make_room(size)):
                    raise self._refusal(code, size)
            for cid in here:
                self._unrelease(cid)
            return missing

    def fresh_path(self) -> Path:
        """A new file name in this folder, for `adopt`."""
        self.open()
        return self.folder / "partial" / f"new-{next(self._names)}"

    def adopt(self, path: Path, cid: Cid, size: int) -> None:
        """Take over a file from `fresh_path`, named and synced by `name_file`.

        Raises MeshError with the codes of `write`.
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

    # --- inside ---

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
                path.unlink(missing_ok=True)  # its journal was removed with it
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
        """An unfinished blob of an earlier run: it is read when it is fetched again."""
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


def name_file(path: Path) -> tuple[Cid, int]:
    """The cid and size of a file, which is synced to disk; runs in any thread."""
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
