"""A client and a handler see the same of a direct request as of HTTP on a socket."""

import socket
from http.client import HTTPConnection
from random import Random

import pytest
import trio
from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from trio.testing import wait_all_tasks_blocked

from meshd.client.connection import Client
from meshd.client.machine import ClientMachine
from meshd.daemon.api.hang_ups import hang_up_probe
from meshd.daemon.api.local_http import serve_connection
from protocols.errors import MeshError
from sim.drivers.programs.direct_requests import UNREAD_BYTES_MAX, DirectConnection

LARGE = Random(1).randbytes(3_000_001)


class DirectMachine(ClientMachine):
    def __init__(self, app, nursery):
        self.app = app
        self.nursery = nursery
        self.token = trio.lowlevel.current_trio_token()

    def connection(self, answer_s):
        return DirectConnection(self, answer_s)

    def wait(self, task):
        return trio.from_thread.run(task)

    def start_handler(self, exchange):
        self.nursery.start_soon(exchange.serve, self.app)

    def call_after(self, delay_s, function):
        async def call():
            await trio.sleep(delay_s)
            function()

        self.token.run_sync_soon(trio.lowlevel.spawn_system_task, call)


class HttpMachine(DirectMachine):
    def connection(self, answer_s):
        connection = HTTPConnection("meshd")
        connection.connect = lambda: None
        connection.sock, theirs = socket.socketpair()
        connection.sock.settimeout(answer_s)
        trio.from_thread.run_sync(self.nursery.start_soon, self.serve, theirs)
        return connection

    async def serve(self, channel):
        async with trio.SocketStream(trio.socket.from_stdlib_socket(channel)) as stream:
            await serve_connection(self.app, stream)


def on_both_paths(app, call, **options):
    """Return a call's result or error code, after checking that both paths give the same."""

    async def run(machine):
        async with trio.open_nursery() as nursery:
            client = Client(machine=machine(app, nursery), **options)
            try:
                return await trio.to_thread.run_sync(call, client), ""
            except MeshError as error:
                return error.code, error.message

    direct = trio.run(run, DirectMachine)
    assert direct == trio.run(run, HttpMachine)
    return direct[0]


async def begin(send, body, headers=()):
    await send({"type": "http.response.start", "status": 200, "headers": list(headers)})
    await send({"type": "http.response.body", "body": body, "more_body": True})


def whole(client):
    return client.request("GET", "/", None)


def in_chunks(client):
    return b"".join(client.response_chunks("GET", "/", None))


@pytest.mark.parametrize("body", [LARGE, [LARGE[:9], b"", LARGE[9:]]], ids=["bytes", "chunks"])
def test_a_large_body_arrives_whole_in_both_directions(body):
    seen = set()

    async def echo(scope, receive, send):
        request = Request(scope, receive)
        seen.add((scope["path"], scope["query_string"], request.headers.get("content-length")))
        await Response(await request.body())(scope, receive, send)

    assert (
        on_both_paths(echo, lambda client: client.request("PUT", "/%C3%A9?a=%20", body) == LARGE)
        is True
    )
    assert len(seen) == 1


def test_a_refusal_arrives_although_the_body_was_not_read():
    refusal = JSONResponse({"error": {"code": "disk-full", "message": "no room"}}, 507)
    assert on_both_paths(refusal, lambda client: client.put_blob(LARGE[:500_000])) == "disk-full"


@pytest.mark.parametrize("headers", [None, [], [(b"content-length", b"9")]])
@pytest.mark.parametrize(
    "call",
    [
        whole,
        in_chunks,
        lambda client: client.blob("x"),
        lambda client: list(client.lines("/")),
        lambda client: list(client.lines_of("/")),
    ],
)
def test_a_cut_response_looks_the_same(call, headers):
    async def fail(scope, receive, send):
        await Request(scope, receive).body()
        if headers is not None:
            await begin(send, b"1\n2\n", headers)
        raise RuntimeError

    result = on_both_paths(fail, call)
    assert result == "daemon-gone" or (call not in (whole, in_chunks) and result == [1, 2])


@pytest.mark.parametrize("has_begun", [False, True])
def test_a_timeout_hangs_up_on_the_handler(has_begun):
    hang_ups = []

    async def stall(scope, receive, send):
        if has_begun:
            await begin(send, b"1")
        while (await receive())["type"] != "http.disconnect":
            pass
        hang_ups.append(hang_up_probe.get()())

    assert on_both_paths(stall, whole, answer_s=0.02) == "time-out"
    assert hang_ups == [True, True]


def test_a_handler_waits_for_a_slow_reader_until_that_disconnects():
    sent = []

    async def flood(scope, receive, send):
        sent.clear()
        await begin(send, b"1\n")
        for number in range(40):
            chunk = bytes(UNREAD_BYTES_MAX)
            await send({"type": "http.response.body", "body": chunk, "more_body": True})
            sent.append(number)

    def read_one_line(client):
        lines = client.lines("/")
        first = next(lines)
        trio.from_thread.run(wait_all_tasks_blocked)
        is_held_back = len(sent) < 20
        lines.close()
        return first, is_held_back

    assert on_both_paths(flood, read_one_line) == (1, True)
    assert len(sent) == 40
