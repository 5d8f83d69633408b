"""Programs connect through tunnels between real daemons, and reach only what was exposed."""

import socket
from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager
from pathlib import Path
from random import Random

import pytest
import trio

from meshd.apps.tunnels.schema import ExposeRequest, ForwardRequest, ProxyRequest
from meshd.apps.tunnels.tunnel_exit import EXPOSURES_MAX
from meshd.cluster.tolerances import PROMPT
from meshd.core import PayloadOffered
from meshd.daemon.applications import streams
from meshd.daemon.daemon import Daemon
from meshd.host.config import Config
from protocols.errors import MeshError
from protocols.serve import HEARTBEAT, HEARTBEAT_REPLY
from protocols.stream import Target
from protocols.types import SECOND, PacketId
from tests import patience
from tests.apps.tunnels.tunnel_ports import port_of
from tests.daemon.conftest import DaemonGroup, open_daemons, until

pytestmark = pytest.mark.long


@asynccontextmanager
async def diamond(folder: Path) -> AsyncIterator[tuple[DaemonGroup, Daemon, Daemon, int]]:
    """Start daemons `near` and `far`, two parallel relays between them, and a TCP echo server."""

    async def echo(stream: trio.SocketStream) -> None:
        try:
            async for data in stream:
                await stream.send_all(data)
        except trio.BrokenResourceError:
            pass

    async with open_daemons(Config(), folder) as fleet:
        group = DaemonGroup(fleet)
        near, far, *relays = [await group.up(name) for name in ("near", "far", "one", "two")]
        for relay in relays:
            group.join(near, relay)
            group.join(far, relay)
        for a, b in ((near, far), (far, near)):
            await until(
                lambda a=a, b=b: a.node.router.is_reachable(
                    b.context.me, a.context.clock.now(), PROMPT
                )
            )
            await until(lambda a=a: len(a.node.cluster.directory.members) == 4)
        listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
        fleet.nursery.start_soon(trio.serve_listeners, echo, listeners)
        with patience.fail_after(30):
            yield group, near, far, listeners[0].socket.getsockname()[1]


async def echoed(stream: trio.SocketStream, data: bytes) -> bytes:
    """Send all the data followed by EOF, and return everything received until the peer's EOF."""

    async def send() -> None:
        await stream.send_all(data)
        await stream.send_eof()

    async with stream, trio.open_nursery() as nursery:
        nursery.start_soon(send)
        return b"".join([part async for part in stream])


async def test_a_forward_leads_only_where_it_may_and_ends_with_its_request(tmp_path: Path) -> None:
    async with diamond(tmp_path) as (group, near, far, port):
        async with aclosing(near.api.tunnels.forward(ForwardRequest(f"0:far:{port}"))) as rows:
            local = await port_of(rows)
            for nodes in (None, ["one"]):
                if nodes:
                    far.api.tunnels.expose(ExposeRequest([str(port)], nodes))
                async with await trio.open_tcp_stream("127.0.0.1", local) as stream:
                    with pytest.raises(trio.BrokenResourceError):
                        await stream.receive_some()
                assert f"meshd tunnel expose {port}" in (await anext(rows)).message
            far.api.tunnels.expose(ExposeRequest([str(port)], ["near"]))
            assert await echoed(await trio.open_tcp_stream("127.0.0.1", local), b"hi") == b"hi"
            closed = await anext(rows)
            assert (closed.event, closed.sent_bytes, closed.received_bytes) == ("closed", 2, 2)
        await trio.sleep(0.05)
        with pytest.raises(OSError, match="connect"):
            await trio.open_tcp_stream("127.0.0.1", local)
        await group.kill("far")
        far = await group.up("far")
        with pytest.raises(MeshError, match=f"at most {EXPOSURES_MAX} targets"):
            far.api.tunnels.expose(ExposeRequest([str(1 + n) for n in range(EXPOSURES_MAX)]))
        assert len(far.api.tunnels.exposed()) == 1
        assert "stream" not in str(near.api.events.counts) + str(far.api.events.counts)


