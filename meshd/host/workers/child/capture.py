"""Captures a command's stdout and stderr in files, without losing what it writes to them by name.

On Linux, opening /dev/stdout does not duplicate the descriptor. It opens the file again, with an
offset of its own, and `>` also truncates it. A pipe has neither problem, but cannot seek. So stderr
is always a pipe, and stdout is a pipe if the command is seen to redirect to it by name. Otherwise
stdout is a file, and inotify(7) reveals whether two writers may have overwritten each other.
"""

import ctypes
import os
import re
import struct
import sys
from collections import Counter
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from functools import cache
from pathlib import Path
from typing import BinaryIO

from protocols.errors import MeshError

_REDIRECTION = re.compile(
    rb"""(>\|?|\btee\b[^|;&\n]{0,200}?)\s*["']?/(dev/stdout|(dev|proc/self)/fd/1)\b"""
)
"""Pattern of a shell or awk command that writes to stdout by name."""

_SCRIPT_BYTES = 1 << 18
"""Number of bytes at the start of a command's scripts that are searched for `_REDIRECTION`."""

_READ_BYTES = 1 << 16
"""Size of one read from a pipe or from inotify. It is the default capacity of a pipe."""

_READS = 64
"""Number of reads after which a flooded pipe is left, so that the limits are checked in time."""

_IN_MODIFY = 0x2
"""The inotify event for a write (linux/inotify.h). It keeps two opens from being merged."""

_IN_CLOSE_WRITE = 0x8
"""The inotify event for the last close of a file that was opened for writing."""

_IN_CLOSE_NOWRITE = 0x10
"""The inotify event for the last close of a file that was opened only for reading."""

_IN_OPEN = 0x20
"""The inotify event for the opening of a file."""

_EVENT = struct.Struct("iIII")
"""The layout of `struct inotify_event`, which has no name if a single file is watched."""


class OutputCapture:
    """The stdout and stderr of one run of a command. `cleanup` closes all that it opens."""

    def __init__(self, cleanup: ExitStack) -> None:
        self._cleanup = cleanup
        self.pipes: dict[int, BinaryIO] = {}
        """The reading end of each pipe, and the file to which `drain` copies it."""
        self._watched: tuple[BinaryIO, int] | None = None
        """The file that is stdout and its inotify watch, unless stdout is a pipe."""
        self._counts: Counter[int] = Counter()
        """The number of inotify events of each kind."""
        self._errors: BinaryIO

    def open(self, stdout: Path, stderr: Path, *, is_piped: bool) -> tuple[int, int]:
        """Create both files, and return the descriptors to give to the command."""
        output, errors = (self._cleanup.enter_context(path.open("wb")) for path in (stdout, stderr))
        self._errors = errors
        if sys.platform != "linux":  # Other systems do duplicate the descriptor.
            return output.fileno(), errors.fileno()
        is_file = not is_piped and self._watch(output)
        return output.fileno() if is_file else self._pipe_to(output), self._pipe_to(errors)

    def drain(self) -> None:
        """Copy what the pipes hold to their files and count new events, without blocking."""
        if self._watched is not None:
            self._counts.update(_events(self._watched[1]))
        for pipe, file in self.pipes.items():
            with suppress(BlockingIOError):
                for _ in range(_READS):
                    file.write(os.read(pipe, _READ_BYTES))
            file.flush()

    def rewind(self) -> None:
        """Write further stderr to the start of its file, which the pool empties for each batch."""
        self._errors.seek(0)

    def check(self) -> None:
        """Check the stdout of a command whose processes have all ended, after a last `drain`.

        Raises:
            MeshError: "command-failed" if it was written through more than one open file.
        """
        if self._watched is None or not self._counts[_IN_CLOSE_WRITE]:
            return
        # The pool opens the file too, to read live output. The command shares our offset.
        reopened = self._counts[_IN_OPEN] - self._counts[_IN_CLOSE_NOWRITE]
        if reopened > 1 or os.lseek(self._watched[0].fileno(), 0, os.SEEK_CUR) > 0:
            message = (
                "the command opened its standard output again by a name such as /dev/stdout, which "
                "overwrites other output; run it as sh -c 'COMMAND | cat', or write to out/result"
            )
            raise MeshError("command-failed", message)

    def _pipe_to(self, file: BinaryIO) -> int:
        reader, writer = os.pipe()
        for end in (reader, writer):  # With the writer still open here, a read never sees EOF.
            self._cleanup.callback(os.close, end)
        os.set_blocking(reader, False)
        self.pipes[reader] = file
        return writer

    def _watch(self, file: BinaryIO) -> bool:
        """Start to watch a file, or return False if the user's quota for inotify is used up."""
        libc, inotify = _inotify()
        mask = _IN_MODIFY | _IN_CLOSE_WRITE | _IN_CLOSE_NOWRITE | _IN_OPEN
        watch = libc.inotify_add_watch(inotify, os.fsencode(file.name), mask)
        if watch < 0:
            return False
        self._cleanup.callback(libc.inotify_rm_watch, inotify, watch)
        self._watched = (file, watch)
        return True


def names_stdout(command: Sequence[str], folder: Path) -> bool:
    """Return whether a command, or a script in `folder` that it names, redirects to /dev/stdout."""
    texts = [os.fsencode(" ".join(command))]
    for word in command[:3]:  # as in ./run.sh, sh run.sh and awk -f run.awk
        with suppress(OSError, ValueError):
            if not word.startswith("/") and (folder / word).is_file():
                with (folder / word).open("rb") as script:
                    texts.append(script.read(_SCRIPT_BYTES))
    return any(map(_REDIRECTION.search, texts))


@cache
def _inotify() -> tuple[ctypes.CDLL, int]:
    """Return libc and this process's inotify instance, which is kept since closing one is slow."""
    libc = ctypes.CDLL(None)
    return libc, libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)


def _events(watch: int) -> list[int]:
    """Empty the inotify queue, and return the masks of the events of one watch."""
    masks = []
    with suppress(BlockingIOError):
        while data := os.read(_inotify()[1], _READ_BYTES):
            masks += [mask for each, mask, _, _ in _EVENT.iter_unpack(data) if each == watch]
    return masks
