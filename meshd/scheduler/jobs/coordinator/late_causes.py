"""Finds out why a job has missed its deadline, from what its coordinator knows at that moment.

The analysis follows the shard that is furthest behind. Holders do not report when a shard starts,
so the time up to its latest possible start is divided by what limited its node meanwhile. If the
node had a free slot and power, the shard is taken to have waited for its inputs. So it is while the
coordinator sent those or kept them off a busy link, since a node's reports may be seconds old.
"""

from collections import defaultdict
from itertools import islice, pairwise

from meshd.cluster.tolerances import PLACEMENT
from meshd.routing.route_rates import link_rates_bps
from meshd.scheduler.jobs.coordinator import stages
from meshd.scheduler.jobs.coordinator.input_backlog import LinkWait
from meshd.scheduler.jobs.coordinator.job import ActiveJob
from meshd.scheduler.jobs.coordinator.node_limits import SHORTAGE_CAUSES, NodeLimits
from meshd.scheduler.jobs.coordinator.setback_table import Cause
from meshd.scheduler.jobs.lateness import LateCause, main_cause
from meshd.scheduler.jobs.states import Phase
from meshd.scheduler.placement.broker import ResourceBroker
from meshd.scheduler.placement.constraints import PlacementConstraints, advertised_by
from meshd.scheduler.placement.eligibility import offers_kind
from meshd.scheduler.placement.gpu_needs import may_use_gpus
from meshd.scheduler.placement.node_loads import LoadTable
from protocols.bounds import PUSHED_BYTES_MAX
from protocols.gpus import gpus_in
from protocols.types import SECOND, Duration, Instant, NodeId

NODES_MAX = 8
"""Number of the nearest nodes whose limits explain the wait of a shard that has no node."""


