"""Lets simulated programs serve and call each other through the sockets of this computer.

A worker thread that would block on such a socket gives up its turn instead, and its timeout passes
in simulated time. A blocking call on any other socket stays real.
"""

import errno
import gc
import math
import os
import select
import selectors
import socket
import ssl
import time
from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from types import FrameType
from typing import Any

import trio

from sim.drivers.programs import real_waits
from sim.drivers.programs.local_ports import is_local, port_of
from sim.drivers.programs.real_waits import RealWait
from sim.drivers.programs.replacements import Replacements
from sim.drivers.programs.resident_sandbox import NO_NETWORK
from sim.drivers.programs.simulated_run import (
    OUTSIDE_SOCKET,
    THREAD_OWNERS,
    SimulatedRun,
    calling_run,
    owning_run,
)
from sim.drivers.programs.worker_threads import current_worker

__tracebackhide__ = True  # pytest then shows a user's frames without these between them.

SHARED_PORT = (
    "simulated nodes share the ports of this computer, and a program on {node} has bound {port}: "
    "bind port 0, give each node an address of its own, or run the program on one node"
)
"""The refusal of an address that would be free on a node with a computer of its own."""

BLOCKING_SOCKET = (
    "this blocking socket call waits for a simulated program, which cannot run meanwhile: await "
    "it, or make it without TLS in a plain function or `to_thread`"
)
"""The refusal of a wait for another program that cannot give up its turn."""

_Interest = tuple[Any, int]
"""A file or its descriptor, and the events of `selectors` that a call waits for."""


def install_socket_hooks(changes: Replacements) -> None:
    """Replace the calls that give a socket its address, and those that may block on it."""
    changes.replace(socket.socket, "bind", _bind, owning_run)
    for name in ("connect", "connect_ex", "sendto"):
        changes.replace(socket.socket, name, _address_peer, owning_run)
    for name in ("accept", "recv", "recv_into", "recvfrom", "recvfrom_into", "recvmsg"):
        changes.replace(socket.socket, name, partial(_receive, name), calling_run)
    changes.replace(socket.socket, "send", _send, calling_run)
    changes.replace(socket.socket, "sendall", _send_all, calling_run)
    changes.replace(ssl.SSLSocket, "do_handshake", _shake_hands, calling_run)
    changes.replace(select, "select", _select, _worker_run)
    kinds = (selectors.DefaultSelector, selectors.PollSelector, selectors.SelectSelector)
    for kind in dict.fromkeys(kinds):  # The default may be one of the others.
        changes.replace(kind, "select", _select_registered, _worker_run)


def _worker_run(caller: FrameType) -> SimulatedRun | None:
    return calling_run(caller) if current_worker() else None


# --- addresses ----------------------------------------------------------------------------------


def _bind(run: SimulatedRun, real: Any, channel: socket.socket, address: Any) -> None:
    ports = run.loop.real_waits.ports
    own = {run.program.node}
    if ports.holders(address, channel.type) - own:
        gc.collect()  # The holder may be the garbage of a program that has ended.
        if others := ports.holders(address, channel.type) - own:
            raise run.refuse(SHARED_PORT.format(node=min(others), port=port_of(address)))
    try:
        real(channel, address)
    except OSError as error:
        if error.errno == errno.EADDRINUSE and port_of(address) not in ports.used:
            run.warn(f"simulated nodes share the ports of this computer, where {address} is in use")
        raise
    ports.add_server(channel, run.program.node)


def _address_peer(run: SimulatedRun, real: Any, channel: socket.socket, *arguments: Any) -> Any:
    """Connect or send to an address. If it is local and nothing listens, that fails as usual."""
    ports = run.loop.real_waits.ports
    address = arguments[-1]
    is_awaited = not channel.getblocking() and run.is_on_loop
    holders = ports.holders(address, channel.type) if is_local(address) else set()
    is_own = run.program.node in holders or (is_local(address) and run.has_processes)
    if run.sandbox and run.sandbox.is_offline and isinstance(address, tuple) and not is_own:
        code = errno.ECONNREFUSED if is_local(address) else errno.ENETUNREACH
        if real is socket.SocketType.connect_ex:
            return code
        raise OSError(code, f"{os.strerror(code)} ({NO_NETWORK})")
    if is_awaited and ports.leads_outside(address, channel.type):
        raise run.refuse(OUTSIDE_SOCKET)
    if holders and run.program.node not in holders:
        run.warn(
            f"this reaches a program on {min(holders)} only because simulated nodes share the "
            "ports of this computer: send a letter instead"
        )
    try:
        return real(channel, *arguments)
    finally:
        if is_awaited or holders:
            ports.used.add(port_of(channel.getsockname()))
        if is_awaited and channel.type == socket.SOCK_STREAM:
            run.check_descriptor(channel.fileno())


# --- blocking calls -----------------------------------------------------------------------------


def _blocks_inside(run: SimulatedRun, channel: socket.socket) -> bool:
    return channel.getblocking() and run.loop.real_waits.ports.is_inside(channel)


def _receive(
    name: str, run: SimulatedRun, real: Any, channel: socket.socket, *arguments: Any, **keys: Any
) -> Any:
    flags = arguments[1] if name in ("recv", "recvfrom") and len(arguments) > 1 else 0
    if flags & socket.MSG_DONTWAIT or not _blocks_inside(run, channel):
        return real(channel, *arguments, **keys)
    _await_socket(run, channel, selectors.EVENT_READ)
    if name != "recv" or flags != socket.MSG_WAITALL:
        return real(channel, *arguments, **keys)
    data = real(channel, arguments[0])
    while len(data) < arguments[0] and (more := channel.recv(arguments[0] - len(data))):
        data += more
    return data


