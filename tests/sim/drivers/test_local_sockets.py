"""Programs serve and call each other through local sockets, or are told why they cannot."""

import asyncio
import select
import socket
import ssl
import threading
import time
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, HTTPServer
from urllib.request import ProxyHandler, build_opener

import anyio
import httpx
import pytest

from sim import Simulation
from sim.scenario.errors import Unsupported
from tests.sim.drivers.lone_program import PAIR, run

both_libraries = pytest.mark.parametrize("library", ["asyncio", "trio"])
HOST = "127.0.0.1"


@pytest.fixture
def port():
    with socket.create_server((HOST, 0)) as server:
        return server.getsockname()[1]


def refused(remedy):
    return pytest.raises(Unsupported, match=rf"test_local_sockets.py:\d+: .*{remedy}")


async def count_bytes(client, port, delay_s=0):
    """Listen after a delay, and tell each client how many bytes it has sent, after 30 seconds."""

    async def answer(stream):
        async with stream:
            size = sum([len(chunk) async for chunk in stream])
            await anyio.sleep(30)
            await stream.send(b"%d" % size)

    await anyio.sleep(delay_s)
    async with await anyio.create_tcp_listener(local_host=HOST, local_port=port) as listener:
        await listener.serve(answer)


class SlowHandler(BaseHTTPRequestHandler):
    delay_s = 7

    def do_GET(self):
        time.sleep(self.delay_s)
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b"hello")

    def log_message(self, *arguments):
        pass


def fetch(client, port):
    with build_opener(ProxyHandler({})).open(f"http://{HOST}:{port}", timeout=10) as reply:
        return reply.read()


async def fetch_async(client, port):
    async with httpx.AsyncClient(timeout=10, trust_env=False, verify=False) as http:
        return (await http.get(f"http://{HOST}:{port}")).content


def beside(server, program, port, *arguments, **options):
    """Return the result of a program that starts a second after its server, and the time."""
    with Simulation(PAIR) as mesh:
        mesh.spawn("a", server, port, *arguments)
        mesh.run_for(1)
        result = mesh.spawn("a", program, port, **options).wait("5m")["a"]
        assert not [each for each in mesh.warnings if ".py:" in each]
        return result, mesh.now_s


@both_libraries
def test_a_client_may_start_before_its_server(library, port):
    async def program(client, port):
        while True:
            with suppress(OSError):
                async with await anyio.connect_tcp(HOST, port) as stream:
                    await stream.send_eof()
                    return await stream.receive()
            await anyio.sleep(2)

    assert beside(count_bytes, program, port, 4, library=library) == (b"0", 35)


@both_libraries
def test_datagrams_may_be_sent_before_anybody_listens(library, port):
    async def server(client, port):
        await anyio.sleep(4)
        async with await anyio.create_udp_socket(local_host=HOST, local_port=port) as channel:
            await channel.send(await channel.receive())

    async def program(client, port):
        async with await anyio.create_udp_socket(local_host=HOST) as channel:
            while True:
                await channel.sendto(b"x", HOST, port)
                with anyio.move_on_after(2):
                    return (await channel.receive())[0]

    assert beside(server, program, port, library=library) == (b"x", 5)


def test_datagrams_to_another_process_are_refused():
    async def program(client):
        async with await anyio.create_udp_socket(local_host=HOST) as channel:
            await channel.sendto(b"x", *outside.getsockname())

    with socket.socket(type=socket.SOCK_DGRAM) as outside:
        outside.bind((HOST, 0))
        with refused("leads outside"):
            run(program)


def test_a_blocking_client_waits_in_simulated_time(port):
    def program(client, port):
        with socket.create_connection((HOST, port), timeout=5) as channel:
            channel.sendall(bytes(8_000_000))
            channel.shutdown(socket.SHUT_WR)
            with pytest.raises(TimeoutError):
                channel.recv(10)
            assert select.select([channel], [], [], 5) == ([], [], [])
            channel.settimeout(None)
            return time.monotonic(), channel.recv(10)

    assert beside(count_bytes, program, port) == ((11, b"8000000"), 31)


@pytest.mark.parametrize("program", [fetch, fetch_async])
def test_a_blocking_server_waits_in_simulated_time(program, port):
    def server(client, port):
        with HTTPServer((HOST, port), SlowHandler) as http:
            http.serve_forever()

    assert beside(server, program, port) == (b"hello", 8)


def test_time_stands_still_for_a_server_in_a_thread_of_its_own(monkeypatch):
    def program(client):
        with HTTPServer((HOST, 0), SlowHandler) as http:
            thread = threading.Thread(target=http.handle_request)
            thread.start()
            body = fetch(client, http.server_port)
            thread.join()
        return body

    monkeypatch.setattr("sim.drivers.programs.real_waits.HELPER_GRACE_S", 0)
    monkeypatch.setattr(SlowHandler, "delay_s", 0.05)
    assert run(program) == (b"hello", 0)


async def blocks_its_loop(client, port):
    await asyncio.sleep(0)
    fetch(client, port)


def uses_tls(client, port):
    with socket.create_connection((HOST, port), timeout=1) as channel:
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).wrap_socket(channel, server_hostname="localhost")


@pytest.mark.parametrize("program", [blocks_its_loop, uses_tls])
def test_a_blocking_call_that_keeps_its_turn_is_refused(program, port):
    with refused("blocking socket"):
        beside(count_bytes, program, port)


@pytest.mark.parametrize("kind", [socket.SOCK_STREAM, socket.SOCK_DGRAM])
def test_one_port_on_two_nodes_is_refused(kind, port):
    def program(client):
        with socket.socket(type=kind) as channel, suppress(OSError):
            channel.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
            channel.bind((HOST, port))
            time.sleep(10)

    with refused(f"share the ports .* {port}"), Simulation(PAIR) as mesh:
        mesh.spawn("*", program).wait()


def test_a_port_is_in_use_on_its_own_node_and_free_after_a_crash(port):
    def program(client):
        socket.create_server((HOST, port)).close()

    def second(client):
        with pytest.raises(OSError, match="in use"):
            program(client)

    with Simulation(PAIR) as mesh:
        mesh.spawn("a", count_bytes, port)
        mesh.run_for(1)
        mesh.spawn("a", second).wait()
        mesh.kill("a")
        mesh.run_for(1)
        mesh.spawn("b", program).wait()


def test_a_port_of_another_process_warns():
    def program(client):
        with pytest.raises(OSError, match="in use"):
            socket.create_server(outside.getsockname())

    with socket.create_server((HOST, 0)) as outside:
        run(program, warning="share the ports")


def test_a_connection_to_another_node_warns(port):
    with Simulation(PAIR) as mesh:
        mesh.spawn("a", count_bytes, port)
        mesh.run_for(1)
        mesh.spawn("b", lambda _: socket.create_connection((HOST, port)).close()).wait()
        assert any("reaches a program on a" in each for each in mesh.warnings)
