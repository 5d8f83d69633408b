"""Checks how links between real libp2p hosts on loopback open, carry frames and close."""

import os
import signal
import subprocess
import sys
import time
from functools import partial

import pytest
import trio
from libp2p.tools.anyio_service.trio_manager import TrioManager

from meshd.core import FrameReceived, LinkDown, LinkUp
from meshd.core.ports import LinkPort
from meshd.host.adapters.libp2p.links import TransportLimits
from meshd.host.adapters.libp2p.stream import LinkLimits
from protocols.frame import FRAME_BYTES_MAX, RUN_FRAME_BYTES_MAX, encode_frame
from tests import patience
from tests.host.adapters.libp2p_hosts import (
    ANYWHERE,
    identity,
    join,
    open_files,
    raw_host,
    raw_stream,
    running_hosts,
    tasks,
    until,
)

pytestmark = pytest.mark.long


async def test_a_link_comes_up_at_both_ends() -> None:
    async with running_hosts(2) as (a, b):
        port: LinkPort = a.links
        port.open(b.node, b.addresses)
        at_a = await a.event(LinkUp)
        at_b = await b.event(LinkUp)
        assert (at_a.node, at_a.dialled, at_a.address) == (b.node, True, b.addresses[0])
        assert (at_b.node, at_b.dialled) == (a.node, False)
        assert at_b.address.startswith("/ip4/127.0.0.1/tcp/")
        (info,) = a.links.peers()
        assert (info.link, info.node, info.dialled) == (at_a.link, b.node, True)


async def test_a_link_comes_up_without_the_librarys_pause() -> None:
    async with running_hosts(2) as (a, b):
        seconds = []
        for _ in range(4):
            started = time.perf_counter()
            await join(a, b)
            seconds.append(time.perf_counter() - started)
        # py-libp2p's own `connect` sleeps 0.25 s after it has succeeded; 0.006 s is usual here.
        assert min(seconds) < 0.2


async def test_addresses_name_the_node() -> None:
    async with running_hosts(1, listen=("/ip4/127.0.0.1/tcp/0", "/ip6/::1/tcp/0")) as (a,):
        assert len(a.addresses) == 2
        assert all(address.endswith(f"/p2p/{a.node}") for address in a.addresses)
        assert not any("/tcp/0/" in address for address in a.addresses)
        async with running_hosts(2) as (_, b):
            b.links.open(a.node, (a.addresses[1],))
            assert (await a.event(LinkUp)).address.startswith("/ip6/::1/tcp/")


async def test_frames_both_ways_in_order() -> None:
    async with running_hosts(2) as (a, b):
        link_a, link_b = await join(a, b)
        forward = [i.to_bytes(4, "big") * (1 + i % 50) for i in range(1000)]
        backward = [bytes([i]) * FRAME_BYTES_MAX for i in range(8)]
        for frame in forward:
            a.links.send(link_a, frame)
        for frame in backward:
            b.links.send(link_b, frame)
        await until(lambda: len(a.frames()) == len(backward) and len(b.frames()) == len(forward))
        assert (a.frames(), b.frames()) == (backward, forward)
        (info,) = b.links.peers()
        assert (info.frames_in, info.frames_out) == (1000, 8)
        assert (info.bytes_in, info.bytes_out) == (
            sum(map(len, forward)) + 4000,
            sum(map(len, backward)) + 32,
        )


async def test_several_links_to_one_node_are_independent() -> None:
    async with running_hosts(2) as (a, b):
        pairs = [await join(a, b) for _ in range(3)]
        assert len({link for link, _ in pairs}) == 3
        a.links.close(pairs[1][0], "one")
        assert await b.event(LinkDown) == LinkDown(pairs[1][1], "peer-closed")
        for link, _ in (pairs[0], pairs[2]):
            a.links.send(link, b"still here")
        await until(lambda: len(b.frames()) == 2)
        assert {event.link for event in b.of(FrameReceived)} == {pairs[0][1], pairs[2][1]}


