"""Predicts where and when the shards of a job would run, without submitting it."""

from collections.abc import Callable, Iterator, Mapping
from copy import copy
from dataclasses import dataclass, replace
from functools import cache, partial
from random import Random

from meshd.network.blobs.referrals import REFERRED_NS, SPREAD_BYTES
from meshd.scheduler.jobs.coordinator.verification import sample_copies
from meshd.scheduler.jobs.gangs import gangs_of, grouped
from meshd.scheduler.jobs.ready_rows import ReadyRows
from meshd.scheduler.placement.across_passes import schedule_of
from meshd.scheduler.placement.broker import ResourceBroker
from meshd.scheduler.placement.candidate_search import NEAREST_MAX
from meshd.scheduler.placement.candidates import Candidate, CandidateTable, table_of
from meshd.scheduler.placement.constraints import PlacementConstraints, is_unconstrained
from meshd.scheduler.placement.earliest_finish import (
    EarliestFinish,
    PlacementRound,
    from_beacons,
    place_pipelines,
)
from meshd.scheduler.placement.forecast import Forecast
from meshd.scheduler.placement.holders import predicted_traffic
from meshd.scheduler.placement.pass_forecast import NextPass, PassForecast
from meshd.scheduler.placement.request import (
    Blob,
    Dependencies,
    Lot,
    PlacementRequest,
    expected_bytes,
)
from meshd.scheduler.placement.transfer_cost import TransferCosts
from protocols.bounds import PUSHED_BYTES_MAX
from protocols.job import Traffic
from protocols.jobspec import JobSpec, ShardSpec, StageSpec
from protocols.types import Cid, Duration, Instant, JobId, NodeId


@dataclass(frozen=True, slots=True)
class PlannedRun:
    """The predicted run of one shard on one node. All times are relative to now."""

    node: NodeId
    starts_ns: Duration
    ends_ns: Duration
    arrives_ns: Duration
    """Time until the run's result reaches the job's sink."""
    runner_up: NodeId
    slower_ns: Duration
    """Time by which the result would arrive later from `runner_up`, the next best node."""
    candidate: Candidate
    next_pass: NextPass | None


