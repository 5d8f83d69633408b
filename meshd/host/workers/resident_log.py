"""Reads the output of a resident program from a pipe, and keeps only its end."""

import codecs
import os
from collections.abc import Callable
from contextlib import suppress

import trio

_KEPT_CHARACTERS = 4_000
"""Number of characters that are kept between two reports. A node stores no more of a log."""

_LINE_CHARACTERS = 300
"""Number of characters of the last line that the message of a failure quotes."""

_READ_BYTES = 1 << 20
"""Size of one read, which empties the largest pipe that Linux allows by default."""

_READ_S = 0.02
"""Pause after each read. It slows down a program that floods its log, and spares the daemon."""

_REPORT_S = 0.5
"""Minimum interval between two reports of new text."""


class LogBatcher:
    """The pipe that is one run's stdout and stderr. `report` receives the new text in batches."""

    def __init__(self, report: Callable[[str], None]) -> None:
        self._report = report
        self._reader, self.writer = os.pipe()
        os.set_blocking(self._reader, False)
        self._decoder = codecs.getincrementaldecoder("utf-8")("replace")
        self._tail = ""
        self._unreported = 0

    async def follow(self) -> None:
        """Read and report the program's output until cancelled."""
        while True:
            await trio.lowlevel.wait_readable(self._reader)
            with trio.move_on_after(_REPORT_S) as batch:
                while not batch.cancel_called:
                    self._read()
                    await trio.sleep(_READ_S)
                    await trio.lowlevel.wait_readable(self._reader)
            self._flush()

    def add(self, text: str) -> None:
        """Append a text to the log."""
        self._tail = (self._tail + text)[-_KEPT_CHARACTERS:]
        self._unreported += len(text)

    def last_line(self) -> str:
        """Return the last line with a letter, which skips the frame of an exception group."""
        self._read()
        lines = (line for line in reversed(self._tail.splitlines()) if any(map(str.isalpha, line)))
        return next(lines, "").strip(" |")[:_LINE_CHARACTERS]

    def close(self) -> None:
        """Report the rest of the output, and close the pipe."""
        self._read()
        self._flush()
        os.close(self._reader)
        os.close(self.writer)

    def _read(self) -> None:
        with suppress(BlockingIOError):
            self.add(self._decoder.decode(os.read(self._reader, _READ_BYTES)))

    def _flush(self) -> None:
        if self._unreported:
            self._report(self._tail[-self._unreported :])
            self._unreported = 0
