"""Predicts when a job that is bound to a region or to sunlight can start.

A job that could never start in time is refused at submission, instead of waiting for its deadline.
"""

from __future__ import annotations

from dataclasses import dataclass

import trio

from meshd.daemon.api.schema import JsonObject
from meshd.daemon.context import DaemonContext
from meshd.daemon.handlers.job_admission import check_candidates, read_spec
from meshd.daemon.plan_horizon import plan_until, prepare_regions
from meshd.daemon.planner import HORIZON_MAX_NS
from meshd.daemon.predictions import predictions_of
from meshd.orbits.sky.regions import SUNLIT
from meshd.orbits.sky.timescale import format_time
from meshd.queries.region_windows import Need, Window, first_window
from meshd.routing.outages import FOREVER
from meshd.scheduler.jobs.states import JobView, Phase
from meshd.scheduler.placement.constraints import regions_of
from protocols.errors import MeshError
from protocols.jobspec import JobSpec, ShardSpec
from protocols.types import HOUR, SECOND, Instant

LONGER_PASS_FACTOR = 1.2
"""Factor by which a pass after the searched period may exceed the longest pass within it."""


@dataclass(frozen=True, slots=True)
class StartForecast:
    """The first pass in which a shard fits, on the nodes that are able and allowed to run it."""

    window: Window
    satellite: str | None
    """The site that could start first, or None if no pass is long enough."""
    run_s: float
    """The shard's estimated run time on the fastest of the nodes."""
    where: str
    """The constraint as a phrase, such as "over europe" or "in sunlight"."""
    now: Instant

    def refusal(self, deadline_s: float, *, is_retry: bool = False) -> MeshError | None:
        """Return the error with which a job with this deadline is refused, or None."""
        window = self.window
        longest_s = window.longest_ns / SECOND
        deadline = self.now + round(deadline_s * SECOND)
        before = f"the job cannot start before its deadline ({format_time(deadline)})"
        if window.start is not None:
            if window.start < deadline:
                return None
            enough_s = (window.start - self.now) // SECOND + round(self.run_s) + 60
            advice = f"give it a deadline of {enough_s}s or more, or a larger region"
            if is_retry:
                advice = f"retry it nearer to that time, or submit it anew and {advice}"
            return MeshError("starts-too-late", f"{before}: {self.describe()}; {advice}")
        is_certain = deadline <= window.searched_until
        is_too_long = is_certain or self.run_s > LONGER_PASS_FACTOR * longest_s
        if longest_s and is_too_long and not window.meets_outage:
            advice = "split the work into shorter shards, or choose a larger region"
            return MeshError("pass-too-short", f"{self.describe()}; {advice}")
        return MeshError("starts-too-late", f"{before}: {self.describe()}") if is_certain else None

    def describe(self) -> str:
        """Say when the shard can start, or why it cannot."""
        window = self.window
        if window.start is not None:
            when = f"{format_time(window.start)}, in {(window.start - self.now) / SECOND:,.0f} s"
            note = " (planned outages rule out an earlier start)" if window.meets_outage else ""
            return f"it can start at {when}, when {self.satellite} is {self.where}{note}"
        period = f"in the next {(window.searched_until - self.now) / HOUR:.3g} h"
        if window.meets_outage:
            return f"planned outages rule out every pass {self.where} {period}"
        if not window.longest_ns:
            return f"no node that may run it is {self.where} {period}"
        return (
            f"a shard takes {self.run_s:,.0f} s, but the longest pass {self.where} {period} "
            f"lasts {window.longest_ns // SECOND:,} s"
        )


async def forecast_start(
    context: DaemonContext, spec: JobSpec, shard: ShardSpec
) -> StartForecast | None:
    """Return when one shard of a job could start, or None if that does not depend on orbits.

    Planned outages count, but queues are ignored, so the result is a lower bound.

    Raises:
        MeshError: "no-candidates" if no node may run the job at all.
    """
    placement = spec.placement
    regions = regions_of(placement)
    if not regions or context.plan_source is None or context.node.router.plan is None:
        return None
    await prepare_regions(context, regions)
    now = context.clock.now()
    sky = (await trio.to_thread.run_sync(context.plan_source.at, now)).sky
    predictions = predictions_of(context)
    loads = context.node.scheduler.loads
    beacons = loads.view(now)
    work = spec.work(shard)
    needs = {}
    for node in check_candidates(context, spec):
        beacon = beacons[node][0]
        site = predictions.site_in_sky(sky, node)
        if site is not None and (work.kind in beacon.kinds or node == context.me):
            speed = max(beacon.speed, (loads.idle_beacon(node) or beacon).speed)
            run_ns = round(work.estimate_s * shard.weight / speed * SECOND)
            blocked = context.node.router.outages.blocked_starts(node, run_ns)
            needs[site] = Need(run_ns, blocked=blocked)
    window = await trio.to_thread.run_sync(first_window, sky, regions, needs, now)
    phrases = [_phrase(region.area.name if region.area else "the region") for region in regions]
    run_s = min((need.run_ns for need in needs.values()), default=0) / SECOND
    satellite = None if window.site is None else sky.names[window.site]
    return StartForecast(window, satellite, run_s, " and ".join(phrases), now)


