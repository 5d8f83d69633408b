"""Decides when a program is ready for the next one to start, by watching it in /proc."""

import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from protocols.types import MILLISECOND, SECOND

_IDLE_NS_MAX = 5 * SECOND
"""Idle time after which a program counts as ready although it has no network socket.

Time in which a process at its site is running or reading from disk does not count, so a slow
machine does not start a client too early.
"""

_WAIT_NS_MAX = 120 * SECOND
"""Time after which a program counts as ready although its site has been busy."""

_GAP_NS_MAX = 50 * MILLISECOND
"""Most idle time that one look can add. A longer gap means that the machine has stalled."""

_SOCKET_TABLES = {"packet": 8} | {
    f"{protocol}{version}": 9 for protocol in ("tcp", "udp", "raw", "icmp") for version in ("", "6")
}
"""The files in /proc/net that list sockets in use, with the column of the inode in each."""

_DNS_PORT = f":{53:04X}"
"""The end of the remote address, in those files, of a socket that is connected to a name server."""


class ReadinessProbe:
    """Watches the session whose leader is a program that has just started."""

    def __init__(self, leader: int, now: int) -> None:
        self._leader = leader
        self._started_at = now
        self._looked_at = now
        self._idle_ns = 0
        self._sockets: set[str] = set()

    def is_ready(self, now: int) -> bool:
        """Look once, and return whether the program has a bound or connected network socket.

        The socket must be seen twice, so that a brief one does not count. Nor does that of a DNS
        query, however long the answer takes. A program that has waited long enough without a socket
        is ready too.
        """
        processes = list(_processes_beside(self._leader))
        if not any(state in "RD" for _, state, _ in processes):
            self._idle_ns += min(now - self._looked_at, _GAP_NS_MAX)
        self._looked_at = now
        before = self._sockets
        own = [folder for folder, _, session in processes if session == self._leader]
        self._sockets = _network_sockets(own)
        is_overdue = self._idle_ns > _IDLE_NS_MAX or now - self._started_at > _WAIT_NS_MAX
        return is_overdue or bool(before & self._sockets)


def _processes_beside(leader: int) -> Iterator[tuple[Path, str, int]]:
    """Yield the /proc folder, state and session of each program's process at the leader's site."""
    for folder in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):  # Processes end meanwhile.
            if folder.name != "1" and (folder / "ns/net").samefile(f"/proc/{leader}/ns/net"):
                state, _, _, session = (
                    (folder / "stat").read_bytes().rpartition(b")")[2].split()[:4]
                )
                yield folder, state.decode(), int(session)


def _network_sockets(folders: list[Path]) -> set[str]:
    """Return the bound or connected network sockets of some processes, except DNS queries."""
    files = set()
    for folder in folders:
        with suppress(OSError):
            files |= {os.fspath(file.readlink()) for file in (folder / "fd").iterdir()}
    if not any(file.startswith("socket:") for file in files):  # The tables are slow to read.
        return set()
    in_use = set()
    for table, column in _SOCKET_TABLES.items():
        with suppress(OSError):
            lines = (folders[0] / "net" / table).read_text("ascii").splitlines()[1:]
            rows = map(str.split, lines)
            in_use |= {f"socket:[{row[column]}]" for row in rows if not row[2].endswith(_DNS_PORT)}
    return in_use & files
