"""Checks `LinkStream` against a fake byte stream on a simulated clock, without libp2p."""

from collections.abc import Awaitable, Callable

import pytest
import trio
import trio.testing

from meshd.host.adapters.libp2p.light_delay import LightDelayQueue
from meshd.host.adapters.libp2p.stream import (
    RUN_WRITE_BYTES_MAX,
    WRITE_BYTES_MAX,
    LinkLimits,
    LinkStream,
    StreamLost,
)
from protocols.frame import RUN_FRAME_BYTES_MAX, FrameDecoder, encode_frame


class FakeStream:
    """A byte stream whose peer the test controls: it can send data, stall or disappear."""

    def __init__(self) -> None:
        self.writes: list[bytes] = []
        self.finished = False
        self.stalled = False
        self._send, self._receive = trio.open_memory_channel[bytes | None](1000)

    def supply(self, data: bytes | None) -> None:
        """Supply the result of a future read: data, b"" for a clean close, or None for a
        lost peer.
        """
        self._send.send_nowait(data)

    @property
    def unread(self) -> int:
        return self._send.statistics().current_buffer_used

    async def feed(self, consume: Callable[[bytes], bool]) -> bool:
        while data := await self._receive.receive():
            if not consume(data):
                return True
        if data is None:
            raise StreamLost
        return False

    def write_nowait(self, data: bytes) -> bool:
        if not self.stalled:
            self.writes.append(data)
        return not self.stalled

    async def drain(self) -> None:
        await trio.sleep(5)
        raise StreamLost

    async def finish(self) -> None:
        self.finished = True


class StreamHarness:
    """A link under test, with its fake peer and a timestamped list of the delivered frames."""

    def __init__(
        self,
        delay: Callable[[], float] | None = None,
        limits: LinkLimits | None = None,
        room: Callable[[], Awaitable[None]] | None = None,
        rate_bps: Callable[[], float | None] | None = None,
    ) -> None:
        self.peer = FakeStream()
        self.delivered: list[tuple[float, bytes]] = []
        self.link = LinkStream(
            self.peer, self._deliver, limits or LinkLimits(), delay, room, rate_bps=rate_bps
        )

    def _deliver(self, frame: bytes) -> None:
        self.delivered.append((trio.current_time(), frame))

    @property
    def frames(self) -> list[bytes]:
        return [frame for _, frame in self.delivered]

    async def ending(self) -> str:
        """Run the link until it closes, and return the reason code."""
        await self.link.run()
        assert self.link.code is not None
        return self.link.code


async def test_frames_are_batched_into_full_writes(autojump_clock: trio.testing.MockClock) -> None:
    harness = StreamHarness()
    frames = [bytes([i % 256]) * 100 for i in range(2000)]
    for frame in frames:
        harness.link.send(frame)
    harness.link.close("done", gracefully=True)
    assert await harness.ending() == "done"
    writes = harness.peer.writes
    assert [len(data) for data in writes[:-1]] == [WRITE_BYTES_MAX] * 3
    assert FrameDecoder().feed(b"".join(writes)) == frames
    assert harness.link.counts.frames_out == 2000
    assert harness.peer.finished


async def test_a_run_is_written_uncopied_in_long_writes_that_end_with_it(
    autojump_clock: trio.testing.MockClock,
) -> None:
    harness = StreamHarness()
    frames = [bytes(range(256)) * 4_096, bytes(2 * WRITE_BYTES_MAX)]
    for frame in frames:
        harness.link.send(frame)
    harness.link.close("done", gracefully=True)
    await harness.ending()
    writes = harness.peer.writes
    rest = len(frames[0]) + 4 - WRITE_BYTES_MAX - RUN_WRITE_BYTES_MAX
    sizes = [WRITE_BYTES_MAX, RUN_WRITE_BYTES_MAX, rest, WRITE_BYTES_MAX, WRITE_BYTES_MAX, 4]
    assert [len(data) for data in writes] == sizes
    assert memoryview(writes[1]).obj is frames[0]
    assert FrameDecoder(len(frames[0])).feed(b"".join(writes)) == frames


