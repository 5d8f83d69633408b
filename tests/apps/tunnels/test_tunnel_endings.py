"""Tunnels end as TCP connections do, share a daemon fairly, and outlive a restart when asked."""

import socket
from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

import pytest
import trio

from meshd.apps.tunnels import saved_forwards
from meshd.apps.tunnels.schema import ExposeRequest, ForwardRequest, SaveForwardsRequest
from meshd.apps.tunnels.splice import reset_on_close
from meshd.cluster.tolerances import PROMPT
from meshd.daemon.applications import streams
from meshd.daemon.daemon import Daemon
from meshd.host.config import Config
from protocols.errors import MeshError
from tests import patience
from tests.apps.tunnels.tunnel_ports import port_of
from tests.daemon.conftest import DaemonGroup, open_daemons, until

pytestmark = pytest.mark.long


@dataclass
class Pair:
    """Two linked daemons, and a listening socket that `far` exposes."""

    group: DaemonGroup
    near: Daemon
    far: Daemon
    listener: trio.SocketListener

    @property
    def port(self) -> int:
        return self.listener.socket.getsockname()[1]

    async def save(self, *forwards: str, remove: bool = False) -> list[int]:
        """Change the saved forwards of `near`, and return the local ports of all of them."""
        rows = await self.near.api.tunnels.save(SaveForwardsRequest(list(forwards), remove))
        return [int(row.address.rpartition(":")[2]) for row in rows]

    async def connect(self, local: int) -> tuple[trio.SocketStream, trio.SocketStream]:
        """Return the client's and the server's end of a new connection through the tunnel."""
        client = await trio.open_tcp_stream("127.0.0.1", local)
        server = await self.listener.accept()
        await server.send_all(b"!")
        assert await client.receive_some() == b"!"
        return client, server

    async def link(self) -> None:
        self.group.join(self.near, self.far)
        for a, b in ((self.near, self.far), (self.far, self.near)):
            router = a.node.router
            await until(lambda b=b, router=router: b.context.me in router.cluster.directory.members)
            await until(
                lambda b=b, router=router: router.is_reachable(
                    b.context.me, b.context.clock.now(), PROMPT
                )
            )


@asynccontextmanager
async def linked(folder: Path) -> AsyncIterator[Pair]:
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    async with listener, open_daemons(Config(), folder) as fleet:
        group = DaemonGroup(fleet)
        pair = Pair(group, await group.up("near"), await group.up("far"), listener)
        await pair.link()
        pair.far.api.tunnels.expose(ExposeRequest([str(pair.port)]))
        with patience.fail_after(30):
            yield pair


async def until_reset(end: trio.SocketStream) -> bytes:
    """Return all that arrives before a reset. A clean end of the data fails the test."""
    data = bytearray()
    with pytest.raises(trio.BrokenResourceError):
        async for part in end:
            data += part
    return bytes(data)


@pytest.mark.parametrize("order", [1, -1], ids=["client", "server"])
async def test_half_closes_and_resets_arrive_after_the_data(tmp_path: Path, order: int) -> None:
    async def upload(end: trio.SocketStream) -> None:
        with suppress(trio.BrokenResourceError):
            while True:
                await end.send_all(bytes(1 << 20))

    async with linked(tmp_path) as pair:
        (local,) = await pair.save(f"0:far:{pair.port}")
        first, second = (await pair.connect(local))[::order]
        async with first, second:
            await first.send_eof()
            assert await second.receive_some() == b""
            await second.send_all(b"late")
            reset_on_close(second)
            await second.aclose()
            assert await until_reset(first) == b"late"
        for _ in range(5):
            first, second = (await pair.connect(local))[::order]
            async with first:
                async with trio.open_nursery() as nursery, second:
                    nursery.start_soon(upload, first)
                    await second.receive_some(1)
                    await second.send_all(bytes(20_000))
                assert len(await first.receive_some(1 << 20)) == 20_000
        for daemon in (pair.near, pair.far):
            await until(lambda daemon=daemon: not daemon.api.applications.streams._streams)


