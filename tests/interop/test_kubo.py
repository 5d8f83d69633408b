"""Checks identify, ping and the client protocols against go-libp2p, if kubo is installed."""

import json
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
import trio

from meshd.host.adapters.libp2p.client_requests import ClientRequests
from protocols.client import BLOB_PROTOCOL, JOB_PROTOCOL, Get, Kept, Status
from protocols.types import JobId
from tests.free_ports import free_port
from tests.host.adapters.client_harness import DATA, NAME, RUNNING, FakeService, chunks, framed
from tests.host.adapters.libp2p_hosts import running_hosts
from tests.interop.kubo_daemon import running_kubo

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(not shutil.which("ipfs"), reason="kubo (ipfs) is not installed"),
]


@pytest.fixture
def kubo(tmp_path: Path) -> Iterator[dict[str, str]]:
    """Run a kubo daemon, and yield the environment of its commands."""
    with running_kubo(tmp_path) as daemon:
        yield daemon.environment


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
            port = free_port()  # kubo refuses to forward port 0.
            local = f"/ip4/127.0.0.1/tcp/{port}"
            await ipfs("p2p", "forward", "--allow-custom-protocol", protocol, local, address)
            async with await trio.open_tcp_stream("127.0.0.1", port) as stream:
                await stream.send_all(b"".join(map(framed, request)))
                assert b"".join([piece async for piece in stream]) == b"".join(map(framed, answer))
