"""Gives a program its node's clock, seeded randomness and a log, through the standard library.

Each replacement looks at a context variable, so all other code sees what it saw before.
"""

import asyncio
import logging
import os
import queue
import random
import sched
import signal
import sys
import threading
import time
import uuid
from collections.abc import Callable, Iterable
from contextvars import Context, ContextVar
from functools import partial
from types import FrameType, SimpleNamespace
from typing import Any

import time_machine
import trio

from meshd.host.adapters.private_parts import waiting_on
from protocols.types import SECOND
from sim.drivers.programs.process_calls import install_process_calls
from sim.drivers.programs.program_run import CURRENT_RUN, NodeProgram, ProgramRun, Wakeup
from sim.drivers.programs.replacements import Replacement, Replacements
from sim.drivers.programs.simulated_run import SimulatedRun
from sim.drivers.programs.user_lines import package_of, user_line
from sim.drivers.programs.worker_threads import current_worker

__tracebackhide__ = True  # pytest then shows a user's frames without these between them.

_WAIT_IN_REAL_TIME = {
    *("asyncio", "concurrent", "multiprocessing", "selectors", "socket", "ssl", "subprocess"),
    *("meshd", "psutil"),
}
"""The packages that wait for real things, and so keep the real `monotonic` and `sleep`."""

_TIMERS = (
    (asyncio, "sleep", 0, "delay"),
    (asyncio, "timeout", 0, "delay"),
    (asyncio, "wait_for", 1, "timeout"),
    (asyncio.BaseEventLoop, "call_later", 1, "delay"),
    (trio, "sleep", 0, "seconds"),
    (trio, "move_on_after", 0, "seconds"),
)
"""The functions that a loop may align to the clock, with the position and name of the duration."""

_timed_out_s = ContextVar("timed_out_s", default=0.0)
"""The real timeouts that have expired in a program, which `queue` and `threading` must count."""


def changes_for(program: NodeProgram) -> tuple[Replacements, ...]:
    """Return the changes to the standard library that a program needs under every driver."""
    return (_SURROUNDINGS,) if program.has_real_clock else (_SURROUNDINGS, _CLOCKS)


def _any_run(caller: FrameType) -> ProgramRun | None:
    return CURRENT_RUN.get()


def _run_with_clock(caller: FrameType) -> ProgramRun | None:
    run = CURRENT_RUN.get()
    return None if run is None or run.program.has_real_clock else run


def _waiting_run(caller: FrameType) -> ProgramRun | None:
    run = _run_with_clock(caller)
    return None if run is None or package_of(caller) in _WAIT_IN_REAL_TIME else run


def _simulated_run(caller: FrameType) -> SimulatedRun | None:
    run = _waiting_run(caller)
    return run if isinstance(run, SimulatedRun) else None


def _timing_run(caller: FrameType) -> SimulatedRun | None:
    return None if package_of(caller) in ("sim", "trio") else _simulated_run(caller)


# --- clocks -------------------------------------------------------------------------------------


def _install_clocks(changes: Replacements) -> None:
    """Replace the clocks. time-machine makes Python's C code ask the last clock on its stack."""
    travel = time_machine.travel(0)
    stack = time_machine.traveller_stack
    ours = _RealTraveller(0, None, False)
    travel.start()
    stack[:] = [ours, *stack[:-1]]  # At the bottom, it neither hides nor ends a user's travel.
    changes.undo.callback(travel.stop)
    changes.undo.callback(stack.sort, key=lambda each: each is ours)
    for kind in (time_machine.Traveller, _RealTraveller):
        changes.replace(kind, "time_ns", lambda run, *_: run.time_ns(), _run_with_clock)
    changes.replace(time, "monotonic", _monotonic, _simulated_run)
    changes.replace(time, "monotonic_ns", _monotonic_ns, _simulated_run)
    changes.replace(time, "sleep", _sleep, _waiting_run)
    changes.replace(time, "ctime", _ctime, _run_with_clock)
    changes.replace(time, "asctime", _asctime, _run_with_clock)
    changes.replace(sched.scheduler, "__init__", _new_scheduler, _run_with_clock)
    changes.replace(threading, "_time", _time_of_timeouts, _simulated_run)
    changes.replace(queue, "time", _time_of_timeouts, _simulated_run)
    changes.replace(threading.Condition, "wait", _wait_for_notification, _notified_run)
    for owner, name, position, key in _TIMERS:
        changes.replace(owner, name, partial(_start_timer, position, key), _timing_run)
    changes.replace(trio, "sleep_until", _sleep_until, _timing_run)
    # If it is imported later, the default timer of its caches is the replaced `monotonic`.
    if cache := getattr(sys.modules.get("cachetools"), "TTLCache", None):
        changes.replace(cache, "__getitem__", _look_up_in_cache, _simulated_run)