@pytest.mark.parametrize(
    ("sizes", "completed"),
    [((16_000, 15_000), [1, 1]), ((4_000,) * 8, [5, 3]), ((100,) * 64, [64]), ((16_000,), [1])],
)
async def test_a_send_window_that_finds_the_link_idle_takes_two_writes(
    autojump_clock: trio.testing.MockClock, sizes: tuple[int, ...], completed: list[int]
) -> None:
    harness = StreamHarness()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(harness.link.run)
        await trio.sleep(1)
        for size in sizes:
            harness.link.send(bytes(size))
        harness.link.close("done", gracefully=True)
    decoder = FrameDecoder()
    assert [len(decoder.feed(data)) for data in harness.peer.writes] == completed


async def test_an_abrupt_end_discards_the_outbox(autojump_clock: trio.testing.MockClock) -> None:
    harness = StreamHarness()
    harness.link.send(b"never")
    harness.link.close("write-timeout")
    assert await harness.ending() == "write-timeout"
    assert harness.peer.writes == []


@pytest.mark.parametrize(
    "limits", [LinkLimits(outbox_frames_max=10), LinkLimits(outbox_bytes_max=10 * 104)]
)
async def test_a_full_outbox_ends_the_link(limits: LinkLimits) -> None:
    harness = StreamHarness(limits=limits)
    for _ in range(10):
        harness.link.send(bytes(100))
    assert harness.link.code is None
    harness.link.send(bytes(100))
    harness.link.send(bytes(100))
    assert await harness.ending() == "outbox-full"
    assert harness.link.counts.frames_dropped == 12


async def test_a_peer_that_reads_nothing_is_dropped(autojump_clock: trio.testing.MockClock) -> None:
    for seconds_max, expected in ((3.0, 3.0), (15.0, 5.0)):
        harness = StreamHarness(limits=LinkLimits(write_seconds_max=seconds_max))
        harness.peer.stalled = True
        harness.link.send(b"x")
        start = trio.current_time()
        assert await harness.ending() == "write-timeout"
        assert trio.current_time() - start == pytest.approx(expected)


async def test_a_graceful_end_has_a_time_limit(autojump_clock: trio.testing.MockClock) -> None:
    harness = StreamHarness()
    harness.peer.stalled = True
    harness.link.send(b"x")
    harness.link.close("done", gracefully=True)
    start = trio.current_time()
    assert await harness.ending() == "done"
    assert trio.current_time() - start == pytest.approx(1.0)


@pytest.mark.parametrize(
    ("tail", "code"),
    [
        ([b""], "peer-closed"),
        ([None], "peer-closed"),
        ([b"\x00\x00", b""], "frame-truncated"),
        ([b"\x00\x00", None], "peer-closed"),
        ([b"\x00\x00\x00\x00"], "frame-empty"),
        ([(RUN_FRAME_BYTES_MAX + 1).to_bytes(4, "big")], "frame-too-long"),
    ],
)
@pytest.mark.parametrize("delay", [None, lambda: 2.0])
async def test_endings_come_after_the_last_frame(
    tail: list[bytes | None],
    code: str,
    delay: Callable[[], float] | None,
    autojump_clock: trio.testing.MockClock,
) -> None:
    harness = StreamHarness(delay)
    harness.peer.supply(encode_frame(b"first") + encode_frame(b"last"))
    for data in tail:
        harness.peer.supply(data)
    assert await harness.ending() == code
    assert harness.frames == [b"first", b"last"]


async def test_frames_are_delayed_while_more_are_read(
    autojump_clock: trio.testing.MockClock,
) -> None:
    harness = StreamHarness(lambda: 1.5)
    start = trio.current_time()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(harness.link.run)
        for i in range(20):
            harness.peer.supply(encode_frame(bytes([i])))
            await trio.sleep(0.1)
        await trio.sleep(1.5)
        harness.link.close("done")
    # Twenty frames, 0.1 s apart, each 1.5 s late: 3.4 s in all, not thirty.
    assert [round(at - start, 3) for at, _ in harness.delivered] == [
        round(1.5 + i / 10, 3) for i in range(20)
    ]


async def test_frames_stay_in_order_when_the_distance_shrinks(
    autojump_clock: trio.testing.MockClock,
) -> None:
    delays = iter([3.0, 1.0, 0.0, 5.0, 0.0])
    harness = StreamHarness(lambda: next(delays))
    start = trio.current_time()
    for i in range(4):
        harness.peer.supply(encode_frame(bytes([i])))
    harness.peer.supply(b"")
    assert await harness.ending() == "peer-closed"
    assert [(round(at - start, 6), frame[0]) for at, frame in harness.delivered] == [
        (3.0, 0),
        (3.0, 1),
        (3.0, 2),
        (5.0, 3),
    ]


