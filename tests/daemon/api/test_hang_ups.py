"""A daemon's servers begin no change for a client that has hung up, but allow a half-close."""

import os
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing

import pytest
import trio

from meshd.base.resident_variables import CHANNEL_VARIABLE
from meshd.client.connection import Client
from meshd.daemon.api.hang_ups import check_client, hang_up_probe, is_abandoned, serving_change
from meshd.daemon.api.program_channel import serve_channel
from meshd.daemon.api.routes import Operation, control_app
from meshd.daemon.api.server import serve_control_socket, serve_tcp
from protocols.errors import MeshError
from tests import patience


class Changes:
    """Handlers that note the changes which they begin."""

    def __init__(self) -> None:
        self.begun: list[str] = []
        self.may_read = trio.Event()
        self.uploaded = trio.Event()

    def change(self, name: str) -> dict:
        self.begun.append(name)
        return {}

    async def upload(self, body: AsyncIterator[bytes]) -> dict:
        await self.may_read.wait()
        try:
            self.begun.append(b"".join([chunk async for chunk in body]).decode())
        finally:
            self.uploaded.set()
        return {}


@pytest.fixture(params=["control socket", "shared API", "resident's channel"])
def served(request, tmp_path, monkeypatch):
    """Return a context that serves `Changes`, with a client that gives up after 0.1 s."""

    @asynccontextmanager
    async def serve() -> AsyncIterator[tuple[Changes, Client]]:
        changes = Changes()
        change = Operation("POST", "/{name}", "", changes.change)
        app = control_app([change, Operation("PUT", "/", "", changes.upload)])
        ours, theirs = socket.socketpair()
        with ours, theirs, patience.fail_after(10.0):
            async with trio.open_nursery() as nursery:
                if request.param == "control socket":
                    await nursery.start(serve_control_socket, app, tmp_path)
                    yield changes, Client(tmp_path, 0.1)
                elif request.param == "shared API":
                    port = await nursery.start(serve_tcp, app, "127.0.0.1:0", "--api")
                    yield changes, Client(None, 0.1, daemon=f"127.0.0.1:{port}")
                else:
                    nursery.start_soon(serve_channel, app, ours)
                    number = theirs.fileno()
                    monkeypatch.setenv(CHANNEL_VARIABLE, f"{number}:{os.fstat(number).st_ino}")
                    await trio.lowlevel.wait_readable(number)
                    yield changes, Client(None, 0.1)
                nursery.cancel_scope.cancel()

    return serve


async def test_a_frozen_daemon_drops_a_change_that_has_timed_out(served):
    async with served() as (changes, client):
        with pytest.raises(MeshError, match="did not answer"):
            client.post("/abandoned")  # This blocks the server's thread too.
        for _ in range(2):
            await trio.to_thread.run_sync(client.patient(60).post, "/awaited")
    assert changes.begun == ["awaited", "awaited"]


async def test_a_client_that_has_closed_only_its_sending_side_is_served(served):
    async with served() as (changes, client):
        connection, _ = client._connection(60)
        with closing(connection):
            connection.request("POST", "/half-closed")
            connection.sock.shutdown(socket.SHUT_WR)
            await trio.to_thread.run_sync(connection.sock.recv, 1)
    assert changes.begun == ["half-closed"]


async def test_an_upload_that_is_abandoned_after_its_handler_started_is_dropped(served):
    async with served() as (changes, client):

        async def await_handler() -> None:
            while not changes.may_read.statistics().tasks_waiting:
                await trio.lowlevel.checkpoint()

        def body():
            trio.from_thread.run(await_handler)
            yield b"abandoned"

        with pytest.raises(MeshError, match="did not answer"):
            await trio.to_thread.run_sync(client.request, "PUT", "/", body())
        changes.may_read.set()
        await changes.uploaded.wait()
    assert changes.begun == []


async def test_work_that_a_request_has_started_outlives_its_client():
    async def background() -> None:
        check_client()

    hang_up_probe.set(lambda: True)
    with serving_change():
        assert is_abandoned()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(background)
    assert not is_abandoned()
