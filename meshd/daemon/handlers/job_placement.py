"""API handlers that explain where a shard was placed and predict where a job's shards would go."""

from collections.abc import Iterator, Mapping, Sequence
from functools import partial

from meshd.daemon.api.schema.jobs import (
    ConsideredNode,
    ExcludedNode,
    ExplainRequest,
    JobPlan,
    JobTraffic,
    PlacementExplanation,
    PlanJobRequest,
    PlannedShard,
    SubmitJobRequest,
)
from meshd.daemon.context import DaemonContext
from meshd.daemon.handlers.job_admission import read_spec
from meshd.daemon.handlers.job_passes import describe_pass
from meshd.daemon.handlers.job_reuse import (
    forecast_reuse,
    with_followed_inputs,
)
from meshd.node.requests.job_lookup import find_job, visible_id
from meshd.node.requests.job_reuse import resolve_reuse, reuse_warnings
from meshd.node.requests.job_waits import counted
from meshd.orbits.sky.timescale import format_time
from meshd.scheduler.jobs.coordinator.dry_run import DryRun, PlannedRun
from meshd.scheduler.jobs.coordinator.reuse_forecast import remainder
from meshd.scheduler.jobs.identity import given_id
from meshd.scheduler.placement.candidate_search import SchedulerDelays
from meshd.scheduler.placement.candidates import NEVER_NS, Candidate
from meshd.scheduler.placement.constraints import PlacementConstraints
from meshd.scheduler.placement.explain import IN_TIME, span_of
from meshd.scheduler.placement.request import (
    PlacementRequest,
)
from protocols.cid import cid_of
from protocols.errors import NotFound
from protocols.jobspec import JobSpec
from protocols.types import MILLISECOND, SECOND, Cid, Duration, Instant, JobId, NodeId

SUSPECTED = "its neighbours suspect that it has failed"
"""Reason shown for a node that is not a placement candidate because it is suspected of failure."""

LEFT = "it has left"
"""Reason shown for a node that is not a placement candidate because it has left the mesh."""


class PlacementApi:
    """The read-only handlers behind `meshd job explain` and `meshd job plan`.

    They use the load beacons and routes that the node currently knows.
    """

    def __init__(self, context: DaemonContext) -> None:
        self._context = context

    def explain(self, job: str, request: ExplainRequest) -> PlacementExplanation:
        """Explain a shard's latest placement: the nodes considered, and why the others are not.

        Raises:
            NotFound: "unknown-job" or "unknown-shard", or "forgotten" if this node has no record of
                the placement decision.
        """
        context = self._context
        shard = request.shard
        coordinator = context.node.scheduler.coordinator
        known = find_job(context, job)
        if not 0 <= shard < known.size:
            raise NotFound("unknown-shard", f"{given_id(known)} has shards 0 to {known.size - 1}")
        view = coordinator.find(known.job)
        placement = coordinator.placement_of(known.job, shard)
        if view is None or placement is None:
            message = (
                f"this daemon has no record of how shard {shard} of {given_id(known)} was placed"
            )
            raise NotFound("forgotten", message)
        placed_at, considered = placement
        spec = view.row.spec
        own = view.row.spec.shards[shard]
        request_now = PlacementRequest(
            JobId(""), spec, spec.work(own), (shard,), view.sink, own={shard: own}
        )
        return PlacementExplanation(
            job=visible_id(context, view.job),
            shard=shard,
            placed_at=format_time(placed_at),
            resumed_ms=view.shards[shard].row.resumed_ns / MILLISECOND,
            considered=[
                ConsideredNode(
                    node=node.node,
                    name=context.names.name_of(node.node),
                    chosen=node.chosen,
                    arrives_ms=None if node.arrives_ns is None else node.arrives_ns / MILLISECOND,
                    answered=node.asked,
                    why=node.why,
                    speed=node.speed,
                )
                for node in considered
            ],
            others=excluded(context, request_now, {node.node for node in considered}),
        )

    def plan(self, request: SubmitJobRequest) -> JobPlan:
        """Predict the node, timing and energy of each run of a job, without submitting the job.

        Raises:
            InputError: If the job is invalid.
            NotFound: If the job names an unknown node or operator.
        """
        context = self._context
        spec = read_spec(context, request.spec)
        return JobPlanner(context, spec, _blob_sizes(context, spec, request)).plan()


def _blob_sizes(
    context: DaemonContext, spec: JobSpec, request: SubmitJobRequest
) -> dict[Cid, int | None]:
    given = request.sizes if isinstance(request, PlanJobRequest) else {}
    given = given | {cid_of(data): len(data) for data in request.blobs}
    return {cid: given.get(cid, context.blobs.size(cid)) for cid in spec.cids}


