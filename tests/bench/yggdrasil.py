"""Measures the CPU time of a Yggdrasil relay, as the baseline for a daemon that forwards.

Three nodes run in new network namespaces, which have no path to any other network. Their only peers
are each other, and multicast discovery is off.
"""

import json
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, NamedTuple

import psutil

from tests import patience

PROGRAMS = ("yggdrasil", "iperf3", "ip", "ping", "nsenter", "unshare")
"""The programs that the measurement runs."""

PORT = 9001
"""The TCP port on which the relay listens, in its own namespace."""


class RelayCost(NamedTuple):
    """The CPU time of a relay for a megabyte and for an offered packet, and the share lost."""

    megabyte_s: float
    packet_s: float
    lost_share: float


def missing() -> str:
    """Return why Yggdrasil cannot be measured here, or "" if it can."""
    if absent := [program for program in PROGRAMS if not shutil.which(program)]:
        return f"install {', '.join(absent)}, or add them to PATH"
    refused = subprocess.run(["unshare", "--net", "true"], capture_output=True, check=False)
    if refused.returncode or not Path("/dev/net/tun").exists():
        return "it needs root, network namespaces and /dev/net/tun"
    return ""


def relay_cost(folder: Path, size_bytes: int, packets: int, packets_per_s: float) -> RelayCost:
    """Send a TCP stream through a relay, and then UDP packets of 256 bytes at a given rate."""
    with ExitStack() as stack:
        middle, sender, receiver = (_Namespace(stack) for _ in range(3))
        relay, _ = middle.start_node(folder, Listen=[f"tcp://0.0.0.0:{PORT}"], IfName="none")
        patience.until(lambda: middle.listening(PORT), 30)
        for number, end in enumerate((sender, receiver)):
            middle.run(f"ip link add end{number} type veth peer name relay netns {end.pid}")
            middle.configure(f"end{number}", f"192.0.2.{4 * number + 1}/30")
            end.configure("relay", f"192.0.2.{4 * number + 2}/30")
        sender.start_node(folder, Peers=[f"tcp://192.0.2.1:{PORT}"])
        _, address = receiver.start_node(folder, Peers=[f"tcp://192.0.2.5:{PORT}"])
        for port in (5201, 5202):
            receiver.start("iperf3", "-s", "-p", str(port))
        patience.until(lambda: receiver.listening(5201) and receiver.listening(5202), 30)
        patience.until(lambda: sender.reaches(address), 60)

        def measure(options: str) -> tuple[float, dict[str, Any]]:
            before_s = sum(relay.cpu_times()[:2])
            report = json.loads(sender.run(f"iperf3 -J -c {address} {options}"))
            return sum(relay.cpu_times()[:2]) - before_s, report["end"]

        stream_s, stream = measure(f"-p 5201 -n {size_bytes}")
        small_s, small = measure(f"-p 5202 -u -l 256 -k {packets} -b {packets_per_s * 2048:.0f}")
    lost_share = small["sum"]["lost_percent"] / 100
    megabytes = stream["sum_received"]["bytes"] / 1e6
    return RelayCost(stream_s / megabytes, small_s / packets, lost_share)


class _Namespace:
    """A new network namespace, which ends with its processes when `stack` is closed."""

    def __init__(self, stack: ExitStack) -> None:
        self._stack = stack
        self.pid = stack.enter_context(_running("unshare", "--net", "sleep", "3600")).pid
        path = f"/proc/{self.pid}/ns/net"
        # A command that entered any earlier would run in the host's network.
        patience.until(lambda: not Path(path).samefile("/proc/self/ns/net"), 30)
        self._enter = ("nsenter", f"--net={path}")

    def run(self, command: str) -> bytes:
        return subprocess.check_output([*self._enter, *command.split()], timeout=patience.HUNG_S)

    def start(self, *command: str) -> psutil.Popen:
        return self._stack.enter_context(_running(*self._enter, *command))

    def configure(self, interface: str, address: str) -> None:
        self.run(f"ip address add {address} dev {interface}")
        self.run(f"ip link set {interface} up")

    def listening(self, port: int) -> bool:
        tables = (Path(f"/proc/{self.pid}/net", name) for name in ("tcp", "tcp6"))
        return any(f":{port:04X} " in table.read_text() for table in tables)

    def reaches(self, address: str) -> bool:
        command = [*self._enter, "ping", "-c1", "-W1", address]
        return not subprocess.run(command, capture_output=True, check=False).returncode

    def start_node(self, folder: Path, **settings: object) -> tuple[psutil.Popen, str]:
        """Start Yggdrasil with a new key, and return its process and its IPv6 address."""
        config = json.loads(self.run("yggdrasil -genconf -json"))
        config |= {"Peers": [], "MulticastInterfaces": [], "AdminListen": "none", **settings}
        path = folder / f"yggdrasil-{self.pid}.json"
        path.write_text(json.dumps(config))
        command = ("yggdrasil", "-useconffile", str(path))
        address = subprocess.check_output([*self._enter, *command, "-address"], text=True)
        return self.start(*command), address.strip()


@contextmanager
def _running(*command: str) -> Iterator[psutil.Popen]:
    with psutil.Popen(command, stdout=subprocess.DEVNULL) as process:
        try:
            yield process
        finally:
            process.kill()
