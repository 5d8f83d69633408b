"""API handlers that explain where a shard was placed and predict where a job's shards would go."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from copy import copy
from dataclasses import dataclass, replace
from functools import cache, partial
from random import Random

from meshd.daemon.api.schema.jobs import (
    AwaitedPass,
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
from meshd.daemon.handlers.job_lookup import find_job, visible_id
from meshd.daemon.handlers.job_passes import PassOutlook
from meshd.daemon.handlers.job_waits import counted
from meshd.network.blobs.referrals import REFERRED_NS
from meshd.orbits.sky.timescale import format_time
from meshd.scheduler.jobs.coordinator.verification import sample_copies
from meshd.scheduler.jobs.gangs import gangs_of, grouped
from meshd.scheduler.jobs.identity import given_id
from meshd.scheduler.jobs.ready_rows import ReadyRows
from meshd.scheduler.placement.across_passes import schedule_of
from meshd.scheduler.placement.broker import ResourceBroker
from meshd.scheduler.placement.candidates import NEVER_NS, Candidate, CandidateTable, table_of
from meshd.scheduler.placement.constraints import PlacementConstraints, is_unconstrained
from meshd.scheduler.placement.earliest_finish import (
    EarliestFinish,
    PlacementRound,
    from_beacons,
    place_pipelines,
)
from meshd.scheduler.placement.explain import IN_TIME, span_of
from meshd.scheduler.placement.holders import predicted_traffic
from meshd.scheduler.placement.node_loads import NEAREST_MAX, SchedulerDelays
from meshd.scheduler.placement.request import (
    Blob,
    Dependencies,
    Lot,
    PlacementRequest,
    expected_bytes,
)
from meshd.scheduler.placement.transfer_cost import TransferCosts
from protocols.bounds import PUSHED_BYTES_MAX
from protocols.cid import cid_of
from protocols.errors import NotFound
from protocols.jobspec import JobSpec, ShardSpec, StageSpec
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
        given = request.sizes if isinstance(request, PlanJobRequest) else {}
        given = given | {cid_of(data): len(data) for data in request.blobs}
        sizes = {cid: given.get(cid, context.blobs.size(cid)) for cid in spec.cids}
        return JobPlanner(context, spec, sizes).plan()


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
    constraints = PlacementConstraints(router)
    standing: dict[NodeId, Candidate | str] = {}
    for member in sorted(
        router.directory.members, key=lambda member: (delays.get(member, NEVER_NS), member)
    ):
        if member in router.directory.suspects:
            standing[member] = LEFT if node.membership.verdict(member) == "left" else SUSPECTED
        else:
            standing[member] = loads.assess(member, scheduler_delays, now)
        if isinstance(standing[member], str):  # An outage explains why a node seems to be lost.
            standing[member] = constraints.outage_reason(member, now) or standing[member]
    able = [each for each in standing.values() if isinstance(each, Candidate)]
    reasons = constraints.reasons(request, able, now)
    return list((standing | reasons).items())


@dataclass(frozen=True, slots=True)
class PlannedRun:
    """The predicted run of one shard on one node. All times are relative to now."""

    node: NodeId
    starts_ns: Duration
    ends_ns: Duration
    arrives_ns: Duration
    """Time until the run's result reaches the job's sink."""
    why: str
    """The reason why this node was chosen over the next best one."""
    waits_ns: Duration
    """Time until the node can start any new work."""
    waits_for: str
    """The cause of the node's wait, as a phrase such as "has other work until 12:00"."""
    next_pass: AwaitedPass | None


