"""Five daemons on five hosts with addresses of their own: cut apart, killed, stopped, slowed."""

import contextlib
import json
import os
import signal
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import islice
from pathlib import Path

import pytest
from network import NEEDS_NAMESPACES, Network

from meshd.client import Mesh
from meshd.client.connection import Client
from meshd.examples import DIGITS
from tests.cli.conftest import meshd, up
from tests.cli.forks import NETWORK
from tests.patience import until

HOSTS = 5
WITHIN_S = 90.0
pytestmark = NEEDS_NAMESPACES


class Hosts:
    """The daemons h0 - h1 - h2 - h3 - h4 - h0, in a ring, each on its host."""

    def __init__(self, network: Network, folder: Path) -> None:
        self.network = network
        self._folder = folder
        self._pids: dict[int, int] = {}

    def begin(self) -> None:
        with ThreadPoolExecutor(HOSTS) as pool:
            for _ in pool.map(self.start, range(HOSTS)):
                pass
        for host in range(HOSTS):
            neighbour = (host + 1) % HOSTS
            (address,) = meshd("id", "--json", home=self.home(neighbour)).json["addresses"]
            assert address.startswith(self.network.address(neighbour) + "/p2p/")
            assert meshd("connect", address, home=self.home(host)).code == 0
        for host in range(HOSTS):
            self.settle(host)

    def settle(self, host: int) -> None:
        """Wait until a host's daemon has both its links, and a route to every other."""
        until(partial(is_settled, self.mesh(host)), WITHIN_S)

    def state(self, host: int, letter: str) -> str:
        return str(Client(self.home(host)).get(f"/v1/letters/{letter}")["state"])

    def end(self) -> None:
        for pid in self._pids.values():
            os.kill(pid, signal.SIGCONT)
            os.kill(pid, signal.SIGTERM)

    def home(self, host: int) -> Path:
        return self._folder / f"h{host}"

    def mesh(self, host: int) -> Mesh:
        return Mesh(self.home(host))

    def start(self, host: int) -> None:
        name, listen = ("--name", f"h{host}"), ("--listen", self.network.address(host))
        inside = {NETWORK: self.network.name(host)}
        home = self.home(host)
        self._pids[host] = up(home, *name, *listen, "--accept-jobs", "yes", **inside)["pid"]

    def kill(self, host: int) -> None:
        os.kill(self._pids.pop(host), signal.SIGKILL)

    @contextlib.contextmanager
    def stopped(self, host: int) -> Iterator[None]:
        os.kill(self._pids[host], signal.SIGSTOP)
        try:
            yield
        finally:
            os.kill(self._pids[host], signal.SIGCONT)


def is_settled(mesh: Mesh) -> bool:
    reachable = sum(node["reachable"] for node in mesh.nodes())
    return reachable == HOSTS and mesh.status()["peers"] == 2


@pytest.fixture(scope="module")
def hosts(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Hosts]:
    network = Network(HOSTS)
    ring = Hosts(network, tmp_path_factory.mktemp("hosts"))
    try:
        network.make()
        ring.begin()
        yield ring
    finally:
        ring.end()
        network.remove()


def read(mesh: Mesh, port: str, count: int) -> list[bytes]:
    return [letter.body for letter in islice(mesh.receive(port, wait_s=WITHIN_S), count)]


def test_letters_wait_for_a_partition_to_heal(hosts: Hosts) -> None:
    hosts.network.part((0, 1))
    sent = [hosts.mesh(0).send("h3", b"%d" % n, "cut", wait=False) for n in range(5)]
    # The two sides work on: within each, letters arrive at once.
    near = hosts.mesh(1).send("h0", b"here", "near"), hosts.mesh(4).send("h2", b"there", "near")
    assert (hosts.state(1, near[0]), hosts.state(4, near[1])) == ("delivered", "delivered")
    assert {hosts.state(0, letter) for letter in sent} == {"sending"}
    hosts.network.heal()
    assert sorted(read(hosts.mesh(3), "cut", 5)) == [b"%d" % n for n in range(5)]
    hosts.settle(0)


def test_a_stream_survives_a_kill_on_its_path(hosts: Hosts) -> None:
    sent = [b"%d" % n for n in range(20)]
    for n, body in enumerate(sent):
        hosts.mesh(1).send("h3", body, "kill", stream="s", wait=False)
        if n == 10:
            hosts.kill(2)
    hosts.start(2)
    assert read(hosts.mesh(3), "kill", 20) == sent
    hosts.settle(2)


def test_letters_avoid_a_host_that_is_stopped(hosts: Hosts) -> None:
    with hosts.stopped(2):
        for n in range(5):
            hosts.mesh(1).send("h3", b"%d" % n, "stop", wait=False)
        assert sorted(read(hosts.mesh(3), "stop", 5)) == [b"%d" % n for n in range(5)]
    hosts.settle(2)


def test_a_job_completes_though_a_host_is_killed(hosts: Hosts) -> None:
    file = str(DIGITS / "digits.job.toml")
    submitted = meshd("job", "submit", file, "--detach", home=hosts.home(0))
    assert submitted.code == 0, submitted
    hosts.kill(3)
    watch = meshd("job", "watch", submitted.out.strip(), "--json", home=hosts.home(0))
    last = json.loads(watch.out.splitlines()[-1])
    assert (watch.code, last["status"]) == (0, "completed"), watch
    hosts.start(3)
    hosts.settle(3)


def test_letters_arrive_despite_delay_and_loss(hosts: Hosts) -> None:
    try:
        hosts.network.impair(delay_ms=20, loss_percent=2)
    except subprocess.CalledProcessError as error:
        pytest.skip(f"this kernel has no netem: {error.stderr.strip()}")
    try:
        hosts.settle(1)
        ping = meshd("ping", "h2", "--count", "3", "--json", home=hosts.home(1)).json
        assert min(row["measured_rtt_ms"] for row in ping["pings"] if row["ok"]) >= 40.0
        for n in range(20):
            hosts.mesh(1).send("h4", b"%d" % n, "slow", wait=False)
        assert sorted(read(hosts.mesh(4), "slow", 20)) == sorted(b"%d" % n for n in range(20))
    finally:
        hosts.network.mend()
