"""Compares every policy with the oracle, for each workload and under the same seeds."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import as_completed

import msgspec

from sim.benchmarks import baseline_policies
from sim.benchmarks.baseline_policies import EstimateOracle, Oracle
from sim.benchmarks.meshd_policy import MeshdPolicy, MeshdWithoutPower
from sim.benchmarks.placement_run import PlacementPolicy, PlacementRun, PolicyScore
from sim.benchmarks.workloads import WORKLOADS
from sim.sweep.bootstrap import ConfidenceInterval, median_interval
from sim.sweep.workers import fresh_processes

ORACLE = "oracle"
OURS = "meshd"
WITHOUT_POWER = "sun-blind"

POLICIES: dict[str, Callable[[PlacementRun], PlacementPolicy]] = {
    ORACLE: Oracle,
    "estimates alone": EstimateOracle,
    OURS: MeshdPolicy,
    WITHOUT_POWER: MeshdWithoutPower,
    "ask everybody": baseline_policies.ProbeAll,
    "power of two": baseline_policies.PowerOfTwoChoices,
    "Sparrow-style": baseline_policies.Sparrow,
    "Ray-style": baseline_policies.RayStyle,
    "nearest": baseline_policies.Nearest,
    "least loaded": baseline_policies.LeastLoaded,
    "sun first": baseline_policies.SunFirst,
    "random": baseline_policies.RandomPolicy,
}
"""By name, in the order of the table. The others are compared with the oracle."""

FIRST_HELD_OUT_SEED = 100
"""The first seed that was not used to tune placement. Results are reported for these."""


class PolicyRun(msgspec.Struct, frozen=True):
    """A policy under a workload and a seed."""

    world: str
    policy: str
    seed: int
    tally: PolicyScore


class ScoreRow(msgspec.Struct, frozen=True):
    """A policy under a workload, over all seeds. Intervals are of pairs with the same seed."""

    world: str
    policy: str
    over_oracle: ConfidenceInterval
    """Mean completion time of a job, in percent above that of the oracle."""
    p99_over_oracle: ConfidenceInterval
    missed: float
    """Percent of jobs that ended after their deadline."""
    messages: float
    """For each shard."""
    mean_s: float
    battery: float
    """Percent of the energy for work that came from batteries."""


def run_all(
    worlds: Sequence[str], policies: Sequence[str], seeds: Sequence[int], jobs: int
) -> Iterator[list[PolicyRun]]:
    """Results of all policies for each workload and seed, as `jobs` processes finish them."""
    tasks = [(world, tuple(policies), seed) for world in worlds for seed in seeds]
    if jobs == 1:
        yield from (_run_policies(*task) for task in tasks)
        return
    with fresh_processes(jobs) as pool:
        for future in as_completed([pool.submit(_run_policies, *task) for task in tasks]):
            yield future.result()


def score_rows(runs: Sequence[PolicyRun]) -> list[ScoreRow]:
    """The table, in the order of workloads and policies."""
    scores: dict[tuple[str, str], dict[int, PolicyScore]] = {}
    for run in sorted(runs, key=lambda run: run.seed):
        scores.setdefault((run.world, run.policy), {})[run.seed] = run.tally
    order = [(workload.name, policy) for workload in WORKLOADS for policy in POLICIES]
    return [_score_row(*key, scores[key], scores[key[0], ORACLE]) for key in order if key in scores]


def _score_row(
    world: str, policy: str, ours: dict[int, PolicyScore], oracle: dict[int, PolicyScore]
) -> ScoreRow:
    pairs = [(score, oracle[seed]) for seed, score in ours.items()]
    return ScoreRow(
        world=world,
        policy=policy,
        over_oracle=median_interval([100 * (our.mean_s / best.mean_s - 1) for our, best in pairs]),
        p99_over_oracle=median_interval(
            [100 * (our.p99_s / best.p99_s - 1) for our, best in pairs]
        ),
        missed=100 * _mean(score.missed for score in ours.values()),
        messages=_mean(score.messages for score in ours.values()),
        mean_s=_mean(score.mean_s for score in ours.values()),
        battery=100 * _mean(score.battery for score in ours.values()),
    )


def _mean(values: Iterable[float]) -> float:
    listed = list(values)
    return sum(listed) / len(listed)


def _run_policies(name: str, policies: tuple[str, ...], seed: int) -> list[PolicyRun]:
    workload = next(workload for workload in WORKLOADS if workload.name == name)
    return [
        PolicyRun(name, policy, seed, PlacementRun(workload, seed, POLICIES[policy]).run())
        for policy in policies
        if workload.crafts or policy != WITHOUT_POWER  # on mains power it is the same as meshd
    ]
