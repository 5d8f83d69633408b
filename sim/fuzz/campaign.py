"""Fuzzing campaigns, which run many seeds in several processes with different PYTHONHASHSEEDs.

To check determinism, every tenth seed runs in two processes, whose traces must be equal.
"""

import multiprocessing
import os
import signal
import time
from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import FIRST_COMPLETED, BrokenExecutor, Future, ProcessPoolExecutor, wait
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from itertools import product

from meshd.base.child_python import safe_path
from protocols.errors import MeshError
from sim.fuzz.seed_run import SeedResult, run_seed

SEEDS_PER_REPETITION = 10
"""Number of seeds of which a second process repeats one."""


@dataclass(frozen=True, slots=True)
class SeedCost:
    """The CPU time and the events that one seed took, with the shape of its mesh."""

    seed: int
    cpu_seconds: float
    events: int
    shape: str


@dataclass(slots=True)
class CampaignResult:
    """The running totals of a fuzzing campaign, and the results of the seeds that failed."""

    seeds: int = 0
    faults: Counter[str] = field(default_factory=Counter)
    """Number of times that each kind of fault was injected."""
    shapes: Counter[str] = field(default_factory=Counter)
    reached: Counter[str] = field(default_factory=Counter)
    """Number of seeds that reached each labelled state of interest."""
    waivers: Counter[str] = field(default_factory=Counter)
    """Number of seeds in which each waiver excused a failed check."""
    pairs: set[tuple[str, str]] = field(default_factory=set)
    """The (capability, fault) pairs that have occurred together in some seed."""
    checks: int = 0
    events: int = 0
    rerun: int = 0
    """Number of seeds that were run in two processes to check determinism."""
    failed: list[SeedResult] = field(default_factory=list)
    costs: list[SeedCost] = field(default_factory=list)
    """The cost of each seed, without the repetitions that check determinism."""
    results: dict[int, SeedResult] = field(default_factory=dict)
    """The first result of each seed."""

    def add(self, result: SeedResult) -> None:
        """Count the first run of a seed, or compare a repetition with that run."""
        first = self.results.setdefault(result.seed, result)
        if first is not result:
            self.check_same_trace(first, result)
            return
        self.seeds += 1
        self.faults.update(result.faults)
        self.shapes[result.shape] += 1
        self.reached.update(dict.fromkeys(result.reached, 1))
        self.waivers.update(dict.fromkeys(result.waivers, 1))
        self.pairs.update(product(result.capabilities, result.faults))
        self.checks += result.checks
        self.events += result.events
        cost = SeedCost(result.seed, round(result.cpu_s, 3), result.events, result.shape)
        self.costs.append(cost)
        if result.violated:
            self.failed.append(result)
            self.failed.sort(key=lambda failure: failure.seed)

    def check_same_trace(self, first: SeedResult, second: SeedResult) -> None:
        """Compare two runs of the same seed, and record a failure if their traces differ."""
        self.rerun += 1
        if (first.trace_hash != second.trace_hash or second.violated) and not first.violated:
            hashes = f"{first.trace_hash[:12]} and {second.trace_hash[:12]}"
            first.violated = "one seed gives one trace"
            first.details = f"{first.violated}: two values of PYTHONHASHSEED gave {hashes}"
            self.failed.append(first)


def run_campaign(
    seeds: Sequence[int], jobs: int, report: Callable[[CampaignResult], None]
) -> CampaignResult:
    """Run the random scenario of every seed, and return the totals.

    Args:
        jobs: Number of worker processes. With 1, seeds run in this process and none is repeated.
        report: A progress callback, called with the totals after each run.
    """
    campaign = CampaignResult()
    for result in _run_all(seeds, jobs):
        campaign.add(result)
        report(campaign)
    return campaign


def _run_all(seeds: Sequence[int], jobs: int) -> Iterator[SeedResult]:
    return map(_run_timed, seeds) if jobs == 1 else run_in_workers(seeds, jobs)


def run_in_workers(seeds: Iterable[int], jobs: int) -> Iterator[SeedResult]:
    """Run seeds in worker processes, and yield the result of each run and each repetition.

    A seed is taken only when a worker is free, so the results so far can decide which it is.

    Raises:
        MeshError: "worker-died" if a worker process has died.
    """
    numbered = enumerate(seeds)
    repetitions = [deque[int]() for _ in range(jobs)]
    running: dict[int, tuple[int, Future[SeedResult]]] = {}
    with ExitStack() as stack:
        pools = [stack.enter_context(_pool(number)) for number in range(jobs)]
        while True:
            for worker in sorted(set(range(jobs)) - set(running)):
                if repetitions[worker]:
                    seed = repetitions[worker].popleft()
                elif taken := next(numbered, None):
                    number, seed = taken
                    if number % SEEDS_PER_REPETITION == 0:
                        repetitions[(worker + 1) % jobs].append(seed)
                else:
                    continue
                running[worker] = seed, pools[worker].submit(_run_timed, seed)
            if not running:
                return
            wait([future for _, future in running.values()], return_when=FIRST_COMPLETED)
            for worker in [each for each in running if running[each][1].done()]:
                yield _result_of(*running.pop(worker))


def _result_of(seed: int, future: Future[SeedResult]) -> SeedResult:
    try:
        return future.result()
    except BrokenExecutor:
        message = f"the process that ran seed {seed} has died; it may need more memory"
        raise MeshError("worker-died", message) from None


@contextmanager
def _pool(number: int) -> Iterator[ProcessPoolExecutor]:
    """Start a pool of one worker process whose PYTHONHASHSEED is `number + 1`.

    An interpreter reads the variable only at startup, so the worker is started immediately.
    """
    before = os.environ.get("PYTHONHASHSEED")
    os.environ["PYTHONHASHSEED"] = str(number + 1)
    try:
        with safe_path():
            context = multiprocessing.get_context("spawn")
            pool = ProcessPoolExecutor(1, context, signal.signal, (signal.SIGINT, signal.SIG_IGN))
            worker = pool.submit(os.getpid).result()
    finally:
        if before is None:
            del os.environ["PYTHONHASHSEED"]
        else:
            os.environ["PYTHONHASHSEED"] = before
    with pool:
        try:
            yield pool
        except BaseException:  # Do not wait for the seed that is running.
            for child in multiprocessing.active_children():
                if child.pid == worker:
                    child.kill()
            raise


def _run_timed(seed: int) -> SeedResult:
    began = time.process_time()
    try:
        result = run_seed(seed)
    except MeshError as error:
        invariant = "a generated scenario can be run"
        result = SeedResult(seed, invariant, f"{invariant}: {error.message}", shape="unknown")
    result.cpu_s = time.process_time() - began
    return result
