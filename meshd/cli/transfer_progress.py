"""A progress line for uploads and downloads."""

import time
from collections import deque

from meshd.cli.output import format_bytes, format_duration
from meshd.host.adapters.terminal import ProgressLine

RATE_S = 10.0
"""Length of the sliding window over which the transfer rate is averaged, in seconds."""


class TransferProgress(ProgressLine):
    """A progress line that shows the bytes transferred, the rate and the estimated time left."""

    def __init__(self, *, quiet: bool = False) -> None:
        super().__init__(quiet=quiet)
        self._samples: deque[tuple[float, int]] = deque()
        self._saved = 0

    def advance(self, done: int, total: int, saved: int = 0) -> None:
        """Report that `done` of `total` bytes are transferred, and that `saved` need not travel."""
        if saved != self._saved:  # The progress jumps when a pack begins or is given up.
            self._saved = saved
            self._samples.clear()
        now = time.monotonic()
        self._samples.append((now, done))
        while self._samples[0][0] < now - RATE_S:
            self._samples.popleft()
        since, before = self._samples[0]
        text = f"{format_bytes(done)} of {format_bytes(total)} ({done / total if total else 1:.0%})"
        if done > before and now > since:
            rate = (done - before) / (now - since)
            text += f", {format_bytes(round(rate))}/s{' unpacked' if saved else ''}"
            text += f", {format_duration((total - done) / rate)} left"
        self.show(f"{text}, {format_bytes(saved)} saved" if saved else text)
