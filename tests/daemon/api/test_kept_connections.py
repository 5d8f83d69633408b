"""A client reuses its connections, but shares none between requests and never resends a change."""

import pickle
import socket
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial

import pytest
import trio
import trio.testing
from hypercorn.config import Config
from starlette.requests import Request
from starlette.responses import Response, StreamingResponse
from trio.to_thread import run_sync

from meshd.client import connection_pool
from meshd.client.connection import Client
from meshd.client.connection_pool import IDLE_CONNECTIONS_MAX, REUSE_S, ConnectionPool, process_pool
from meshd.client.machine import CancelToken
from meshd.daemon.api.hang_ups import hang_up_probe
from meshd.daemon.api.local_http import HEAD_S, serve_connection
from meshd.daemon.api.routes import Operation, control_app
from meshd.daemon.api.server import CapabilityGuard, refusing_app, serve_control_socket, serve_tcp
from protocols.errors import MeshError
from tests import patience

FORKING_PROGRAM = """
import os, sys
from meshd.client.connection import Client
client = Client(sys.argv[1])
rows = client.lines("/rows/open")
next(rows)
client.get("/before")
if os.fork() == 0:
    client.get("/child")
    os._exit(0)
os.wait()
list(rows)
client.get("/parent")
"""
"""A program that forks with one idle connection and one in use, and exits with an idle one."""


class Server:
    """Handlers that note each request, and the connection on which it has arrived."""

    def __init__(self) -> None:
        self.names: list[str] = []
        self.streams: list[trio.SocketStream] = []
        self.tokens = {"valid"}

    @property
    def connections(self) -> int:
        return len(set(self.streams))

    def echo(self, name: str) -> dict:
        self.names.append(name)
        self.streams.append(hang_up_probe.get().args[0])
        if name == "break" and self.names.count(name) == 1:
            self.streams[-1].socket.shutdown(socket.SHUT_RDWR)
        return {"name": name}

    async def rows(self, name: str) -> AsyncIterator[dict]:
        yield self.echo(name)
        if name == "endless":
            await trio.sleep_forever()

    def check(self, token: str, route: str) -> None:
        if token not in self.tokens:
            raise MeshError("capability-revoked", "the token is revoked")


@asynccontextmanager
async def serving(home=None) -> AsyncIterator[tuple[Server, Client]]:
    """Serve on the control socket of a home, or else on a TCP port."""
    server = Server()
    operations = [Operation(method, "/{name}", "", server.echo) for method in ("GET", "POST")]
    app = control_app([*operations, Operation("GET", "/rows/{name}", "", server.rows)])
    with patience.fail_after(20.0):
        async with trio.open_nursery() as nursery:
            if home:
                await nursery.start(serve_control_socket, app, home)
                yield server, Client(home)
            else:
                guard = CapabilityGuard(app, server.check, [("GET", "/{name}")])
                port = await nursery.start(serve_tcp, guard, "127.0.0.1:0", "--api")
                yield server, Client(daemon=f"127.0.0.1:{port}", capability="valid")
            nursery.cancel_scope.cancel()


@pytest.fixture(autouse=True)
def _patient_pool(monkeypatch):
    monkeypatch.setattr(connection_pool, "REUSE_S", 600.0)
    yield
    process_pool().clear()


async def test_requests_streams_and_copies_of_a_client_use_one_connection(tmp_path):
    async with serving(tmp_path) as (server, client):
        await run_sync(client.get, "/read")
        await run_sync(list, client.lines("/rows/whole"))
        await run_sync(client.patient(1).post, "/change")
        await run_sync(pickle.loads(pickle.dumps(client)).get, "/pickled")
    assert server.connections == 1


async def test_each_thread_gets_its_own_answers(tmp_path):
    def ask(thread: int) -> None:
        for name in (f"{thread}-{number}" for number in range(8)):
            assert client.post(f"/{name}") == {"name": name}

    async with serving(tmp_path) as (server, client), trio.open_nursery() as threads:
        for thread in range(4):
            threads.start_soon(run_sync, ask, thread)
    assert server.connections < len(server.names) == 32


@pytest.mark.parametrize("is_local", [True, False])
async def test_a_change_is_not_resent_when_its_connection_breaks(tmp_path, is_local):
    async with serving(tmp_path if is_local else None) as (server, client):
        await run_sync(client.get, "/first")
        with pytest.raises(MeshError, match="lost the connection"):
            await run_sync(client.post, "/break")
    assert server.names == ["first", "break"]
    assert server.connections == (1 if is_local else 2)


async def test_a_read_is_resent_when_a_kept_tcp_connection_breaks():
    async with serving() as (_, client):
        await run_sync(client.get, "/first")
        assert await run_sync(client.get, "/break") == {"name": "break"}


