"""API handlers for the capacity of regions, and for the time at which a job's satellite comes."""

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Literal

import msgspec
import trio

from meshd.daemon.api.schema.base import Request
from meshd.daemon.api.schema.jobs import JobPlan, PlanJobRequest
from meshd.daemon.context import DaemonContext
from meshd.daemon.handlers.job_admission import read_spec
from meshd.daemon.handlers.job_placement import PlacementApi, plan_reuse
from meshd.daemon.handlers.job_start import forecast_start
from meshd.daemon.plan_horizon import plan_until
from meshd.daemon.predictions import predictions_of
from meshd.node.requests.job_lookup import find_job
from meshd.orbits.sky.timescale import format_time, parse_time
from meshd.queries.job_start import longest_shard, next_shard
from meshd.queries.region import RegionQuery
from meshd.queries.region_capacity import (
    Fleet,
    RegionCatalog,
    RegionForecast,
    catalog_regions,
    region_catalog,
    region_forecast,
)
from meshd.scheduler.jobs.states import JobStatus
from protocols.errors import MeshError, NotFound
from protocols.types import MILLISECOND, SECOND, Instant


class CatalogRequest(Request, frozen=True):
    """Query for the catalogue of regions."""

    all: Literal["yes", "no"] = "no"
    """`yes` lists the countries and cities as well as the continents, oceans and `sunlit`."""


class ExpectedStart(msgspec.Struct):
    """The time at which the next waiting shard of a job gets a satellite in the job's region."""

    expected_start: str | None = None
    """Time at which the shard can start; null if none waits for a pass, or no pass is coming."""
    satellite: str | None = None
    """Name of the satellite that comes then; null if there is none."""
    message: str = ""
    """The same as a sentence, or the reason why no satellite comes; empty if no shard waits."""


class RegionsApi:
    """The handlers that combine the orbits with the load that this daemon knows of."""

    def __init__(self, context: DaemonContext) -> None:
        self._context = context
        self._predictions = predictions_of(context)

    async def catalog(self, request: CatalogRequest) -> RegionCatalog:
        """Count the satellites and slots that are in each built-in region now.

        Raises:
            NotFound: "no-sky" if this daemon has no constellation.
        """
        everything = request.all == "yes"
        return await self._count(
            lambda fleet, now: region_catalog(fleet, catalog_regions(everything=everything), now)
        )

    async def forecast(self, request: RegionQuery) -> RegionForecast:
        """Predict the capacity of one region during the queried period, and the earliest start.

        Raises:
            NotFound: "no-sky" if this daemon has no constellation.
            MeshError: If the `RegionQuery` is invalid.
        """
        return await self._count(lambda fleet, now: region_forecast(fleet, request, now))

    async def _count[T](self, work: Callable[[Fleet, Instant], T]) -> T:
        """Collect the current load of the fleet, and run `work` on it in a thread."""
        context = self._context
        if context.plan_source is None:
            raise NotFound("no-sky", "this daemon knows no orbits: start it with --constellation")
        async with self._predictions.lock:
            source = await trio.to_thread.run_sync(context.plan_source.at, context.clock.now())
            fleet = await self._predictions.fleet(source.sky)
            return await trio.to_thread.run_sync(partial(work, fleet, context.clock.now()))

    async def plan(self, request: PlanJobRequest) -> JobPlan:
        """Predict the start of a job, and the node, timing and energy of each of its runs.

        Raises:
            InputError: If the job is invalid.
            NotFound: If the job names an unknown node or operator.
        """
        context = self._context
        spec = read_spec(context, request.spec)
        await plan_until(context, context.clock.now() + round(spec.deadline_s * SECOND))
        if spec.reuse:
            plan = await plan_reuse(context, spec, request)
        else:
            plan = PlacementApi(context).plan(request)
        starts = [row.starts_ms for row in plan.shards if row.starts_ms is not None]
        if starts:
            at = parse_time(plan.at) + round(min(starts) * MILLISECOND)
            plan.expected_start = format_time(at)
        if len(starts) == len(plan.shards):
            return plan
        with suppress(MeshError):  # The plan lists why no node may run the job.
            first = await forecast_start(context, spec, next_shard(spec) or spec.shards[0])
            if first and first.window.start is not None and not starts:
                plan.expected_start = format_time(first.window.start)
            if longest := await forecast_start(context, spec, longest_shard(spec)):
                refusal = longest.refusal(spec.deadline_s)
                plan.remarks.append(refusal.message if refusal else longest.describe())
        if spec.placement.region or spec.placement.sunlit:
            plan.remarks += self._predictions.region_remarks
        return plan

    async def start(self, job: str) -> ExpectedStart:
        """Predict when the next waiting shard of a job gets a satellite in the job's region."""
        view = find_job(self._context, job)
        spec = view.row.spec
        shard = next_shard(spec, view) if view.row.status is JobStatus.RUNNING else None
        try:
            forecast = await forecast_start(self._context, spec, shard) if shard else None
        except MeshError as error:
            return ExpectedStart(message=error.message)
        if forecast is None:
            return ExpectedStart()
        at = forecast.window.start
        expected = None if at is None else format_time(at)
        return ExpectedStart(expected, forecast.satellite, forecast.describe())
