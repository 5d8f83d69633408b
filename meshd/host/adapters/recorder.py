"""Writes a daemon's recording to disk once a second.

If the file reaches its size limit or cannot be written, recording stops and the daemon keeps
running. A killed daemon loses the last second, and a power failure also loses whatever the
operating system had not yet written.
"""

import os
from pathlib import Path

import trio

from meshd.node.recording import MAGIC, BlockWriter, Journal
from protocols.errors import MeshError

BATCH_S = 1.0
"""Interval in seconds between two writes to the recording file."""


class Recorder:
    """A writer that drains a `Journal` into a recording file.

    The file may exceed `bytes_max` by one batch. An existing file is first renamed to FILE.old.

    Raises:
        MeshError: "unwritable-file" if the file cannot be created.
    """

    def __init__(self, path: Path, journal: Journal, bytes_max: int) -> None:
        self.path = path
        self.journal = journal
        self.bytes_max = bytes_max
        self.failure: str | None = None
        self._writer = BlockWriter()
        header = MAGIC + self._writer.block(journal.take())
        try:
            path.parent.mkdir(parents=True, exist_ok=True)
            if path.is_file():  # never rename a device or a folder
                path.replace(path.with_name(f"{path.name}.old"))
            self._file = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
            self.written = os.write(self._file, header)
        except OSError as error:
            message = f"cannot record to {path}: {error.strerror}; choose another --record FILE"
            raise MeshError("unwritable-file", message) from None

    @property
    def state(self) -> str:
        """The string "recording" while recording continues, otherwise the reason why it ended."""
        return self.failure or self.journal.ended or "recording"

    async def run(self) -> None:
        """Write the journal's new entries every `BATCH_S` seconds, until the recording ends."""
        while self.state == "recording":
            await trio.sleep(BATCH_S)
            batch = self.journal.take()
            if batch:
                await trio.to_thread.run_sync(self._write, batch)
            if self.written >= self.bytes_max:
                self.journal.close("full")
                await trio.to_thread.run_sync(self._write, self.journal.take())
            elif self.failure is not None:
                self.journal.close("stopped")
                self.journal.take()

    def close(self) -> None:
        """End the recording, write the remaining entries, and sync and close the file."""
        self.journal.close("stopped")
        batch = self.journal.take()
        if batch:
            self._write(batch)
        try:
            os.fsync(self._file)
        except OSError as error:
            self.failure = self.failure or f"failed: {error.strerror}"
        finally:
            os.close(self._file)

    def _write(self, batch: bytes) -> None:
        if self.failure is not None:
            return
        block = memoryview(self._writer.block(batch))
        try:
            while block:
                count = os.write(self._file, block)
                self.written += count
                block = block[count:]
        except OSError as error:
            # A reader treats a partial block as the end of the file, so write nothing more.
            self.failure = f"failed: {error.strerror}"
