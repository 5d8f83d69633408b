"""The interfaces ("ports") through which a driver performs a node's effects.

There is one each for the clock, the links, the key-value store, the blob store and the workers.
"""

from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Protocol

from meshd.core import RunShard
from meshd.core.base_index import BaseIndex
from meshd.core.rows import RowKind, RowPolicy
from protocols.errors import MeshError
from protocols.priority import Priority
from protocols.types import Cid, Instant, LinkId, NodeId

SET_ASIDE_ROW = RowKind("set-aside/", bytes, RowPolicy.DATA)
"""A quarantined row, which no release decodes. Its original key follows."""


class ClockPort(Protocol):
    """The source of mission time. Only the driver reads it; a node gets `now` with each event."""

    def now(self) -> Instant:
        """Return the current mission time, which never decreases."""
        ...

    def real_seconds_until(self, instant: Instant) -> float:
        """Return how many seconds the driver must sleep to reach a mission time, or 0 if past."""
        ...


class LinkPort(Protocol):
    """The transport that opens and closes links and sends frames on them.

    The methods return at once. Their outcomes are posted to the driver as events.
    """

    def open(self, node: NodeId, addresses: tuple[str, ...]) -> None: ...
    def close(self, link: LinkId, code: str) -> None: ...
    def send(self, link: LinkId, frame: bytes, priority: Priority) -> None: ...


class StoreBlocked(MeshError):
    """A temporary failure of a commit, which has written nothing and can be retried.

    The code is "disk-full", "store-locked", or "store-unavailable" if the process lacks memory or
    file descriptors or a read has failed.
    """


class BlobUnreadable(MeshError):
    """A failure to read a blob that says nothing about its content, so the blob stays stored.

    The code is "store-failed". A lack of file descriptors is a typical cause.
    """


class StorePort(Protocol):
    """The node's durable key-value store.

    `load` returns all rows. `commit` returns once its rows are on disk, or raises `StoreBlocked`.
    `read` returns the sound rows among some keys, and may raise that too.
    """

    damaged_keys: list[str]
    """The keys of the rows that the latest `load` has set aside, because they were damaged."""

    def load(self) -> tuple[tuple[str, bytes], ...]: ...
    async def read(self, keys: tuple[str, ...]) -> dict[str, bytes]: ...
    async def commit(self, rows: list[tuple[str, bytes | None]]) -> None: ...


class BlobPort(Protocol):
    """A content-addressed store of limited size, which verifies blobs as they come and go.

    Methods that read, write or hash may block, so a driver calls them in a thread. Those that read
    raise `BlobUnreadable` if they cannot.
    """

    on_damage: Callable[[Cid], None]
    """A callback that gets each blob that was damaged or had vanished, once it is deleted.

    It is called in the thread that found the damage, before that thread's call returns.
    """

    @property
    def bases(self) -> BaseIndex:
        """The blobs that may be offered as the bases of packs."""
        ...

    def resume(self, cid: Cid) -> tuple[int | None, tuple[tuple[int, int], ...]]:
        """Open a partly downloaded blob, and return its size and the byte ranges already stored.

        The size is None if it is unknown. The ranges are sorted, half-open intervals.
        """
        ...

    def close(self, cid: Cid, *, keep: bool) -> None:
        """End the download of a blob. With `keep`, its pieces stay until space is needed."""
        ...

    def read(self, cid: Cid, offset: int, length: int, *, whole: bool = True) -> bytes | None:
        """Return a verified range of a blob, or None if the blob is missing or damaged.

        A read at offset 0 verifies all of the blob, unless `whole` is False.
        """
        ...

    def verify(self, cid: Cid) -> bool:
        """Return whether a blob is stored and intact."""
        ...

    def write(self, cid: Cid, offset: int, data: bytes, size: int) -> str:
        """Store a piece of a blob whose total length is `size`.

        Returns:
            "partial" if pieces are still missing, "stored" if the blob is complete and verified, or
                an error code.
        """
        ...

    def put_stream(self, parts: Iterable[bytes], expected: Cid | None = None) -> tuple[Cid, int]:
        """Store a blob from its parts, unless they raise. Return its content id and size.

        Raises:
            MeshError: "hash-mismatch" if `expected` is given and is not the content id, or another
                code that `write` would return.
        """
        ...

    def make_room(self, size: int) -> None:
        """Evict cached blobs until a blob of `size` bytes fits, or raise `MeshError`."""
        ...

    def using(self, *names: Cid) -> AbstractContextManager[tuple[Path, ...]]:
        """Return a block that protects blobs from eviction, and gives their paths for a worker."""
        ...

    def until_posted(self) -> AbstractContextManager[None]:
        """Return a block that protects the blobs which it pins, until it has told the node."""
        ...

    def is_modelled(self, cid: Cid) -> bool:
        """Return whether a blob's bytes only stand for data of their size, and must not shrink."""
        ...

    def retain(self, cid: Cid) -> int | None:
        """Undo any release of a complete blob and return its size, or None if there is none."""
        ...

    def sparing_unreported(self) -> AbstractContextManager[None]:
        """Return a block in which `release` spares the blobs that the node may not know of.

        Those are pinned during the block, or their events were not posted when it began. A driver
        enters it as it chooses the effects for its disk thread. This does not wait for the disk.
        """
        ...

    def release(self, cid: Cid) -> None: ...
    def evict(self, cid: Cid) -> None:
        """Delete a blob if it is only a cache entry."""
        ...

    def size(self, cid: Cid) -> int | None:
        """Return the size of a blob in bytes, or None if it is missing or incomplete."""
        ...

    def cids(self) -> tuple[Cid, ...]: ...
    def is_pinned(self, cid: Cid) -> bool:
        """Return whether a blob is stored and has not been released."""
        ...

    def hold(self, data: bytes) -> Cid:
        """Buffer a small blob in memory until the next `flush`, and return its content id.

        Raises:
            MeshError: The blob cannot be stored. The code is one that `write` would return.
        """
        ...

    @property
    def has_unflushed(self) -> bool: ...
    def flush(self) -> None:
        """Write all blobs that `hold` has buffered to disk.

        Raises:
            StoreBlocked: The disk cannot be written at the moment.
        """
        ...


class WorkerPort(Protocol):
    """The pool of workers that runs shards. Each run posts one `ShardFinished` to the driver."""

    def run(self, shard: RunShard) -> None: ...
    def stop(self, run: str) -> None: ...
    def tail(self, run: str) -> str:
        """Return the ends of a running program's streams that no event has carried, or ""."""
        ...

    def close(self) -> None:
        """Stop all running shards without posting any events for them."""
        ...
