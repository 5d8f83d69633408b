"""Merges the logs of a local mesh's daemons by time, and follows them across rotations."""

import heapq
import re
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from datetime import datetime
from pathlib import Path

import msgspec

from meshd.host.adapters.log_file import LOG
from meshd.local.process import LocalDaemon

POLL_S = 0.2
"""Seconds between checks for new lines in followed logs."""

_TIME = re.compile(r'(?:\{.*?"at":")?(\d{4}-\d\d-\d\dT[\d:.]+Z)')
"""Pattern that captures the time of a log line, which is text or JSON."""


class LocalLogLine(msgspec.Struct, frozen=True):
    """One line of a daemon's log."""

    node: str
    at: datetime | None
    """The line's time. One without a time, as in a traceback, has that of the line before it."""
    text: str


def merged_logs(daemons: Sequence[LocalDaemon], *, follow: bool) -> Iterator[LocalLogLine]:
    """Yield the lines of all logs by time, and with `follow` new ones until the mesh is removed."""
    readers = [_Reader(daemon) for daemon in daemons]
    while True:
        logs = [reader.new_lines() for reader in readers]
        yield from heapq.merge(*logs, key=lambda line: line.at.timestamp() if line.at else 0)
        if not follow or not any(daemon.home.exists() for daemon in daemons):
            return
        time.sleep(POLL_S)


class _Reader:
    """A position in one daemon's log, which is rotated by copying and truncating it."""

    def __init__(self, daemon: LocalDaemon) -> None:
        self._name = daemon.name
        self._path = daemon.home / LOG
        self._offset = 0
        self._is_new = True
        self._at: datetime | None = None

    def new_lines(self) -> Iterator[LocalLogLine]:
        """Yield the complete lines that were written since the last call."""
        with suppress(FileNotFoundError):
            if self._is_new or self._path.stat().st_size < self._offset:
                yield from self._read(self._path.with_suffix(".log.1"))
                self._offset = 0
                self._is_new = False
        yield from self._read(self._path)

    def _read(self, path: Path) -> Iterator[LocalLogLine]:
        with suppress(FileNotFoundError), path.open("rb") as file:
            file.seek(self._offset)
            while (line := file.readline()).endswith(b"\n"):
                self._offset += len(line)
                text = line[:-1].decode(errors="backslashreplace")
                if found := _TIME.match(text):
                    with suppress(msgspec.ValidationError):
                        self._at = msgspec.convert(found[1], datetime)
                yield LocalLogLine(self._name, self._at, text)
