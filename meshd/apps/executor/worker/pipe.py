"""The worker's end of the pipe to its caller, and the forwarding of what calls print."""

import fcntl
import io
import os
import sys
import tempfile
import threading
from typing import Any

from .frames import FrameKind, frame

READ_BYTES = 1 << 18
"""Maximum number of bytes that one read from the pipe or from a capture file returns."""


class Pipe:
    """The socket that the node's daemon joins to the caller. Any thread may send on it.

    It uses only `read` and `write`, which a sandbox without network access still allows.
    """

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._sending = threading.RLock()
        self._pid = os.getpid()

    @property
    def is_inherited(self) -> bool:
        """Whether this process is a fork of the worker, and so must not use the pipe."""
        return os.getpid() != self._pid

    def read(self) -> bytes:
        """Return the next bytes from the caller, or b"" once the worker has been released."""
        try:
            return os.read(self._descriptor, READ_BYTES)
        except ConnectionError:
            return b""

    def send(self, kind: FrameKind, message: object) -> None:
        """Send one frame, or end the process if the worker has been released."""
        unsent = memoryview(frame(kind, message))
        if self.is_inherited:  # A call has forked, and the child has returned from it too.
            os._exit(0)
        with self._sending:
            try:
                while unsent:
                    unsent = unsent[os.write(self._descriptor, unsent) :]
            except ConnectionError:
                os._exit(0)


class CapturedOutput:
    """Forwards the worker's standard output or standard error to the caller.

    Python's `print` sends each line at once, so the line arrives even if the call then crashes.
    Native code and subprocesses write to a file, which `forward` reads. A pipe in place of that
    file would block for ever if native code filled it while holding the GIL.
    """

    def __init__(self, pipe: Pipe, descriptor: int) -> None:
        self._pipe = pipe
        self._descriptor = descriptor
        self._offset = 0
        self._reading = threading.RLock()
        raw = _ForwardedBytes(pipe, descriptor)
        self._text = io.TextIOWrapper(
            io.BufferedWriter(raw), "utf-8", "backslashreplace", line_buffering=True
        )

    def install(self) -> None:
        """Redirect the file descriptor and the matching stream of `sys`."""
        with tempfile.TemporaryFile() as file:
            fcntl.fcntl(file, fcntl.F_SETFL, os.O_APPEND)
            os.dup2(file.fileno(), self._descriptor)
        setattr(sys, "stdout" if self._descriptor == 1 else "stderr", self._text)

    def forward(self) -> None:
        """Send what has been written to the file descriptor since the last time."""
        with self._reading:
            while data := self._read():
                self._offset += len(data)
                self._pipe.send(FrameKind.OUTPUT, (self._descriptor, data))

    def flush(self) -> None:
        """Send everything, including an unfinished line, and empty the file if it is large."""
        if not self._text.closed:
            self._text.flush()
        with self._reading:
            self.forward()
            if self._offset > READ_BYTES:
                os.ftruncate(self._descriptor, 0)
                self._offset = 0

    def _read(self) -> bytes:
        try:
            if os.fstat(self._descriptor).st_size <= self._offset:
                return b""
            return os.pread(self._descriptor, READ_BYTES, self._offset)
        except OSError:  # A call has closed or redirected the descriptor.
            return b""


class _ForwardedBytes(io.RawIOBase):
    """The raw stream below `sys.stdout` or `sys.stderr`, which sends each write as a frame."""

    def __init__(self, pipe: Pipe, descriptor: int) -> None:
        self._pipe = pipe
        self._descriptor = descriptor

    def writable(self) -> bool:
        return True

    def fileno(self) -> int:
        return self._descriptor

    def write(self, data: Any) -> int:
        if self._pipe.is_inherited:
            return os.write(self._descriptor, data)
        self._pipe.send(FrameKind.OUTPUT, (self._descriptor, bytes(data)))
        return len(data)
