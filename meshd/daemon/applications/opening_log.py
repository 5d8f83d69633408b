"""The log of the streams that were opened without a ticket, as release 0.3.0 and earlier do.

Such an opener cannot prove that a stream is new. So the receiver writes the stream's id to disk
before any application reads from it, and refuses that id after a restart.
"""

from __future__ import annotations

from contextlib import suppress
from functools import cached_property
from pathlib import Path

import trio

from meshd.host.adapters.atomic_file import fsync_path, unwritable_error, write_atomically
from protocols.types import NodeId

OPENINGS_FILE = "streams.log"
"""Name of the file in the daemon's home that lists the streams opened by older releases."""

OPENINGS_MAX = 65_536
"""Number of streams in the log at which its older half is dropped."""


class OpeningLog:
    """An append-only file with one line for each stream, which is read when it is first needed."""

    def __init__(self, path: Path) -> None:
        self._path = path

    @cached_property
    def _lines(self) -> dict[bytes, None]:
        with suppress(OSError):
            return dict.fromkeys(self._path.read_bytes().split())
        return {}

    def has(self, node: NodeId, stream: int) -> bool:
        """Return whether a stream has been accepted before."""
        return _line(node, stream) in self._lines

    async def add(self, node: NodeId, stream: int) -> None:
        """Record a stream, and return when the record is on disk.

        Raises:
            MeshError: "unwritable-file" if the log cannot be written.
        """
        line = _line(node, stream)
        is_first = not self._lines
        self._lines[line] = None
        is_full = len(self._lines) >= OPENINGS_MAX
        if is_full:
            self._lines = dict.fromkeys(list(self._lines)[OPENINGS_MAX // 2 :])
        if is_first or is_full:
            return write_atomically(self._path, b"\n".join(self._lines))
        try:
            _append(self._path, b"\n" + line)  # The newline comes first, to end a torn line.
            await trio.to_thread.run_sync(fsync_path, self._path)
        except OSError as error:
            raise unwritable_error(self._path, error) from None


def _append(path: Path, data: bytes) -> None:
    with path.open("ab") as file:
        file.write(data)


def _line(node: NodeId, stream: int) -> bytes:
    return f"{node[-8:]}/{stream:x}".encode()
