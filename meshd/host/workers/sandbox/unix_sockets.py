"""Gives a command without namespaces Unix stream sockets that reach only its own folders.

Python's `multiprocessing` needs them for its fork server and its managers. Landlock does not check
where a socket connects, so the command never holds one that could connect: `socket` gives it one
end of a closed pair, which `bind` and `connect` replace with a listening or a connected socket.
Calls with any other address can thus be left to the kernel, whatever the command changes meanwhile.

A command with a GPU also gets the packet socket on which CUDA listens as it starts.
"""

import errno
import os
import socket
import sys
from concurrent.futures import ThreadPoolExecutor

from meshd.host.workers.sandbox import landlock
from meshd.host.workers.sandbox.confinement import Confinement
from meshd.host.workers.sandbox.mounts import is_within
from meshd.host.workers.sandbox.notifications import Notification, location_of, path_of, refusal

_ADDRESS_BYTES = 110
"""The size of a `struct sockaddr_un`."""

_CUDA_ADDRESS = socket.AF_UNIX.to_bytes(2, sys.byteorder) + b"\0cuda-"
"""The start of the abstract addresses on which CUDA listens."""


class BacklogFull(Exception):
    """A blocking `connect` must be retried, because its server has too many pending connections."""


def create(asked: Notification, confinement: Confinement) -> int:
    """Perform `socket` for the family AF_UNIX."""
    kind = asked.integer(1)
    plain = kind & ~(os.O_NONBLOCK | os.O_CLOEXEC)
    if plain != socket.SOCK_STREAM and not (plain == socket.SOCK_SEQPACKET and confinement.devices):
        raise refusal(errno.EACCES)
    placeholder, peer = socket.socketpair(socket.AF_UNIX, plain)
    with placeholder, peer:
        return give(asked, placeholder, kind)


def bind(asked: Notification, confinement: Confinement) -> int | None:
    """Perform `bind` for a path, or return None for an address of another family."""
    address = _address(asked)
    if confinement.devices and address.startswith(_CUDA_ADDRESS):
        with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as server:
            server.bind(address[2:])
            server.listen()
            give(asked, server, asked.flags_of(asked.integer(0)), asked.integer(0))
        return 0
    if (path := _path(address)) is None:
        return None
    if not path.startswith(b"/"):
        path = location_of(asked.find(b"")) + b"/" + path
    flags = asked.flags_of(asked.integer(0))
    # No variant of `bind` takes an open folder, so Landlock checks the path, in a thread.
    with socket.socket(socket.AF_UNIX) as server, ThreadPoolExecutor(1) as thread:
        thread.submit(_bind_within, confinement.own_folders, server, path).result()
        server.listen()
        give(asked, server, flags, asked.integer(0))
    return 0


def connect(asked: Notification, confinement: Confinement) -> int | None:
    """Perform `connect` for a path, or return None for an address of another family."""
    if (path := _path(_address(asked))) is None:
        return None
    server = asked.find(path)
    if not any(is_within(location_of(server), each) for each in confinement.own_folders):
        raise refusal(errno.EACCES)
    flags = asked.flags_of(asked.integer(0))
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as client:
        if error := client.connect_ex(path_of(server)):
            must_wait = error == errno.EAGAIN and not flags & os.O_NONBLOCK
            raise BacklogFull if must_wait else refusal(error)
        give(asked, client, flags, asked.integer(0))
    return 0


def _address(asked: Notification) -> bytes:
    try:
        return asked.data(1, min(max(0, asked.integer(2)), _ADDRESS_BYTES))
    except OSError:  # The kernel reports a bad pointer itself.
        return b""


def _path(address: bytes) -> bytes | None:
    """Return the path in an address, or None if that is not of the family AF_UNIX."""
    if int.from_bytes(address[:2], sys.byteorder) != socket.AF_UNIX:
        return None
    if not (path := address[2:].partition(b"\0")[0]):  # The whole machine shares abstract names.
        raise refusal(errno.EACCES)
    return path


def _bind_within(folders: tuple[bytes, ...], server: socket.socket, path: bytes) -> None:
    ruleset = landlock.Ruleset.denying_all()
    try:
        ruleset.grant(map(os.fsdecode, folders), landlock.WRITE)
        ruleset.enforce()
    finally:
        ruleset.close()
    server.bind(path)


def give(asked: Notification, given: socket.socket, flags: int, number: int | None = None) -> int:
    """Give the caller a socket with the flags of its own, in place of `number` if there is one."""
    given.setblocking(not flags & os.O_NONBLOCK)
    return asked.give(given.fileno(), flags, number)
