"""Syncs a large file in the background while it is written, so that its final sync is short."""

import os
import threading
from contextlib import suppress
from pathlib import Path

SYNC_STEP_BYTES = 8 << 20
"""Number of new bytes from which a background sync begins, once the previous one has ended."""

UNSYNCED_BYTES_MAX = 64 << 20
"""Number of unsynced bytes at which a writer waits for the disk (backpressure).

The daemon's commits may queue behind them, and must not take so long that the disk looks sick.
"""


class SyncFailed(OSError):
    """A failed fsync, after which the page cache may show data that is not on the disk."""


class WriteBack:
    """Runs at most one fsync of a temporary file at a time, in a thread, beside its writer.

    The writer may close the file at any time without waiting. It might then miss a failure, which
    the kernel reports only once, so a failed background sync also deletes the file.

    Args:
        file: The descriptor of the file at `path`.
    """

    def __init__(self, file: int, path: Path) -> None:
        self._file = file
        self._path = path
        self._thread: threading.Thread | None = None
        self._syncing_bytes = 0
        self._new_bytes = 0
        """Number of bytes written since the latest sync began."""
        self._error: OSError | None = None

    def on_written(self, count: int) -> None:
        """Count written bytes, and begin a sync if one is due.

        Raises:
            SyncFailed: An earlier sync has failed.
        """
        self._new_bytes += count
        has_room = self._syncing_bytes + self._new_bytes < UNSYNCED_BYTES_MAX
        if has_room and self._thread is not None and self._thread.is_alive():
            return
        self._wait()
        if self._new_bytes >= SYNC_STEP_BYTES:
            self._begin_sync()

    def finish(self) -> None:
        """Return once all that was written is on the disk.

        Raises:
            SyncFailed: This sync or an earlier one has failed.
        """
        try:
            os.fsync(self._file)
        except OSError as error:
            self._error = error
        self._wait()

    def _begin_sync(self) -> None:
        try:
            file = os.dup(self._file)
        except OSError:  # The process has no descriptor left.
            self.finish()
        else:
            thread = threading.Thread(target=self._sync, args=(file,), name="sync", daemon=True)
            try:
                thread.start()
                self._thread = thread
            except RuntimeError:  # The process may start no more threads.
                self._sync(file)
        self._syncing_bytes = self._new_bytes
        self._new_bytes = 0

    def _sync(self, file: int) -> None:
        try:
            os.fsync(file)
        except OSError as error:
            self._error = error
            with suppress(OSError):
                self._path.unlink()
        with suppress(OSError):
            os.close(file)

    def _wait(self) -> None:
        if self._thread is not None:
            self._thread.join()
            self._thread = None
        if self._error is not None:
            raise SyncFailed(self._error.errno, self._error.strerror) from self._error
