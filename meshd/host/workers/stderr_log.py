"""Selects the parts of a program's standard error that go to its job's log."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import TypeAlias

from meshd.base.log_text import decode_excerpt, end_of_lines
from protocols.bounds import STDERR_CHARACTERS_MAX

ReadRange: TypeAlias = Callable[[int, int], bytes]
"""A function that reads a stream, given an offset and a maximum length."""

STDERR_BYTES_MAX = 65_536
"""Maximum bytes logged from each end of a run's stderr, and from the start of its live stdout."""

PAUSE_NOTE = "[its log is long, so the last 64 KB follow when it ends]\n"
"""The line that says why the log of a running program has stopped growing."""


@dataclass(slots=True)
class StderrLog:
    """A cursor in one run's stderr, which yields its head while it runs and its tail afterwards.

    The methods take a function that reads the stream, and the stream's current size in bytes.
    """

    offset: int = 0
    """The number of bytes that have been taken or skipped."""
    is_paused: bool = False
    """Whether the stream has outgrown its head, so that nothing is taken until the run ends."""

    def take_lines(self, read: ReadRange, size: int) -> str:
        """Return the new whole lines of a running program."""
        if self.is_paused:
            return ""
        self.is_paused = size > STDERR_BYTES_MAX
        return self._take_head(read, size) + (PAUSE_NOTE if self.is_paused else "")

    def take_rest(self, read: ReadRange, size: int) -> str:
        """Return what remains once the program has ended, with a note in place of a long middle."""
        text = self.take_lines(read, size)  # A run logs the same text however often it is polled.
        if size <= self.offset:
            return text
        start = max(self.offset, size - STDERR_BYTES_MAX)
        data = read(start, size - start)
        if start == self.offset:
            text += data.decode(errors="replace")
        else:
            cut = data.find(b"\n", 0, STDERR_CHARACTERS_MAX) + 1
            text += f"[{start + cut - self.offset:,} bytes of its log are left out here]\n"
            text += decode_excerpt(data[cut:])
        self.offset = size
        return text

    def _take_head(self, read: ReadRange, size: int) -> str:
        length = min(size, STDERR_BYTES_MAX) - self.offset
        if length <= 0:
            return ""
        data = read(self.offset, length)
        end = end_of_lines(data.decode("latin-1"))
        self.offset += end
        return data[:end].decode(errors="replace")
