"""The time that a generated scenario has to recover, derived from its work, speeds and gaps.

A generator chooses how long its mesh is watched after the faults, in `liveness.within`. If the
derived time is longer, the difference becomes `liveness.overtime`, which is simulated only while
work is left.

Most meshes are checked 120 s after the last fault, or up to 480 s after it if they have gaps or
lost nodes. If only work is left, the run continues for at most 540 s, until a deadline that follows
from the amount of work, the gaps and the losses. Link states that are still spreading get 30 s
more, or five minutes in a lattice that has dropped gossip.
"""

from collections import defaultdict
from collections.abc import Iterable
from itertools import pairwise
from math import ceil
from pathlib import Path

from msgspec import UNSET
from msgspec.structs import replace

from meshd.base.units import parse_duration
from meshd.cluster.tolerances import PASS_TOLERANCE_NS
from meshd.routing.availability import PATIENCE, AwaitedRole
from meshd.scheduler.jobs.holder.gpu_lender import PROBE_BACKOFF
from meshd.scheduler.jobs.removals import LATE_NS
from meshd.scheduler.placement.reputation import PENALTY_BACKOFF, WRONG_MAX
from protocols.types import SECOND
from sim.scenario.actions import (
    Destroy,
    FailGpu,
    Falsify,
    Remove,
    RestoreBackup,
    Retry,
    Revoke,
    Rollback,
    Serve,
    Standing,
    Submit,
    Wipe,
)
from sim.scenario.craft import craft_of
from sim.scenario.node_selection import as_names
from sim.scenario.schema import Scenario
from sim.scenario.topology import OVERTIME_MAX_NS

RECOVERY_S = 120
"""Time in seconds that a mesh without work, losses or gaps has to recover from its faults."""

EXCHANGES = 4
"""Number of gaps that a shard may wait for: its offer, its result, its report and the receipt."""

RUNS_MAX = 3
"""Number of runs of a verified shard: three votes, or two runs and the one that breaks a tie."""


