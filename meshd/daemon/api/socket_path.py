"""Locates a daemon's control socket. Clients import this module, so it keeps its imports light.

The socket is normally `HOME/api.sock`. If that path is too long for a Unix socket, the socket is
created in a private runtime folder instead, and the file `HOME/api.path` contains its path.
"""

import contextlib
import hashlib
import os
import stat
import sys
from pathlib import Path

from protocols.errors import MeshError

SOCKET = "api.sock"
"""File name of the control socket in the daemon's home."""

POINTER = "api.path"
"""Name of the file in the home that contains the socket's path, if the socket is elsewhere."""


def fits_a_socket(path: Path) -> bool:
    """Return whether a path is short enough to be the address of a Unix socket.

    `sockaddr_un` holds 108 bytes on Linux and 104 on macOS, including the terminating zero.
    """
    return len(os.fsencode(path)) < (108 if sys.platform == "linux" else 104)


def find_socket(home: Path) -> Path:
    """Return the path of a home's control socket, whether or not a daemon is listening on it."""
    with contextlib.suppress(OSError):
        return Path((home / POINTER).read_text(encoding="utf-8").strip())
    return home / SOCKET


def choose_socket(home: Path) -> Path:
    """Choose the path at which to bind the control socket, and remove any stale socket there.

    The caller must hold the home's lock.

    Raises:
        MeshError: "bad-runtime-folder" if the home's path is too long and no private folder is
            available instead.
    """
    path = home / SOCKET
    if not fits_a_socket(path):
        name = hashlib.sha256(os.fsencode(home)).hexdigest()[:16]
        path = _runtime_folder() / f"{name}.sock"
        (home / POINTER).write_text(f"{path}\n", encoding="utf-8")
    else:
        (home / POINTER).unlink(missing_ok=True)
    path.unlink(missing_ok=True)  # we hold the lock, so any existing socket is stale
    return path


def drop_socket(home: Path, path: Path) -> None:
    """Remove the control socket and the pointer file that `choose_socket` may have written."""
    for leftover in (path, home / POINTER):
        with contextlib.suppress(OSError):
            leftover.unlink(missing_ok=True)


def outside_folders(home: Path) -> list[Path]:
    """Return the folders that hold this user's control sockets for homes with long paths.

    If this home needs such a folder, it is created now, so that it can be hidden from jobs.

    Raises:
        MeshError: "bad-runtime-folder" as in `choose_socket`.
    """
    if not fits_a_socket(home / SOCKET):
        _runtime_folder()
    return [folder for folder in _runtime_folders() if not os.path.islink(folder)]  # noqa: PTH114


def _runtime_folders() -> list[Path]:
    """Return the possible folders for a socket outside its home, in order of preference."""
    runtime = os.environ.get("XDG_RUNTIME_DIR", "")
    short = runtime and fits_a_socket(Path(runtime, "x" * 32))
    return [*([Path(runtime) / "meshd"] if short else []), Path(f"/tmp/meshd-{os.getuid()}")]


def _runtime_folder() -> Path:
    """Create and return a folder with a short path that only this user can access.

    Its owner and mode are verified, because another user could have created it first in /tmp.
    """
    folder = _runtime_folders()[0]
    try:
        folder.mkdir(mode=0o700, exist_ok=True)
        status = folder.lstat()
    except OSError as error:
        message = f"cannot make {folder} for the control socket: {error.strerror}; use a short home"
        raise MeshError("bad-runtime-folder", message) from error
    private = stat.S_ISDIR(status.st_mode) and not stat.S_IMODE(status.st_mode) & 0o077
    if not private or status.st_uid != os.getuid():
        message = f"{folder} is not a private folder of this user; remove it, or use a short home"
        raise MeshError("bad-runtime-folder", message)
    return folder
