"""Tells a `SimulatedRun` of its program's threads, subprocesses and sockets.

trio and anyio have no hooks for these, so some of their private functions are replaced.
"""

import asyncio
import os
import subprocess
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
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
from sim.drivers.programs.replacements import Replacements
from sim.drivers.programs.simulated_run import THREAD_OWNERS, SimulatedRun, calling_run
from sim.drivers.programs.socket_hooks import install_socket_hooks
from sim.drivers.programs.worker_threads import current_worker

__tracebackhide__ = True  # pytest then shows a user's frames without these between them.


def _loop_thread(caller: FrameType) -> SimulatedRun | None:
    run = calling_run(caller)
    return run if run and run.is_on_loop else None


def _own_thread(caller: FrameType) -> SimulatedRun | None:
    return THREAD_OWNERS.get(threading.current_thread())


def _install(changes: Replacements) -> None:
    hooks: tuple[tuple[Any, str, Callable[..., Any], Callable[[FrameType], object]], ...] = (
        (GuestLoop, "run_thread", _start_worker, _loop_thread),
        (*private_trio.THREAD_LIMITER, lambda run, _: run.limiter, _loop_thread),
        (*private_trio.MESSAGE_SENDER, _call_back, calling_run),
        (*private_anyio.THREAD_RUNNER, _in_anyio_worker, _loop_thread),
        (threading.Thread, "start", _start_own_thread, calling_run),
        (trio.lowlevel.TrioToken, "run_sync_soon", _call_from_own_thread, _own_thread),
        (asyncio.BaseEventLoop, "run_forever", _run_own_loop, calling_run),
        (trio, "run", _run_own_loop, calling_run),
        (subprocess.Popen, "__init__", _start_process, calling_run),
        (os, "chdir", _change_directory, calling_run),
        (private_trio.IO_MANAGER, "wait_readable", _await_descriptor, _loop_thread),
        (private_trio.IO_MANAGER, "wait_writable", _await_descriptor, _loop_thread),
        (ThreadPoolExecutor, "shutdown", _shut_down_pool, calling_run),
        (threading.Thread, "join", _join, _loop_thread),
    )
    for hook in hooks:
        changes.replace(*hook)
    install_socket_hooks(changes)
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


def _shut_down_pool(
    run: SimulatedRun, real: Any, pool: ThreadPoolExecutor, wait: bool = True, **keys: Any
) -> None:
    try:
        if wait:
            run.await_pool(pool)
    except BaseException:
        real(pool, False, **keys)
        raise
    if not keys.get("cancel_futures"):
        run.closed_pools.add(pool)
    real(pool, wait, **keys)


def _join(run: SimulatedRun, real: Any, thread: threading.Thread, timeout: Any = None) -> None:
    if timeout is None and not run.program.has_real_clock:
        run.block_loop(lambda seconds: real(thread, seconds) or not thread.is_alive())
    else:
        real(thread, timeout)


WAIT_HOOKS = Replacements(_install)
"""The changes that keep the real waits of simulated programs from falsifying time."""
