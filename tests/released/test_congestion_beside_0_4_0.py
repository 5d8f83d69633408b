"""Detours and full links in a mesh with a real daemon of release 0.4.0, which knows neither."""

from __future__ import annotations

import re
import socket
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest
import trio

from meshd.apps.tunnels.schema import ExposeRequest
from meshd.core import StandingLinkRequested
from meshd.daemon.api.schema import NodeRequest
from meshd.daemon.daemon import Daemon
from protocols.forward import Packet, is_detour
from tests import patience
from tests.bench.overload import open_slow_line
from tests.bench.slow_link import slow_link
from tests.daemon.conftest import until
from tests.daemon.daemon_jobs import knows
from tests.released.mixed_mesh import MixedMesh

pytestmark = [pytest.mark.long, pytest.mark.extended]


@pytest.fixture
def mesh(tmp_path: Path) -> Iterator[MixedMesh]:
    with closing(MixedMesh(tmp_path, "0.4.0")) as mixed:
        mixed.start("old", released=True)
        yield mixed
        assert not re.findall("Traceback|bad-message|unknown-message", mixed.logs())


def link_to_old(daemon: Daemon, mesh: MixedMesh, address: str) -> None:
    daemon.driver.post(StandingLinkRequested(mesh.facts["old"]["id"], address))


def hops_between(daemon: Daemon, source: str, destination: str) -> int:
    route = daemon.node.router.predict(source, destination, daemon.shared.clock.now())
    return len(route.hops) if route else 0


async def test_detours_cross_an_old_relay(
    mesh: MixedMesh, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The path through the relay is the longer one, so only a detour takes it."""
    old = mesh.facts["old"]["id"]
    (port,) = re.findall(r"/tcp/(\d+)", mesh.address("old"))
    async with open_slow_line(tmp_path / "new", 2) as line:
        source, sink = line.daemons
        detours: list[Packet] = []
        deliver = sink.node.forwarder._deliver

        def record(packet: Packet, now: int) -> object:
            detours.extend([packet] if is_detour(packet) else [])
            return deliver(packet, now)

        monkeypatch.setattr(sink.node.forwarder, "_deliver", record)
        with slow_link(int(port), 100.0, 300.0) as far_port:
            link_to_old(source, mesh, mesh.address("old").replace(f"/{port}/", f"/{far_port}/"))
            link_to_old(sink, mesh, mesh.address("old"))
            await until(lambda: hops_between(source, source.context.me, old) > 0)
            await until(lambda: len(source.node.neighbours.view()) == 2)
            await until(lambda: hops_between(source, source.context.me, sink.context.me) == 1)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(line.offer, 120.0)
                await until(lambda: len(detours) >= 100)
                nursery.cancel_scope.cancel()
    paths = {tuple(hop.node for hop in packet.hops) for packet in detours}
    assert paths == {(source.context.me, old, sink.context.me)}


async def test_an_old_source_understands_all_that_a_full_relay_tells_it(
    mesh: MixedMesh, tmp_path: Path
) -> None:
    """A UDP tunnel fills the relay's queue, until that refuses datagrams as congested."""
    old = mesh.facts["old"]["id"]
    async with open_slow_line(tmp_path / "new", 2) as line:
        relay, sink = line.daemons
        link_to_old(relay, mesh, mesh.address("old"))
        await until(lambda: knows(sink, "old") and hops_between(sink, sink.context.me, old) == 2)
        await trio.to_thread.run_sync(patience.until, partial(_reaches, mesh, "n1"), 20)
        with (
            trio.socket.socket(type=socket.SOCK_DGRAM) as server,
            trio.socket.socket(type=socket.SOCK_DGRAM) as client,
        ):
            await server.bind(("127.0.0.1", 0))
            target = f"{server.getsockname()[1]}/udp"
            sink.api.tunnels.expose(ExposeRequest([target]))
            rows = mesh.client("old").lines_of(f"/v1/tunnels/forward?forwards=0:n1:{target}")
            with closing(rows), patience.fail_after(30):
                local = int((await trio.to_thread.run_sync(next, rows))["address"].split(":")[1])
                while relay.api.events.counts["packet-dropped"] < 20:
                    await client.sendto(bytes(9_000), ("127.0.0.1", local))
                    await trio.sleep(0.002)
        assert relay.node.forwarder.full_links.view(relay.shared.clock.now())
        await relay.api.links.trace(NodeRequest("old"))  # Its answer follows all earlier reports.
    told = {row["event"] for row in mesh.client("old").lines("/v1/events")}
    assert "link-up" in told and not told & {"unknown-message", "bad-message"}


def _reaches(mesh: MixedMesh, name: str) -> bool:
    rows = mesh.client("old").get("/v1/nodes")
    return any(row["name"] == name and row["reachable"] for row in rows)
