"""Real daemons keep a slow link useful while it is offered ten times its rate."""

from functools import partial
from itertools import count
from pathlib import Path

import pytest
import trio

from meshd.apps.tunnels.schema import ExposeRequest
from meshd.core import LetterPosted, PayloadLost, PayloadOffered
from meshd.daemon.api.schema import NodeRequest
from meshd.daemon.applications.streams import DATAGRAMS_HELD_MAX
from meshd.daemon.daemon import Daemon
from meshd.daemon.handlers.events import is_logged
from meshd.network.forwarding.flow_control import FlowControl, LaneVerdict
from meshd.network.forwarding.lanes import FLIGHT_BYTES_MAX
from meshd.queries.scene.schema import SceneRequest
from protocols.errors import MeshError
from protocols.features import STREAM_PORT
from protocols.jobspec import JobSpec, ShardSpec
from protocols.stream import Target
from protocols.types import MINUTE, SECOND, PacketId
from tests import patience
from tests.bench.overload import (
    LIFETIME_NS,
    LOAD_FACTOR,
    LOAD_S,
    RATE_MBPS,
    WARM_UP_S,
    open_slow_line,
)
from tests.cli.conftest import meshd
from tests.daemon.conftest import DaemonGroup, until
from tests.daemon.daemon_jobs import can_place_on, completed, knows, reaches, submit

pytestmark = pytest.mark.long

BYTES_S = RATE_MBPS * 1e6 / 8
"""The capacity of the slow link."""


@pytest.mark.extended
async def test_a_relay_keeps_its_slow_link_useful_under_tenfold_overload(tmp_path: Path) -> None:
    async with open_slow_line(tmp_path, 3) as line:
        source, _, sink = line.daemons
        await until(lambda: can_place_on(source, sink))
        start = await line.offer(WARM_UP_S)
        letter = PacketId("letter")
        source.driver.post(LetterPosted(letter, sink.context.me, "inbox", b"hi", MINUTE))
        shards = (ShardSpec(command=("echo", "hi")),)
        submit(source, "job", JobSpec(name="job", kind="command", shards=shards))
        periods = [await line.offer(LOAD_S)]
        while not (completed(source, "job") and source.node.letters.outbox.state(letter) == "ok"):
            assert len(periods) < 30, "the job or the letter is starved"
            periods.append(await line.offer(1.0))
        events = [daemon.api.events.counts for daemon in line.daemons]

    steady = periods[0]
    assert steady.useful_bytes > 0.9 * steady.carried_bytes
    assert steady.carried_bytes > BYTES_S * LOAD_S / 2  # A busy machine may leave the link idle.
    assert steady.losses.keys() <= {"congested", "expired"}
    assert steady.losses["congested"] > 0.8 * steady.offered
    assert steady.losses["expired"] < 0.01 * steady.offered
    for counts in events:
        assert (counts["node-suspected"], counts["link-down"]) == (0, 0)
    # Only the first window is large. Later, a queue holds about what can still arrive in time.
    assert start.link_bytes_max < 1.1 * FLIGHT_BYTES_MAX
    assert steady.link_bytes_max < BYTES_S
    assert steady.held_bytes_max < FLIGHT_BYTES_MAX + BYTES_S * LIFETIME_NS / SECOND
    # The source holds each datagram back for half its lifetime.
    assert steady.source_bytes_max < 0.9 * LOAD_FACTOR * BYTES_S * LIFETIME_NS / SECOND


async def printed(daemon: Daemon, *words: str) -> str:
    run = await trio.to_thread.run_sync(partial(meshd, *words, home=daemon.context.home))
    assert run.code == 0, run.err
    return " ".join(run.out.split())


