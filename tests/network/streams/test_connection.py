"""A connection delivers exactly the bytes written, despite loss, duplication and reordering."""

import heapq
from itertools import count
from random import Random

import pytest

from meshd.network.streams.connection import Connection
from protocols.stream import SEGMENT_BYTES_MAX, SILENCE_MAX_NS, WINDOW_BYTES, Segment, Target
from protocols.types import MILLISECOND, SECOND

TARGET = Target("tcp", "localhost", 80)
"""The service that the opening endpoint asks for."""


class Path:
    """Two endpoints on a simulated, rate-limited path that loses, duplicates and reorders
    segments.
    """

    def __init__(self, seed: int, loss: float = 0.0, rate_bps: float = 1e12) -> None:
        self.rng = Random(seed)
        self.loss = loss
        self.rate_bps = rate_bps
        self.now = SECOND
        self.sent_bytes = 0
        self.queue_ns = 0
        self.ends = Connection(1, TARGET, self.now), Connection(1, None, self.now)
        self.read = [bytearray(), bytearray()]
        self._flying: list[tuple[int, int, int, Segment]] = []
        self._order = count()
        self._free_at = [0, 0]

    def run(self, seconds: float, *, reads: bool = True) -> None:
        end = self.now + seconds * SECOND
        while self.now < end and not all(each.is_closed for each in self.ends):
            for side, connection in enumerate(self.ends):
                while reads and (data := connection.read()):
                    self.read[side] += data
                for segment in connection.poll(self.now):
                    self._send(side, segment)
            times = [each.next_deadline() for each in self.ends]
            assert min(times) > self.now
            self.now = min(times + [at for at, *_ in self._flying[:1]])
            while self._flying and self._flying[0][0] <= self.now:
                _, _, side, segment = heapq.heappop(self._flying)
                self.ends[side].on_segment(segment, self.now)

    def _send(self, side: int, segment: Segment) -> None:
        self.sent_bytes += len(segment.data)
        self.queue_ns = max(0, self._free_at[0] - self.now)
        takes_ns = round(len(segment.data) * 8 * SECOND / self.rate_bps)
        self._free_at[side] = max(self._free_at[side], self.now) + takes_ns
        for _ in range((self.rng.random() >= self.loss) + (self.rng.random() < self.loss)):
            jitter_ns = self.rng.randrange(80 * MILLISECOND) if self.loss else 0
            at = self._free_at[side] + 50 * MILLISECOND + jitter_ns
            heapq.heappush(self._flying, (at, next(self._order), 1 - side, segment))


@pytest.mark.parametrize("seed", range(20))
def test_bytes_arrive_once_and_in_order_over_a_bad_path(seed: int) -> None:
    path = Path(seed, loss=0.2)
    written = [b"", b""]
    for _ in range(12):
        side = path.rng.randrange(2)
        data = path.rng.randbytes(path.rng.choice((1, 1_000, 400_000)))
        written[side] += data
        path.ends[side].write(data)
        path.run(0.05)
    for connection in path.ends:
        connection.finish()
    path.run(100)
    assert path.read == written[::-1]
    assert all(connection.is_closed for connection in path.ends)


def test_a_reader_that_stops_stops_the_writer_at_one_window() -> None:
    path = Path(0)
    path.ends[0].write(bytes(3 * WINDOW_BYTES))
    path.run(30, reads=False)
    assert path.ends[0].unsent_bytes == 2 * WINDOW_BYTES
    path.run(5)
    assert len(path.read[1]) == path.sent_bytes == 3 * WINDOW_BYTES


@pytest.mark.long
def test_a_slow_link_is_filled_without_a_long_queue_or_copies() -> None:
    path = Path(0, rate_bps=10e6)
    path.ends[0].write(bytes(40 << 20))
    path.run(20)
    assert len(path.read[1]) * 8 / 20 > 0.9 * 10e6
    assert path.queue_ns < SECOND // 2  # a whole window would be 3.4 s
    assert path.sent_bytes == (40 << 20) - path.ends[0].unsent_bytes


def test_an_exchange_of_small_messages_needs_no_packet_for_acknowledgements() -> None:
    near = Connection(1, TARGET, SECOND)
    far = Connection(1, None, SECOND)
    for turn in range(10):
        sender, receiver = (far, near) if turn % 2 else (near, far)
        sender.write(b"x")
        (segment,) = sender.poll(SECOND + turn)
        receiver.on_segment(segment, SECOND + turn)
        assert (receiver.read(), receiver.poll(SECOND + turn)) == (b"x", [])


def test_an_idle_stream_lives_and_a_cut_one_falls_silent() -> None:
    path = Path(0)
    path.run(2 * SILENCE_MAX_NS / SECOND)
    assert not any(connection.is_silent(path.now) for connection in path.ends)
    assert path.ends[0].is_silent(path.now + SILENCE_MAX_NS)


def test_a_stream_falls_silent_if_a_restarted_peer_has_accepted_it_again() -> None:
    path = Path(0)
    path.ends[0].write(b"before the restart")
    path.run(5)
    path.ends = path.ends[0], Connection(1, None, path.now)
    path.ends[0].write(b"after the restart")
    path.run(SILENCE_MAX_NS / SECOND / 2)
    assert path.read[1] == b"before the restart"
    assert path.ends[0].is_silent(path.now + SILENCE_MAX_NS // 2)


def test_a_peer_that_ignores_the_window_fills_no_memory() -> None:
    far = Connection(1, None, SECOND)
    for offset in range(0, 2 * WINDOW_BYTES, SEGMENT_BYTES_MAX):
        far.on_segment(Segment(1, offset, bytes(SEGMENT_BYTES_MAX), False, 0, 0), SECOND)
    assert sum(map(len, iter(far.read, b""))) == WINDOW_BYTES


def test_one_late_acknowledgement_covers_many_tokens_and_causes_no_retransmission() -> None:
    client, server = Connection(1, None, 0), Connection(1, None, 0)
    client.ack_delay_ns = server.ack_delay_ns = SECOND
    acknowledged_at = []
    for now in range(0, 3 * SECOND, 100 * MILLISECOND):
        server.write(b"token")
        [segment] = server.poll(now)
        client.on_segment(segment, now)
        for acknowledgement in client.poll(now):
            server.on_segment(acknowledgement, now)
            acknowledged_at.append(now // MILLISECOND)
    assert acknowledged_at == [200, 1_300, 2_400]