async def test_two_nodes_that_dial_each_other_at_once_have_two_links() -> None:
    async with running_hosts(2) as (a, b):
        a.links.open(b.node, b.addresses)
        b.links.open(a.node, a.addresses)
        await until(lambda: len(a.of(LinkUp)) == 2 and len(b.of(LinkUp)) == 2)
        assert sorted(up.dialled for up in a.of(LinkUp)) == [False, True]


@pytest.mark.extended
async def test_emulated_light_time_is_never_short_and_frames_overlap() -> None:
    async with running_hosts(2, emulate=lambda node: 0.2) as (a, b):
        link, _ = await join(a, b)
        sent = []
        for i in range(50):
            sent.append(time.perf_counter())
            a.links.send(link, bytes([i]))
            await trio.sleep(0.002)
        await until(lambda: len(b.frames()) == 50)
        assert b.frames() == [bytes([i]) for i in range(50)]
        flights = [at - out for at, out in zip(b.times[1:], sent, strict=True)]
        assert min(flights) >= 0.2
        assert b.times[-1] - sent[0] < 1.5  # 50 flights, one after another, would take 10 s


async def test_close_sends_queued_frames_and_is_reported_once() -> None:
    async with running_hosts(2) as (a, b):
        link_a, link_b = await join(a, b)
        for _ in range(20):
            a.links.send(link_a, bytes(20_000))
        a.links.send(link_a, b"goodbye")
        a.links.close(link_a, "window-over")
        a.links.close(link_a, "again")
        a.links.send(link_a, b"after the end")
        assert await a.event(LinkDown) == LinkDown(link_a, "window-over")
        assert await b.event(LinkDown) == LinkDown(link_b, "peer-closed")
        assert b.frames()[-1] == b"goodbye"
        assert len(b.frames()) == 21
        await trio.sleep(0.1)
        assert len(a.of(LinkDown)) == len(b.of(LinkDown)) == 1
        assert a.links.peers() == b.links.peers() == ()
        for host in (a, b):
            await until(lambda host=host: not host.links._host.get_network().connections)


async def test_outbox_is_bounded() -> None:
    limits = TransportLimits(link=LinkLimits(outbox_frames_max=100))
    async with running_hosts(2, limits=limits) as (a, b):
        link_a, link_b = await join(a, b)
        for _ in range(101):
            a.links.send(link_a, b"x")
        assert await a.event(LinkDown) == LinkDown(link_a, "outbox-full")
        assert await b.event(LinkDown) == LinkDown(link_b, "peer-closed")


async def test_a_peer_that_reads_nothing_is_dropped() -> None:
    limits = TransportLimits(link=LinkLimits(write_seconds_max=0.5, outbox_bytes_max=30_000_000))
    async with running_hosts(1, limits=limits) as (a,), raw_host(9) as host:
        await raw_stream(host, a)
        up = await a.event(LinkUp)
        for _ in range(100):  # 20 MB: yamux windows grow to 16 MB, even while nothing much is read
            a.links.send(up.link, bytes(200_000))
        assert await a.event(LinkDown) == LinkDown(up.link, "write-timeout")


@pytest.mark.parametrize(
    ("data", "code"),
    [
        ((RUN_FRAME_BYTES_MAX + 1).to_bytes(4, "big"), "frame-too-long"),
        (b"\xff" * 100, "frame-too-long"),
        (bytes(4), "frame-empty"),
        (encode_frame(b"whole") + b"\x00\x00\x00\x09part", "frame-truncated"),
    ],
)
async def test_a_bad_frame_ends_its_link_alone(data: bytes, code: str) -> None:
    async with running_hosts(2) as (a, b), raw_host(9) as host:
        link_b, _ = await join(b, a)
        bad, _ = await raw_stream(host, a)
        up = await a.event(LinkUp, 1)
        await bad.write(data)
        if code == "frame-truncated":
            await bad.close()
        assert await a.event(LinkDown) == LinkDown(up.link, code)
        b.links.send(link_b, b"unharmed")
        await until(lambda: b"unharmed" in a.frames())
        assert not b.of(LinkDown)