async def plan_reuse(context: DaemonContext, spec: JobSpec, request: SubmitJobRequest) -> JobPlan:
    """Plan the shards that would run in spite of `reuse`, and say why each would."""
    sizes = _blob_sizes(context, spec, request)
    spec, names = await with_followed_inputs(context, spec, request.input_names)
    spec = resolve_reuse(context, spec)  # The earlier job may have been removed meanwhile.
    reasons = forecast_reuse(context, spec, names)
    numbers = list(reasons)
    if numbers:
        plan = JobPlanner(context, remainder(spec, numbers), sizes, numbers).plan()
    else:
        plan = JobPlan(
            name=spec.name,
            at=format_time(context.clock.now()),
            took_ms=0.0,
            in_time=True,
            energy_j=None,
            remarks=[],
            shards=[],
            others=[],
        )
    for shard in plan.shards:
        shard.runs_because = reasons[shard.shard]
    plan.reused = [number for number in range(len(spec.shards)) if number not in reasons]
    plan.remarks += reuse_warnings(context, spec)
    if plan.reused:
        plan.remarks.append("a reused shard runs after all if a needed output is evicted or lost")
    return plan


def excluded(
    context: DaemonContext, request: PlacementRequest, but: set[NodeId]
) -> list[ExcludedNode]:
    """List every known node outside `but`, each with the reason why it would not be chosen now."""
    return [
        ExcludedNode(
            node=node,
            name=context.names.name_of(node),
            why=standing if isinstance(standing, str) else "others are nearer, or as good",
        )
        for node, standing in assess_nodes(context, request, context.clock.now())
        if node not in but
    ]


def assess_nodes(
    context: DaemonContext, request: PlacementRequest, now: Instant
) -> list[tuple[NodeId, Candidate | str]]:
    """Pair each known node, nearest first, with its `Candidate` or the reason why it is
    ineligible.
    """
    node = context.node
    loads = context.node.scheduler.loads
    router = node.router
    delays = router.peek_delays_from(context.me, now)
    to_sink = router.peek_delays_from(request.sink, now)
    scheduler_delays = SchedulerDelays(request.work.kind, delays, to_sink)
    constraints = PlacementConstraints(node.cluster)
    standing: dict[NodeId, Candidate | str] = {}
    for member in sorted(
        node.cluster.directory.members, key=lambda member: (delays.get(member, NEVER_NS), member)
    ):
        if member in node.cluster.directory.suspects:
            standing[member] = LEFT if node.membership.verdict(member) == "left" else SUSPECTED
        else:
            standing[member] = loads.assess(member, scheduler_delays, now)
        if isinstance(standing[member], str):  # An outage explains why a node seems to be lost.
            standing[member] = constraints.outage_reason(member, now) or standing[member]
    able = [each for each in standing.values() if isinstance(each, Candidate)]
    reasons = constraints.reasons(request, able, now)
    return list((standing | reasons).items())


