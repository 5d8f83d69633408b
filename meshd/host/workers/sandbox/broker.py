"""Opens files in the daemon on behalf of a confined worker, like the broker of Chromium's sandbox.

The worker cannot see the blob store. It sends a path over a socket (see `opened.py`). If the
current run may use that path, the broker replies with an open descriptor. Files are opened one at a
time, so a shard can have more blobs than a process may have descriptors.
"""

import errno
import os
import socket
import threading
from collections.abc import Iterable
from contextlib import suppress

from meshd.core.shortage import TASK_SHORTAGE, Shortage
from meshd.host.workers.sandbox.opened import READ, REQUEST_BYTES_MAX, WRITE

_FLAGS = {READ: os.O_RDONLY, WRITE: os.O_WRONLY | os.O_CREAT | os.O_TRUNC}
"""The flags with which a file is opened, keyed by the first byte of the request."""


class FileBroker:
    """Answers the requests of one worker, in a thread so that no disk delays the event loop."""

    def __init__(self) -> None:
        self._allowed: frozenset[bytes] = frozenset()
        self._lock = threading.Lock()

    def connect(self) -> socket.socket:
        """Return a socket for a new worker, which is served until its last copy is closed."""
        ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        try:
            threading.Thread(target=self._serve, args=(ours,), name="broker", daemon=True).start()
        except RuntimeError:
            ours.close()
            theirs.close()
            raise Shortage(TASK_SHORTAGE) from None
        return theirs

    def allow(self, readable: Iterable[str] = (), writable: Iterable[str] = ()) -> None:
        """Let the worker open exactly these paths, until the next call."""
        reads = (READ + os.fsencode(path) for path in readable)
        allowed = frozenset((*reads, *(WRITE + os.fsencode(path) for path in writable)))
        with self._lock:  # no file may be created after its run has been cleaned up
            self._allowed = allowed

    def _serve(self, worker: socket.socket) -> None:
        with worker, suppress(OSError):  # the worker has been killed
            while request := worker.recv(REQUEST_BYTES_MAX):
                try:
                    file = self._open(request)
                except OSError as error:
                    worker.send(b"%d" % (error.errno or errno.EIO))
                    continue
                try:
                    socket.send_fds(worker, [b"0"], [file])
                finally:
                    os.close(file)

    def _open(self, request: bytes) -> int:
        with self._lock:
            if request not in self._allowed:
                raise PermissionError(errno.EACCES, "the run may not use this file")
            return os.open(request[1:], _FLAGS[request[:1]], 0o666)
