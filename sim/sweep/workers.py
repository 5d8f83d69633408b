"""Executes a sweep's trials in local processes or on a Dask cluster, and saves their runs.

Each local worker saves its own runs, so a finished run survives the death of the parent process.
"""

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

from meshd.base.child_python import end_safe_path, safe_path
from meshd.base.distribution import install_command, installed_version
from meshd.host.adapters.processes import usable_cores
from protocols.errors import InputError
from sim.report.run_folder import capture_folder, rescue_run, write_run
from sim.sweep.folder import aside_of, is_finished, locked, save_run
from sim.sweep.signals import heeded_signals, undisturbed
from sim.sweep.trial import Trial, TrialResult, run_trial

CONNECT_S = 10.0
"""Timeout for connecting to a Dask scheduler, and for closing that connection."""

GRACE_S = 1.0
"""Time that a worker gets to finish its run after a termination signal.

A worker that is already saving a run is allowed to finish saving.
"""

END_S = 20.0
"""Time that the pool waits for its workers to exit before it kills them.

It is shorter than the 30 s after which Slurm kills a job.
"""

_ALLOTTED = ("SLURM_CPUS_PER_TASK", "NCPUS", "NSLOTS", "LSB_DJOB_NUMPROC")
"""Environment variables in which Slurm, PBS, Grid Engine and LSF give a job's core count.

These systems do not always confine a job to its cores, so CPU affinity alone is not enough.
"""

_THREADS = ("OPENBLAS_NUM_THREADS", "OMP_NUM_THREADS", "MKL_NUM_THREADS")
"""Environment variables that limit the threads of NumPy's linear algebra libraries."""

_BUSY = "busy"
"""Code that a worker returns when another process is already executing its trial."""


class TrialEnd(NamedTuple):
    """A trial that has ended. An empty `code` means that it succeeded and its run is saved."""

    trial: Trial
    code: str = ""
    message: str = ""


class Workers(Protocol):
    """The interface of a backend that executes trials, such as local processes or Dask."""

    def run(self, trials: Sequence[Trial], folder: Path) -> Generator[TrialEnd]:
        """Execute the trials, save their runs in `folder`, and yield each trial as it ends.

        Closing the generator cancels the remaining trials.

        Raises:
            InputError: "folder-unwritable" if a run cannot be saved.
        """
        ...


def default_jobs() -> int:
    """Return the default number of workers: one per usable core, within any batch allocation."""
    given = (os.environ.get(name, "") for name in _ALLOTTED)
    return min([usable_cores(), *(int(text) for text in given if text.isdecimal() and int(text))])


def _save(folder: Path, trial: Trial, result: TrialResult) -> tuple[str, str]:
    """Save a trial's run, and return its error code and message, both empty on success.

    A run that ended early is saved in `.set-aside`, where it does not count.
    """
    with undisturbed():
        run = result.as_run(trial)
        if run is None:
            return result.code, result.message
        try:
            if not result.code:
                save_run(folder, trial, run)
                return "", ""
            write_run(aside := aside_of(folder, trial.folder), run)
        except InputError as error:
            hint = "it counts once it is copied into the folder of the sweep"
            return "folder-unwritable", f"{error.message}; {rescue_run(run)}, and {hint}"
    return result.code, f"{result.message}; the run so far is in {aside}"


def _checked(end: TrialEnd) -> TrialEnd:
    """Return `end`, or raise "folder-unwritable" to stop a sweep that cannot save its runs."""
    if end.code == "folder-unwritable":
        raise InputError(end.code, end.message)
    return end


# --- this machine -------------------------------------------------------------------------------


class _Task(NamedTuple):
    """A trial queued for a local worker, with its retry state."""

    trial: Trial
    waits: bool = False
    """Whether to wait if another process is executing the same trial, instead of returning."""
    is_second_try: bool = False
    """Whether a worker has already died while executing this trial."""


class LocalWorkers:
    """Executes trials in up to `jobs` worker processes on this machine.

    A worker that dies is replaced. Its trial is retried once, alone and after all others, because
    the workers together may have run out of memory.
    """

    def __init__(self, jobs: int) -> None:
        self._jobs = jobs

    def run(self, trials: Sequence[Trial], folder: Path) -> Generator[TrialEnd]:
        retries: deque[_Task] = deque()
        yield from _run_tasks(deque(map(_Task, trials)), folder, self._jobs, retries)
        yield from _run_tasks(retries, folder, 1, retries)


def _run_tasks(
    tasks: deque[_Task], folder: Path, jobs: int, retries: deque[_Task]
) -> Iterator[TrialEnd]:
    """Run the tasks in up to `jobs` workers, and yield each trial as it ends.

    A task whose worker dies for the first time is appended to `retries` instead.
    """
    with _Pool(folder, jobs) as pool:
        while tasks or pool.busy:
            while tasks and pool.give(tasks[0]):
                tasks.popleft()
            for task, code, message in pool.collect():
                if code == _BUSY:
                    tasks.append(task._replace(waits=True))
                elif code == "worker-died" and not task.is_second_try:
                    retries.append(task._replace(waits=True, is_second_try=True))
                else:
                    yield _checked(TrialEnd(task.trial, code, message))


