"""Hosts on one switch, made of network namespaces: addresses, links, a partition.

Needs Linux, iproute2 and the right to make namespaces (root). Nothing leaves the machine: no
namespace here has a route to its host's network.
"""

import os
import shutil
import signal
import socket
import subprocess
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from tests import patience
from tests.cli.forks import enter_network

PORT = 4001


class Network:
    """`count` hosts; host n has the address 10.77.0.(n + 1)/24."""

    def __init__(self, count: int) -> None:
        self.count = count
        self._tag = f"meshd{os.getpid()}"
        self._switch = f"{self._tag}-switch"
        self._names = [self._switch, *map(self.name, range(count))]

    def name(self, host: int) -> str:
        return f"{self._tag}-h{host}"

    def address(self, host: int) -> str:
        return f"/ip4/10.77.0.{host + 1}/tcp/{PORT}"

    def make(self) -> None:
        for name in self._names:
            run("ip", "netns", "add", name)
        for bridge in ("left", "right"):
            run(*self._on_switch, "ip", "link", "add", bridge, "type", "bridge")
            run(*self._on_switch, "ip", "link", "set", bridge, "up")
        for host in range(self.count):
            self._plug_in(host)

    def remove(self) -> None:
        for name in self._names:
            subprocess.run(["ip", "netns", "del", name], check=False, capture_output=True)

    def inside(self, host: int) -> tuple[str, ...]:
        """The first words of a command that is to run on a host."""
        return ("ip", "netns", "exec", self.name(host))

    def tcp_socket(self, host: int) -> socket.socket:
        """Return a new TCP socket that belongs to a host's network."""
        with ThreadPoolExecutor(1) as thread:
            thread.submit(enter_network, self.name(host)).result()
            return thread.submit(socket.socket).result()

    def kill_processes(self) -> None:
        """Kill every process on these hosts, and wait until none is left."""
        patience.until(lambda: not sum(map(self._kill_on, range(self.count))), 30.0)

    def _kill_on(self, host: int) -> int:
        """Send SIGKILL to the processes on a host, and return their number."""
        command = ["ip", "netns", "pids", self.name(host)]
        pids = subprocess.run(command, check=False, capture_output=True).stdout.split()
        for pid in map(int, pids):
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        return len(pids)

    def part(self, away: Sequence[int]) -> None:
        """These hosts reach each other alone, and so do the others."""
        for host in range(self.count):
            bridge = "right" if host in away else "left"
            run(*self._on_switch, "ip", "link", "set", f"port{host}", "master", bridge)

    def heal(self) -> None:
        self.part(())

    def impair(self, delay_ms: int, loss_percent: int) -> None:
        """Delay every host's packets, and lose some. Raises CalledProcessError without netem."""
        for host in range(self.count):
            options = ("delay", f"{delay_ms}ms", "loss", f"{loss_percent}%")
            run(
                *self.inside(host),
                "tc",
                "qdisc",
                "replace",
                "dev",
                "eth0",
                "root",
                "netem",
                *options,
            )

    def mend(self) -> None:
        for host in range(self.count):
            run(*self.inside(host), "tc", "qdisc", "del", "dev", "eth0", "root")

    @property
    def _on_switch(self) -> tuple[str, ...]:
        return ("ip", "netns", "exec", self._switch)

    def _plug_in(self, host: int) -> None:
        name, port = self.name(host), f"port{host}"
        ends = ("eth0", "netns", name, "type", "veth", "peer", "name", port, "netns", self._switch)
        run("ip", "link", "add", *ends)
        run(*self._on_switch, "ip", "link", "set", port, "master", "left", "up")
        run(*self.inside(host), "ip", "addr", "add", f"10.77.0.{host + 1}/24", "dev", "eth0")
        for device in ("eth0", "lo"):
            run(*self.inside(host), "ip", "link", "set", device, "up")


def run(*command: str) -> None:
    subprocess.run(command, check=True, capture_output=True, text=True, timeout=patience.HUNG_S)


def unavailable_reason() -> str | None:
    """Why no namespace can be made here; None if one can."""
    if shutil.which("ip") is None:
        return "iproute2 is not installed"
    name = f"meshd{os.getpid()}-try"
    attempt = subprocess.run(
        ["ip", "netns", "add", name], check=False, capture_output=True, text=True
    )
    if attempt.returncode:
        return f"no network namespace can be made here: {attempt.stderr.strip()}"
    run("ip", "netns", "del", name)
    return None


_UNAVAILABLE = unavailable_reason()
NEEDS_NAMESPACES = [
    pytest.mark.long,
    pytest.mark.linux("namespaces"),
    pytest.mark.skipif(_UNAVAILABLE is not None, reason=str(_UNAVAILABLE)),
]