class JobPlanner:
    """Puts the dry run of one job's placement into words.

    Args:
        sizes: The size of each of the job's blobs, or None where it is unknown.
        numbers: The number to show for each shard, if `spec` is only a part of a job.
    """

    def __init__(
        self,
        context: DaemonContext,
        spec: JobSpec,
        sizes: Mapping[Cid, int | None] | None = None,
        numbers: Sequence[int] = (),
    ) -> None:
        self._sizes = sizes or dict.fromkeys(spec.cids)
        self._context = context
        self._spec = spec
        self._now = now = context.clock.now()
        self._names = context.names
        broker = context.node.scheduler.broker
        self._dry_run = DryRun(broker, spec, self._sizes, partial(assess_nodes, context), now)
        self._shards = [numbers[i] if numbers else i for i in self._dry_run.shards]
        self._runs = self._dry_run.runs

    def plan(self) -> JobPlan:
        """Place every run of the job and return the predicted schedule."""
        spec = self._spec
        self._dry_run.place()
        rows = sorted(range(len(self._shards)), key=lambda row: (self._shards[row], row))
        planned = [self._planned(row) for row in rows]
        used = {run.node for run in self._runs.values()}
        last_ns = max((run.arrives_ns for run in self._runs.values()), default=0)
        whole = len(self._runs) == len(rows)
        joules = [shard.energy_j for shard in planned if shard.energy_j is not None]
        return JobPlan(
            name=spec.name,
            at=format_time(self._now),
            took_ms=last_ns / MILLISECOND if whole else None,
            in_time=whole and last_ns <= spec.deadline_s * SECOND,
            energy_j=sum(joules) if joules else None,
            remarks=list(self._remarks()),
            shards=planned,
            others=excluded(self._context, self._dry_run.request([0]), used),
            traffic=self._traffic(),
        )

    def _traffic(self) -> JobTraffic:
        """Predict the traffic of the placed runs."""
        cluster = self._context.node.cluster
        if not cluster.geometry.names:
            return JobTraffic(None, None, None, None, [])
        traffic, unstated = self._dry_run.traffic()
        unsized = sum(size is None for size in self._sizes.values())
        unplaced = len(self._shards) - len(self._runs)
        lacking = {
            f"the sizes of {counted(unsized, 'file')}": unsized,
            f"{counted(unplaced, 'run')} without a node": unplaced,
            f"{counted(unstated, 'result')} without output_bytes": unstated,
            "the guardians' copies": self._sizes and self._spec.guardians != 1,
        }
        unknown = [words for words, applies in lacking.items() if applies]
        return JobTraffic(traffic.up_bytes, traffic.down_bytes, traffic.laser_bytes, None, unknown)

    def _planned(self, row: int) -> PlannedShard:
        shard = self._shards[row]
        run = self._runs.get(row)
        is_copy = row >= len(self._spec.shards)
        stage = self._spec.stage_name(self._spec.shards[self._dry_run.shards[row]])
        if run is None:
            return PlannedShard(shard=shard, copy=is_copy, stage=stage, why="no node takes it now")
        return PlannedShard(
            shard=shard,
            copy=is_copy,
            stage=stage,
            node=run.node,
            name=self._names.name_of(run.node),
            starts_ms=run.starts_ns / MILLISECOND,
            ends_ms=run.ends_ns / MILLISECOND,
            arrives_ms=run.arrives_ns / MILLISECOND,
            energy_j=self._energy_j(run),
            next_pass=describe_pass(self._context, run.next_pass),
            why=self._why(run.runner_up, run.slower_ns),
        )

    def _energy_j(self, run: PlannedRun) -> float | None:
        """Estimate a run's energy from the node's power per slot; None if it reports no power."""
        member = self._context.node.cluster.directory.members.get(run.node)
        slot_w = member.presence.slot_w if member else None
        return None if slot_w is None else slot_w * (run.ends_ns - run.starts_ns) / SECOND

    def _why(self, second: NodeId, slower_ns: Duration) -> str:
        """Explain why the chosen node beat the runner-up `second`, which is `slower_ns` slower."""
        if slower_ns >= NEVER_NS // 2:
            spread = self._spec.placement.spread
            return f"spread over {spread}" if spread else "no other node takes it"
        if slower_ns < 0:
            return (
                "the whole pipeline finishes soonest this way" if self._dry_run.gangs else IN_TIME
            )
        return f"{self._names.name_of(second)} would be {span_of(slower_ns)} slower"

    def _remarks(self) -> Iterator[str]:
        """Yield remarks on runs that cannot be placed, a missed deadline, and random spot
        checks.
        """
        spec = self._spec
        if spec.outputs_of:
            yield f"these are the shards for one output of {spec.outputs_of.job}"
        if rule := self._context.node.scheduler.broker.rule:
            yield f"this is the built-in placement's plan, but {rule.function} will place the job"
        missing = len(self._shards) - len(self._runs)
        if missing:
            runs = f"{missing} of {len(self._shards)} runs"
            yield f"{runs} cannot be placed now: they would wait for a node"
        limit_ns = spec.deadline_s * SECOND
        late = {row: run for row, run in self._runs.items() if run.arrives_ns > limit_ns}
        if late:
            row, run = max(late.items(), key=lambda item: item[1].arrives_ns)
            why = ""
            if run.ends_ns - run.starts_ns > limit_ns:
                why = f": the run alone takes {(run.ends_ns - run.starts_ns) / SECOND:.1f} s"
            elif run.next_pass is not None:
                why = f": it waits for a pass at {format_time(run.next_pass.begins_at)}"
            elif run.arrives_ns - run.candidate.wait_ns <= limit_ns:
                why = f": {self._names.name_of(run.node)} {_waits_for(run.candidate, self._now)}"
            yield (
                f"it would not be done in time: the result of shard {self._shards[row]} arrives "
                f"after {run.arrives_ns / SECOND:.1f} s, and the job's deadline is "
                f"{spec.deadline_s:g} s{why}"
            )
        if self._dry_run.has_spot_checks:
            share = float(spec.verify.partition(":")[2])
            yield f"{share:.0%} of the shards, chosen at random, would also run on another node"


def _waits_for(candidate: Candidate, now: Instant) -> str:
    """Describe why a node cannot start work at once, as a phrase that follows the node's name."""
    power = candidate.power
    if power is not None and power.begins_at > now:
        return f"has too little power, or is too warm, until {format_time(power.begins_at)}"
    return f"has other work until {format_time(now + candidate.wait_ns)}"
