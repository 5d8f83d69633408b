"""A server, a container behind a mapped port, and a laptop that moves: nobody has to type."""

import shutil
from contextlib import ExitStack
from pathlib import Path

import pytest

from meshd.client import Mesh
from meshd.examples import DIGITS
from tests.cli.conftest import meshd, up
from tests.cli.forks import NETWORK
from tests.namespaces.network import NEEDS_NAMESPACES, Network, run
from tests.patience import until

pytestmark = NEEDS_NAMESPACES

SERVER, BOX, LAPTOP, ROUTER = range(4)
MAPPING = """table ip nat {
  chain pre { type nat hook prerouting priority -100; tcp dport 14001 dnat to 10.78.0.2:4001; }
  chain post { type nat hook postrouting priority 100; masquerade; }
}"""


def move(network: Network, host: int, ip: str) -> None:
    run(*network.inside(host), "ip", "addr", "flush", "dev", "eth0")
    run(*network.inside(host), "ip", "addr", "add", f"{ip}/24", "dev", "eth0")


def address_of(home: Path) -> str:
    return meshd("id", "--address", home=home).out.strip()


def reaches(home: Path, name: str) -> bool:
    return any(node["name"] == name and node["reachable"] for node in Mesh(home).nodes())


@pytest.mark.skipif(not shutil.which("nft"), reason="nftables is not installed")
@pytest.mark.parametrize(
    "listen", [pytest.param("10.77.0.3:4001", marks=pytest.mark.extended), "/ip4/0.0.0.0/tcp/4001"]
)
def test_a_dialled_laptop_moves_and_is_later_started_elsewhere(listen: str, tmp_path: Path) -> None:
    network, homes = Network(4), [tmp_path / name for name in ("server", "box", "laptop")]
    server, box, laptop = homes
    flags = {
        SERVER: ("--listen", "0.0.0.0:4001"),
        BOX: ("--listen", "0.0.0.0:4001", "--announce", "10.77.0.4:14001"),
        LAPTOP: ("--listen", listen),
    }
    with ExitStack() as stack:
        stack.callback(network.remove)
        network.make()
        move(network, BOX, "10.78.0.2")
        run(*network.inside(ROUTER), "ip", "addr", "add", "10.78.0.1/24", "dev", "eth0")
        run(*network.inside(ROUTER), "sh", "-c", "echo 1 >/proc/sys/net/ipv4/ip_forward")
        run(*network.inside(ROUTER), "nft", MAPPING)
        for host, home in enumerate(homes):
            up(home, "--name", home.name, *flags[host], **{NETWORK: network.name(host)})
            stack.callback(meshd, "down", home=home)
        assert address_of(box).startswith("/ip4/10.77.0.4/tcp/14001/p2p/")
        for home in (box, laptop):
            assert meshd("connect", address_of(home), home=server).code == 0
        until(lambda: reaches(box, "laptop"), 20)
        assert meshd("job", "submit", str(DIGITS / "digits.job.toml"), home=server).code == 0

        move(network, LAPTOP, "10.77.0.30")
        assert meshd("letter", "send", "laptop", "moved?", "--lifetime", "2m", home=box).code == 0
        assert address_of(laptop).startswith("/ip4/10.77.0.30/tcp/4001/p2p/")
        run(*network.inside(SERVER), "bash", "-c", ": </dev/tcp/10.77.0.30/4001")
        assert "addresses-changed" in meshd("events", home=laptop).out

        meshd("down", home=laptop)
        move(network, LAPTOP, "10.77.0.31")
        again = meshd("up", "--detach", home=laptop, **{NETWORK: network.name(LAPTOP)})
        assert "address  /ip4/10.77.0.31/tcp/4001/" in again.err
        assert ("no longer has /ip4/10.77.0.3/" in again.err) == listen.startswith("10.")
        until(lambda: reaches(laptop, "box"), 20)
        assert meshd("letter", "send", "box", "here", "--lifetime", "2m", home=laptop).code == 0


def test_nodes_link_over_link_local_addresses_with_a_zone(tmp_path: Path) -> None:
    network, homes = Network(2), [tmp_path / "near", tmp_path / "far"]
    listen = ["[fe80::1%eth0]:4001", "/ip6zone/eth0/ip6/fe80::2/tcp/4001"]
    with ExitStack() as stack:
        stack.callback(network.remove)
        network.make()
        for host, home in enumerate(homes):
            ip = f"fe80::{host + 1}/64"
            run(*network.inside(host), "ip", "addr", "add", ip, "dev", "eth0", "nodad")
            up(home, "--name", home.name, "--listen", listen[host], **{NETWORK: network.name(host)})
            stack.callback(meshd, "down", home=home)
        address = address_of(homes[0])
        assert address.startswith("/ip6zone/eth0/ip6/fe80::1/tcp/4001/p2p/")
        refused = meshd("connect", address.replace("eth0", "eth9"), home=homes[1])
        assert refused.code != 0
        assert "this machine has no interface eth9" in refused.err
        assert meshd("connect", address, home=homes[1]).code == 0
        until(lambda: reaches(homes[0], "far"), 20)
