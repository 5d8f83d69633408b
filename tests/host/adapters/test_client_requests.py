"""Checks that client requests are answered or refused with a code, within their limits."""

from typing import Any

import msgspec
import pytest
import trio
from trio.testing import lockstep_stream_pair

from meshd.host.adapters.libp2p.client_requests import ClientRequests, RequestLimits
from protocols.blob import Chunk
from protocols.bounds import CHUNK_BYTES_MAX
from protocols.cid import cid_of
from protocols.client import (
    BLOB_PROTOCOL,
    JOB_PROTOCOL,
    Failure,
    Get,
    Kept,
    Status,
)
from protocols.errors import MeshError
from protocols.frame import FRAME_BYTES_MAX, encode_frame
from protocols.types import JobId, NodeId
from tests.host.adapters.client_harness import (
    DATA,
    ME,
    NAME,
    RUNNING,
    FakeService,
    call,
    chunks,
    framed,
)

OTHER = NodeId("other")
"""The peer id of a second client."""


async def answers_to(
    service: FakeService, protocol: str, *messages: Any, raw: bytes = b""
) -> list[Any]:
    """Send one request, half-close the stream, and return the messages of the response."""
    async with trio.open_nursery() as nursery:
        caller = call(nursery, ClientRequests(service), protocol)
        await caller.send(*messages)
        if raw:
            await caller.stream.send_all(raw)
        await caller.stream.send_eof()
        return await caller.answer()


async def test_every_request_is_answered_on_its_stream() -> None:
    fake = FakeService()
    assert await answers_to(fake, JOB_PROTOCOL, Status(JobId("j"))) == [RUNNING]
    assert await answers_to(fake, BLOB_PROTOCOL, Get(NAME, 0, 1 << 30)) == chunks(DATA)
    middle = await answers_to(fake, BLOB_PROTOCOL, Get(NAME, 100, 7))
    assert middle == [Chunk(NAME, 100, len(DATA), DATA[100:107])]
    for data in (b"", b"x", DATA[:CHUNK_BYTES_MAX], DATA[: 2 * CHUNK_BYTES_MAX + 1]):
        assert await answers_to(fake, BLOB_PROTOCOL, *chunks(data)) == [
            Kept(cid_of(data), len(data))
        ]
        assert fake.blobs[cid_of(data)] == data


FIRST = chunks(DATA)[0]
"""The first chunk of `DATA`."""

SECOND = chunks(DATA)[1]
"""The second chunk of `DATA`."""

THIRD = chunks(DATA)[2]
"""The short last chunk of `DATA`."""


@pytest.mark.parametrize(
    ("protocol", "raw", "code"),
    [
        (JOB_PROTOCOL, b"", "frame-truncated"),
        (JOB_PROTOCOL, bytes(4), "frame-empty"),
        (JOB_PROTOCOL, (FRAME_BYTES_MAX + 1).to_bytes(4, "big"), "frame-too-long"),
        (JOB_PROTOCOL, framed(Status(JobId("j")))[:-1], "frame-truncated"),
        (JOB_PROTOCOL, encode_frame(b"\xc1"), "bad-message"),
        (JOB_PROTOCOL, framed(Get(NAME, 0, 1)), "unknown-message"),
        (JOB_PROTOCOL, framed(RUNNING), "bad-message"),
        (JOB_PROTOCOL, framed(["status", "j" * 41]), "bad-message"),
        (JOB_PROTOCOL, framed(["submit", "j", {"name": "", "kind": "onnx"}]), "bad-message"),
        (BLOB_PROTOCOL, framed(["get", NAME, -1, 1]), "bad-message"),
        (BLOB_PROTOCOL, framed(["get", NAME, 0, 0]), "bad-message"),
        (BLOB_PROTOCOL, framed(Kept(NAME, 1)), "bad-message"),
        (BLOB_PROTOCOL, framed(SECOND), "bad-piece"),
        (BLOB_PROTOCOL, framed(FIRST), "frame-truncated"),
        (BLOB_PROTOCOL, framed(FIRST) + framed(FIRST), "bad-piece"),
        (BLOB_PROTOCOL, framed(FIRST) + framed(THIRD), "bad-piece"),
        (BLOB_PROTOCOL, framed(FIRST) + framed(Get(NAME, 0, 1)), "bad-message"),
        (BLOB_PROTOCOL, framed(Chunk(NAME, 0, len(DATA), b"")), "bad-piece"),
        (BLOB_PROTOCOL, framed(Chunk(NAME, 0, 1, b"xy")), "bad-piece"),
        (
            BLOB_PROTOCOL,
            framed(FIRST) + framed(Chunk(cid_of(b""), *msgspec.structs.astuple(SECOND)[1:])),
            "bad-piece",
        ),
    ],
)
async def test_a_malformed_request_is_refused_with_a_code(
    protocol: str, raw: bytes, code: str
) -> None:
    fake = FakeService()
    (failure,) = await answers_to(fake, protocol, raw=raw)
    assert isinstance(failure, Failure)
    assert failure.code == code
    assert fake.blobs == {NAME: DATA}


