"""Turns a failed write to standard output into one message, whichever code was writing."""

import io
import select
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

from meshd.host.adapters.terminal import print_notice


@contextmanager
def checked_stdout(status: int) -> Iterator[None]:
    """Exit with `status` and the cause if any of the block's output could not be written.

    A reader that has closed its pipe has had enough, so there is no message. The status is then 1,
    unless the block exits with a failure of its own, as it does after Ctrl-C.
    """
    before = sys.stdout
    if before is not sys.__stdout__ or not isinstance(before, io.TextIOWrapper):
        yield
        return
    before.flush()
    # Without a buffer, as under `python -u`, a partial write would pass for a whole one.
    buffer = _WatchedBuffer(io.FileIO(before.fileno(), "w", closefd=False))
    is_prompt = before.line_buffering or before.write_through
    watched = io.TextIOWrapper(buffer, before.encoding, before.errors, "\n", is_prompt)
    sys.stdout = watched
    own_status: int | str | None = None
    try:
        yield
    except SystemExit as ending:
        own_status = ending.code
        raise
    finally:
        with suppress(OSError, ValueError):
            watched.flush()
        sys.stdout = before
        if buffer.error is not None:
            buffer.raw.close()  # This discards the buffer, which Python would try to flush again.
            if isinstance(buffer.error, BrokenPipeError):
                sys.exit(own_status or 1)
            message = f"cannot write standard output: {buffer.error.strerror}"
            with suppress(OSError):  # Standard error may be on the same disk.
                print_notice(f"{message} [unwritable-file]")
            sys.exit(status)


def has_reader_left() -> bool:
    """Return whether standard output is a pipe that its reader has closed, without writing."""
    poller = select.poll()
    try:
        poller.register(sys.stdout, select.POLLOUT)
    except OSError, ValueError:  # It is closed, or has no file descriptor.
        return False
    return any(events & (select.POLLERR | select.POLLHUP) for _, events in poller.poll(0))


class _WatchedBuffer(io.BufferedWriter):
    """A buffer that remembers why a write has failed.

    The raw file must not be watched instead. Ctrl-C could end a Python method of that file just
    after its write, and the buffer would then send the same bytes again.
    """

    error: OSError | None = None

    def write(self, data: Any, /) -> int:
        try:
            return super().write(data)
        except OSError as error:
            self.error = error
            raise

    def flush(self) -> None:
        try:
            super().flush()
        except OSError as error:
            self.error = error
            raise