class _Pool:
    """A pool of worker processes, each with its own pipe and at most one task at a time.

    Leaving the `with` block shuts the workers down.
    """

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
                with (
                    pipe,
                    suppress(EOFError, OSError),
                ):  # EOF shows exit, even if the fork server died
                    while pipe.poll(max(0.0, deadline - time.monotonic())):
                        pipe.recv()
                    process.kill()
                process.join()

    def give(self, task: _Task) -> bool:
        """Send a task to an idle or new worker. Return False if no worker is available."""
        pipe = next((pipe for pipe in self._processes if pipe not in self.busy), None)
        if pipe is None and len(self._processes) < self._jobs:
            pipe = self._start()
        if pipe is not None:
            self.busy[pipe] = task
            with suppress(OSError):  # if the worker has died, `collect` notices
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
            self._jobs = len(self._processes)  # the limit on processes or open files is reached
            return None
        return ours

    def collect(self) -> Iterator[tuple[_Task, str, str]]:
        """Wait until at least one task ends, and yield each with its error code and message."""
        ready = wait(list(self.busy))
        for pipe in [pipe for pipe in self.busy if pipe in ready]:
            try:
                code, message = pipe.recv()
            except EOFError, OSError:
                code = "worker-died"
                message = self._reap(pipe)
            yield self.busy.pop(pipe), code, message

    def _reap(self, pipe: Connection) -> str:
        """Remove a dead worker from the pool, and return the message for a task that
        failed twice.
        """
        process = self._processes.pop(pipe)
        pipe.close()
        process.join()
        status = process.exitcode or 0
        if status >= 0:
            return f"its worker died on both attempts, with exit status {status}"
        hint = "; it may need more memory" if status == -signal.SIGKILL else ""
        return f"its worker died on both attempts, killed by {signal.Signals(-status).name}{hint}"


def _context() -> ForkServerContext | SpawnContext:
    """Return the multiprocessing context for workers: a fork server if possible, else spawn.

    The fork server has imported this module and done nothing else. It needs a Unix socket in
    TMPDIR. If that cannot be created, each worker starts a new interpreter.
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
    """Temporarily set the environment and signal mask that new workers should inherit.

    NumPy is limited to one thread per worker instead of one per core. SIGINT is blocked, because
    Ctrl-C reaches every process of the terminal and only the parent should handle it.
    """
    added = [name for name in _THREADS if name not in os.environ]
    os.environ.update(dict.fromkeys(added, "1"))
    with safe_path():
        resource_tracker.ensure_running()  # starting it later would unblock signals
    before = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT})
    try:
        with undisturbed(), safe_path():
            yield
    finally:
        for name in added:
            del os.environ[name]
        signal.pthread_sigmask(signal.SIG_SETMASK, before)


def _work(pipe: Connection, folder: Path) -> None:
    """Run a worker's main loop: execute tasks from the pipe until told to stop or signalled."""
    end_safe_path()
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
    """Wait for the parent process to exit, and then send SIGTERM to this worker."""
    parent = multiprocessing.parent_process()
    assert parent is not None
    parent.join()
    signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGTERM)


def _carry_out(task: _Task, folder: Path) -> tuple[str, str]:
    """Lock, execute and save a trial unless it is finished; return its error code and message."""
    trial = task.trial
    with locked(folder, str(trial.folder), wait=task.waits) as is_ours:
        if not is_ours:
            return _BUSY, ""
        if is_finished(folder, trial):
            return "", ""
        with capture_folder(trial.document.scenario) as captures:
            return _save(folder, trial, run_trial(trial, captures))


@contextmanager
def fresh_processes(jobs: int) -> Iterator[ProcessPoolExecutor]:
    """Yield a pool of new worker processes, which are terminated if the block raises."""
    before = multiprocessing.active_children()
    with safe_path():
        pool = ProcessPoolExecutor(jobs, _context(), _ignore_interrupts)
    completed = False
    try:
        with safe_path():  # The pool starts its workers as tasks are submitted.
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
    """Ignore SIGINT in a worker: Ctrl-C reaches the whole process group, and the parent acts."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)


# --- Dask ---------------------------------------------------------------------------------------


class DaskWorkers:
    """Executes trials on a Dask cluster, given its scheduler's address (`tcp://10.0.0.7:8786`).

    A trial carries its scenario, script and catalogue, so the workers need the same version of
    meshd but no shared file system.
    """

    def __init__(self, address: str) -> None:
        self._address = address

    def run(self, trials: Sequence[Trial], folder: Path) -> Generator[TrialEnd]:
        """Execute the trials on the cluster, save their runs locally, and yield each as it ends.

        Raises:
            InputError: "dask-missing", "dask-unreachable", "dask-no-workers", "dask-version" or
                "folder-unwritable".
        """
        try:
            distributed: Any = import_module("distributed")
        except ImportError:
            message = f"--dask needs Dask: {install_command('distributed')}"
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
        except OSError, CancelledError, distributed.client.ClosedClientError:
            message = (
                f"the Dask scheduler at {self._address} is gone; finished runs are in {folder}, "
                "and the same command continues"
            )
            raise InputError("dask-unreachable", message) from None
        finally:
            with suppress(OSError):
                client.close(timeout=CONNECT_S)  # the scheduler then cancels what has not finished


def _result_of(future: Any) -> TrialResult:
    """Return the trial result of a finished Dask future, or "worker-died" if the future failed.

    Raises `CancelledError` or `OSError` if the connection to the scheduler is lost.
    """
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
