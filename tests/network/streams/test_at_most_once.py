"""A stream reaches an application at most once, whatever its receiver has forgotten."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from meshd.cluster.cluster import Cluster
from meshd.core import PayloadArrived
from meshd.daemon.applications import streams
from meshd.daemon.applications.streams import MeshStream, MeshStreams
from meshd.daemon.laboratory import Laboratory
from meshd.host.adapters.timeouts import real_now
from meshd.network.streams import admission
from protocols.errors import MeshError
from protocols.stream import STREAM, Retry, Segment, StreamMessage, Target
from protocols.types import NodeId

NEAR, FAR = NodeId("near"), NodeId("far")

TARGET = Target("tcp", "localhost", 80)

LIGHT_S = 0.05
"""One-way delay between the two daemons."""


class Pair:
    """The streams of two daemons, joined by a wire that can lose the replies of `far`."""

    def __init__(self, nursery: trio.Nursery, home: Path) -> None:
        self.home = home
        self.loses_replies = False
        self.sent: list[StreamMessage] = []
        """Every message that `near` has sent."""
        self.read: list[bytes] = []
        """What the application at `far` has read, in any incarnation."""
        self.notes: list[str] = []
        self.ends: dict[NodeId, MeshStreams] = {}
        self._nursery = nursery
        self.start(NEAR)
        self.start(FAR)

    def start(self, me: NodeId) -> None:
        """Start a daemon. Its previous incarnation, if any, is cut off."""

        def post(offer) -> None:
            if self.ends[me] is end and not (me == FAR and self.loses_replies):
                self.sent += [STREAM.decode(offer.payload)] * (me == NEAR)
                self._nursery.start_soon(self._carry, me, offer.destination, offer.payload)

        context = SimpleNamespace(
            me=me,
            home=self.home,
            laboratory=Laboratory(),
            clock=SimpleNamespace(now=real_now, real=real_now),
            driver=SimpleNamespace(post=post, report=lambda note: self.notes.append(note.code)),
            node=SimpleNamespace(
                cluster=Cluster(NEAR),
                membership=SimpleNamespace(verdict=lambda node: None),
            ),
        )
        end = MeshStreams(context, self._nursery, self._accept, trio.current_time())
        self.ends[me] = end

    async def _carry(self, source: NodeId, destination: NodeId, payload: bytes) -> None:
        await trio.sleep(LIGHT_S)
        self.ends[destination].on_payload(PayloadArrived("p", source, "stream", payload, 0, (), ()))

    async def replay(self, message: StreamMessage) -> None:
        """Deliver a message to `far`, as a relay does that has held it."""
        await self._carry(NEAR, FAR, STREAM.encode(message))
        await trio.sleep(1)

    async def _accept(self, stream: MeshStream, target: Target) -> None:
        while target.service == "udp":
            self.read.append(await stream.receive_datagram())
        while data := await stream.receive_some():
            self.read.append(data)
        stream.send_eof()

    def open(self, data: bytes) -> MeshStream:
        stream = self.ends[NEAR].open(FAR, TARGET)
        stream.write(data)
        stream.send_eof()
        return stream

    async def round_trips(self, data: bytes) -> int:
        """Send data in a stream of its own, and return the round trips until it has closed."""
        began = trio.current_time()
        await self.open(data).wait_closed()
        took_s = trio.current_time() - began
        await trio.sleep(1)
        return round(took_s / (2 * LIGHT_S))


@asynccontextmanager
async def pair_in(home: Path) -> AsyncIterator[Pair]:
    async with trio.open_nursery() as nursery:
        yield Pair(nursery, home)
        nursery.cancel_scope.cancel()


async def test_only_the_first_stream_to_an_incarnation_waits_for_a_ticket(
    autojump_clock, tmp_path: Path
) -> None:
    async with pair_in(tmp_path) as pair:
        assert [await pair.round_trips(data) for data in (b"a", b"b", b"c")] == [2, 1, 1]
        pair.start(FAR)
        await trio.sleep(1)
        assert [await pair.round_trips(data) for data in (b"d", b"e")] == [2, 1]
        assert b"".join(pair.read) == b"abcde"


@pytest.mark.parametrize("restarts", [1, 2])
async def test_a_restarted_daemon_refuses_a_stream_that_it_may_have_accepted(
    autojump_clock, tmp_path: Path, restarts: int
) -> None:
    async with pair_in(tmp_path) as pair:
        await pair.round_trips(b"hello")
        pair.loses_replies = True
        stream = pair.open(b"pay 100")
        for _ in range(restarts):
            await trio.sleep(20)
            pair.start(FAR)
        await trio.sleep(60)
        pair.loses_replies = False
        with pytest.raises(MeshError, match="may have arrived"):
            await stream.wait_closed()
        for message in tuple(pair.sent):
            await pair.replay(message)
        assert pair.read == [b"hello", b"pay 100"]


async def test_a_stream_without_a_ticket_outlives_a_restart(autojump_clock, tmp_path: Path) -> None:
    async with pair_in(tmp_path) as pair:
        pair.loses_replies = True
        stream = pair.open(b"pay 100")
        await trio.sleep(5)
        pair.start(FAR)
        pair.loses_replies = False
        await stream.wait_closed()
        assert pair.read == [b"pay 100"]


async def test_a_stream_whose_tombstone_is_forgotten_is_not_accepted_again(
    autojump_clock, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(admission, "ENDED_MAX", 2)
    async with pair_in(tmp_path) as pair:
        words = [bytes([letter]) for letter in b"abcdefgh"]
        for word in words:
            await pair.round_trips(word)
        for message in tuple(pair.sent):
            await pair.replay(message)
        assert pair.read == words


async def test_the_latest_datagrams_are_resent_with_a_new_ticket(
    autojump_clock, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(streams, "EARLY_DATAGRAMS_MAX", 2)
    async with pair_in(tmp_path) as pair:
        stream = pair.ends[NEAR].open(FAR, Target("udp", "localhost", 53))
        for data in (b"a", b"b", b"c"):
            stream.send_datagram(data, always=True)
        await trio.sleep(5)
        assert sorted(pair.read) == [b"b", b"c"]


async def test_a_daemon_keeps_the_latest_tickets_and_ignores_useless_ones(
    autojump_clock, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(streams, "TICKETS_MAX", 1)
    async with pair_in(tmp_path) as pair:
        near = pair.ends[NEAR]
        pair.loses_replies = True
        for node, refused, ticket in ((FAR, 0, 7), (NEAR, 0, 8), (FAR, 5, 9), (FAR, 7, 0)):
            pair.ends[other := NodeId(f"{node}-2")] = pair.ends[FAR]
            number = near.open(other, TARGET).connection.stream
            retry = STREAM.encode(Retry(number, refused, ticket, 0))
            near.on_payload(PayloadArrived("p", other, "stream", retry, 0, (), ()))
        tickets = [
            near.open(NodeId(node), TARGET).connection.ticket for node in ("far-2", "near-2")
        ]
        assert tickets == [0, 8]


async def test_a_stream_that_is_opened_without_a_ticket_is_never_served(
    autojump_clock, tmp_path: Path
) -> None:
    async with pair_in(tmp_path) as pair:
        await pair.replay(Segment(1, 0, b"ssh", False, 0, 0, TARGET))
        assert pair.read == []
