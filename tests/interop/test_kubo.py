"""Checks identify, ping and the client protocols against go-libp2p, if kubo is installed."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import trio

from meshd.host.adapters.libp2p.client_requests import ClientRequests
from protocols.client import BLOB_PROTOCOL, JOB_PROTOCOL, Get, Kept, Status
from protocols.types import JobId
from tests import patience
from tests.host.adapters.client_harness import DATA, NAME, RUNNING, FakeService, chunks, framed
from tests.host.adapters.libp2p_hosts import running_hosts

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(not shutil.which("ipfs"), reason="kubo (ipfs) is not installed"),
]

ISOLATED: dict[str, Any] = {
    "Addresses": {"Swarm": ["/ip4/127.0.0.1/tcp/0"], "API": "/ip4/127.0.0.1/tcp/0"},
    "AutoConf": {"Enabled": False},
    "AutoNAT": {"ServiceMode": "disabled"},
    "AutoTLS": {"Enabled": False},
    "Bootstrap": [],
    "DNS": {"Resolvers": {}},
    "Discovery": {"MDNS": {"Enabled": False}},
    "Experimental": {"Libp2pStreamMounting": True},
    "Ipns": {"DelegatedPublishers": []},
    "Plugins": {"Plugins": {"telemetry": {"Disabled": True}}},
    "Routing": {"Type": "none", "DelegatedRouters": []},
    "Swarm": {"DisableNatPortMap": True},
}
"""The settings that keep kubo on loopback, and let it forward a port to a libp2p protocol."""


@pytest.fixture
def kubo(tmp_path: Path) -> Iterator[dict[str, str]]:
    """Run a kubo daemon, and yield the environment of its commands."""
    environment = os.environ | {"IPFS_PATH": str(tmp_path), "IPFS_TELEMETRY": "off"}
    subprocess.run(["ipfs", "init", "--profile", "test"], env=environment, check=True)
    config = tmp_path / "config"
    config.write_text(json.dumps(json.loads(config.read_text()) | ISOLATED))
    with subprocess.Popen(["ipfs", "daemon"], env=environment) as daemon:
        try:
            patience.until((tmp_path / "api").exists, 30)
            yield environment
        finally:
            daemon.kill()


async def test_kubo_identifies_pings_and_asks_a_host(kubo: dict[str, str]) -> None:
    async def ipfs(*arguments: str) -> str:
        done = await trio.run_process(["ipfs", *arguments], env=kubo, capture_stdout=True)
        return done.stdout.decode()

    async with running_hosts(1, requests=ClientRequests(FakeService(blobs={}))) as (host,):
        address = host.addresses[0]
        assert (await ipfs("ping", "-n", "2", address)).count("Pong received") == 2
        identified = json.loads(await ipfs("id", host.node))
        assert identified["AgentVersion"].startswith("meshd/")
        for protocol, request, answer in (
            (BLOB_PROTOCOL, chunks(DATA), [Kept(NAME, len(DATA))]),
            (BLOB_PROTOCOL, [Get(NAME, 0, 1 << 20)], chunks(DATA)),
            (JOB_PROTOCOL, [Status(JobId("j"))], [RUNNING]),
        ):
            assert protocol in identified["Protocols"]
            with trio.socket.socket() as probe:  # kubo refuses to forward port 0.
                await probe.bind(("127.0.0.1", 0))
                port = probe.getsockname()[1]
            local = f"/ip4/127.0.0.1/tcp/{port}"
            await ipfs("p2p", "forward", "--allow-custom-protocol", protocol, local, address)
            async with await trio.open_tcp_stream("127.0.0.1", port) as stream:
                await stream.send_all(b"".join(map(framed, request)))
                assert b"".join([piece async for piece in stream]) == b"".join(map(framed, answer))
