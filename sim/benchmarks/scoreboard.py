"""Runs the placement policies on each workload and seed, and compares them with the oracle."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import as_completed
from functools import partial
from typing import Any

import msgspec

from meshd.base.intake.functions import UserFunction
from sim.benchmarks import baseline_policies
from sim.benchmarks.baseline_policies import EstimateOracle, Oracle
from sim.benchmarks.constellation import Layout
from sim.benchmarks.meshd_policy import MeshdPolicy, MeshdWithoutPower
from sim.benchmarks.pass_policies import MeshdAcrossPasses, PassEstimateOracle, PassOracle
from sim.benchmarks.passes import PassesRun
from sim.benchmarks.placement_run import PlacementPolicy, PlacementRun, PolicyScore
from sim.benchmarks.whole_nodes import WholeNodeRun
from sim.benchmarks.workloads import WORKLOADS, PlacementWorkload
from sim.report.confidence import ConfidenceInterval, SeedValues, median_interval
from sim.sweep.workers import fresh_processes

ORACLE = "oracle"
"""Name of the policy with perfect knowledge, against which all others are scored."""

OURS = "meshd"
"""Name of meshd's own placement policy in the results."""

WHOLE_NODES = "whole nodes"
"""Name under which the results list a run on whole nodes."""

WITHOUT_POWER = "sun-blind"
"""Name of the variant of meshd's placement that ignores energy costs."""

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
"""Constructor of each placement policy, keyed by name, in the order of the results table."""

PASS_POLICIES: dict[str, Callable[[Any], PlacementPolicy]] = {
    **{name: make for name, make in POLICIES.items() if name != "sun first"},
    ORACLE: PassOracle,
    "estimates alone": PassEstimateOracle,
    OURS: MeshdAcrossPasses,
}
"""The policies for the workload with passes, which does not model sunlight."""

GPU_POLICIES = (ORACLE, "estimates alone", WHOLE_NODES)
"""The policies for a workload with GPUs. The others know only slots."""

FIRST_HELD_OUT_SEED = 100
"""Lowest seed that was not used to tune placement. Reported results use seeds from here on."""


class PolicyRun(msgspec.Struct, frozen=True):
    """The score (`tally`) of one placement policy for one workload (`world`) and one seed."""

    world: str
    policy: str
    seed: int
    tally: PolicyScore


class ScoreRow(msgspec.Struct, frozen=True):
    """The results of one placement policy for one workload (`world`), aggregated over all seeds.

    Comparisons with the oracle are paired: each run is compared with the oracle's run for the same
    seed.
    """

    world: str
    policy: str
    over_oracle: ConfidenceInterval
    """Percentage by which the mean job completion time exceeds the oracle's."""
    p99_over_oracle: ConfidenceInterval
    """Percentage by which the 99th percentile of job completion time exceeds the oracle's."""
    missed: float
    """Percentage of jobs that finished after their deadline."""
    messages: float
    """Mean number of control messages sent per shard."""
    mean_s: float
    """Mean job completion time."""
    battery: float
    """Percentage of the energy used by shards that came from batteries."""


def run_all(
    worlds: Sequence[PlacementWorkload],
    policies: Sequence[str | UserFunction],
    seeds: Sequence[int],
    jobs: int,
    layout: Layout | None = None,
) -> Iterator[list[PolicyRun]]:
    """Run the policies on every combination of workload and seed.

    Args:
        worlds: Workloads of `WORKLOADS`, or variants that keep their names.
        policies: Names in `POLICIES`, `WHOLE_NODES`, and users' placement rules.
        jobs: The number of worker processes. With 1, everything runs in this process.
        layout: The network, if it is not the benchmark's own. `passes` always has its own fleet.

    Yields:
        The results of all policies for one workload and seed, in order of completion.
    """
    tasks = [(world, tuple(policies), seed, layout) for world in worlds for seed in seeds]
    if jobs == 1:
        yield from (_run_policies(*task) for task in tasks)
        return
    with fresh_processes(jobs) as pool:
        for future in as_completed([pool.submit(_run_policies, *task) for task in tasks]):
            yield future.result()


def score_rows(runs: Sequence[PolicyRun]) -> list[ScoreRow]:
    """Aggregate runs into one row per workload and policy, in the order of the results table.

    `runs` must include the oracle's run for every workload and seed.
    """
    scores: dict[tuple[str, str], dict[int, PolicyScore]] = {}
    for run in sorted(runs, key=lambda run: run.seed):
        scores.setdefault((run.world, run.policy), {})[run.seed] = run.tally
    policies = dict.fromkeys([*POLICIES, *(run.policy for run in runs)])
    order = [(workload.name, policy) for workload in WORKLOADS for policy in policies]
    return [_score_row(*key, scores[key], scores[key[0], ORACLE]) for key in order if key in scores]


def _score_row(
    world: str, policy: str, ours: dict[int, PolicyScore], oracle: dict[int, PolicyScore]
) -> ScoreRow:
    means = {seed: 100 * (our.mean_s / oracle[seed].mean_s - 1) for seed, our in ours.items()}
    tails = {seed: 100 * (our.p99_s / oracle[seed].p99_s - 1) for seed, our in ours.items()}
    return ScoreRow(
        world=world,
        policy=policy,
        over_oracle=median_interval(SeedValues(means)),
        p99_over_oracle=median_interval(SeedValues(tails)),
        missed=100 * _mean(score.missed for score in ours.values()),
        messages=_mean(score.messages for score in ours.values()),
        mean_s=_mean(score.mean_s for score in ours.values()),
        battery=100 * _mean(score.battery for score in ours.values()),
    )


def _mean(values: Iterable[float]) -> float:
    listed = list(values)
    return sum(listed) / len(listed)


def _run_policies(
    workload: PlacementWorkload,
    policies: tuple[str | UserFunction, ...],
    seed: int,
    layout: Layout | None,
) -> list[PolicyRun]:
    name = workload.name
    simulation = PassesRun if workload.passes else PlacementRun
    known = PASS_POLICIES if workload.passes else POLICIES
    runs = []
    for policy in policies:
        if workload.gpu_load and policy not in GPU_POLICIES:
            continue
        if policy == WHOLE_NODES:
            score = WholeNodeRun(workload, seed, layout).run()
            runs.append(PolicyRun(name, WHOLE_NODES, seed, score))
            continue
        if policy == WITHOUT_POWER and not workload.crafts:
            continue  # It equals meshd if power is unlimited.
        ours = MeshdAcrossPasses if workload.passes else MeshdPolicy
        make = known.get(policy) if isinstance(policy, str) else partial(ours, rule=policy)
        if make is not None:
            score = simulation(workload, seed, make, layout).run()
            runs.append(PolicyRun(name, str(policy), seed, score))
    return runs
