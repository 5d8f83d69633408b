"""Tests that frames are decoded the same way however the byte stream is split."""

import tracemalloc
from itertools import pairwise
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from protocols.errors import ProtocolError
from protocols.frame import FRAME_BYTES_MAX, FrameDecoder, encode_frame

payloads = st.lists(st.binary(min_size=1, max_size=300), max_size=20)


def cut(data: bytes, positions: list[int]) -> list[bytes]:
    """Split `data` into pieces at the given positions, which wrap around at its length."""
    ends = sorted({i % (len(data) + 1) for i in positions} | {0, len(data)})
    return [data[a:b] for a, b in pairwise(ends)]


def decode(chunks: list[bytes]) -> tuple[list[bytes], str]:
    """Feed chunks to a new decoder, and return its frames with "ok" or the error code."""
    decoder = FrameDecoder()
    frames = []
    try:
        for chunk in chunks:
            frames += decoder.feed(chunk)
        decoder.close()
    except ProtocolError as error:
        return frames, error.code
    return frames, "ok"


@pytest.mark.long
@given(payloads, st.lists(st.integers(min_value=0), max_size=30))
def test_any_cut_gives_the_same_frames(frames: list[bytes], positions: list[int]) -> None:
    data = b"".join(encode_frame(frame) for frame in frames)
    assert decode(cut(data, positions)) == (frames, "ok")


@pytest.mark.long
@given(payloads, st.binary(max_size=400), st.lists(st.integers(min_value=0), max_size=30))
def test_any_cut_of_random_data_ends_the_same(
    frames: list[bytes], tail: bytes, positions: list[int]
) -> None:
    data = b"".join(encode_frame(frame) for frame in frames) + tail
    assert decode(cut(data, positions)) == decode([data])


@pytest.mark.parametrize(
    ("tail", "code"),
    [
        (b"\x00\x00\x00\x00", "frame-empty"),
        ((FRAME_BYTES_MAX + 1).to_bytes(4, "big"), "frame-too-long"),
        (b"\xff\xff\xff\xff", "frame-too-long"),
        (b"\x00\x00\x00\x02a", "frame-truncated"),
        (b"\x00\x00", "frame-truncated"),
    ],
)
def test_faults_come_after_the_good_frames(tail: bytes, code: str) -> None:
    assert decode([encode_frame(b"good") + tail]) == ([b"good"], code)
    assert decode([tail]) == ([], code)


def test_an_error_persists() -> None:
    decoder = FrameDecoder()
    for _ in range(3):
        with pytest.raises(ProtocolError, match="a frame of 0 bytes"):
            decoder.feed(b"\x00\x00\x00\x00")


def test_the_longest_frame_passes_and_one_more_byte_does_not() -> None:
    longest = bytes(FRAME_BYTES_MAX)
    assert FrameDecoder().feed(encode_frame(longest)) == [longest]
    with pytest.raises(ValueError, match="262145"):
        encode_frame(bytes(FRAME_BYTES_MAX + 1))
    with pytest.raises(ValueError, match="not 0"):
        encode_frame(b"")


@pytest.mark.parametrize("is_reused", [False, True])
def test_a_frame_of_long_and_short_parts_survives_the_reuse_of_a_buffer(is_reused: bool) -> None:
    payload = Random(1).randbytes(200_000)
    decoder = FrameDecoder()
    buffer = memoryview(bytearray(70_000))
    frames = []
    for part in cut(encode_frame(payload), [2, 9, 60_000, 60_001, 60_002, 130_000, 190_000]):
        buffer[: len(part)] = part
        frames += decoder.feed(buffer[: len(part)] if is_reused else part)
    assert frames == [payload]


def test_short_parts_of_a_frame_do_not_keep_their_messages_in_memory() -> None:
    decoder = FrameDecoder()
    decoder.feed(encode_frame(bytes(FRAME_BYTES_MAX))[:5])
    tracemalloc.start()
    try:
        for size in (1, 20_000) * 10:
            decoder.feed(memoryview(bytes(65_000))[:size])
        assert tracemalloc.get_traced_memory()[0] < FRAME_BYTES_MAX
    finally:
        tracemalloc.stop()