async def test_the_token_of_each_request_on_a_connection_is_checked():
    async with serving() as (server, client):
        for _ in range(2):
            await run_sync(client.get, "/allowed")
        server.tokens.clear()
        with pytest.raises(MeshError, match="revoked"):
            await run_sync(client.get, "/refused")
    assert server.connections == 1


async def test_a_client_follows_its_daemon_through_restarts_and_closed_connections(tmp_path):
    client = Client(tmp_path)
    for _ in range(2):
        async with serving(tmp_path) as (server, _):
            await run_sync(client.post, "/first")
            await server.streams[0].aclose()
            await run_sync(client.post, "/second")
        assert server.names == ["first", "second"]
    with pytest.raises(MeshError, match="no daemon is running"):
        client.post("/third")


async def test_a_change_that_times_out_on_a_kept_connection_is_dropped(tmp_path):
    async with serving(tmp_path) as (server, client):
        await run_sync(client.post, "/first")
        with pytest.raises(MeshError, match="did not answer"):
            Client(tmp_path, 0.02).post("/abandoned")  # This blocks the server's thread too.
        await run_sync(client.post, "/last")
    assert server.names == ["first", "last"]


async def test_cancelling_a_call_closes_only_a_connection_that_it_still_uses(tmp_path):
    async with serving(tmp_path) as (server, client):
        for call in (partial(client.get, "/ended"), client.lines("/rows/endless").__next__):
            token = CancelToken()
            await run_sync(token.run, call)
            token.cancel()
        assert server.connections == 1
        assert await run_sync(client.post, "/next") == {"name": "next"}


async def test_the_connection_of_an_unfinished_response_is_not_reused(tmp_path):
    async with serving(tmp_path) as (server, client):
        rows = client.lines("/rows/endless")
        await run_sync(next, rows)
        rows.close()
        await run_sync(client.post, "/next")
    assert server.connections == 2


@pytest.mark.long
async def test_no_connection_is_reused_after_a_fork_or_left_open_at_exit(tmp_path):
    command = [sys.executable, "-Walways::ResourceWarning", "-c", FORKING_PROGRAM, tmp_path]
    async with serving(tmp_path) as (server, _):
        ended = await run_sync(partial(subprocess.run, command, capture_output=True))
    assert ended.stderr == b""
    assert server.connections == 4


def test_the_pool_closes_its_oldest_and_its_expired_connections(monkeypatch):
    pool = ConnectionPool()
    channels = [socket.socket(socket.AF_UNIX) for _ in range(IDLE_CONNECTIONS_MAX + 1)]
    for channel in channels:
        pool.keep(pool.ticket("one daemon"), channel)
    assert pool.take(pool.ticket("another daemon")) is None
    assert [channel for channel in channels if channel.fileno() < 0] == channels[:1]
    monkeypatch.setattr(connection_pool, "REUSE_S", 0.0)
    assert pool.take(pool.ticket("another daemon")) is None
    assert all(channel.fileno() < 0 for channel in channels)


def test_a_client_gives_a_connection_up_before_its_daemon_does():
    assert min(HEAD_S, Config().keep_alive_timeout) > REUSE_S


async def test_a_daemon_that_was_frozen_past_its_idle_timeout_still_answers(mock_clock, nursery):
    ours, theirs = trio.testing.memory_stream_pair()
    nursery.start_soon(serve_connection, refusing_app(MeshError("sandboxed", "no")), theirs)
    await trio.testing.wait_all_tasks_blocked()
    mock_clock.jump(2 * HEAD_S)
    await trio.testing.wait_all_tasks_blocked()
    assert nursery.child_tasks
    await ours.send_all(b"GET / HTTP/1.1\r\nhost: meshd\r\n\r\n")
    assert (await ours.receive_some()).startswith(b"HTTP/1.1 403")


@pytest.mark.parametrize("method", ["GET", "HEAD"])
async def test_a_large_request_may_follow_a_download_whose_handler_has_not_ended(tmp_path, method):
    async def slow_to_end() -> AsyncIterator[bytes]:
        yield b"whole"
        await trio.sleep_forever()

    async def app(scope, receive, send) -> None:
        body = await Request(scope, receive).body()
        download = StreamingResponse(slow_to_end(), headers={"content-length": "5"})
        await (Response(str(len(body))) if body else download)(scope, receive, send)

    client = Client(tmp_path)
    async with trio.open_nursery() as nursery:
        await nursery.start(serve_control_socket, app, tmp_path)
        await run_sync(client.request, method, "/", None)
        assert await run_sync(client.request, "PUT", "/", bytes(200_000)) == b"200000"
        nursery.cancel_scope.cancel()
