"""Refuses a job that cannot start in time, and warns of one that has to wait."""

from meshd.cluster.outages import FOREVER, first_unblocked
from meshd.core.job_requests import (
    StartPrediction,
)
from meshd.node.requests.context import RequestContext
from meshd.node.requests.job_admission import check_candidates
from meshd.orbits.sky.timescale import format_time
from meshd.scheduler.placement.constraints import regions_of
from protocols.jobspec import JobSpec
from protocols.types import SECOND


def start_warnings(
    context: RequestContext, spec: JobSpec, prediction: StartPrediction
) -> list[str]:
    """Return warnings about a job's start, or raise "starts-too-late" or "pass-too-short"."""
    if spec.outputs_of:  # Nobody knows yet when its deadline starts.
        return []
    if prediction.refusal:
        raise prediction.refusal.as_error()
    return (
        list(prediction.warnings) if needs_pass(context, spec) else outage_warnings(context, spec)
    )


def needs_pass(context: RequestContext, spec: JobSpec) -> bool:
    """Return whether a job waits for a region or for sunlight, which a contact plan predicts."""
    has_plan = context.facts.has_orbits and context.node.router.plan is not None
    return has_plan and bool(regions_of(spec.placement))


def outage_warnings(context: RequestContext, spec: JobSpec) -> list[str]:
    """Warn if a planned outage keeps every node that may run a job from starting work now.

    A lattice gets no warning, because a job may run on nodes that this daemon does not know.
    """
    outages = context.node.cluster.outages
    if not _has_outage_now(context) or context.node.router.gossip_hops is not None:
        return []
    now = context.clock.now()
    beacons = context.node.scheduler.loads.view(now)
    nodes = (n for n in check_candidates(context, spec) if spec.beside or beacons[n][0].slots)
    starts = (first_unblocked(outages.blocked_starts(node, 0), now) for node in nodes)
    start = min(starts, default=now)
    if start == now:
        return []
    if start >= FOREVER:
        return ["the job cannot start: every node that may run it retires, and has no contact left"]
    is_late = start >= now + round(spec.deadline_s * SECOND)
    until = format_time(start) + (", which is after its deadline" if is_late else "")
    return [f"the job will wait: every node that may run it has a planned outage until {until}"]


def _has_outage_now(context: RequestContext) -> bool:
    outages = context.node.cluster.outages
    now = context.clock.now()
    return any(outages.obstacle(node, now, 0) for node in (*outages.schedules, *outages.departures))