class JobPlanner:
    """A dry run of the placement of one job.

    A row is one run of a shard. The first rows are the job's shards, and the rest are the copies
    that verify their results.

    Args:
        sizes: The size of each of the job's blobs, or None where it is unknown.
    """

    def __init__(
        self, context: DaemonContext, spec: JobSpec, sizes: Mapping[Cid, int | None] | None = None
    ) -> None:
        self._sizes = sizes or dict.fromkeys(spec.cids)
        self._broker = _broker_with_sizes(context, spec, self._sizes)
        self._context = context
        self._spec = spec
        self._now = context.clock.now()
        self._scheduler = context.node.scheduler
        self._names = context.names
        self._sink = spec.sink or context.me
        self._outlook = PassOutlook(context, self._sink)
        self._has_spot_checks = spec.verify.startswith("spot")
        """Whether the job uses spot checks, whose copies are sampled only after submission."""
        count = len(spec.shards)
        copies = () if self._has_spot_checks else sample_copies(spec.verify, count, Random(0))
        self._shards: list[int] = [*range(count), *copies]
        """The index of the shard that each row runs."""
        self._byte_ns = cache(self._find_byte_ns)
        self._gangs = gangs_of(spec)
        self._consumers: list[list[int]] = [[] for _ in spec.shards]
        for index, shard in enumerate(spec.shards):
            for producer in dict.fromkeys(shard.takes):
                self._consumers[producer].append(index)
        self._ranks = ReadyRows()
        self._ranks.rank(spec, self._consumers)
        self._runs: dict[int, PlannedRun] = {}
        """The predicted run of each row, omitting rows that no node can take."""

    def plan(self) -> JobPlan:
        """Place every run of the job and return the predicted schedule."""
        spec = self._spec
        groups = grouped(spec, self._gangs, dict(enumerate(self._shards)))
        for rows in groups:
            self._place(rows)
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
            others=excluded(self._context, self._request([0]), used),
            traffic=self._traffic(groups),
        )

    # --- nodes ----------------------------------------------------------------------------------

    def _place(self, rows: list[int]) -> None:
        """Choose nodes for the rows of one stage, or of pipelines of one kind, and record their
        runs.

        The rows that produce their inputs must have been placed already.
        """
        request = self._request(rows)
        nodes = assess_nodes(self._context, request, self._now)
        able = [standing for _, standing in nodes if isinstance(standing, Candidate)]
        if is_unconstrained(self._spec):
            able = able[:NEAREST_MAX]
        table = table_of(able)
        known = {candidate.node: candidate for candidate in able}
        if rows[0] in self._gangs:
            table = self._broker.for_pipelines(table, request, self._now)
            places = from_beacons(table, len(rows))
            rounds = self._place_gangs(request, table, places)
        else:
            table = self._broker.in_contact_time(table, request, able, self._now)
            places = schedule_of(table, len(rows), self._inputs_ns(rows))
            rounds = self._place_each(rows, table, able, places)
        for row, arrivals, at in rounds:
            if at is None:
                continue
            node = table.nodes[at]
            booking = places.booking
            arrives_ns = int(arrivals[at])
            ends_ns = (
                booking.ends_at - self._now if booking else arrives_ns - int(table.after_ns[at])
            )
            second, second_ns = places.runner_up(arrivals, at)
            self._runs[row] = PlannedRun(
                node=node,
                starts_ns=ends_ns - round(self._work_ns(row) / float(table.speed[at])),
                ends_ns=ends_ns,
                arrives_ns=booking.arrives_at - self._now if booking else arrives_ns,
                why=self._why(table.nodes[second], second_ns - arrives_ns),
                waits_ns=known[node].wait_ns,
                waits_for=_waits_for(known[node], self._now),
                next_pass=booking and self._outlook.of_run(node, booking, is_offered=False),
            )

    def _place_gangs(
        self, request: PlacementRequest, table: CandidateTable, places: EarliestFinish
    ) -> Iterator[PlacementRound]:
        """Place whole pipelines, whose shards must get their nodes together (gang scheduling).

        Yields:
            Each row, the time at which its result would arrive from each candidate, and the index
                of the chosen candidate or None.
        """
        lots = self._broker.lots(request)
        apart = table.between_ns
        assert apart is not None
        for lot, ends, at in place_pipelines(places, lots, range(len(lots)), lambda _: [], apart):
            yield request.shards[lot], ends, at

    def _place_each(
        self, rows: list[int], table: CandidateTable, able: list[Candidate], places: EarliestFinish
    ) -> Iterator[PlacementRound]:
        """Place rows independently, longest first, yielding the same tuples as `_place_gangs`.

        Copies of one shard are placed in successive rounds, so that each gets a different node.
        """
        away = {candidate.node for candidate in able if candidate.is_away}
        constraints = PlacementConstraints(self._context.node.router)
        index_of = {node: index for index, node in enumerate(table.nodes)}
        last_ns = 0
        while rows:
            first = {self._shards[row]: row for row in reversed(rows)}
            request = self._request(sorted(first.values()))
            lots = dict(zip(request.shards, self._broker.lots(request, away), strict=True))
            rows = [row for row in rows if row not in lots]
            for group, allowed in constraints.eligible_groups(request, able, self._now):
                ineligible = index_of.keys() - {candidate.node for candidate in allowed}
                for row in sorted(group, key=lambda row: -self._work_ns(row)):
                    declined = ineligible.union(request.declined[row]) & index_of.keys()
                    lot = lots[row]
                    ends = places.ends_of(lot, [index_of[node] for node in declined])
                    at = places.assign(lot.work_ns, ends, lot.size_bytes, last_ns - lot.tail_ns)
                    last_ns = last_ns if at is None else max(last_ns, int(ends[at]) + lot.tail_ns)
                    yield row, ends, at

    def _request(self, rows: list[int]) -> PlacementRequest:
        """Build the placement request for rows that run the same program.

        Each row excludes the nodes that already have a run of the same shard.
        """
        is_staged = any(self._consumers)
        nodes_of: dict[int, list[NodeId]] = {}
        for row, run in self._runs.items():
            nodes_of.setdefault(self._shards[row], []).append(run.node)
        return PlacementRequest(
            JobId(""),
            self._spec,
            self._work(rows[0]),
            tuple(rows),
            self._sink,
            {row: tuple(nodes_of.get(self._shards[row], ())) for row in rows},
            tuple(run.node for run in self._runs.values()),
            {row: self._shard(row) for row in rows},
            gangs={row: self._gangs[row][0] for row in rows if row in self._gangs},
            waiting=len(rows),
            dependencies={row: self._dependencies(row) for row in rows} if is_staged else {},
        )

    def _dependencies(self, row: int) -> Dependencies:
        """Describe the outputs that a row takes from the shards placed so far, and what follows."""
        spec = self._spec
        consumers = self._consumers[self._shards[row]]
        taken = (
            Blob(Cid(f"planned-{i}"), expected_bytes(self._work(i), self._shard(i)), run.node)
            for i in dict.fromkeys(self._shard(row).takes)
            if (run := self._runs.get(i))
        )
        return Dependencies(
            taken=tuple(taken),
            is_intermediate=bool(consumers),
            is_merged=any(len(spec.shards[consumer].takes) > 1 for consumer in consumers),
            tail_ns=max(map(self._ranks.rank_ns, consumers), default=0),
        )

    def _shard(self, row: int) -> ShardSpec:
        return self._spec.shards[self._shards[row]]

    def _work(self, row: int) -> JobSpec | StageSpec:
        return self._spec.work(self._shard(row))

    def _work_ns(self, row: int) -> Duration:
        """Estimate a row's run time from the measured run times of similar shards."""
        return self._broker.expect(self._work(row), self._shard(row))

    def _inputs_ns(self, rows: list[int]) -> Duration:
        """Return the time until all shards whose outputs these rows consume have finished."""
        taken = {shard for row in rows for shard in self._shard(row).takes}
        ends = (run.ends_ns for row, run in self._runs.items() if self._shards[row] in taken)
        return max(ends, default=0)

    # --- answers --------------------------------------------------------------------------------

    def _traffic(self, groups: list[list[int]]) -> JobTraffic:
        """Predict the traffic of the placed runs."""
        router = self._context.node.router
        if not router.geometry.names:
            return JobTraffic(None, None, None, None, [])
        runs = [
            (self._as_fetched(lot, row, run.node), run.node)
            for rows in groups
            for row, lot in zip(rows, self._broker.lots(self._request(rows)), strict=True)
            if (run := self._runs.get(row))
        ]
        traffic = predicted_traffic(router, self._context.me, self._sink, runs, self._now)
        unsized = sum(size is None for size in self._sizes.values())
        unplaced = len(self._shards) - len(self._runs)
        unstated = sum(not (lot.output_bytes or lot.output_stays) for lot, _ in runs)
        lacking = {
            f"the sizes of {counted(unsized, 'file')}": unsized,
            f"{counted(unplaced, 'run')} without a node": unplaced,
            f"{counted(unstated, 'result')} without output_bytes": unstated,
            "the guardians' copies": self._sizes and self._spec.guardians != 1,
        }
        unknown = [words for words, applies in lacking.items() if applies]
        return JobTraffic(traffic.up_bytes, traffic.down_bytes, traffic.laser_bytes, None, unknown)

    def _as_fetched(self, lot: Lot, row: int, node: NodeId) -> Lot:
        """Return a row's lot as the blob layer treats it.

        A blob that the origin sends too quickly to be worth a referral is a different blob for each
        node. The sink fetches no output of a verification copy.
        """
        holders = self._context.node.router.blob_holders
        blobs = tuple(
            blob
            if holders.has(node, blob.cid)
            or blob.size_bytes * self._byte_ns(blob.origin or self._context.me, node) >= REFERRED_NS
            else blob._replace(cid=Cid(f"{blob.cid}-for-{node}"))
            for blob in lot.blobs
        )
        return replace(lot, blobs=blobs, output_stays=lot.output_stays or row != self._shards[row])

    def _find_byte_ns(self, source: NodeId, node: NodeId) -> float:
        """Return the time that the route between two nodes needs for one byte."""
        arrival = partial(self._context.node.router.transfer_arrival, source, node, self._now)
        return ((arrival(1 + PUSHED_BYTES_MAX) or 0) - (arrival(1) or 0)) / PUSHED_BYTES_MAX

    def _planned(self, row: int) -> PlannedShard:
        shard = self._shards[row]
        run = self._runs.get(row)
        is_copy = row != shard
        stage = self._spec.stage_name(self._spec.shards[shard])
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
            next_pass=run.next_pass,
            why=run.why,
        )

    def _energy_j(self, run: PlannedRun) -> float | None:
        """Estimate a run's energy from the node's power per slot; None if it reports no power."""
        member = self._context.node.router.directory.members.get(run.node)
        slot_w = member.presence.slot_w if member else None
        return None if slot_w is None else slot_w * (run.ends_ns - run.starts_ns) / SECOND

    def _why(self, second: NodeId, slower_ns: Duration) -> str:
        """Explain why the chosen node beat the runner-up `second`, which is `slower_ns` slower."""
        if slower_ns >= NEVER_NS // 2:
            spread = self._spec.placement.spread
            return f"spread over {spread}" if spread else "no other node takes it"
        if slower_ns < 0:
            return "the whole pipeline finishes soonest this way" if self._gangs else IN_TIME
        return f"{self._names.name_of(second)} would be {span_of(slower_ns)} slower"

    def _remarks(self) -> Iterator[str]:
        """Yield remarks on runs that cannot be placed, a missed deadline, and random spot
        checks.
        """
        spec = self._spec
        if rule := self._broker.rule:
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
                why = f": it waits for a pass at {run.next_pass.begins_at}"
            elif run.arrives_ns - run.waits_ns <= limit_ns:
                why = f": {self._names.name_of(run.node)} {run.waits_for}"
            yield (
                f"it would not be done in time: the result of shard {self._shards[row]} arrives "
                f"after {run.arrives_ns / SECOND:.1f} s, and the job's deadline is "
                f"{spec.deadline_s:g} s{why}"
            )
        if self._has_spot_checks:
            share = float(spec.verify.partition(":")[2])
            yield f"{share:.0%} of the shards, chosen at random, would also run on another node"


def _broker_with_sizes(
    context: DaemonContext, spec: JobSpec, sizes: Mapping[Cid, int | None]
) -> ResourceBroker:
    """Return a view of the node's broker that knows the sizes of blobs which are not uploaded.

    The node's own table must not change outside an event, or a replay would diverge.
    """
    broker = copy(context.node.scheduler.coordinator.broker)
    costs = broker.transfer_costs = TransferCosts(context.me, context.node.router)
    for cid, size in sizes.items():
        costs.set_size(cid, size or 0)
    for manifest, parts in (spec.parts or {}).items():
        costs.set_size(manifest, costs.size_bytes(parts))
    return broker


def _waits_for(candidate: Candidate, now: Instant) -> str:
    """Describe why a node cannot start work at once, as a phrase that follows the node's name."""
    power = candidate.power
    if power is not None and power.begins_at > now:
        return f"has too little power, or is too warm, until {format_time(power.begins_at)}"
    return f"has other work until {format_time(now + candidate.wait_ns)}"