async def test_the_relay_and_the_source_both_show_the_full_link(tmp_path: Path) -> None:
    async with open_slow_line(tmp_path, 3) as line, trio.open_nursery() as nursery:
        source, relay, _ = line.daemons
        await until(lambda: all(knows(each, "n0", "n1", "n2") for each in line.daemons))
        far = line.daemons[-1].context.me
        await until(lambda: bool(source.node.router.round_trip(far, source.shared.clock.now())))
        assert "full links none of" in await printed(source, "route", "n0", "n2", "--explain")
        nursery.start_soon(line.offer, 120.0)

        def far_wait_ms() -> float:
            (state,) = source.api.scene.scene(SceneRequest()).states
            link = next(link for link in state.links if (link.a, link.b) == ("n1", "n2"))
            assert link.full_ms.keys() <= {"n1"}
            return link.full_ms.get("n1", 0)

        await until(lambda: far_wait_ms() > 500)
        assert 'meshd_links_full{where="far"} 1.0' in source.api.metrics.text()
        assert 'meshd_links_full{where="own"} 1.0' in relay.api.metrics.text()
        assert [peer.queue_wait_ms is not None for peer in relay.api.nodes.peers()] == [False, True]
        assert "n2 alive standing, full (" in await printed(relay, "peers")
        there = await printed(source, "route", "n0", "n2", "--explain")
        back = await printed(source, "route", "n2", "n0", "--explain")
        assert "full on this path n1 > n2: interactive packets wait" in there
        assert "full elsewhere n1 > n2" in back
        nursery.cancel_scope.cancel()


async def test_a_busy_neighbour_takes_no_room_from_datagrams_to_others(group: DaemonGroup) -> None:
    here, busy, behind, idle = [await group.up(name) for name in ("here", "busy", "behind", "idle")]
    for near, far in ((here, busy), (busy, behind), (here, idle)):
        group.join(near, far)
    await until(lambda: reaches(here, behind) and reaches(here, idle))
    busy.driver.set_paused(still=True)
    for number in range(DATAGRAMS_HELD_MAX):
        here.driver.post(PayloadOffered(PacketId(f"p{number}"), busy.context.me, "a", b"", MINUTE))
    await here.driver.wait_until(lambda: not here.driver.unhandled)
    streams = here.api.applications.streams
    rooms = [streams.has_room(each.context.me) for each in (busy, behind, idle, here)]
    assert rooms == [False, False, True, True]


def refuse_as_congested(monkeypatch: pytest.MonkeyPatch, port: str, numbers: set[int]) -> None:
    """Make links refuse these packets of a port, counted from 1. Each is taken from the set."""
    offer = FlowControl.offer
    counter = count(1)

    def refusing(flow, custody, hop, now):
        if custody.packet.port == port and (number := next(counter)) in numbers:
            numbers.remove(number)
            return LaneVerdict.TOO_LATE
        return offer(flow, custody, hop, now)

    monkeypatch.setattr(FlowControl, "offer", refusing)


async def test_a_congested_ping_says_what_to_do_and_stays_out_of_the_log(
    group: DaemonGroup, monkeypatch: pytest.MonkeyPatch
) -> None:
    a, b = [await group.up(name) for name in "ab"]
    group.join(a, b)
    await until(lambda: knows(a, "b") and reaches(a, b))
    refuse_as_congested(monkeypatch, "ping", {1})
    with a.driver.subscribe(is_logged) as logged:
        with pytest.raises(MeshError, match=r"its link towards b is full; send less") as refused:
            await a.api.links.trace(NodeRequest("b"))
        assert not any(isinstance(each, PayloadLost) for each in logged.drain())
    assert (refused.value.code, a.api.events.counts["packet-lost"]) == ("congested", 1)


async def test_a_stream_recovers_from_packets_that_are_lost_as_congested(
    group: DaemonGroup, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The packet that opens the stream is lost, and so are two in its middle."""
    data = bytes(range(256)) * 4_000
    a, b = [await group.up(name) for name in "ab"]
    group.join(a, b)
    await until(lambda: reaches(a, b) and reaches(b, a))
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    port = listener.socket.getsockname()[1]
    b.api.tunnels.expose(ExposeRequest([f"127.0.0.1:{port}"]))
    to_lose = {1, 6, 7}
    refuse_as_congested(monkeypatch, STREAM_PORT, to_lose)
    stream = a.api.applications.streams.open(b.context.me, Target("tcp", "127.0.0.1", port))
    stream.write(data)
    stream.send_eof()
    with patience.fail_after(30):
        async with listener, await listener.accept() as server:
            assert b"".join([part async for part in server]) == data
    assert not to_lose