def _send(run: SimulatedRun, real: Any, channel: socket.socket, data: Any, flags: int = 0) -> Any:
    if flags & socket.MSG_DONTWAIT or not _blocks_inside(run, channel):
        return real(channel, data, flags)
    _send_all(run, socket.SocketType.sendall, channel, data, flags)
    return memoryview(data).nbytes


def _send_all(
    run: SimulatedRun, real: Any, channel: socket.socket, data: Any, flags: int = 0
) -> None:
    if channel.type != socket.SOCK_STREAM or not _blocks_inside(run, channel):
        real(channel, data, flags)
        return
    with suppress(OSError):  # Nagle's algorithm would hold bytes back for a real time.
        channel.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    rest = memoryview(data).cast("B")
    while rest:
        _await_socket(run, channel, selectors.EVENT_WRITE)
        with suppress(BlockingIOError):
            rest = rest[socket.SocketType.send(channel, rest, flags | socket.MSG_DONTWAIT) :]


def _shake_hands(run: SimulatedRun, real: Any, channel: Any, *arguments: Any, **keys: Any) -> None:
    if _blocks_inside(run, channel) and not _may_be_answered_in_real_time(run):
        raise run.refuse(BLOCKING_SOCKET)
    real(channel, *arguments, **keys)


def _select(run: SimulatedRun, real: Any, *arguments: Any) -> Any:
    readers, writers, exceptional = arguments[:3]
    timeout_s = arguments[3] if arguments[3:] else None
    files = [list(readers), list(writers), list(exceptional)]
    interests = [(each, selectors.EVENT_READ) for each in files[0]]
    interests += [(each, selectors.EVENT_WRITE) for each in files[1]]
    return real(*files, _remaining_timeout(run, interests, timeout_s))


def _select_registered(
    run: SimulatedRun, real: Any, selector: selectors.BaseSelector, timeout: float | None = None
) -> Any:
    interests = [(key.fd, key.events) for key in (selector.get_map() or {}).values()]
    return real(selector, _remaining_timeout(run, interests, timeout))


def _remaining_timeout(
    run: SimulatedRun, interests: list[_Interest], timeout_s: float | None
) -> float | None:
    """Wait in simulated time if all files are programs' sockets, and return the real timeout."""
    if not interests or (timeout_s is not None and timeout_s <= 0):
        return timeout_s
    if not all(_is_descriptor_inside(run, _descriptor_of(file)) for file, _ in interests):
        return timeout_s
    _await_ready(run, interests, timeout_s)
    return 0


def _descriptor_of(file: Any) -> int:
    return file if isinstance(file, int) else int(file.fileno())


def _is_descriptor_inside(run: SimulatedRun, descriptor: int) -> bool:
    try:
        is_blocking = os.get_blocking(descriptor)
        channel = socket.socket(fileno=descriptor)
    except OSError, ValueError:  # It is not an open socket.
        return False
    try:
        return run.loop.real_waits.ports.is_inside(channel)
    finally:
        channel.detach()
        os.set_blocking(descriptor, is_blocking)  # `setdefaulttimeout` would have changed it.


def _await_socket(run: SimulatedRun, channel: socket.socket, events: int) -> None:
    """Return when a call on a socket will not wait for a program, or raise its timeout."""
    interests = [(channel, events)]
    if current_worker():
        if not _await_ready(run, interests, channel.gettimeout()):
            raise TimeoutError("timed out")
    elif not _is_ready(interests) and not _may_be_answered_in_real_time(run):
        raise run.refuse(BLOCKING_SOCKET)


def _await_ready(run: SimulatedRun, interests: list[_Interest], timeout_s: float | None) -> bool:
    """Give up a worker's turn until a file is ready, and return whether one is by the timeout."""
    worker = current_worker()
    assert worker is not None
    if _is_ready(interests):
        return True
    limit_s = math.inf if timeout_s is None else timeout_s
    held_until = time.perf_counter() + min(limit_s, real_waits.STANDSTILL_S)
    ready = trio.Event()

    def poll() -> bool:
        if _is_ready(interests):
            ready.set()
        return time.perf_counter() < held_until and _may_be_answered_in_real_time(run)

    worker.wait(partial(_poll_until, run, RealWait(poll, partial(str, run.line())), ready, limit_s))
    return _is_ready(interests)


async def _poll_until(run: SimulatedRun, wait: RealWait, ready: trio.Event, limit_s: float) -> None:
    run.loop.real_waits.open.append(wait)
    try:
        with trio.move_on_after(limit_s):
            await ready.wait()
    finally:
        run.loop.real_waits.close(wait)


def _is_ready(interests: Iterable[_Interest]) -> bool:
    """Return whether a call on one of some files would return or fail at once."""
    poller = select.poll()
    masks: dict[int, int] = {}
    for file, events in interests:
        if (descriptor := _descriptor_of(file)) < 0:
            return True
        mask = select.POLLIN if events & selectors.EVENT_READ else 0
        mask |= select.POLLOUT if events & selectors.EVENT_WRITE else 0
        masks[descriptor] = masks.get(descriptor, 0) | mask
        poller.register(descriptor, masks[descriptor])
    return bool(poller.poll(0))


def _may_be_answered_in_real_time(run: SimulatedRun) -> bool:
    """Return whether a thread or a subprocess that takes no turns may be at the other end."""
    owners = (owner for thread, owner in list(THREAD_OWNERS.items()) if thread.is_alive())
    return run.has_processes or any(owner.loop is run.loop for owner in owners)
