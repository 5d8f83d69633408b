"""Turns a failed write to standard output into one message, whichever code was writing."""

from __future__ import annotations

import io
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

from meshd.host.adapters.terminal import print_notice


@contextmanager
def checked_stdout(status: int) -> Iterator[None]:
    """Exit with `status` and the cause if any of the block's output could not be written.

    If a reader has closed its pipe, it has had enough: the status is 1, and there is no message.
    """
    before = sys.stdout
    if before is not sys.__stdout__ or not isinstance(before, io.TextIOWrapper):
        yield
        return
    before.flush()
    raw = _WatchedFile(before.fileno(), "w", closefd=False)
    is_prompt = before.line_buffering or before.write_through
    # Without a buffer, as under `python -u`, a partial write would pass for a whole one.
    watched = io.TextIOWrapper(
        io.BufferedWriter(raw), before.encoding, before.errors, "\n", is_prompt
    )
    sys.stdout = watched
    try:
        yield
    finally:
        with suppress(OSError, ValueError):
            watched.flush()
        sys.stdout = before
        if raw.error is not None:
            raw.close()  # This discards the buffer, which Python would try to flush again.
            if isinstance(raw.error, BrokenPipeError):
                sys.exit(1)
            message = f"cannot write standard output: {raw.error.strerror}"
            with suppress(OSError):  # Standard error may be on the same disk.
                print_notice(f"{message} [unwritable-file]")
            sys.exit(status)


class _WatchedFile(io.FileIO):
    """An open file that remembers why a write has failed."""

    error: OSError | None = None

    def write(self, data: Any, /) -> int:
        try:
            return super().write(data)
        except OSError as error:
            self.error = error
            raise
