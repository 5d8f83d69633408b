"""Carries out trials in local processes, or on a Dask cluster, and saves their runs.

A local worker saves its own runs, so that none is lost with the process that started it.
"""

from __future__ import annotations

import multiprocessing
import os
import signal
import socket
import sys
import tempfile
import threading
import time
from collections import deque
from collections.abc import Generator, Iterator, Sequence
from concurrent.futures import CancelledError, ProcessPoolExecutor
from contextlib import contextmanager, suppress
from importlib import import_module
from multiprocessing import resource_tracker
from multiprocessing.connection import Connection, wait
from multiprocessing.context import ForkServerContext, SpawnContext
from pathlib import Path
from typing import Any, NamedTuple, Protocol

from meshd.adapters.processes import usable_cores
from meshd.distribution import installed_version
from protocols.errors import InputError
from sim.report.run_folder import rescue_run, write_run
from sim.sweep.folder import aside_of, is_finished, locked, save_run
from sim.sweep.signals import heeded_signals, undisturbed
from sim.sweep.trial import Trial, TrialResult, run_trial

CONNECT_S = 10.0

GRACE_S = 1.0
"""A worker that is told to end has so long for its run; one that saves it has as long as it needs.
"""

END_S = 20.0
"""Then it is killed: Slurm waits 30 s before it does the same."""

_ALLOTTED = ("SLURM_CPUS_PER_TASK", "NCPUS", "NSLOTS", "LSB_DJOB_NUMPROC")
"""The cores of a job under Slurm, PBS, Grid Engine and LSF, which may not confine it to them."""

_THREADS = ("OPENBLAS_NUM_THREADS", "OMP_NUM_THREADS", "MKL_NUM_THREADS")

_BUSY = "busy"
"""Another process is at this trial."""


class TrialEnd(NamedTuple):
    """How a trial has ended; without a code its run is in its place."""

    trial: Trial
    code: str = ""
    message: str = ""


class Workers(Protocol):
    """Processes that carry out trials."""

    def run(self, trials: Sequence[Trial], folder: Path) -> Generator[TrialEnd, None, None]:
        """Each trial as it ends, saved in a sweep's folder. Closing the generator ends all others.

        Raises InputError "folder-unwritable".
        """
        ...


def default_jobs() -> int:
    """One for each core that this process may use, and that a batch system has given it."""
    given = (os.environ.get(name, "") for name in _ALLOTTED)
    return min([usable_cores(), *(int(text) for text in given if text.isdecimal() and int(text))])


def _save(folder: Path, trial: Trial, result: TrialResult) -> tuple[str, str]:
    """The code and message of a trial's end. The run of a script that failed is set aside."""
    with undisturbed():
        run = result.as_run(trial)
        if run is None:
            return result.code, result.message
        try:
            if not result.code:
                save_run(folder, trial, run)
                return "", ""
            write_run(aside := aside_of(folder, trial), run)
        except InputError as error:
            hint = "it counts once it is copied into the folder of the sweep"
            return "folder-unwritable", f"{error.message}; {rescue_run(run)}, and {hint}"
    return result.code, f"{result.message}; the run so far is in {aside}"


def _checked(end: TrialEnd) -> TrialEnd:
    """No more runs are begun where they cannot be saved."""
    if end.code == "folder-unwritable":
        raise InputError(end.code, end.message)
    return end


# --- this machine -------------------------------------------------------------------------------


class _Task(NamedTuple):
    trial: Trial
    waits: bool = False
    """For another process that is at the same trial."""
    is_second_try: bool = False


class LocalWorkers:
    """Up to `jobs` processes on this machine.

    One that dies is replaced. Its trial is tried once more at the end and alone, as the cause may
    be the memory that all of them took together.
    """

    def __init__(self, jobs: int) -> None:
        self._jobs = jobs

    def run(self, trials: Sequence[Trial], folder: Path) -> Generator[TrialEnd, None, None]:
        again: deque[_Task] = deque()
        yield from _run_tasks(deque(map(_Task, trials)), folder, self._jobs, again)
        yield from _run_tasks(again, folder, 1, again)


