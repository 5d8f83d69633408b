"""Locates the local mesh, which is the set of daemons that `meshd local up` starts.

Their homes are `local-mesh/node-1`, `local-mesh/node-2` and so on, inside the default home. They
share no file with a daemon that runs in the default home itself.
"""

import os
import re
import socket
from pathlib import Path

from meshd.daemon.api.socket_path import find_socket

FOLDER = "local-mesh"
"""Name of the folder that contains the homes of the local mesh."""

MARKER = "created-by-meshd-local"
"""Name of the file that marks a folder as a local mesh, which `meshd local down` may delete."""


def local_folder(home: Path) -> Path:
    """Return the folder of the local mesh that `home` belongs to, or else the one inside it."""
    return home.parent if is_local_mesh(home.parent) else home / FOLDER


def is_local_mesh(folder: Path) -> bool:
    """Return whether `meshd local up` created this folder. An unreadable folder gives False."""
    return os.access(folder / MARKER, os.F_OK)


def node_home(folder: Path, number: int) -> Path:
    """Return the home of a node of the local mesh. Nodes are numbered from 1."""
    return folder / f"node-{number}"


def node_homes(folder: Path) -> list[Path]:
    """Return the existing homes of a local mesh, in the order of their numbers."""
    names = (re.fullmatch(r"node-([1-9][0-9]*)", path.name) for path in folder.iterdir())
    return [node_home(folder, number) for number in sorted(int(n[1]) for n in names if n)]


def home_to_use(home: Path) -> Path:
    """Return the home of the daemon that a client uses if it was given none.

    This is the default home `home`, unless no daemon runs there and it contains a local mesh. The
    first node of that mesh is then used.
    """
    if is_local_mesh(home / FOLDER) and not is_listening(home):
        return node_home(home / FOLDER, 1)
    return home


def is_listening(home: Path) -> bool:
    """Return whether a daemon listens on the control socket of a home, even if it is busy."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        probe.setblocking(False)
        try:
            probe.connect(str(find_socket(home)))
        except BlockingIOError:  # The listen backlog is full.
            return True
        except OSError:
            return False
    return True
