"""Tells a `SimulatedRun` of its program's threads, subprocesses and sockets.

trio and anyio have no hooks for these, so some of their private functions are replaced.
"""

from __future__ import annotations

import asyncio
import os
import socket
import subprocess
import threading
from collections.abc import Callable
from contextvars import Context
from functools import partial
from pathlib import Path
from types import FrameType
from typing import Any

import anyio
import trio

from meshd.host.adapters import private_anyio, private_trio
from sim.drivers.programs.guest_loop import GuestLoop
from sim.drivers.programs.process_state import ProcessState
from sim.drivers.programs.program_run import CURRENT_RUN
from sim.drivers.programs.replacements import Replacements
from sim.drivers.programs.simulated_run import THREAD_OWNERS, SimulatedRun, port_of
from sim.drivers.programs.worker_threads import current_worker

__tracebackhide__ = True  # pytest then shows a user's frames without these between them.


def _any_thread(caller: FrameType) -> SimulatedRun | None:
    run = CURRENT_RUN.get()
    return run if isinstance(run, SimulatedRun) else None


def _loop_thread(caller: FrameType) -> SimulatedRun | None:
    run = _any_thread(caller)
    return run if run and threading.current_thread() is run.loop.thread else None


def _own_thread(caller: FrameType) -> SimulatedRun | None:
    return THREAD_OWNERS.get(threading.current_thread())


def _install(changes: Replacements) -> None:
    hooks: tuple[tuple[Any, str, Callable[..., Any], Callable[[FrameType], object]], ...] = (
        (GuestLoop, "run_thread", _start_worker, _loop_thread),
        (*private_trio.THREAD_LIMITER, lambda run, _: run.limiter, _loop_thread),
        (*private_trio.MESSAGE_SENDER, _call_back, _any_thread),
        (*private_anyio.THREAD_RUNNER, _in_anyio_worker, _loop_thread),
        (threading.Thread, "start", _start_own_thread, _any_thread),
        (trio.lowlevel.TrioToken, "run_sync_soon", _call_from_own_thread, _own_thread),
        (asyncio.BaseEventLoop, "run_forever", _run_own_loop, _any_thread),
        (trio, "run", _run_own_loop, _any_thread),
        (subprocess.Popen, "__init__", _start_process, _any_thread),
        (os, "chdir", _change_directory, _any_thread),
        (private_trio.IO_MANAGER, "wait_readable", _await_descriptor, _loop_thread),
        (private_trio.IO_MANAGER, "wait_writable", _await_descriptor, _loop_thread),
        (socket.socket, "bind", _bind, _loop_thread),
        (socket.socket, "connect", _address_peer, _loop_thread),
        (socket.socket, "sendto", _address_peer, _loop_thread),
    )
    for hook in hooks:
        changes.replace(*hook)
    changes.undo.callback(THREAD_OWNERS.clear)


def _start_worker(run: SimulatedRun, real: Any, loop: Any, work: Any, deliver: Any, _: Any) -> None:
    run.new_worker(deliver).start(work)


def _call_back(run: SimulatedRun, real: Any, token: Any, message: Any) -> Any:
    """Give up a worker's turn while `trio.from_thread` waits for the loop."""
    worker = current_worker()
    if worker is None:
        return real(token, message)
    has_no_task = token or private_trio.is_thread_abandonable()
    if has_no_task:  # trio would use a system task, which would survive a crash.
        return worker.wait(partial(private_trio.perform_message, message))
    private_trio.redirect_reply(message, worker)
    return real(token, message)


async def _in_anyio_worker(
    run: SimulatedRun,
    real: Any,
    function: Any,
    arguments: Any,
    abandon_on_cancel: bool = False,
    limiter: anyio.CapacityLimiter | None = None,
) -> Any:
    """Replace `anyio.to_thread` under asyncio, which would start a thread of its own."""
    loop = asyncio.get_running_loop()

    def work(scope: anyio.CancelScope) -> Any:
        with private_anyio.as_anyio_worker(loop, scope):
            return function(*arguments)

    async with limiter or anyio.to_thread.current_default_thread_limiter():
        with anyio.CancelScope() as scope, anyio.CancelScope(shield=not abandon_on_cancel):
            return await asyncio.to_thread(work, scope)


def _start_own_thread(run: SimulatedRun, real: Any, thread: threading.Thread) -> None:
    run.add_thread(thread)
    Context().run(real, thread)


def _call_from_own_thread(run: SimulatedRun, real: Any, token: Any, *call: Any, **keys: Any) -> Any:
    if token is run.loop.token:
        run.check_own_thread()
    return real(token, *call, **keys)


def _run_own_loop(run: SimulatedRun, real: Any, *arguments: Any, **keys: Any) -> Any:
    run.warn("a program's own event loop runs in real time: spawn the async function itself")
    return real(*arguments, **keys)


def _start_process(run: SimulatedRun, real: Any, process: Any, *command: Any, **keys: Any) -> None:
    real(process, *command, **keys)
    run.add_process(process)


def _change_directory(run: SimulatedRun, real: Any, path: Any) -> None:
    """Change the working directory of this program only."""
    if run.process is None:
        run.process = ProcessState(Path.cwd())
        run.process.enter()
    real(path)


async def _await_descriptor(run: SimulatedRun, real: Any, manager: Any, file: Any) -> None:
    with run.awaiting(file if isinstance(file, int) else file.fileno()):
        await real(manager, file)


def _bind(run: SimulatedRun, real: Any, channel: socket.socket, *arguments: Any) -> Any:
    """Make a call that gives a socket its address, and remember that as one of the simulation."""
    try:
        return real(channel, *arguments)
    finally:
        run.loop.real_waits.addresses.add(port_of(channel.getsockname()))


def _address_peer(run: SimulatedRun, real: Any, channel: socket.socket, *arguments: Any) -> Any:
    if not channel.getblocking():
        run.check_address(arguments[-1])
    return _bind(run, real, channel, *arguments)


WAIT_HOOKS = Replacements(_install)
"""The changes that keep the real waits of simulated programs from falsifying time."""