def _run_tasks(
    tasks: deque[_Task], folder: Path, jobs: int, again: deque[_Task]
) -> Iterator[TrialEnd]:
    """Tasks whose workers die for the first time go to `again`."""
    with _Pool(folder, jobs) as pool:
        while tasks or pool.busy:
            while tasks and pool.give(tasks[0]):
                tasks.popleft()
            for task, code, message in pool.collect():
                if code == _BUSY:
                    tasks.append(task._replace(waits=True))
                elif code == "worker-died" and not task.is_second_try:
                    again.append(task._replace(waits=True, is_second_try=True))
                else:
                    yield _checked(TrialEnd(task.trial, code, message))


class _Pool:
    """Workers, each with a pipe and one task at most. They end with the block."""

    def __init__(self, folder: Path, jobs: int) -> None:
        self._folder = folder
        self._jobs = jobs
        self._processes: dict[Connection, multiprocessing.process.BaseProcess] = {}
        self.busy: dict[Connection, _Task] = {}

    def __enter__(self) -> _Pool:
        return self

    def __exit__(self, *error: object) -> None:
        deadline = time.monotonic() + END_S
        with undisturbed():
            for pipe, process in self._processes.items():
                if pipe in self.busy:
                    process.terminate()
                with suppress(OSError):
                    pipe.send(None)
            for pipe, process in self._processes.items():
                with pipe, suppress(EOFError, OSError):  # its end, also without a fork server
                    while pipe.poll(max(0.0, deadline - time.monotonic())):
                        pipe.recv()
                    process.kill()
                process.join()

    def give(self, task: _Task) -> bool:
        """False while no worker is free, and no other can be had."""
        pipe = next((pipe for pipe in self._processes if pipe not in self.busy), None)
        if pipe is None and len(self._processes) < self._jobs:
            pipe = self._start()
        if pipe is not None:
            self.busy[pipe] = task
            with suppress(OSError):  # it has died: `collect` finds that
                pipe.send(task)
        return pipe is not None

    def _start(self) -> Connection | None:
        context = _context()
        try:
            ours, theirs = context.Pipe()
            process = context.Process(target=_work, args=(theirs, self._folder))
            with theirs, _as_inherited():
                process.start()
                self._processes[ours] = process
        except OSError as error:
            if not self._processes:
                raise InputError("usage", f"no worker can be started: {error.strerror}") from None
            self._jobs = len(self._processes)  # a limit of processes or files
            return None
        return ours

    def collect(self) -> Iterator[tuple[_Task, str, str]]:
        """Waits for the next tasks that end; each with its code and message."""
        ready = wait(list(self.busy))
        for pipe in [pipe for pipe in self.busy if pipe in ready]:
            try:
                code, message = pipe.recv()
            except (EOFError, OSError):
                code = "worker-died"
                message = self._bury(pipe)
            yield self.busy.pop(pipe), code, message

    def _bury(self, pipe: Connection) -> str:
        process = self._processes.pop(pipe)
        pipe.close()
        process.join()
        status = process.exitcode or 0
        if status >= 0:
            return f"its process ended twice, with status {status}"
        hint = "; it may need more memory" if status == -signal.SIGKILL else ""
        return f"its process was ended twice, by {signal.Signals(-status).name}{hint}"


def _context() -> ForkServerContext | SpawnContext:
    """Workers are forked from one process that has imported this module and done nothing else.

    That needs a socket in TMPDIR. Where it cannot be made, each worker is a new interpreter.
    """
    try:
        with tempfile.TemporaryDirectory() as folder, socket.socket(socket.AF_UNIX) as probe:
            probe.bind(str(Path(folder, "listener-and-some-more-bytes")))
    except OSError:
        return multiprocessing.get_context("spawn")
    context = multiprocessing.get_context("forkserver")
    context.set_forkserver_preload([__name__])
    return context


@contextmanager
def _as_inherited() -> Iterator[None]:
    """What new processes start with: one thread for NumPy, not one for each core of a large node;
    and Ctrl-C held back, as it reaches all processes of a terminal and the first one handles it.
    """
    added = [name for name in _THREADS if name not in os.environ]
    os.environ.update(dict.fromkeys(added, "1"))
    resource_tracker.ensure_running()  # it would unblock signals as it starts
    before = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT})
    try:
        with undisturbed():
            yield
    finally:
        for name in added:
            del os.environ[name]
        signal.pthread_sigmask(signal.SIG_SETMASK, before)