class _RealTraveller(time_machine.Traveller):
    """The real clock, for all code outside programs."""

    def time_ns(self) -> int:
        return time_machine.escape_hatch.time.time_ns()


def _ctime(run: ProgramRun, real: Callable[[float], str], seconds: float | None = None) -> str:
    return real(run.time_ns() / SECOND if seconds is None else seconds)


def _asctime(run: ProgramRun, real: Callable[..., str], *moment: object) -> str:
    return real(*moment or [time.localtime()])


def _new_scheduler(
    run: ProgramRun, real: Any, scheduler: object, timefunc: object = None, delayfunc: object = None
) -> None:
    """Replace the default arguments of `sched.scheduler`, which hold the real functions."""
    real(scheduler, timefunc or time.monotonic, delayfunc or time.sleep)


def _monotonic(run: SimulatedRun, real: object) -> float:
    run.count_reading()
    return run.monotonic()


def _monotonic_ns(run: SimulatedRun, real: object) -> int:
    return round(_monotonic(run, real) * SECOND)


def _time_of_timeouts(run: SimulatedRun, real: object) -> float:
    return run.monotonic() + _timed_out_s.get()


def _sleep(run: ProgramRun, real: Callable[[float], None], seconds: float) -> None:
    if seconds >= 0 and run.can_block():
        run.block(Wakeup(), seconds)
        return
    if seconds > 0 and isinstance(run, SimulatedRun):
        advice = "await the sleep of asyncio or trio instead"
        run.warn(f"time.sleep on the event loop takes real time and no simulated time: {advice}")
    real(seconds)


def _start_timer(
    position: int, key: str, run: SimulatedRun, real: Any, /, *arguments: Any, **keys: Any
) -> Any:
    """Call one of `_TIMERS`, with a slightly longer duration if that is aligned to the clock."""
    seconds = arguments[position] if position < len(arguments) else keys.get(key)
    if not isinstance(seconds, int | float) or not (lateness_s := run.lateness_of(seconds)):
        return real(*arguments, **keys)
    if key in keys:
        return real(*arguments, **keys | {key: seconds + lateness_s})
    return real(*arguments[:position], seconds + lateness_s, *arguments[position + 1 :], **keys)


def _sleep_until(run: SimulatedRun, real: Any, deadline: float) -> Any:
    return real(deadline + run.lateness_of(deadline - run.monotonic()))


def _look_up_in_cache(run: SimulatedRun, real: Any, cache: Any, *arguments: Any) -> Any:
    """Warn if a `TTLCache` with a real timer still has hits after its lifetime has passed."""
    value = real(cache, *arguments)
    reading = cache.timer()
    is_monotonic = isinstance(reading, float) and abs(reading - Context().run(time.monotonic)) < 1
    if is_monotonic and reading != run.monotonic():
        _, first_hit_s = run.caches.setdefault(id(cache), (cache, run.monotonic()))
        if run.monotonic() - first_hit_s >= cache.ttl:
            run.warn(
                "this TTLCache has stored the real clock, so its entries do not expire in "
                "simulated time: create it with timer=time.time"
            )
    return value


def _notified_run(caller: FrameType) -> ProgramRun | None:
    """Return the calling run, unless a thread waits for a future of a real executor."""
    run = _run_with_clock(caller)
    if run is None or (caller.f_back and caller.f_back.f_code.co_qualname == "Thread.start"):
        return None
    worker = current_worker()
    is_future = "concurrent" in (package_of(caller), package_of(caller.f_back or caller))
    if is_future and not (worker and worker.has_called_loop):
        return run if isinstance(run, SimulatedRun) and run.is_on_loop else None
    return run


