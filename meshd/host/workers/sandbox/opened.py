"""Opens the daemon's files from a worker, through the broker if the worker is confined."""

import errno
import os
import socket
from pathlib import Path
from typing import BinaryIO

READ = b"r"
"""The first byte of a request to read a file. The path follows it."""

WRITE = b"w"
"""The first byte of a request to create or overwrite a file. The path follows it."""

REQUEST_BYTES_MAX = 8192
"""Maximum size of a request to the broker, which is more than the longest path."""


class DaemonFiles:
    """A worker's access to the blobs and other files that its daemon names in an assignment.

    Args:
        broker: The socket to the daemon's `FileBroker`, or None if the worker is not confined.
    """

    def __init__(self, broker: socket.socket | None = None) -> None:
        self._broker = broker

    @property
    def are_visible(self) -> bool:
        """Whether the worker can also open the files by their paths."""
        return self._broker is None

    def read(self, path: str) -> BinaryIO:
        """Open a file for reading, or raise OSError."""
        if self._broker is None:
            return Path(path).open("rb")
        return os.fdopen(_request(self._broker, READ, path), "rb")

    def write(self, path: str) -> BinaryIO:
        """Create or truncate a file and open it for writing, or raise OSError."""
        if self._broker is None:
            return Path(path).open("wb")
        return os.fdopen(_request(self._broker, WRITE, path), "wb")


def _request(broker: socket.socket, mode: bytes, path: str) -> int:
    broker.send(mode + os.fsencode(path))
    reply, files, _, _ = socket.recv_fds(broker, 16, 1)
    if not files:
        number = int(reply or 0) or errno.EIO
        raise OSError(number, os.strerror(number), path)
    return files[0]
