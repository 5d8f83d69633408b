"""Waits for a daemon to exit, for as long as it makes progress."""

import time

from meshd.base.watchdog import Watchdog
from meshd.client.connection import Client
from meshd.host.adapters.home_lock import is_locked
from meshd.host.adapters.processes import processor_seconds
from meshd.host.adapters.terminal import print_status
from protocols.errors import MeshError

STALL_S = 30.0
"""Seconds for which `meshd down` waits for a daemon that neither exits nor uses the CPU."""

POLL_S = 0.05
"""Seconds between checks of whether a stopping daemon has exited."""


def await_exit(client: Client, name: str, pid: int) -> None:
    """Wait until a daemon that was asked to stop has exited.

    Raises:
        MeshError: "time-out" if it neither exits nor uses the CPU for `STALL_S`.
    """
    watchdog = Watchdog(STALL_S, time.monotonic())
    while _is_up(client):
        now = time.monotonic()
        if watchdog.has_stalled(client.remote or int(processor_seconds(pid)), now):
            place = client.remote or client.home
            raise MeshError("time-out", f"process {pid} still uses {place}, idle for {STALL_S:g} s")
        if watchdog.is_report_due(now):
            print_status(f"waiting for {name} to hand over its work and stop")
        time.sleep(POLL_S)


def _is_up(client: Client) -> bool:
    """Return whether a local daemon still holds its lock file, or a remote one still responds."""
    if not client.remote:
        return is_locked(client.home)
    try:
        client.get("/v1/id")
    except OSError, MeshError:
        return False
    return True
