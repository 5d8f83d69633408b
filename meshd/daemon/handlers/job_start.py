"""Predicts when a job that is bound to a region or to sunlight can start.

A job that could never start in time is refused at submission, instead of waiting for its deadline.
"""

from __future__ import annotations

from dataclasses import dataclass

import trio

from meshd.api.schema import JsonObject
from meshd.daemon.context import DaemonContext
from meshd.daemon.handlers.job_admission import check_candidates, read_spec
from meshd.jobs.states import JobView, Phase
from meshd.routing.region_windows import Need, Window, first_window
from meshd.sky.regions import SUNLIT, find_region
from meshd.sky.timescale import format_time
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

    def refusal(self, deadline_s: float) -> MeshError | None:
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
            return MeshError("starts-too-late", f"{before}: {self.describe()}; {advice}")
        is_certain = deadline <= window.searched_until
        if longest_s and (is_certain or self.run_s > LONGER_PASS_FACTOR * longest_s):
            advice = "split the work into shorter shards, or choose a larger region"
            return MeshError("pass-too-short", f"{self.describe()}; {advice}")
        return MeshError("starts-too-late", f"{before}: {self.describe()}") if is_certain else None

    def describe(self) -> str:
        """Say when the shard can start, or why it cannot."""
        window = self.window
        if window.start is not None:
            when = f"{format_time(window.start)}, in {(window.start - self.now) / SECOND:,.0f} s"
            return f"it can start at {when}, when {self.satellite} is {self.where}"
        period = f"in the next {(window.searched_until - self.now) / HOUR:.3g} h"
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

    Queues are ignored, so the result is a lower bound.

    Raises:
        MeshError: "no-candidates" if no node may run the job at all.
    """
    placement = spec.placement
    regions = [placement.region] if placement.region else []
    regions += [find_region(SUNLIT)] if placement.sunlit else []
    if not regions or context.plan_source is None or context.node.router.plan is None:
        return None
    now = context.clock.now()
    loads = context.node.scheduler.loads
    beacons = loads.view(now)
    work = spec.work(shard)
    needs = {}
    for node in check_candidates(context, spec):
        beacon = beacons[node][0]
        site = context.node.router.site(node)
        if site is not None and (work.kind in beacon.kinds or node == context.me):
            speed = max(beacon.speed, (loads.idle_beacon(node) or beacon).speed)
            needs[site] = Need(round(work.estimate_s * shard.weight / speed * SECOND))
    sky = (await trio.to_thread.run_sync(context.plan_source.at, now)).sky
    window = await trio.to_thread.run_sync(first_window, sky, regions, needs, now)
    phrases = [_phrase(region.area.name if region.area else "the region") for region in regions]
    run_s = min((need.run_ns for need in needs.values()), default=0) / SECOND
    satellite = None if window.site is None else sky.names[window.site]
    return StartForecast(window, satellite, run_s, " and ".join(phrases), now)


async def check_start(context: DaemonContext, raw: JsonObject) -> list[str]:
    """Check that a submitted job's longest shard can start in time, and warn if it must wait.

    Raises:
        MeshError: "starts-too-late" if no pass comes before the deadline, "pass-too-short" if the
            shard is longer than any pass, or an error of `read_spec` or `check_candidates`.
    """
    placement = raw.get("placement")
    if not isinstance(placement, dict) or not (placement.get("region") or placement.get("sunlit")):
        return []
    spec = read_spec(context, raw)
    forecast = await forecast_start(context, spec, longest_shard(spec))
    if forecast is None or forecast.window.start == forecast.now:
        return []
    if error := forecast.refusal(spec.deadline_s):
        raise error
    return [f"the job will wait: {forecast.describe()}"]


def longest_shard(spec: JobSpec) -> ShardSpec:
    return max(spec.shards, key=lambda shard: spec.work(shard).estimate_s * shard.weight)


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