def _wait_for_notification(
    run: ProgramRun, real: Any, condition: Any, timeout: float | None = None
) -> bool:
    """Replace `Condition.wait`, on which events, queues, semaphores and futures are built."""
    is_simulated = isinstance(run, SimulatedRun)
    may_be_real = isinstance(run, SimulatedRun) and run.has_own_threads
    if may_be_real or not run.can_block():
        if isinstance(run, SimulatedRun) and timeout is None and not run.can_block():
            waiter = threading.Lock()
            waiter.acquire()
            with waiting_on(condition, waiter):
                run.block_loop(lambda seconds: waiter.acquire(timeout=seconds))
            return True
        is_notified: bool = real(condition, timeout)
        if is_simulated and timeout and not is_notified:
            _timed_out_s.set(_timed_out_s.get() + timeout + 1e-6)  # Rounding must leave no rest.
            run.warn("this timeout has passed in real time, and has taken no simulated time")
        return is_notified
    with waiting_on(condition, wakeup := Wakeup()):
        run.block(wakeup, timeout)
    return wakeup.is_released


# --- randomness, logs and signals ---------------------------------------------------------------


def _install_surroundings(changes: Replacements) -> None:
    # The other functions of `random` call the first two on its hidden generator, and `uuid4` calls
    # `os.urandom`. They therefore follow the seed even where they were stored before.
    for name in ("random", "getrandbits"):
        changes.replace(vars(random)["_inst"], name, partial(_draw, name), _any_run)
    for name in ("random", "getrandbits", "gauss", "seed", "getstate", "setstate"):
        changes.replace(random, name, partial(_draw, name), _any_run)
    changes.replace(random.Random, "__init__", _new_generator, _run_in_users_code)
    urandom = Replacement(os, "urandom", lambda run, _, size: run.ids.randbytes(size), _any_run)
    changes.assign(uuid, "os", SimpleNamespace(**vars(os) | {"urandom": urandom}))
    changes.replace(asyncio, "as_completed", _as_completed, _any_run)
    is_enabled = logging.Logger.isEnabledFor
    changes.replace(logging.Logger, "isEnabledFor", _is_logged, _any_run)
    changes.replace(logging.Logger, "callHandlers", partial(_handle, is_enabled), _any_run)
    # Only the main thread may set a handler, and no real signal is meant for a program.
    changes.replace(signal, "signal", _set_handler, _any_run)
    changes.replace(asyncio.SelectorEventLoop, "add_signal_handler", _add_handler, _any_run)
    install_process_calls(changes)


def _set_handler(run: ProgramRun, real: object, number: int, handler: object) -> object:
    run.signal_handlers.pop(number, None)
    if callable(handler):
        run.signal_handlers[number] = partial(handler, number, None)
    elif handler == signal.SIG_IGN:
        run.signal_handlers[number] = lambda: None
    return signal.SIG_DFL


def _add_handler(
    run: ProgramRun, real: object, loop: object, number: int, handler: Any, *arguments: Any
) -> None:
    run.signal_handlers[number] = partial(handler, *arguments)


def _draw(name: str, run: ProgramRun, real: object, /, *arguments: Any, **keys: Any) -> Any:
    if name == "seed" and (*arguments, keys.get("a"))[0] is None:
        return None  # It would ask the operating system.
    return getattr(run.generator, name)(*arguments, **keys)


def _run_in_users_code(caller: FrameType) -> ProgramRun | None:
    run = CURRENT_RUN.get()
    return run if run and user_line([caller]) else None


def _new_generator(run: ProgramRun, real: Any, generator: object, x: object = None) -> None:
    real(generator, run.ids.getrandbits(64) if x is None else x)


def _as_completed(run: ProgramRun, real: Any, fs: Iterable[Any], **keys: Any) -> Any:
    """Start coroutines in their order, which asyncio would take from their addresses."""
    return real([asyncio.ensure_future(each) for each in dict.fromkeys(fs)], **keys)


def _is_logged(run: ProgramRun, real: Any, logger: logging.Logger, level: int) -> bool:
    """Create records of the level INFO too, if only the root logger's level would drop them."""
    if real(logger, level):
        return True
    while logger.parent and not logger.level:
        logger = logger.parent
    return logger.parent is None and level >= max(logging.INFO, logger.manager.disable + 1)


def _handle(
    is_enabled: Any, run: ProgramRun, real: Any, logger: logging.Logger, record: logging.LogRecord
) -> None:
    try:
        text = logging.Formatter().format(record)
    except Exception:  # noqa: BLE001 - as in `logging`, a wrong format must not end the program
        text = f"{record.msg} {record.args}"
    run.log_output(record.levelname, text)
    if is_enabled(logger, record.levelno):
        real(logger, record)


_CLOCKS = Replacements(_install_clocks)
"""The changes that make `time`, `datetime` and timeouts follow a program's node."""

_SURROUNDINGS = Replacements(_install_surroundings)
"""The changes that seed `random` and `uuid4`, and that copy log records to the run's log."""
