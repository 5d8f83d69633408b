"""Writes a daemon's log file, with one line per event, and rotates it when it gets too large."""

import os
import shutil
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import msgspec

from meshd.base.escaping import json_for_terminal

LOG = "daemon.log"
"""The name of the log file in a daemon's home folder."""

LOG_BYTES_MAX = 16 << 20
"""Size at which the log is rotated, by copying it to `daemon.log.1` and truncating it."""


class LogFile:
    """A daemon's log, written as text lines (`TIME event key=value ...`) or as JSON lines.

    The process's standard error may be redirected to the same file, because both only append.
    """

    def __init__(
        self, home: Path, *, json: bool, bytes_max: int = LOG_BYTES_MAX, name: str = LOG
    ) -> None:
        self._path = home / name
        self._json = json
        self._bytes_max = bytes_max

    def write(self, row: Mapping[str, Any]) -> None:
        """Append one event to the log. If the write fails, as on a full disk, the line is
        dropped.
        """
        text = msgspec.json.encode(row).decode() if self._json else _text(row)
        line = json_for_terminal(text).encode()
        try:
            file = os.open(self._path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
            try:
                if os.fstat(file).st_size + len(line) >= self._bytes_max:
                    shutil.copyfile(self._path, self._path.with_suffix(".log.1"))
                    os.truncate(file, 0)
                os.write(file, line + b"\n")
            finally:
                os.close(file)
        except OSError:
            return


def _text(row: Mapping[str, Any]) -> str:
    """Format an event as `TIME event key=value ...`, quoting values as JSON strings if needed."""
    words = [f"{row['at']} {row['event']}"]
    for key, value in row.items():
        if key not in ("at", "event") and value is not None:
            text = str(value)
            quoted = msgspec.json.encode(text).decode() if set(text) & set(' "\n') else text
            words.append(f"{key}={quoted}")
    return " ".join(words)