def _work(pipe: Connection, folder: Path) -> None:
    """The life of a worker: task after task, until it is told to end."""
    is_ending = False

    def on_end(number: int, frame: object) -> None:
        nonlocal is_ending
        if not is_ending:
            is_ending = True
            signal.setitimer(signal.ITIMER_REAL, GRACE_S)

    signal.signal(signal.SIGALRM, lambda number, frame: sys.exit(1))
    for number in heeded_signals():
        signal.signal(number, on_end)
    threading.Thread(target=_end_with_parent, daemon=True).start()
    with suppress(EOFError, OSError):
        while not is_ending and (task := pipe.recv()) and not is_ending:
            pipe.send(_carry_out(task, folder))
    signal.setitimer(signal.ITIMER_REAL, 0)


def _end_with_parent() -> None:
    parent = multiprocessing.parent_process()
    assert parent is not None
    parent.join()
    signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGTERM)


def _carry_out(task: _Task, folder: Path) -> tuple[str, str]:
    trial = task.trial
    with locked(folder, str(trial.folder), wait=task.waits) as is_ours:
        if not is_ours:
            return _BUSY, ""
        return ("", "") if is_finished(folder, trial) else _save(folder, trial, run_trial(trial))


@contextmanager
def fresh_processes(jobs: int) -> Iterator[ProcessPoolExecutor]:
    """A pool of processes. They are terminated if the block ends with an error."""
    before = multiprocessing.active_children()
    pool = ProcessPoolExecutor(jobs, _context(), _ignore_interrupts)
    completed = False
    try:
        yield pool
        completed = True
    finally:
        pool.shutdown(wait=completed, cancel_futures=True)
        if not completed:
            for child in multiprocessing.active_children():
                if child not in before:
                    child.terminate()
                    child.join()


def _ignore_interrupts() -> None:
    """Ctrl-C reaches every process of a terminal, and the parent handles it."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)


# --- Dask ---------------------------------------------------------------------------------------


class DaskWorkers:
    """The workers of a cluster whose scheduler listens at an address (`tcp://10.0.0.7:8786`).

    A trial carries its scenario, script and catalogue, so workers need only the same version of
    meshd, and no common file system.
    """

    def __init__(self, address: str) -> None:
        self._address = address

    def run(self, trials: Sequence[Trial], folder: Path) -> Generator[TrialEnd, None, None]:
        """Also raises InputError "dask-missing", "dask-unreachable", "dask-no-workers", or
        "dask-version"."""
        try:
            distributed: Any = import_module("distributed")
        except ImportError:
            message = f"--dask needs Dask: {sys.executable} -m pip install distributed"
            raise InputError("dask-missing", message) from None
        try:
            client = distributed.Client(self._address, timeout=CONNECT_S, set_as_default=False)
        except (OSError, ValueError) as error:
            message = f"no Dask scheduler answers at {self._address}: {error}"
            raise InputError("dask-unreachable", message) from None
        try:
            _check_versions(client)
            pending = {client.submit(run_trial, trial, pure=False): trial for trial in trials}
            for future in distributed.as_completed(list(pending), loop=client.loop):
                trial = pending.pop(future)  # the future is dropped, and its result freed
                yield _checked(TrialEnd(trial, *_save(folder, trial, _result_of(future))))
        except (OSError, CancelledError, distributed.client.ClosedClientError):
            message = (
                f"the Dask scheduler at {self._address} is gone; finished runs are in {folder}, "
                "and the same command continues"
            )
            raise InputError("dask-unreachable", message) from None
        finally:
            with suppress(OSError):
                client.close(timeout=CONNECT_S)  # the scheduler then cancels what has not finished


def _result_of(future: Any) -> TrialResult:
    """Raises CancelledError or OSError without a scheduler."""
    if future.status == "error":  # Dask has tried it on several workers, and all have died
        error = future.exception()
        return TrialResult(code="worker-died", message=f"{type(error).__name__}: {error}")
    result: TrialResult = future.result()
    return result


def _check_versions(client: Any) -> None:
    versions: dict[str, str] = client.run(installed_version, on_error="return")
    if not versions:
        raise InputError("dask-no-workers", "the Dask scheduler has no workers")
    ours = installed_version()
    wrong = [f"{name}: {other}" for name, other in sorted(versions.items()) if other != ours]
    if wrong:
        message = f"every worker needs meshd {ours}, but {'; '.join(wrong)}"
        raise InputError("dask-version", message)
