"""A cancelled call of `AsyncMesh` frees its thread and its socket, even if no answer ever comes."""

import inspect
import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import aclosing
from pathlib import Path

import anyio
import pytest

from meshd.client import AsyncMesh, Job, Letter
from meshd.client.machine import CallCancelled, CancelToken, ClientMachine
from protocols.cid import cid_of
from tests import patience

METHODS = [name for name, _ in inspect.getmembers(AsyncMesh, callable) if not name.startswith("_")]
ARGUMENTS = {
    "job": Job(command=["true"]),
    "body": b"x",
    "content": b"x",
    "command": ["true"],
    "number": 1,
    "cid": cid_of(b"x"),
    "letter": Letter(1, "", "", "", "", "", b""),
}
"""The values of the required arguments that are not strings."""

KEYWORDS = {"start_resident": {"program": ["true"], "on": ["x"]}, "exec_resident": {"on": "x"}}
"""The keyword arguments without which a method sends no request."""

on_both_loops = pytest.mark.parametrize("backend", ["asyncio", "trio"])


@pytest.fixture
def server() -> Iterator[socket.socket]:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield listener


def client_of(server: socket.socket) -> AsyncMesh:
    return AsyncMesh(daemon=f"127.0.0.1:{server.getsockname()[1]}", capability="token")


async def next_request(server: socket.socket) -> socket.socket:
    await anyio.wait_readable(server)
    channel, _ = server.accept()
    channel.settimeout(patience.HUNG_S)
    await anyio.wait_readable(channel)
    return channel


def wait_for_hang_up(channel: socket.socket) -> None:
    with channel:
        while channel.recv(1 << 16):
            pass


@on_both_loops
@pytest.mark.parametrize("name", METHODS)
def test_a_cancelled_call_ends(
    name: str, backend: str, server: socket.socket, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "pyproject.toml").write_text('[tool.meshd.service.x]\nprogram = ["true"]')
    method = getattr(client_of(server), name)
    arguments = [
        (ARGUMENTS | {"folder": tmp_path}).get(key, "x")
        for key, each in inspect.signature(method).parameters.items()
        if each.default is each.empty and each.kind is each.POSITIONAL_OR_KEYWORD
    ]
    returned = threading.Event()
    run = CancelToken.run

    def observed(token: CancelToken, call: Callable[[], object]) -> object:
        try:
            return run(token, call)
        finally:
            returned.set()

    async def call() -> None:
        started = method(*arguments, **KEYWORDS.get(name, {}))
        await (anext(started) if inspect.isasyncgen(started) else started)

    async def cancel() -> socket.socket:
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(call)
            channel = await next_request(server)
            tasks.cancel_scope.cancel()
        return channel

    monkeypatch.setattr(CancelToken, "run", observed)
    channel = anyio.run(cancel, backend=backend)
    patience.until(lambda: returned.wait(0.1), 10)
    wait_for_hang_up(channel)


@on_both_loops
def test_an_iterator_that_is_left_early_hangs_up(backend: str, server: socket.socket) -> None:
    async def read_one() -> None:
        async with aclosing(client_of(server).events(follow=True)) as events:
            assert await anext(events) == {}

    async def serve() -> socket.socket:
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(read_one)
            channel = await next_request(server)
            channel.sendall(b"HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n{}\n")
        return channel

    wait_for_hang_up(anyio.run(serve, backend=backend))


def test_a_cancelled_call_stops_retrying() -> None:
    token = CancelToken()
    token.cancel()
    with pytest.raises(CallCancelled):
        token.run(lambda: ClientMachine().sleep(0))