@pytest.mark.parametrize("name", ["near", "far"])
@pytest.mark.parametrize("sends_resets", [True, False])
async def test_stopping_either_daemon_resets_both_programs(
    tmp_path: Path, name: str, sends_resets: bool
) -> None:
    async with linked(tmp_path) as pair:
        client, server = await pair.connect(*await pair.save(f"0:far:{pair.port}"))
        daemon = getattr(pair, name)
        if not sends_resets:  # as in release 0.2.0
            daemon.api.applications.close_tunnels = lambda: None
        daemon.stop()
        async with client, server:
            assert (await until_reset(client), await until_reset(server)) == (b"", b"")


async def test_new_udp_senders_starve_neither_tcp_nor_another_forward(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(streams, "UDP_SENDERS_MAX", 4)
    monkeypatch.setattr(streams, "FROM_ONE_MAX", 4)
    sockets = [trio.socket.socket(type=socket.SOCK_DGRAM) for _ in range(13)]
    resolver, game, player, *askers = sockets

    async def ask(client: trio.socket.SocketType, server: trio.socket.SocketType) -> object:
        await client.sendto(b"?", ("127.0.0.1", local[server]))
        sender = (await server.recvfrom(9))[1]
        await server.sendto(b"!", sender)
        assert await client.recv(9) == b"!"
        return sender

    async with linked(tmp_path) as pair:
        local = {}
        for server in (resolver, game):
            await server.bind(("127.0.0.1", 0))
            target = f"{server.getsockname()[1]}/udp"
            pair.far.api.tunnels.expose(ExposeRequest([target]))
            local[server] = (await pair.save(f"0:far:{target}"))[-1]
        session = await ask(player, game)
        for asker in askers * 2:
            await ask(asker, resolver)
        assert await ask(player, game) == session
        request = ForwardRequest(f"0:far:{pair.port}")
        async with aclosing(pair.near.api.tunnels.forward(request)) as rows:
            port = await port_of(rows)
            ends = [end for _ in range(4) for end in await pair.connect(port)]
            await ask(askers[0], resolver)
            async with await trio.open_tcp_stream("127.0.0.1", port) as refused:
                assert await until_reset(refused) == b""
        for end in ends:  # Closing the forward must not look like the end of the data.
            async with end:
                assert await until_reset(end) == b""
    for each in sockets:
        each.close()


async def test_a_saved_forward_returns_after_a_restart_until_it_is_removed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(saved_forwards, "RETRY_S", 0.05)
    monkeypatch.setattr(saved_forwards, "FORWARDS_MAX", 3)
    async with linked(tmp_path) as pair:
        (local,) = await pair.save(f"0:far:{pair.port}")
        assert await pair.save(f"{local}:FAR:{pair.port}", f"{local}:far:9/udp") == [local] * 2
        for forwards, remove, code in (
            ([f"{local}:far:1"], False, "cannot-listen"),
            (["0:far:1", "0:far:2"], False, "forwards-full"),
            ([f"{local}/udp", f"{local}:far:1"], True, "unknown-forward"),
        ):
            with pytest.raises(MeshError) as refusal:
                await pair.save(*forwards, remove=remove)
            assert (refusal.value.code, await pair.save()) == (code, [local] * 2)
        assert await pair.save(f"{local}/udp", remove=True) == [local]
        await pair.group.kill("near")
        with socket.create_server(("127.0.0.1", local)):
            pair.near = await pair.group.up("near")
            assert "in use" in pair.near.api.tunnels.saved()[0].error
        await pair.link()
        await until(lambda: pair.near.api.tunnels.saved()[0].listening)
        client, server = await pair.connect(local)
        assert await pair.save(str(local), remove=True) == []
        async with client, server:
            assert (await until_reset(client), await until_reset(server)) == (b"", b"")
        await pair.group.kill("near")
        assert (await pair.group.up("near")).api.tunnels.saved() == []