@pytest.mark.parametrize("delay", [None, lambda: 1.0])
async def test_a_link_is_not_read_while_there_is_no_room(
    delay: Callable[[], float] | None, autojump_clock: trio.testing.MockClock
) -> None:
    rooms = trio.Semaphore(3)
    limits = LinkLimits(held_frames_max=2)
    harness = StreamHarness(delay, limits, rooms.acquire)
    frames = [bytes([i]) for i in range(20)]
    for frame in frames:
        harness.peer.supply(encode_frame(frame))
    harness.peer.supply(b"")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(harness.link.run)
        await trio.sleep(60)
        assert harness.frames == frames[:3]
        assert harness.peer.unread >= 14
        for _ in range(18):
            rooms.release()
    assert harness.frames == frames


async def test_nothing_is_delivered_after_the_end(autojump_clock: trio.testing.MockClock) -> None:
    harness = StreamHarness(lambda: 1.0)
    harness.peer.supply(encode_frame(b"held"))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(harness.link.run)
        await trio.sleep(0.5)
        harness.link.close("done")
        harness.link.close("again")
        await trio.sleep(5)
    assert (harness.delivered, harness.link.code) == ([], "done")


async def test_a_failed_writer_does_not_drop_delayed_frames(
    autojump_clock: trio.testing.MockClock,
) -> None:
    harness = StreamHarness(lambda: 10.0)
    harness.peer.supply(encode_frame(b"sent before the end"))
    harness.peer.stalled = True
    harness.link.send(b"heartbeat")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(harness.link.run)
        await trio.sleep(6)
        harness.link.send(b"too late")
        assert harness.link.counts.frames_dropped == 1
    assert harness.frames == [b"sent before the end"]
    assert harness.link.code == "write-timeout"


@pytest.mark.parametrize(
    "limits", [LinkLimits(held_frames_max=8), LinkLimits(held_bytes_max=8 * 10)]
)
async def test_a_full_delay_queue_stops_reading_and_loses_nothing(
    limits: LinkLimits, autojump_clock: trio.testing.MockClock
) -> None:
    harness = StreamHarness(lambda: 1.0, limits)
    for i in range(30):
        harness.peer.supply(encode_frame(bytes([i]) * 10))
    harness.peer.supply(b"")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(harness.link.run)
        await trio.sleep(0.5)
        assert harness.peer.unread == 30 + 1 - 9  # eight are held, one waits for room
    assert [frame[0] for frame in harness.frames] == list(range(30))


async def test_one_frame_larger_than_the_delay_queue_passes() -> None:
    queue = LightDelayQueue(count_max=4, bytes_max=10)
    await queue.wait_for_room(1000)
    queue.put(bytes(1000), trio.current_time())
    with trio.move_on_after(0.01) as waited:
        await queue.wait_for_room(1)
    assert waited.cancelled_caught


async def test_a_real_clock_releases_never_early() -> None:
    queue = LightDelayQueue(1000, 1_000_000)
    late = []
    due = [trio.current_time() + i * 0.00137 for i in range(100)]
    for at in due:
        queue.put(b"x", at)
    queue.put(None, due[-1])
    deadlines = iter(due)
    await queue.release_to(lambda _: late.append(trio.current_time() - next(deadlines)))
    assert len(late) == 100
    assert min(late) >= 0


@pytest.mark.parametrize("rate_bps", [8e3, 1e6])
async def test_a_link_keeps_to_its_rate_and_a_new_rate_applies_within_a_frame(
    autojump_clock: trio.testing.MockClock, rate_bps: float
) -> None:
    rates: list[float | None] = [rate_bps]
    harness = StreamHarness(rate_bps=lambda: rates[-1])
    async with trio.open_nursery() as nursery:
        nursery.start_soon(harness.link.run)
        await trio.sleep(60)  # An idle link must not save up a burst.
        harness.link.send(bytes(150_000))
        await trio.sleep(1)
        assert 8 * harness.link.counts.bytes_out == pytest.approx(rate_bps, rel=0.01)
        rates.append(None)
        await trio.sleep(0.02)
        assert FrameDecoder().feed(b"".join(harness.peer.writes)) == [bytes(150_000)]
        harness.link.close("done")
