"""Explains that a tunnel's target may be a server that the strict sandbox keeps out of reach."""

import os
import time
from contextlib import suppress
from functools import lru_cache
from pathlib import Path

import psutil

from meshd.apps.tunnels.exposure import LOCALHOST, Exposure
from meshd.daemon.context import DaemonContext

_LISTENING = {"tcp": "0A", "udp": "07"}
"""The state that /proc/PID/net shows for a server's socket of each transport."""

_ADVICE = (
    "serve an HTTP server with `meshd model serve --http-port PORT -- COMMAND`, or give all of the "
    "node's commands its network with `meshd up --sandbox basic`"
)
"""The ways to reach a server that runs in the sandbox."""


def hidden_server_warning(context: DaemonContext, target: Exposure) -> str:
    """Return a warning if the sandbox may be why nothing listens at a target, or else ""."""
    is_local = any(target.admits(LOCALHOST, address) for address in ("127.0.0.1", "::1"))
    if not is_local or context.sandbox.enforcement.commands != "strict":
        return ""
    ports = range(target.first_port, target.last_port + 1)
    reachable, hidden = _survey(target.transport, int(time.monotonic()))
    if found := hidden.intersection(ports):
        return f"a program listens on port {min(found)}, but only inside its sandbox; {_ADVICE}"
    cannot_listen = context.sandbox.namespace is None and context.node.residents.member.copies
    if cannot_listen and reachable.isdisjoint(ports):
        return f"the sandbox lets no resident program or job listen on a port here; {_ADVICE}"
    return ""


@lru_cache(len(_LISTENING))
def _survey(transport: str, _second: int) -> tuple[set[int], set[int]]:
    """Return the open ports of this process's network, and the further ones of its descendants.

    `_second` limits the search to one a second, however many connections are refused.
    """
    reachable = _listening_ports(os.getpid(), transport)
    children = psutil.Process().children(recursive=True)
    inside = {port for child in children for port in _listening_ports(child.pid, transport)}
    return reachable, inside - reachable


def _listening_ports(pid: int, transport: str) -> set[int]:
    """Return the ports with a server in a process's network namespace, which psutil cannot read."""
    rows: list[list[str]] = []
    for table in (transport, f"{transport}6"):
        with suppress(OSError):  # The process has ended, or the kernel has no IPv6.
            rows += map(str.split, Path(f"/proc/{pid}/net/{table}").read_text().splitlines())
    return {int(row[1][-4:], 16) for row in rows if row[3] == _LISTENING[transport]}
