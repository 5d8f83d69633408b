"""Tracks the blobs that a store has pinned but that its node may not have heard of yet.

A node decides on a release before the disk thread performs it, and learns of a stored blob only
after the store has it. A release must spare a blob that is stored again in between, because the
node will count on it. No pin leaks, since the node then releases the blob once more.
"""

import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from protocols.types import Cid

_pinned_by_task: ContextVar[set[Cid] | None] = ContextVar("pinned_by_task", default=None)
"""The blobs pinned in the current task's `until_posted` block, which its threads inherit."""


class UnreportedBlobs:
    """The blobs that the releases of the current batch must spare. This class is thread-safe.

    It has its own lock, so that the event loop never waits here for a thread that uses the disk.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._unposted: Counter[Cid] = Counter()
        """The number of open `until_posted` blocks that have pinned each blob."""
        self._spared: set[Cid] | None = None
        """The blobs that the current batch must spare, or None between batches."""

    def __contains__(self, cid: Cid) -> bool:
        with self._lock:
            return self._spared is not None and cid in self._spared

    def add(self, cid: Cid) -> None:
        """Record that the current task or thread has stored a blob, or has pinned it again."""
        pinned = _pinned_by_task.get()
        with self._lock:
            if pinned is not None and cid not in pinned:
                pinned.add(cid)
                self._unposted[cid] += 1
            if self._spared is not None:
                self._spared.add(cid)

    @contextmanager
    def until_posted(self) -> Iterator[None]:
        """Protect the blobs that this task and its threads pin, until the block ends.

        A task needs this if it awaits anything, such as a thread, before it posts the event that
        reports its blobs. It must post that event after the last `await` of the block.
        """
        pinned: set[Cid] = set()
        token = _pinned_by_task.set(pinned)
        try:
            yield
        finally:
            _pinned_by_task.reset(token)
            with self._lock:
                self._unposted -= Counter(pinned)

    @contextmanager
    def batch(self) -> Iterator[None]:
        """Spare the blobs whose events are not posted yet, and those pinned during the block."""
        with self._lock:
            self._spared = set(self._unposted)
        try:
            yield
        finally:
            with self._lock:
                self._spared = None
