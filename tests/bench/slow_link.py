"""A TCP relay on loopback that emulates a link with a limited rate and a delay.

Blob transfers and plain TCP copies go through the same relay, so that they can be compared.
"""

import re
import socket
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from queue import SimpleQueue
from typing import Any

LOOPBACK = "127.0.0.1"
"""The address on which the relay and its servers listen."""


@contextmanager
def slow_link(
    port: int,
    mbps: float,
    rtt_ms: float,
    on_carried: Callable[[int], None] = lambda size: None,
    on_returned: Callable[[int], None] = lambda size: None,
) -> Iterator[int]:
    """Yield a local port whose first connection is relayed to `port` over the emulated link.

    Args:
        on_carried: Receives the size of each piece that has reached `port`, in another thread.
        on_returned: Receives the size of each piece that has crossed in the other direction.
    """

    def relay() -> None:
        near = listener.accept()[0]
        far = socket.create_connection((LOOPBACK, port))
        for source, target, count in ((near, far, on_carried), (far, near, on_returned)):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            flying: SimpleQueue[tuple[float, bytes]] = SimpleQueue()
            _start(_transmit, source, flying, mbps, rtt_ms / 2e3)
            _start(_deliver, flying, target, count)

    with socket.create_server((LOOPBACK, 0)) as listener:
        _start(relay)
        yield listener.getsockname()[1]


@contextmanager
def slow_address(
    address: str, mbps: float, rtt_ms: float, on_crossed: Callable[[int], None] = lambda size: None
) -> Iterator[str]:
    """Yield an address at which one connection reaches a daemon over the emulated link.

    Args:
        on_crossed: Receives the size of each piece in either direction, in other threads.
    """
    head, port, tail = re.split(r"/tcp/(\d+)", address)
    with slow_link(int(port), mbps, rtt_ms, on_crossed, on_crossed) as slow_port:
        yield f"{head}/tcp/{slow_port}{tail}"


def _start(work: Callable[..., None], *arguments: Any) -> None:
    threading.Thread(target=work, args=arguments, daemon=True).start()


def _transmit(source: socket.socket, flying: SimpleQueue, mbps: float, delay_s: float) -> None:
    free_at = 0.0
    with suppress(OSError):
        while data := source.recv(max(1_500, round(mbps * 500))):
            free_at = max(free_at, time.monotonic()) + len(data) * 8e-6 / mbps
            flying.put((free_at + delay_s, data))
            time.sleep(max(0.0, free_at - 0.05 - time.monotonic()))
    flying.put((0.0, b""))


def _deliver(flying: SimpleQueue, target: socket.socket, count: Callable[[int], None]) -> None:
    with suppress(OSError), target:
        while (piece := flying.get())[1]:
            time.sleep(max(0.0, piece[0] - time.monotonic()))
            target.sendall(piece[1])
            count(len(piece[1]))


def plain_copy_s(size: int, mbps: float, rtt_ms: float) -> float:
    """Time a plain TCP copy over the emulated link, from the request to the last byte.

    The relay terminates TCP at each side, so the copy has no slow start.
    """

    def serve() -> None:
        with server.accept()[0] as peer:
            peer.recv(1)
            peer.sendall(bytes(size))

    with socket.create_server((LOOPBACK, 0)) as server:
        _start(serve)
        with (
            slow_link(server.getsockname()[1], mbps, rtt_ms) as port,
            socket.create_connection((LOOPBACK, port)) as client,
        ):
            began = time.perf_counter()
            left = size
            client.sendall(b"?")
            while left:
                data = client.recv(1 << 20)
                assert data
                left -= len(data)
            return time.perf_counter() - began
