"""Extends the plan for a job, and predicts its start in a thread."""

import trio

from meshd.core.job_requests import (
    StartPrediction,
)
from meshd.daemon.context import DaemonContext
from meshd.daemon.plan_horizon import plan_until, prepare_regions
from meshd.daemon.planner import HORIZON_MAX_NS
from meshd.node.requests.job_start import needs_pass
from meshd.orbits.sky.sky import Sky
from meshd.queries.job_start import StartForecast, prepare_forecast, prepare_prediction
from meshd.scheduler.jobs.states import JobView
from meshd.scheduler.placement.constraints import regions_of
from protocols.jobspec import JobSpec, ShardSpec
from protocols.types import SECOND


async def plan_start(
    context: DaemonContext, spec: JobSpec, retried: JobView | None = None
) -> StartPrediction:
    """Return the prediction for a submission, or for a retry of the attempt `retried`.

    In a mesh with gaps, this first extends the plan, so that placement sees every pass in time.
    """
    within_ns = round(spec.deadline_s * SECOND)
    if retried or within_ns <= HORIZON_MAX_NS:
        await plan_until(context, context.clock.now() + within_ns)
    if (sky := await _sky_for(context, spec)) is None:
        return StartPrediction()
    return await trio.to_thread.run_sync(prepare_prediction(context, sky, spec, retried))


async def forecast_start(
    context: DaemonContext, spec: JobSpec, shard: ShardSpec
) -> StartForecast | None:
    """Return when one shard of a job could start, or None if that does not depend on orbits.

    Raises:
        MeshError: "no-candidates" if no node may run the job at all.
    """
    if (sky := await _sky_for(context, spec)) is None:
        return None
    return await trio.to_thread.run_sync(prepare_forecast(context, sky, spec, shard))


async def _sky_for(context: DaemonContext, spec: JobSpec) -> Sky | None:
    if context.plan_source is None or not needs_pass(context, spec):
        return None
    await prepare_regions(context, regions_of(spec.placement))
    return (await trio.to_thread.run_sync(context.plan_source.at, context.clock.now())).sky
