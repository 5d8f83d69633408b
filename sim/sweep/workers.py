"""Carries out trials in local processes, or on a Dask cluster."""

from __future__ import annotations

import multiprocessing
import signal
import sys
from collections.abc import Generator, Iterable, Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor, as_completed
from contextlib import contextmanager
from importlib import import_module
from typing import Any, Protocol, TypeAlias

from meshd.distribution import installed_version
from protocols.errors import InputError
from sim.sweep.trial import Trial, TrialResult, decode_result, run_trial

CONNECT_S = 10.0

FinishedTrial: TypeAlias = tuple[Trial, TrialResult]


class Workers(Protocol):
    """Processes that carry out trials."""

    def run(self, trials: Sequence[Trial]) -> Generator[FinishedTrial, None, None]:
        """Each trial with its result, as they finish. Closing the generator ends all others."""
        ...


class LocalWorkers:
    """Up to `jobs` processes on this machine."""

    def __init__(self, jobs: int) -> None:
        self._jobs = jobs

    def run(self, trials: Sequence[Trial]) -> Generator[FinishedTrial, None, None]:
        with fresh_processes(min(self._jobs, max(1, len(trials)))) as pool:
            pending = {pool.submit(run_trial, trial): trial for trial in trials}
            yield from _results(pending, as_completed(pending))


class DaskWorkers:
    """The workers of a cluster whose scheduler listens at an address (`tcp://10.0.0.7:8786`).

    A trial carries its scenario, script and catalogue, so workers need only the same version of
    meshd, and no common file system.
    """

    def __init__(self, address: str) -> None:
        self._address = address

    def run(self, trials: Sequence[Trial]) -> Generator[FinishedTrial, None, None]:
        """Raises InputError: "dask-missing", "dask-unreachable", "dask-no-workers", or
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
            finished = distributed.as_completed(list(pending), loop=client.loop)
            yield from _results(pending, finished)
        finally:
            client.close()  # the scheduler then cancels what has not finished


def _results(pending: dict[Any, Trial], finished: Iterable[Any]) -> Iterator[FinishedTrial]:
    """The trials of futures as they finish. The futures are dropped, and their results freed."""
    for future in finished:
        trial, error = pending.pop(future), future.exception()
        if error is None:
            yield trial, decode_result(future.result())
        else:  # an error of the program, or the end of its process
            message = f"{type(error).__name__}: {error}"
            yield trial, TrialResult(code="crashed", message=message)


def _check_versions(client: Any) -> None:
    versions: dict[str, str] = client.run(installed_version, on_error="return")
    if not versions:
        raise InputError("dask-no-workers", "the Dask scheduler has no workers")
    ours = installed_version()
    wrong = [f"{name}: {other}" for name, other in sorted(versions.items()) if other != ours]
    if wrong:
        message = f"every worker needs meshd {ours}, but {'; '.join(wrong)}"
        raise InputError("dask-version", message)


@contextmanager
def fresh_processes(jobs: int) -> Iterator[ProcessPoolExecutor]:
    """A pool of processes, forked from one that has imported `sim.sweep.trial` and done nothing
    else. They are terminated if the block ends with an error.
    """
    before = multiprocessing.active_children()
    context = multiprocessing.get_context("forkserver")
    context.set_forkserver_preload(["sim.sweep.trial"])
    pool = ProcessPoolExecutor(jobs, context, _ignore_interrupts)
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