class LateAnalysis:
    """The delays of one job whose deadline is `now`."""

    def __init__(
        self,
        job: ActiveJob,
        broker: ResourceBroker,
        loads: LoadTable,
        limits: NodeLimits,
        now: Instant,
    ) -> None:
        self._job = job
        self._broker = broker
        self._loads = loads
        self._limits = limits
        self._now = now
        self._cluster = broker.transfer_costs.cluster
        self._router = broker.transfer_costs.router
        self._me = self._cluster.directory.me
        self._allowed_ns = round(job.row.spec.deadline_s * SECOND)
        self._begin = job.deadline - self._allowed_ns
        self._delays: dict[LateCause, float] = defaultdict(float)

    def cause(self) -> LateCause:
        """Return the one cause of the miss."""
        job = self._job
        number = self._furthest_behind()
        if number is None or job.row.awaits_outputs or job.awaits_acceptance:
            return LateCause.OTHER
        nodes = self._nodes_for(number)
        idle = (self._loads.idle_beacon(node) for node in nodes)
        speed = max((beacon.speed for beacon in idle if beacon), default=1.0)
        run_ns = round(self._expected_ns(job.shard_of(number)) / speed)
        if not nodes:
            self._delays[self._cause_without_node(number)] = self._allowed_ns
        elif job.shards[number].phase is Phase.WAITING:
            for node in nodes:
                self._add_wait(number, node, job.deadline - run_ns, share=1 / len(nodes))
        else:
            self._add_lease(number, nodes[0], run_ns)
        self._add_setbacks(number, self._allowed_ns - run_ns)
        return main_cause(self._allowed_ns, round(self._critical_path_ns() / speed), self._delays)

    def _furthest_behind(self) -> int | None:
        """Return a row that waits for a node, or else one on a node, or else one with a result."""
        job = self._job
        for number in job.waiting:
            if stages.has_inputs(job, job.shard_of(number)):
                return number
        held = [n for n, _ in job.rows_held() if not job.watches[n].awaiting_input]
        return max(held, key=self._lag, default=None)

    def _lag(self, number: int) -> tuple[bool, bool, Instant]:
        job = self._job
        is_unfinished = job.shards[number].phase is not Phase.FINISHED
        is_result = not job.consumers[job.shard_of(number)]
        return is_unfinished, is_result, job.finished_at.get(number, number)

    def _expected_ns(self, shard: int) -> Duration:
        spec = self._job.row.spec
        return self._broker.expect(spec.work(spec.shards[shard]), spec.shards[shard])

    def _critical_path_ns(self) -> Duration:
        """Return the run time at speed 1 of the longest chain of shards."""
        ends: list[Duration] = []
        for index, shard in enumerate(self._job.row.spec.shards):
            begin = max((ends[taken] for taken in shard.takes), default=0)
            ends.append(begin + self._expected_ns(index))
        return max(ends)

    # --- the nodes ------------------------------------------------------------------------------

    def _nodes_for(self, number: int) -> list[NodeId]:
        """Return the node that has a row or is to get it, or else the nearest that may run it."""
        job = self._job
        if job.shards[number].phase is not Phase.WAITING and (holder := job.shards[number].holder):
            return [holder]
        for deferred in self._broker.deferred(job.name):
            if deferred.shard == number and deferred.node:
                return [deferred.node]
        work = job.row.spec.work(job.spec_of(number))
        refusal_of = PlacementConstraints(self._cluster).permanent_check(job.row.spec, work)
        candidates = self._loads.candidates(work.kind, job.sink, self._now)
        able = list(islice((each for each in candidates if not refusal_of(each.node)), NODES_MAX))
        return [each.node for each in able if not each.is_away] or [each.node for each in able[:1]]

    def _cause_without_node(self, number: int) -> LateCause:
        """Tell a mesh whose fit nodes are out of reach from one that has none."""
        spec = self._job.row.spec
        work = spec.work(self._job.spec_of(number))
        refusal_of = PlacementConstraints(self._cluster).permanent_check(spec, work)
        loads = self._loads.view(self._now).items()
        workers = [node for node, (beacon, _) in loads if offers_kind(beacon, work.kind)]
        if not all(map(refusal_of, workers)):
            return LateCause.NO_CONTACT
        features = (advertised_by(self._cluster, node) for node in workers)
        if workers and not any(
            gpus_in(each).can_serve(work.limits.gpu_demand) for each in features
        ):
            return LateCause.GPUS
        return LateCause.NO_CONTACT if self._router.has_gaps(self._now) else LateCause.OTHER

    def _needs_gpus(self, number: int) -> bool:
        spec = self._job.row.spec
        return may_use_gpus(spec, spec.work(self._job.spec_of(number)))

    # --- the delays -----------------------------------------------------------------------------

    def _add_wait(self, number: int, node: NodeId, until: Instant, share: float = 1.0) -> None:
        """Add the delays that have kept a row from starting on a node before `until`."""
        gap_ns = self._gap_ns(self._me, node, self._begin, until)
        self._delays[LateCause.NO_CONTACT] += share * gap_ns
        self._limits.observe(node, self._now)
        begin = self._begin + gap_ns
        wait = self._job.watches[number].link_wait or LinkWait(begin, begin)
        link_begin, link_end = (max(begin, min(at, until)) for at in (wait.since, wait.until))
        spans = [
            *self._limits.times(node, begin, link_begin).items(),
            (None, link_end - link_begin),
            *self._limits.times(node, link_end, until).items(),
        ]
        needs_gpus = self._needs_gpus(number)
        if needs_gpus and self._loads.has_reserved_gpus(node, self._now):
            spans = [(LateCause.GPUS, max(0, until - begin))]
        for limit, time_ns in spans:
            cause = None if limit is LateCause.GPUS and not needs_gpus else limit
            if time_ns and (cause := cause or self._input_cause(number, node)):
                self._delays[cause] += share * time_ns

    def _add_lease(self, number: int, node: NodeId, run_ns: Duration) -> None:
        """Add the delays of a leased row before its run, during it and after it."""
        job = self._job
        watch = job.watches[number]
        is_finished = job.shards[number].phase is Phase.FINISHED
        known_at = job.finished_at.get(number, self._now) if is_finished else self._now
        ended_at = known_at
        if watch.booking:  # The report of the run's end may have waited for a pass.
            gap_ns = self._gap_ns(node, self._me, watch.booking.ends_at, known_at)
            self._delays[LateCause.NO_CONTACT] += gap_ns
            ended_at = watch.booking.ends_at if gap_ns else known_at
        took_ns = job.shards[number].wall_ns if is_finished else run_ns
        started_at = job.overdue.get(number, ended_at - took_ns)
        self._add_wait(number, node, started_at)
        is_hot = self._limits.times(node, started_at, ended_at).get(LateCause.HEAT)
        overrun_ns = max(0, ended_at - started_at - run_ns)
        self._delays[LateCause.HEAT if is_hot else LateCause.TOO_LONG] += overrun_ns
        gap_ns = self._gap_ns(node, job.sink, known_at, self._now)
        self._delays[LateCause.NO_CONTACT] += gap_ns
        if is_finished and not job.room_awaited(number):
            is_large = watch.made_bytes > PUSHED_BYTES_MAX
            cause = self._link_cause(node, job.sink, known_at, LateCause.DOWNLINK)
            self._delays[cause if is_large else LateCause.OTHER] += self._now - known_at - gap_ns

    def _add_setbacks(self, number: int, slack_ns: Duration) -> None:
        """Charge the slack to a refusal for power, heat or GPUs, or to a fault of the row."""
        job = self._job
        for setback in job.watches[number].setbacks.recent:
            if setback.code in SHORTAGE_CAUSES:
                self._delays[SHORTAGE_CAUSES[setback.code]] += slack_ns
            elif setback.cause in (Cause.RUN_FAILED, Cause.HOLDER_SILENT, Cause.HOLDER_FULL):
                self._delays[LateCause.OTHER] = max(self._delays[LateCause.OTHER], slack_ns / 2)

    def _input_cause(self, number: int, node: NodeId) -> LateCause | None:
        """Return the kind of link that limits a row's inputs, or None if they take no time."""
        job = self._job
        shard = job.spec_of(number)
        size_bytes = self._broker.lot(job.row.spec.work(shard), shard).size_bytes
        sizes = {shard.held_by or self._me: max(size_bytes, shard.input_bytes or 0)}
        for producer in shard.takes:
            if (made := job.producer_of(producer)) is not None:
                maker = job.shards[made].holder or node
                sizes[maker] = sizes.get(maker, 0) + job.watches[made].made_bytes
        sizes[node] = 0
        source = max(sizes, key=sizes.__getitem__)
        if sizes[source] <= PUSHED_BYTES_MAX:
            return None
        return self._link_cause(source, node, self._begin, LateCause.UPLINK)

    def _gap_ns(self, source: NodeId, target: NodeId, begin: Instant, end: Instant) -> Duration:
        """Return how long a message that was ready at `begin` had no contact before `end`."""
        if source == target or end <= begin:
            return 0
        route = self._router.predict(source, target, begin)
        if route is None:
            return end - begin
        return min(route.wait_ns, end - begin) if PLACEMENT.is_gap(route.wait_ns) else 0

    def _link_cause(
        self, source: NodeId, target: NodeId, at: Instant, otherwise: LateCause
    ) -> LateCause:
        """Return `LASERS` if the slowest link of a route joins two satellites."""
        route = self._router.predict(source, target, at)
        if route is None or not route.hops:
            return otherwise
        lasers = map(all, pairwise(map(self._is_in_orbit, route.path)))
        _, is_laser = min(zip(link_rates_bps(self._router, route), lasers, strict=True))
        return LateCause.LASERS if is_laser else otherwise

    def _is_in_orbit(self, node: NodeId) -> bool:
        """Return whether a node is a satellite. Without orbits, the job's ends are stations."""
        geometry = self._cluster.geometry
        site = self._cluster.directory.site(node)
        is_end = node in (self._me, self._job.sink) and geometry.plane_of(site) is None
        return geometry.is_satellite(site) and not is_end