async def test_a_silent_client_gets_a_time_out(autojump_clock: trio.testing.MockClock) -> None:
    async with trio.open_nursery() as nursery:
        requests = ClientRequests(FakeService())
        for protocol in requests.protocols:
            began = trio.current_time()
            caller = call(nursery, requests, protocol)
            (failure,) = await caller.answer()
            assert (failure.code, trio.current_time() - began) == ("time-out", pytest.approx(10))
            await caller.ended.wait()  # though the client never ends its side
            assert trio.current_time() - began == pytest.approx(12)


async def test_trickling_client_is_ended(autojump_clock: trio.testing.MockClock) -> None:
    async with trio.open_nursery() as nursery:
        requests = ClientRequests(FakeService())
        frame = framed(Status(JobId("j")))
        bytewise = call(nursery, requests, JOB_PROTOCOL)
        for at in range(3):
            await bytewise.stream.send_all(frame[at : at + 1])
            await trio.sleep(4)
        assert [failure.code for failure in await bytewise.answer()] == ["time-out"]
        big = 200 * CHUNK_BYTES_MAX
        chunkwise = call(nursery, requests, BLOB_PROTOCOL)
        began = trio.current_time()
        for offset in range(0, big, CHUNK_BYTES_MAX):
            if chunkwise.ended.is_set():
                break
            await chunkwise.send(Chunk(NAME, offset, big, bytes(CHUNK_BYTES_MAX)))
            await trio.sleep(9)
        assert [failure.code for failure in await chunkwise.answer()] == ["time-out"]
        assert 600 <= trio.current_time() - began < 630


async def test_a_client_that_reads_no_answer_is_dropped(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with trio.open_nursery() as nursery:
        requests = ClientRequests(FakeService())
        caller = call(nursery, requests, BLOB_PROTOCOL, pair=lockstep_stream_pair())
        await caller.send(Get(NAME, 0, 1 << 20))
        with trio.fail_after(30):
            await caller.ended.wait()
        assert not requests._running


async def test_requests_are_bounded_for_each_peer_and_in_all() -> None:
    fake = FakeService(hold=trio.Event())
    limits = RequestLimits(3, 2)
    async with trio.open_nursery() as nursery:
        requests = ClientRequests(fake, limits)
        accepted = [call(nursery, requests, JOB_PROTOCOL, peer) for peer in (ME, ME, OTHER)]
        for caller in accepted:
            await caller.send(Status(JobId("j")))
        await trio.testing.wait_all_tasks_blocked()
        for peer in (ME, OTHER, NodeId("third")):
            refused = call(nursery, requests, JOB_PROTOCOL, peer)
            assert [failure.code for failure in await refused.answer()] == ["busy"]
            await refused.stream.aclose()
        assert fake.hold is not None
        fake.hold.set()
        for caller in accepted:
            assert await caller.answer() == [RUNNING]
            await caller.stream.aclose()
        later = call(nursery, requests, JOB_PROTOCOL)
        await later.send(Status(JobId("j")))
        assert await later.answer() == [RUNNING]
        await later.stream.aclose()


async def test_puts_are_bounded() -> None:
    async with trio.open_nursery() as nursery:
        requests = ClientRequests(FakeService(), RequestLimits(puts_max=1))
        first, second = (call(nursery, requests, BLOB_PROTOCOL) for _ in range(2))
        await first.send(FIRST)
        await trio.testing.wait_all_tasks_blocked()
        await second.send(FIRST)
        assert [failure.code for failure in await second.answer()] == ["busy"]
        await first.send(SECOND, THIRD)
        assert await first.answer() == [Kept(NAME, len(DATA))]
        for caller in (first, second):
            await caller.stream.aclose()


async def test_a_client_refused_while_it_writes_reads_the_reason() -> None:
    async with trio.open_nursery() as nursery:
        fake = FakeService(failure=MeshError("remote-not-allowed", "no"))
        caller = call(nursery, ClientRequests(fake), BLOB_PROTOCOL)
        await caller.send(FIRST)
        await trio.testing.wait_all_tasks_blocked()
        await caller.send(SECOND, THIRD)
        assert await caller.answer() == [Failure("remote-not-allowed", "no")]
        assert not caller.ended.is_set()
        await caller.stream.send_eof()
        await caller.ended.wait()


async def test_an_internal_error_ends_its_request_alone(capsys: pytest.CaptureFixture[str]) -> None:
    fake = FakeService(failure=ZeroDivisionError("ours"))
    (failure,) = await answers_to(fake, JOB_PROTOCOL, Status(JobId("j")))
    assert failure.code == "internal"
    assert "ZeroDivisionError: ours" in capsys.readouterr().err
    fake.failure = None
    assert await answers_to(fake, JOB_PROTOCOL, Status(JobId("j"))) == [RUNNING]