async def test_kill_9_is_noticed() -> None:
    code = f"""
import trio
from meshd.host.adapters.identity import Identity
from meshd.host.adapters.libp2p.links import Libp2pLinks
links = Libp2pLinks(Identity.from_seed(bytes([7]) * 32), {ANYWHERE!r}, lambda event: None)
async def main():
    async with trio.open_nursery() as nursery:
        async def run(task_status):
            await links.run(task_status=task_status)
        sys.stdout.write((await nursery.start(run))[0] + "\\n")
        sys.stdout.flush()
import sys
trio.run(main)
"""
    async with trio.open_nursery() as nursery, running_hosts(1) as (a,):
        child = await nursery.start(
            partial(
                trio.run_process,
                [sys.executable, "-c", code],
                stdout=subprocess.PIPE,
                check=False,
            )
        )
        address = (await child.stdout.receive_some()).decode().strip()
        a.links.open(identity(7).node_id, (address,))
        up = await a.event(LinkUp)
        os.kill(child.pid, signal.SIGKILL)
        soon = patience.Patience(1.0)
        assert await a.event(LinkDown) == LinkDown(up.link, "peer-closed")
        assert not soon.is_over()


async def test_cancelling_closes_every_socket() -> None:
    before_files = open_files()
    before_tasks = tasks()
    async with running_hosts(4) as hosts:
        hub, *others = hosts
        for other in others:
            await join(hub, other)
            await join(other, hub)
        soon = patience.Patience(2.0)
        hub.scope.cancel()
        for other in others:
            await until(lambda other=other: len(other.of(LinkDown)) == 2)
        assert not soon.is_over()
        assert not hub.of(LinkDown)  # the canceller gets no event
    await until(lambda: open_files() == before_files)
    assert tasks() == before_tasks


@pytest.mark.extended
async def test_a_hundred_links_leave_nothing_behind() -> None:
    async with running_hosts(2) as (a, b):

        async def cycle() -> None:
            link, _ = await join(a, b)
            a.links.close(link, "cycle")
            await until(lambda: not b.links.peers())

        for _ in range(5):
            await cycle()
        await trio.sleep(1.6)
        before = open_files(), tasks()
        for _ in range(100):
            await cycle()
        assert len(a.of(LinkDown)) == len(b.of(LinkDown)) == 105
        await trio.sleep(1.6)
        assert (open_files(), tasks()) == before


async def test_links_do_not_use_up_a_hosts_inbound_slots() -> None:
    # py-libp2p's own listener keeps a slot for every connection it ever took.
    async with running_hosts(2, limits=TransportLimits(links_max=2)) as (a, b):
        for _ in range(10):
            link, _ = await join(a, b)
            a.links.close(link, "cycle")
            await until(lambda: not b.links.peers() and not a.links.peers())
            await trio.sleep(0.3)
            await until(lambda: not b.links._host.get_network().connections)
            await until(lambda: b.links._transport.inbound < 3)
        assert len(a.of(LinkUp)) == len(b.of(LinkUp)) == 10


async def test_a_host_that_never_closes_is_abandoned(monkeypatch: pytest.MonkeyPatch) -> None:
    """py-libp2p can wait forever for a service that has ended, but the daemon must still exit."""

    managers = []

    async def stuck(manager: TrioManager) -> None:
        managers.append(manager)
        await trio.sleep_forever()

    monkeypatch.setattr("meshd.host.adapters.libp2p.links.CLOSING_S", 0.2)
    with patience.fail_after(5.0):
        async with running_hosts(2) as (a, b):
            await join(a, b)
            monkeypatch.setattr(TrioManager, "stop", stuck)
    assert len(managers) >= 2  # both hosts were closing, and both are over