class DryRun:
    """A dry run of the placement of one job.

    A row is one run of a shard. The first rows are the job's shards, and the rest are the copies
    that verify their results.

    Args:
        sizes: The size of each of the job's blobs, or None where it is unknown.
        assess: Pairs each known node, nearest first, with its `Candidate` or a reason against it.
    """

    def __init__(
        self,
        broker: ResourceBroker,
        spec: JobSpec,
        sizes: Mapping[Cid, int | None],
        assess: Callable[[PlacementRequest, Instant], list[tuple[NodeId, Candidate | str]]],
        now: Instant,
    ) -> None:
        self._broker = _broker_with_sizes(broker, spec, sizes)
        self._context = broker.transfer_costs.context
        self._cluster = self._context.cluster
        self._router = self._context.router
        self._me = self._context.me
        self._spec = spec
        self._assess = assess
        self._now = now
        self._sink = spec.sink or self._me
        self._passes = PassForecast(Forecast(self._me, self._sink, self._router, now))
        self.has_spot_checks = spec.verify.startswith("spot")
        """Whether the job uses spot checks, whose copies are sampled only after submission."""
        count = len(spec.shards)
        copies = () if self.has_spot_checks else sample_copies(spec.verify, count, Random(0))
        self.shards: list[int] = [*range(count), *copies]
        """The index of the shard that each row runs."""
        self._byte_ns = cache(self._find_byte_ns)
        self.gangs = gangs_of(spec)
        self._consumers: list[list[int]] = [[] for _ in spec.shards]
        for index, shard in enumerate(spec.shards):
            for producer in dict.fromkeys(shard.takes):
                self._consumers[producer].append(index)
        self._ranks = ReadyRows()
        self._ranks.rank(spec, self._consumers)
        self.runs: dict[int, PlannedRun] = {}
        """The predicted run of each row, omitting rows that no node can take."""
        self._groups = grouped(spec, self.gangs, dict(enumerate(self.shards)))

    def place(self) -> None:
        """Place every row that some node can take, and record it in `runs`."""
        for rows in self._groups:
            self._place(rows)

    def _place(self, rows: list[int]) -> None:
        """Choose nodes for the rows of one stage, or of pipelines of one kind, and record their
        runs.

        The rows that produce their inputs must have been placed already.
        """
        request = self.request(rows)
        nodes = self._assess(request, self._now)
        able = [standing for _, standing in nodes if isinstance(standing, Candidate)]
        if is_unconstrained(self._spec):
            able = able[:NEAREST_MAX]
        table = table_of(able)
        known = {candidate.node: candidate for candidate in able}
        if rows[0] in self.gangs:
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
            self.runs[row] = PlannedRun(
                node=node,
                starts_ns=ends_ns - round(self._work_ns(row) / float(table.speed[at])),
                ends_ns=ends_ns,
                arrives_ns=booking.arrives_at - self._now if booking else arrives_ns,
                runner_up=table.nodes[second],
                slower_ns=second_ns - arrives_ns,
                candidate=known[node],
                next_pass=booking and self._passes.of_run(node, booking, is_offered=False),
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
        constraints = PlacementConstraints(self._cluster)
        index_of = {node: index for index, node in enumerate(table.nodes)}
        last_ns = 0
        while rows:
            first = {self.shards[row]: row for row in reversed(rows)}
            request = self.request(sorted(first.values()))
            lots = dict(zip(request.shards, self._broker.lots(request, away), strict=True))
            rows = [row for row in rows if row not in lots]
            for group, allowed in constraints.eligible_groups(request, able, self._now):
                ineligible = index_of.keys() - {candidate.node for candidate in allowed}
                ordered = sorted(group, key=lambda row: -self._work_ns(row))
                for turn in places.holders_first([lots[row] for row in ordered], range(len(group))):
                    row = ordered[turn]
                    declined = ineligible.union(request.declined[row]) & index_of.keys()
                    lot = lots[row]
                    ends = places.ends_of(lot, [index_of[node] for node in declined])
                    at = places.assign(lot.work_ns, ends, lot.size_bytes, last_ns - lot.tail_ns)
                    last_ns = last_ns if at is None else max(last_ns, int(ends[at]) + lot.tail_ns)
                    yield row, ends, at

    def request(self, rows: list[int]) -> PlacementRequest:
        """Build the placement request for rows that run the same program.

        Each row excludes the nodes that already have a run of the same shard.
        """
        is_staged = any(self._consumers)
        nodes_of: dict[int, list[NodeId]] = {}
        for row, run in self.runs.items():
            nodes_of.setdefault(self.shards[row], []).append(run.node)
        return PlacementRequest(
            JobId(""),
            self._spec,
            self._work(rows[0]),
            tuple(rows),
            self._sink,
            {row: tuple(nodes_of.get(self.shards[row], ())) for row in rows},
            tuple(run.node for run in self.runs.values()),
            {row: self._shard(row) for row in rows},
            gangs={row: self.gangs[row][0] for row in rows if row in self.gangs},
            waiting=len(rows),
            dependencies={row: self._dependencies(row) for row in rows} if is_staged else {},
        )

    def _dependencies(self, row: int) -> Dependencies:
        """Describe the outputs that a row takes from the shards placed so far, and what follows."""
        spec = self._spec
        consumers = self._consumers[self.shards[row]]
        taken = (
            Blob(Cid(f"planned-{i}"), expected_bytes(self._work(i), self._shard(i)), run.node)
            for i in dict.fromkeys(self._shard(row).takes)
            if (run := self.runs.get(i))
        )
        return Dependencies(
            taken=tuple(taken),
            is_intermediate=bool(consumers),
            is_merged=any(len(spec.shards[consumer].takes) > 1 for consumer in consumers),
            tail_ns=max(map(self._ranks.rank_ns, consumers), default=0),
        )

    def _shard(self, row: int) -> ShardSpec:
        return self._spec.shards[self.shards[row]]

    def _work(self, row: int) -> JobSpec | StageSpec:
        return self._spec.work(self._shard(row))

    def _work_ns(self, row: int) -> Duration:
        """Estimate a row's run time from the measured run times of similar shards."""
        return self._broker.expect(self._work(row), self._shard(row))

    def _inputs_ns(self, rows: list[int]) -> Duration:
        """Return the time until all shards whose outputs these rows consume have finished."""
        taken = {shard for row in rows for shard in self._shard(row).takes}
        ends = (run.ends_ns for row, run in self.runs.items() if self.shards[row] in taken)
        return max(ends, default=0)

    def traffic(self) -> tuple[Traffic, int]:
        """Predict the traffic of the placed runs, and count the results of unknown size."""
        runs = [
            (self._as_fetched(lot, row, run.node), run.node)
            for rows in self._groups
            for row, lot in zip(rows, self._broker.lots(self.request(rows)), strict=True)
            if (run := self.runs.get(row))
        ]
        traffic = predicted_traffic(self._context, self._sink, runs, self._now)
        return traffic, sum(not (lot.output_bytes or lot.output_stays) for lot, _ in runs)

    def _as_fetched(self, lot: Lot, row: int, node: NodeId) -> Lot:
        """Return a row's lot as the blob layer treats it.

        A blob that is too small and quick to be worth a referral is a different blob for each
        node. The sink fetches no output of a verification copy.
        """
        holders = self._context.blob_holders
        blobs = tuple(
            blob
            if holders.has(node, blob.cid)
            or blob.size_bytes >= SPREAD_BYTES
            or blob.size_bytes * self._byte_ns(blob.origin or self._me, node) >= REFERRED_NS
            else blob._replace(cid=Cid(f"{blob.cid}-for-{node}"))
            for blob in lot.blobs
        )
        return replace(lot, blobs=blobs, output_stays=lot.output_stays or row != self.shards[row])

    def _find_byte_ns(self, source: NodeId, node: NodeId) -> float:
        """Return the time that the route between two nodes needs for one byte."""
        arrival = partial(self._router.transfer_arrival, source, node, self._now)
        return ((arrival(1 + PUSHED_BYTES_MAX) or 0) - (arrival(1) or 0)) / PUSHED_BYTES_MAX


def _broker_with_sizes(
    broker: ResourceBroker, spec: JobSpec, sizes: Mapping[Cid, int | None]
) -> ResourceBroker:
    """Return a view of the node's broker that knows the sizes of blobs which are not uploaded.

    The node's own table must not change outside an event, or a replay would diverge.
    """
    broker = copy(broker)
    costs = broker.transfer_costs = TransferCosts(broker.transfer_costs.context)
    for cid, size in sizes.items():
        costs.set_size(cid, size or 0)
    for manifest, parts in (spec.parts or {}).items():
        costs.set_size(manifest, costs.size_bytes(parts))
    return broker
