"""Checks that a link's outbox sends whole frames by priority, in writes of limited size."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshd.host.adapters.libp2p.outbox import Outbox
from protocols.frame import FrameDecoder, encode_frame
from protocols.priority import Priority

FRAMES = st.lists(st.tuples(st.binary(min_size=1, max_size=30), st.sampled_from(Priority)))
"""A Hypothesis strategy for lists of (frame, priority) pairs."""


def drain(outbox: Outbox, count: int) -> list[bytes]:
    """Empty the outbox in writes of at most `count` bytes, and return the decoded frames."""
    decoder = FrameDecoder()
    frames = []
    while outbox.frames:
        data, ended = outbox.take(count)
        assert 0 < len(data) <= count
        complete = decoder.feed(data)
        assert len(complete) == ended
        frames += complete
    decoder.close()
    return frames


@pytest.mark.long
@given(FRAMES, st.integers(1, 50))
def test_control_frames_leave_first_and_each_class_keeps_its_order(
    frames: list[tuple[bytes, Priority]], count: int
) -> None:
    outbox = Outbox(1_000, 100_000)
    assert all(outbox.put(bytes([priority]) + frame, priority) for frame, priority in frames)
    expected = [bytes([p]) + frame for frame, p in sorted(frames, key=lambda sent: sent[1])]
    sent = drain(outbox, count)
    assert sorted(sent, key=lambda frame: frame[0]) == expected
    assert sent == sorted(sent, key=lambda frame: frame[0] != Priority.CONTROL)
    assert outbox.bytes == 0 and outbox.take(count) == (b"", 0)


@pytest.mark.parametrize(("interactive", "bulk"), [(996, 996), (96, 9_996), (9_996, 96)])
def test_bulk_gets_a_fifth_of_a_link_that_interactive_frames_would_fill(
    interactive: int, bulk: int
) -> None:
    """With its length prefix, each frame has a round size. Each class offers a megabyte."""
    outbox = Outbox(20_000, 1 << 21)
    for size, priority in ((interactive, Priority.INTERACTIVE), (bulk, Priority.BULK)):
        for _ in range(1_000_000 // (size + 4)):
            outbox.put(bytes([priority]) * size, priority)
    data, _ = outbox.take(1_000_000)
    assert data.count(Priority.BULK) / bulk * (bulk + 4) == pytest.approx(200_000, abs=10_000)


def test_an_urgent_frame_waits_only_for_the_frame_being_written() -> None:
    outbox = Outbox(100, 1 << 20)
    bulk = [bytes([i]) * 49_000 for i in range(8)]
    for frame in bulk:
        outbox.put(frame, Priority.BULK)
    _, ended = outbox.take(65_507)
    assert ended == 1
    outbox.put(b"hello", Priority.INTERACTIVE)
    outbox.put(b"accepted", Priority.CONTROL)
    rest = b"".join(encode_frame(frame) for frame in bulk[:2])[65_507:]
    data, ended = outbox.take(65_507)
    urgent = encode_frame(b"accepted") + encode_frame(b"hello")
    assert data.startswith(rest + urgent) and ended == 3


@pytest.mark.long
@given(FRAMES, st.integers(0, 6), st.integers(0, 100))
def test_an_outbox_is_bounded_and_counts_its_frames_and_bytes(
    frames: list[tuple[bytes, Priority]], frames_max: int, bytes_max: int
) -> None:
    outbox = Outbox(frames_max, bytes_max)
    queued: list[bytes] = []
    for frame, priority in frames:
        fits = len(queued) < frames_max
        fits &= sum(len(other) + 4 for other in [*queued, frame]) <= bytes_max
        assert outbox.put(frame, priority) == fits
        queued += [frame] * fits
        assert (len(outbox), outbox.bytes) == (len(queued), sum(len(other) + 4 for other in queued))
    outbox.clear()
    assert (len(outbox), outbox.bytes, outbox.take(9)) == (0, 0, (b"", 0))
