"""Lets the process of a job with an initializer ask its node for further batches.

A node that keeps such processes makes standard input a socket. The other end is in
`meshd/host/workers/child/warm_command.py`.
"""

import os
import shutil
import socket
import stat
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path


def take_channel() -> socket.socket | None:
    """Take the socket to the node away from stdin, or return None if the node has given none."""
    if not stat.S_ISSOCK(os.fstat(0).st_mode):
        return None
    channel = socket.socket(fileno=os.dup(0))
    channel.setblocking(True)
    with Path(os.devnull).open("rb") as empty:
        os.dup2(empty.fileno(), 0)
    return channel


def read_batches(first: bytes, channel: socket.socket | None, out: Path) -> Iterator[bytes]:
    """Yield the pickled items of each batch. Asking for the next reports the last as complete.

    Each batch finds the folders that are in `out` at first, which the initializer has made.
    """
    folders = [folder for folder, _, _ in os.walk(out)]
    yield first
    while channel is not None:
        if unfinished := _unfinished_file(out):
            reason = f"{unfinished.relative_to(out.parent)} is still open, or is a link"
            sys.stderr.write(f"[{reason}, so the next batch runs the initializer again]\n")
            return
        sys.stdout.flush()
        sys.stderr.flush()
        channel.sendall(b"\0")
        _, descriptors, _, _ = socket.recv_fds(channel, 1, 1)
        if not descriptors:
            return
        with os.fdopen(descriptors[0], "rb") as file:
            items = file.read()
        shutil.rmtree(out)
        for folder in folders:
            Path(folder).mkdir(mode=0o700)
        yield items


def _unfinished_file(out: Path) -> Path | None:
    """Return a file in `out` that the node can collect whole only once this process has exited."""
    opened = set()
    for name in os.listdir("/dev/fd"):  # noqa: PTH208 (only the names are needed)
        with suppress(OSError):  # The listing's own descriptor is closed.
            status = os.fstat(int(name))
            opened.add((status.st_dev, status.st_ino))
    for path in out.rglob("*"):
        status = path.lstat()
        if stat.S_ISLNK(status.st_mode) or (status.st_dev, status.st_ino) in opened:
            return path
    return None
