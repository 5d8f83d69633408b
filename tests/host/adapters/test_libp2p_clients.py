"""Checks that a host serves clients alongside its links, and limits their use of resources."""

from contextlib import suppress
from typing import Any

import pytest
import trio
from libp2p.custom_types import TProtocol
from libp2p.network.stream.exceptions import StreamClosed, StreamEOF, StreamError, StreamReset
from libp2p.peer.id import ID
from libp2p.protocol_muxer.multiselect_communicator import MultiselectCommunicator
from libp2p.stream_muxer.exceptions import MuxedStreamError
from multiaddr import Multiaddr

from meshd.core import LinkDown, LinkUp
from meshd.host.adapters.libp2p.client_requests import ClientRequests, RequestLimits
from meshd.host.adapters.libp2p.links import TransportLimits
from meshd.host.adapters.libp2p.yamux import UNREAD_PER_PEER_MAX
from meshd.host.adapters.libp2p.yamux_stream import WINDOW_BYTES_MAX
from protocols import BLOB_STREAM, JOB_STREAM
from protocols.client import BLOB_PROTOCOL, JOB_PROTOCOL, Get, Kept, Status
from protocols.frame import FrameDecoder, encode_frame
from protocols.types import JobId
from tests import patience
from tests.host.adapters.client_harness import DATA, NAME, RUNNING, FakeService, chunks, framed
from tests.host.adapters.libp2p_hosts import (
    HostUnderTest,
    identity,
    join,
    raw_host,
    raw_stream,
    running_hosts,
    tasks,
    until,
)


async def connect(host: Any, to: HostUnderTest) -> Any:
    """Open a new connection to a host, even if one exists already."""
    address = Multiaddr(to.addresses[0].rpartition("/p2p/")[0])
    return await host.get_network().dial_addr(address, ID.from_base58(to.node))


def buffers_of(connection: Any) -> list[bytearray]:
    return [stream.unread for stream in connection.muxed_conn.streams.values()]


async def open_stream(host: Any, connection: Any, protocol: str) -> Any:
    stream = await connection.new_stream()
    await host.multiselect_client.select_one_of(
        [TProtocol(protocol)], MultiselectCommunicator(stream), 5
    )
    return stream


async def answers_to(stream: Any, *messages: Any) -> list[Any]:
    codec: Any = JOB_STREAM if isinstance(messages[0], Status) else BLOB_STREAM
    for message in messages:
        await stream.write(encode_frame(codec.encode(message)))
    await stream.close_write()
    decoder = FrameDecoder()
    frames = []
    with suppress(StreamEOF):
        while data := await stream.read(65_536):
            frames += decoder.feed(data)
    return [codec.decode(frame) for frame in frames]


@pytest.mark.long
async def test_requests_and_links_share_a_host() -> None:
    fake = FakeService(blobs={})
    async with running_hosts(2, requests=ClientRequests(fake)) as (a, b), raw_host(9) as host:
        await join(a, b)
        connection = await connect(host, a)
        for stream, request, answer in (
            (BLOB_PROTOCOL, chunks(DATA), [Kept(NAME, len(DATA))]),
            (BLOB_PROTOCOL, [Get(NAME, 0, 1 << 20)], chunks(DATA)),
            (JOB_PROTOCOL, [Status(JobId("j"))], [RUNNING]),
        ):
            assert await answers_to(await open_stream(host, connection, stream), *request) == answer
        connections_here = a.links._host.get_network().get_connections(
            ID.from_base58(identity(9).node_id)
        )
        await until(lambda: not connections_here[0].muxed_conn.streams)
        assert len(a.links.peers()) == 1


@pytest.mark.long
async def test_a_connection_lives_while_a_client_makes_requests_on_it() -> None:
    limits = TransportLimits(negotiate_s=0.5)
    running = running_hosts(1, requests=ClientRequests(FakeService()), limits=limits)
    async with running as (a,), raw_host(9) as host:
        connection = await connect(host, a)
        for _ in range(12):
            await trio.sleep(0.12)
            stream = await open_stream(host, connection, JOB_PROTOCOL)
            assert await answers_to(stream, Status(JobId("j"))) == [RUNNING]
        await until(lambda: connection.is_closed, within_s=3.0)


