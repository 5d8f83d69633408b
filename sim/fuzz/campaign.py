"""Fuzzing campaigns, which run many seeds in several processes with different PYTHONHASHSEEDs.

To check determinism, every tenth seed runs in two processes, whose traces must be equal.
"""

from __future__ import annotations

import multiprocessing
import os
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import Future, ProcessPoolExecutor, as_completed
from contextlib import ExitStack
from dataclasses import dataclass, field
from itertools import product

from meshd.base.child_python import safe_path
from sim.fuzz.seed_run import SeedResult, run_seed

SEEDS_PER_TASK = 10
"""Number of seeds sent to a worker process at a time. A second process repeats the last one."""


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

    def add(self, result: SeedResult) -> None:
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
        if first.trace_hash != second.trace_hash and not first.violated:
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
    results: dict[int, SeedResult] = {}
    for result in _run_all(seeds, jobs):
        first = results.setdefault(result.seed, result)
        if first is result:
            campaign.add(result)
        else:
            campaign.check_same_trace(first, result)
        report(campaign)
    return campaign


def _run_all(seeds: Sequence[int], jobs: int) -> Iterator[SeedResult]:
    chunks = [seeds[i : i + SEEDS_PER_TASK] for i in range(0, len(seeds), SEEDS_PER_TASK)]
    if jobs == 1:
        for chunk in chunks:
            yield from run_seeds(chunk)
        return
    with ExitStack() as stack:
        pools = [stack.enter_context(_pool(number)) for number in range(jobs)]
        futures: list[Future[list[SeedResult]]] = []
        for number, chunk in enumerate(chunks):
            futures.append(pools[number % jobs].submit(run_seeds, chunk))
            futures.append(pools[(number + 1) % jobs].submit(run_seeds, chunk[-1:]))
        try:
            for future in as_completed(futures):
                yield from future.result()
        except BaseException:
            for future in futures:
                future.cancel()
            raise


def _pool(number: int) -> ProcessPoolExecutor:
    """Start a pool of one worker process whose PYTHONHASHSEED is `number + 1`.

    An interpreter reads the variable only at startup, so the worker is started immediately.
    """
    before = os.environ.get("PYTHONHASHSEED")
    os.environ["PYTHONHASHSEED"] = str(number + 1)
    try:
        with safe_path():
            pool = ProcessPoolExecutor(1, multiprocessing.get_context("spawn"))
            pool.submit(os.getpid).result()
    finally:
        if before is None:
            del os.environ["PYTHONHASHSEED"]
        else:
            os.environ["PYTHONHASHSEED"] = before
    return pool


def run_seeds(seeds: Iterable[int]) -> list[SeedResult]:
    return [_run_timed(seed) for seed in seeds]


def _run_timed(seed: int) -> SeedResult:
    began = time.process_time()
    result = run_seed(seed)
    result.cpu_s = time.process_time() - began
    return result