async def test_a_relay_that_dies_with_packets_in_custody_costs_no_byte(tmp_path: Path) -> None:
    async with diamond(tmp_path) as (group, near, far, port):
        far.api.tunnels.expose(ExposeRequest([str(port)]))
        data = Random(1).randbytes(6 << 20)
        daemons = group.fleet.daemons

        async def kill_the_relay_in_use() -> None:
            while not (busy := [n for n in ("one", "two") if daemons[n].node.forwarder.view()[3:]]):
                await trio.lowlevel.checkpoint()
            await group.kill(busy[0])

        async with aclosing(near.api.tunnels.forward(ForwardRequest(f"0:far:{port}"))) as rows:
            stream = await trio.open_tcp_stream("127.0.0.1", await port_of(rows))
            group.fleet.nursery.start_soon(kill_the_relay_in_use)
            assert await echoed(stream, data) == data
        assert len(daemons) == 3


async def test_datagrams_keep_their_bounds_and_their_senders(tmp_path: Path) -> None:
    async with diamond(tmp_path) as (_, near, far, _):
        server, *clients = [trio.socket.socket(type=socket.SOCK_DGRAM) for _ in range(3)]
        await server.bind(("127.0.0.1", 0))
        target = f"{server.getsockname()[1]}/udp"
        far.api.tunnels.expose(ExposeRequest([target]))
        async with aclosing(near.api.tunnels.forward(ForwardRequest(f"0:far:{target}"))) as rows:
            local = await port_of(rows)
            for client, data in zip(clients, (b"", bytes(9_000)), strict=True):
                await client.sendto(data, ("127.0.0.1", local))
                got, sender = await server.recvfrom(65_535)
                await server.sendto(got + b"!", sender)
                assert await client.recv(65_535) == data + b"!"
        for each in (server, *clients):
            each.close()


async def test_the_proxy_speaks_socks5(tmp_path: Path) -> None:
    """Check the proxy against the byte sequences that RFC 1928 specifies."""

    async def connect(host: bytes, port: int, command: int = 1) -> tuple[int, trio.SocketStream]:
        stream = await trio.open_tcp_stream("127.0.0.1", local)
        await stream.send_all(b"\x05\x01\x00")
        assert await stream.receive_some() == b"\x05\x00"
        await stream.send_all(bytes((5, command, 0, 3, len(host))) + host + port.to_bytes(2))
        return (await stream.receive_some(10))[1], stream

    async with diamond(tmp_path) as (_, near, far, port):
        with socket.socket() as deaf:
            deaf.bind(("127.0.0.1", 0))
            closed = deaf.getsockname()[1]
            far.api.tunnels.expose(ExposeRequest([str(port), f"127.0.0.1:{closed}"]))
            near.api.tunnels.expose(ExposeRequest([str(port)]))
            async with aclosing(near.api.tunnels.proxy(ProxyRequest(port=0, via="far"))) as rows:
                local = await port_of(rows)
                for host in (b"FAR.mesh", b"127.0.0.1", b"near.mesh"):
                    reply, stream = await connect(host, port)
                    assert (reply, await echoed(stream, host)) == (0, host)
                refused = [(b"one.mesh", port), (b"no.mesh", port), (b"127.0.0.1", closed)]
                replies = [await connect(*each) for each in (*refused, (b"far.mesh", port, 3))]
                assert [reply for reply, _ in replies] == [2, 4, 5, 7]
                for _, stream in replies:
                    await stream.aclose()


async def test_garbage_and_too_many_streams_are_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(streams, "FROM_ONE_MAX", 2)
    async with diamond(tmp_path) as (_, near, far, _):
        near.driver.post(PayloadOffered(PacketId("p"), far.context.me, "stream", b"\xc1", SECOND))
        await until(lambda: far.api.events.counts["bad-message"] == 1)
        opened = [near.api.applications.streams.open(far.context.me, Target("serve"))]
        opened[0].send_datagram(HEARTBEAT)
        assert await opened[0].receive_datagram() == HEARTBEAT_REPLY
        opened.append(near.api.applications.streams.open(far.context.me, Target("serve")))
        with pytest.raises(MeshError, match="2 with one node"):
            near.api.applications.streams.open(far.context.me, Target("serve"))
        with pytest.raises(MeshError, match="a newer stream"):
            await opened[0].receive_some()
        await opened[1].send_all(b"\x00\x00\x00\x01\xc1\xff\xff\xff\xff")
        with pytest.raises(MeshError, match="could not be read"):
            await opened[1].receive_some()