async def check_start(context: DaemonContext, raw: JsonObject) -> list[str]:
    """Check that a submitted job's longest shard can start in time, and warn if it must wait.

    In a mesh with gaps, this first extends the plan, so that placement sees every pass in time.

    Raises:
        MeshError: "starts-too-late" if no pass comes before the deadline, "pass-too-short" if the
            shard is longer than any pass, or an error of `read_spec` or `check_candidates`.
    """
    deadline_s = raw.get("deadline_s")
    if isinstance(deadline_s, int | float) and 0 < deadline_s <= HORIZON_MAX_NS / SECOND:
        await plan_until(context, context.clock.now() + round(deadline_s * SECOND))
    placement = raw.get("placement")
    is_bound = isinstance(placement, dict) and (placement.get("region") or placement.get("sunlit"))
    if not (is_bound or _has_outage_now(context)):
        return []
    return await _check(context, read_spec(context, raw))


async def check_retry_start(context: DaemonContext, view: JobView) -> list[str]:
    """Do what `check_start` does for a retry, which runs only the shards without a result."""
    await plan_until(context, context.clock.now() + round(view.row.spec.deadline_s * SECOND))
    return await _check(context, view.row.spec, view)


async def _check(
    context: DaemonContext, spec: JobSpec, retried: JobView | None = None
) -> list[str]:
    if spec.outputs_of:  # Nobody knows yet when its deadline starts.
        return []
    forecast = await forecast_start(context, spec, longest_shard(spec, retried))
    if forecast is None:
        return outage_warnings(context, spec)
    if forecast.window.start == forecast.now:
        return []
    if error := forecast.refusal(spec.deadline_s, is_retry=retried is not None):
        raise error
    return [f"the job will wait: {forecast.describe()}"]


def outage_warnings(context: DaemonContext, spec: JobSpec) -> list[str]:
    """Warn if a planned outage keeps every node that may run a job from starting work now.

    A lattice gets no warning, because a job may run on nodes that this daemon does not know.
    """
    outages = context.node.router.outages
    if not _has_outage_now(context) or context.node.router.gossip_hops is not None:
        return []
    now = context.clock.now()
    beacons = context.node.scheduler.loads.view(now)
    nodes = (node for node in check_candidates(context, spec) if beacons[node][0].slots)
    needs = (Need(0, blocked=outages.blocked_starts(node, 0)) for node in nodes)
    start = min((need.first_start(now) for need in needs), default=now)
    if start == now:
        return []
    if start >= FOREVER:
        return ["the job cannot start: every node that may run it retires, and has no contact left"]
    is_late = start >= now + round(spec.deadline_s * SECOND)
    until = format_time(start) + (", which is after its deadline" if is_late else "")
    return [f"the job will wait: every node that may run it has a planned outage until {until}"]


def _has_outage_now(context: DaemonContext) -> bool:
    outages = context.node.router.outages
    now = context.clock.now()
    return any(outages.obstacle(node, now, 0) for node in (*outages.schedules, *outages.departures))


def longest_shard(spec: JobSpec, view: JobView | None = None) -> ShardSpec:
    """Return the longest shard of a job, or the longest that has no result in `view`."""
    rows = zip(spec.shards, view.rows if view else (), strict=False)
    left = [shard for shard, row in rows if row.phase is not Phase.DELIVERED]
    return max(left or spec.shards, key=lambda shard: spec.work(shard).estimate_s * shard.weight)


def next_shard(spec: JobSpec, view: JobView | None = None) -> ShardSpec | None:
    """Return the shortest shard that needs no other's output, or the shortest one that waits."""
    if view is None:
        shards = [shard for shard in spec.shards if not shard.takes]
    else:
        rows = zip(spec.shards, view.rows, strict=False)
        shards = [shard for shard, row in rows if row.phase is Phase.WAITING]
    return min(shards, key=lambda shard: spec.work(shard).estimate_s * shard.weight, default=None)


def _phrase(name: str) -> str:
    return "in sunlight" if name == SUNLIT else f"over {name}"
