"""Predicts when a job that is bound to a region or to sunlight can start.

A job that could never start in time is refused at submission, instead of waiting for its deadline.
"""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

from meshd.cluster.cluster import Cluster
from meshd.core.answers import RequestRefusal
from meshd.core.job_requests import (
    StartPrediction,
)
from meshd.node.requests.context import RequestContext
from meshd.node.requests.job_admission import check_candidates, resolve_placement
from meshd.node.requests.job_start import needs_pass
from meshd.orbits.sky.regions import SUNLIT
from meshd.orbits.sky.sky import Sky
from meshd.orbits.sky.timescale import format_time
from meshd.queries.region_windows import Need, Window, first_window
from meshd.routing.router import Router
from meshd.scheduler.jobs.states import JobView, Phase
from meshd.scheduler.placement.constraints import regions_of
from meshd.scheduler.placement.eligibility import offers_kind
from protocols.errors import MeshError, NotFound
from protocols.jobspec import JobSpec, ShardSpec
from protocols.types import HOUR, SECOND, Instant, NodeId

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


def predict_start(
    context: RequestContext, sky: Sky | None, spec: JobSpec, retried: JobView | None = None
) -> StartPrediction:
    """Return the prediction for a submission, or for a retry of the attempt `retried`."""
    return prepare_prediction(context, sky, spec, retried)()


def prepare_prediction(
    context: RequestContext, sky: Sky | None, spec: JobSpec, retried: JobView | None = None
) -> Callable[[], StartPrediction]:
    """Read the node for `predict_start`, and return the slow rest, which any thread may call."""
    if sky is None or spec.outputs_of or not needs_pass(context, spec):
        return StartPrediction
    try:
        placed = spec if retried else resolve_placement(context, spec)
        search = prepare_forecast(context, sky, placed, longest_shard(spec, retried))
    except MeshError:  # The node finds the same fault, and refuses the request.
        return StartPrediction

    def predict() -> StartPrediction:
        forecast = search()
        if forecast.window.start == forecast.now:
            return StartPrediction()
        if error := forecast.refusal(spec.deadline_s, is_retry=retried is not None):
            return StartPrediction(refusal=RequestRefusal.from_error(error))
        return StartPrediction((f"the job will wait: {forecast.describe()}",))

    return predict


def prepare_forecast(
    context: RequestContext, sky: Sky, spec: JobSpec, shard: ShardSpec
) -> Callable[[], StartForecast]:
    """Return the search for the time at which one shard could start, which any thread may call.

    Planned outages count, but queues are ignored, so the result is a lower bound.

    Raises:
        MeshError: "no-candidates" if no node may run the job at all.
    """
    regions = regions_of(spec.placement)
    now = context.clock.now()
    loads = context.node.scheduler.loads
    beacons = loads.view(now)
    work = spec.work(shard)
    needs = {}
    for node in check_candidates(context, spec):
        beacon = beacons[node][0]
        site = site_in_sky(context.node.router, context.node.cluster, sky, node)
        if site is not None and offers_kind(beacon, work.kind, is_own=node == context.me):
            speed = max(beacon.speed, (loads.idle_beacon(node) or beacon).speed)
            run_ns = round(work.estimate_s * shard.weight / speed * SECOND)
            blocked = context.node.cluster.outages.blocked_starts(node, run_ns)
            needs[site] = Need(run_ns, blocked=blocked)
    phrases = [_phrase(region.area.name if region.area else "the region") for region in regions]
    run_s = min((need.run_ns for need in needs.values()), default=0) / SECOND

    def search() -> StartForecast:
        window = first_window(sky, regions, needs, now)
        satellite = None if window.site is None else sky.names[window.site]
        return StartForecast(window, satellite, run_s, " and ".join(phrases), now)

    return search


def site_in_sky(router: Router, cluster: Cluster, sky: Sky, node: NodeId) -> int | None:
    """Return a node's site in a sky, which may be a version ahead of the router's plan."""
    site = cluster.directory.site(node)
    if site is None or sky.digest == router.plan_ids[0]:
        return site
    with suppress(NotFound):
        return sky.index_of(cluster.geometry.names[site])
    return None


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
