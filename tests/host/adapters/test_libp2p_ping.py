"""Other libp2p implementations, such as kubo, can identify a node and ping it for long."""

import pytest
import trio
from libp2p.host import ping

from meshd.base.distribution import installed_version
from meshd.host.adapters.libp2p import links
from meshd.host.adapters.libp2p.links import TransportLimits
from tests import patience
from tests.host.adapters.libp2p_hosts import raw_host, raw_stream, running_hosts, until

pytestmark = pytest.mark.long


async def test_identify_names_meshd_and_its_version() -> None:
    async with running_hosts(1) as (node,), raw_host(9) as host:
        stream, _ = await raw_stream(host, node, "/ipfs/id/1.0.0")
        answer = b""
        while f"meshd/{installed_version()}".encode() not in answer:
            answer += await stream.read(4_096)


async def test_pings_keep_a_limited_number_of_connections_open(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(links, "PINGS_MAX", 1)
    limits = TransportLimits(negotiate_s=1.0)
    async with running_hosts(1, limits=limits) as (node,), raw_host(8) as one, raw_host(9) as two:
        stream, kept = await raw_stream(one, node, ping.ID)
        await ping.perform_ping_roundtrip(stream)
        _, excess = await raw_stream(two, node, ping.ID)
        with patience.fail_after(8):  # A silent ping stream would end by itself after 10 s.
            while not excess.is_closed:
                await ping.perform_ping_roundtrip(stream)
                await trio.sleep(0.1)
        await ping.perform_ping_roundtrip(stream)
        await stream.close()
        await until(lambda: kept.is_closed)
