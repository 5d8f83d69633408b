"""A stream that waits for its first text gets its headers, and an early error keeps its status."""

import json
from types import SimpleNamespace
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from meshd.apps.serving.openai_protocol import HEADERS_S, CompletionResponse
from protocols.errors import MeshError


async def messages_of(wait_s: float, *, stream: bool) -> list[tuple[float, dict[str, Any]]]:
    """Return the timed ASGI messages of a request that is refused after a silent wait."""
    sent: list[tuple[float, dict[str, Any]]] = []

    async def answer(*_: object) -> None:
        await trio.sleep(wait_s)
        raise MeshError("over-quota", "too many")

    async def send(message: Any) -> None:
        sent.append((trio.current_time(), message))

    chats: Any = SimpleNamespace(answer=answer)
    body = json.dumps({"model": "m", "prompt": "a", "stream": stream, "n": 2}).encode()
    response = CompletionResponse(chats, body, 0, is_chat=False)
    await response({"type": "http"}, trio.sleep_forever, send)
    return sent


async def test_a_long_wait_begins_the_stream_and_its_error_is_an_event(
    autojump_clock: MockClock,
) -> None:
    (at, start), *bodies = await messages_of(HEADERS_S + 2.5, stream=True)
    assert (at, start["status"]) == (HEADERS_S, 200)
    *comments, error, end = (message.get("body") for _, message in bodies)
    assert comments == [b": waiting\n\n"] * 3
    assert json.loads(error.removeprefix(b"data: "))["error"]["code"] == "over-quota"
    assert end is None


@pytest.mark.parametrize(("wait_s", "stream"), [(HEADERS_S - 0.5, True), (10 * HEADERS_S, False)])
async def test_an_error_before_the_headers_has_its_status(
    wait_s: float, stream: bool, autojump_clock: MockClock
) -> None:
    (_, start), _ = await messages_of(wait_s, stream=stream)
    assert start["status"] == 429