@pytest.mark.long
async def test_connections_of_a_peer_are_bounded() -> None:
    limits = TransportLimits(connections_per_node_max=3)
    async with running_hosts(1, limits=limits) as (a,), raw_host(9) as host, raw_host(8) as other:
        connections = [await connect(host, a) for _ in range(5)]
        await until(lambda: sum(connection.is_closed for connection in connections) == 2)
        await raw_stream(other, a)
        await a.event(LinkUp)


@pytest.mark.long
@pytest.mark.extended
async def test_a_thousand_unused_streams_do_no_harm() -> None:
    times = RequestLimits(frame_s=1.0, end_s=0.2)
    requests = ClientRequests(FakeService(), times)
    limits = TransportLimits(negotiate_s=4.0)
    async with running_hosts(2, requests=requests, limits=limits) as (a, b):
        await join(b, a)
        await trio.sleep(0.5)  # both ends have started the tasks of a link
        idle_tasks = tasks()
        async with raw_host(9) as host, raw_host(8) as other:
            connections = [await connect(host, a) for _ in range(8)]
            with suppress(StreamError, StreamReset, StreamClosed, MuxedStreamError):
                for turn in range(1_000):
                    stream = await connections[turn % 8].new_stream()
                    if turn % 3 == 0:
                        await stream.write(b"\x13/multistream/1.0.0\n")
            network = a.links._host.get_network()
            connections_here = network.get_connections(ID.from_base58(identity(9).node_id))
            assert sum(len(connection.streams) for connection in connections_here) <= 65
            client = await connect(other, a)
            stream = await open_stream(other, client, BLOB_PROTOCOL)
            assert await answers_to(stream, Get(NAME, 0, 1 << 20)) == chunks(DATA)
            await until(
                lambda: not any(c.muxed_conn.streams for c in connections_here if not c.is_closed)
            )
        assert not a.of(LinkDown)
        await until(lambda: tasks() <= idle_tasks)


async def test_a_peer_that_sends_beyond_its_window_is_disconnected() -> None:
    fake = FakeService(hold=trio.Event())  # the answer is held back, so the stream is not read
    async with running_hosts(1, requests=ClientRequests(fake)) as (a,), raw_host(9) as host:
        connection = await connect(host, a)
        stream = await open_stream(host, connection, JOB_PROTOCOL)
        await stream.write(framed(Status(JobId("j"))))
        (connection_here,) = a.links._host.get_network().get_connections()
        await until(lambda: a.links._requests._running)
        stream.muxed_stream.send_window = 1 << 30
        unread_max = 0
        with suppress(StreamError, StreamClosed, StreamReset):
            for _ in range(512):
                await stream.write(bytes(65_536))
                buffers = buffers_of(connection_here)
                unread_max = max(unread_max, sum(map(len, buffers)))
        await until(lambda: connection_here.is_closed)
        assert 0 < unread_max <= 2 * WINDOW_BYTES_MAX


@pytest.mark.long
async def test_a_peer_that_fills_many_streams_is_disconnected_at_four_megabytes() -> None:
    """Each stream stays within its window, so their sum needs a limit of its own."""
    fake = FakeService(hold=trio.Event())
    async with running_hosts(1, requests=ClientRequests(fake)) as (a,), raw_host(9) as host:
        connections = [await connect(host, a) for _ in range(2)]
        streams = []
        for turn in range(8):
            stream = await open_stream(host, connections[turn % 2], JOB_PROTOCOL)
            await stream.write(framed(Status(JobId("j"))))
            stream.muxed_stream.send_window = WINDOW_BYTES_MAX
            streams.append(stream)
        network = a.links._host.get_network()
        connections_here = network.get_connections(ID.from_base58(identity(9).node_id))
        unread_max = 0
        with (
            suppress(StreamError, StreamClosed, StreamReset, trio.TooSlowError),
            patience.fail_after(20),
        ):
            for _ in range(15):
                for stream in streams:
                    await stream.write(bytes(65_536))
                    stream_buffers = [buffers_of(c) for c in connections_here]
                    unread_max = max(
                        unread_max,
                        sum(len(buffer) for buffers in stream_buffers for buffer in buffers),
                    )
        await until(lambda: any(connection.is_closed for connection in connections_here))
        assert WINDOW_BYTES_MAX < unread_max <= UNREAD_PER_PEER_MAX + 2 * 65_536
