"""Standard input for commands on nodes: reads it, or says that it is not read."""

import os
import select
import stat
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from meshd.host.adapters.scratch_folder import scratch_folder
from meshd.host.adapters.terminal import print_status
from meshd.host.jobfiles.content import READ_BYTES
from protocols.bounds import FILE_BYTES_MAX
from protocols.errors import InputError

STDIN_NAME = "standard input"
"""The name under which `meshd job show` lists an input that came from `--stdin`."""


def is_stdin_redirected() -> bool:
    """Return whether standard input is a pipe, a socket or a file."""
    try:
        mode = os.fstat(0).st_mode
    except OSError:  # Standard input may be closed.
        return False
    return stat.S_ISFIFO(mode) or stat.S_ISREG(mode) or stat.S_ISSOCK(mode)


def note_unread_stdin() -> None:
    """Say on stderr that standard input is not sent, if it is redirected.

    Nothing is read, so that a `while read` loop around the command keeps its lines.
    """
    if is_stdin_redirected():
        print_status("meshd: standard input is not sent to the command; --stdin sends it")


@contextmanager
def spooled_stdin() -> Iterator[Path]:
    """Read standard input to its end into a temporary file, and yield the file's path.

    Raises:
        InputError: "unreadable-file" if the input cannot be read or stored, or "file-too-large".
    """
    if os.isatty(0):
        print_status("meshd: reading standard input; end it with Ctrl-D")
    with scratch_folder() as folder:
        path = folder / "stdin"
        try:
            with path.open("wb") as file:
                while data := _read():
                    file.write(data)
                    if file.tell() > FILE_BYTES_MAX:
                        message = f"standard input exceeds the limit of {FILE_BYTES_MAX:,} bytes"
                        raise InputError("file-too-large", message)
        except OSError as error:
            message = f"cannot copy standard input to {folder}: {error.strerror}"
            raise InputError("unreadable-file", message) from None
        yield path


def _read() -> bytes:
    """Return the next bytes of standard input, waiting even if it was left non-blocking."""
    while True:
        try:
            return os.read(0, READ_BYTES)
        except BlockingIOError:
            select.select([0], [], [])