def with_recovery_time(scenario: Scenario) -> Scenario:
    """Return a scenario whose work may go on until `recovery_s` after the end of its faults."""
    assert scenario.liveness is not None
    watched_s = parse_duration(scenario.liveness.within) // SECOND
    overtime_s = min(recovery_s(scenario) - watched_s, OVERTIME_MAX_NS // SECOND)
    overtime = f"{overtime_s}s" if overtime_s > 0 else UNSET
    return replace(scenario, liveness=replace(scenario.liveness, overtime=overtime))


def recovery_s(scenario: Scenario) -> int:
    """Return the seconds after the last fault within which a generated mesh must finish its work.

    Faults may have undone all progress, so the whole work counts. It follows the time in which the
    protocols settle, and that for which they wait for a node that has lost its disk.
    """
    depth = max(map(_depth, scenario.jobs), default=1)
    gaps_s = EXCHANGES * depth * _longest_gap_s(scenario)
    waits_s = _loss_s(scenario) + _penalty_s(scenario) + _tombstone_s(scenario) + _probe_s(scenario)
    return ceil(RECOVERY_S + waits_s + _work_s(scenario) + gaps_s)


def fleet_recovery_s(sizes: Iterable[tuple[int, int]], orbit_s: int, spare_orbits: int = 0) -> int:
    """Return the seconds that a fleet with one pass in each orbit has to finish its jobs.

    One node may have to run all shards. A fleet needs this time before it has a scenario, because
    its passes and the deadlines of its jobs depend on it.

    Args:
        sizes: The number of shards of each job, and the seconds that each of them takes.
        spare_orbits: The number of further orbits to allow for passes that do not take place.
    """
    return sum(shards * each_s for shards, each_s in sizes) + (EXCHANGES + spare_orbits) * orbit_s


def _loss_s(scenario: Scenario) -> float:
    """Return the time for which jobs may wait for a node that is gone or has lost its disk.

    A destroyed satellite with a single witness stays a suspect, and keeps its leases, until its
    next contact with another node. Orbits may put that contact anywhere in the plan. A node
    behind passes is gone only when it has missed two, and each is judged after its tolerance.
    """
    kinds = set(map(type, scenario.timeline))
    if kinds.isdisjoint((Destroy, Revoke, Wipe)):
        return 0
    awaits_witness = Destroy in kinds and scenario.constellation and scenario.link.isl != "lattice"
    passes_ns = 2 * PASS_TOLERANCE_NS if Destroy in kinds and scenario.contacts else 0
    sink_ns = PATIENCE[AwaitedRole.SINK].restart_ns
    return (sink_ns + (OVERTIME_MAX_NS if awaits_witness else passes_ns)) / SECOND


def _penalty_s(scenario: Scenario) -> float:
    """Return the time for which a standing job may wait for a node that has been outvoted.

    Its files cannot be processed elsewhere, and each verified shard may lengthen the penalty.
    """
    verified = sum(job.shards * job.stages for job in scenario.jobs if job.verify != "none")
    if not verified or not {Falsify, Standing} <= set(map(type, scenario.timeline)):
        return 0
    return PENALTY_BACKOFF.delay_ns(min(verified, WRONG_MAX) - 1) / SECOND


def _probe_s(scenario: Scenario) -> float:
    """Return the time for which a healed GPU may wait for its next probe."""
    return PROBE_BACKOFF.limit_ns / SECOND if FailGpu in map(type, scenario.timeline) else 0


def _tombstone_s(scenario: Scenario) -> float:
    """Return the time for which a sink may ignore a removed job that an older disk has revived.

    A rollback revives it by itself, and a restored node when its user retries the job.
    """
    removals = [parse_duration(each.at) for each in scenario.timeline if isinstance(each, Remove)]
    has_retry = any(isinstance(each, Retry) for each in scenario.timeline)
    reviving = (Rollback, RestoreBackup) if has_retry else Rollback
    rollbacks = (each for each in scenario.timeline if isinstance(each, reviving))
    may_revive = any(at <= parse_duration(each.at) for each in rollbacks for at in removals)
    return LATE_NS / SECOND if may_revive else 0


def _work_s(scenario: Scenario) -> float:
    """Return Graham's bound on list scheduling: the work by the capacity, plus the critical path.

    The critical path runs on the slowest node. A node counts as one slot, since a single shard may
    reserve all of its cores or memory.
    """
    total_s = 0.0
    path_s = 0.0
    for job in scenario.jobs:
        runs = 1 if job.verify == "none" else RUNS_MAX
        total_s += (max(job.shards, 1) * job.stages + job.gather) * runs * job.estimate_s
        path_s = max(path_s, _depth(job) * runs * job.estimate_s)
    for service in (action for action in scenario.timeline if isinstance(action, Serve)):
        pause_ns = 0 if service.every == "never" else parse_duration(service.every)
        turn_s = service.estimate_s + pause_ns / SECOND
        total_s += service.turns * service.estimate_s
        path_s = max(path_s, service.turns * turn_s)
    speeds = _speeds(scenario)
    return (total_s / sum(speeds) + path_s / min(speeds)) / _sustained_share(scenario)


def _depth(job: Submit) -> int:
    return job.stages + job.gather


def _speeds(scenario: Scenario) -> list[float]:
    """Return the speeds of the workers that remain. A pattern of names counts as one."""
    names = scenario.members or as_names(scenario.subset.satellites)
    speeds = dict.fromkeys(names, scenario.node.speed)
    for table in scenario.hardware or ():
        if table.speed:
            speeds |= dict.fromkeys(as_names(table.nodes), table.speed)
    losses = (action for action in scenario.timeline if isinstance(action, Destroy | Revoke))
    gone = {name for action in losses for name in as_names(action.nodes)}
    return [speed for name, speed in speeds.items() if name not in gone] or [scenario.node.speed]


def _sustained_share(scenario: Scenario) -> float:
    """Return the share of its speed that a node keeps if it is throttled, and idle in the dark."""
    craft = craft_of(scenario, Path())
    if craft is None:
        return 1.0
    dark = craft.lamp_night_ns / craft.lamp_period_ns if craft.lamp_period_ns else 0.0
    return craft.speed_min * (1 - dark)


def _longest_gap_s(scenario: Scenario) -> float:
    """Return the longest time between two consecutive contacts of a pair of nodes."""
    windows = defaultdict(list)
    for window in scenario.contacts:
        span = parse_duration(window.begin), parse_duration(window.finish)
        windows[frozenset(window.between)].append(span)
    pairs = (pair for spans in windows.values() for pair in pairwise(sorted(spans)))
    return max([0, *(begin - finish for (_, finish), (begin, _) in pairs)]) / SECOND
