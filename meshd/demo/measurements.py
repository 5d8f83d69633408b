"""The measurements of the main demo: links, round-trip times, and a job that loses a node.

`FleetProbe` takes each measurement on a running fleet and returns it as a `...Facts` struct.
"""

import statistics
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass

import msgspec
import numpy as np
import trio

from meshd.base.watchdog import Watchdog
from meshd.core import BlobStored, JobSubmitted, ReportJob
from meshd.daemon.api.schema import PingRequest
from meshd.daemon.api.schema.jobs import ExplainRequest
from meshd.daemon.daemon import Daemon
from meshd.daemon.driver import Notification
from meshd.daemon.handlers.links import LinksApi
from meshd.demo.digits_job import DigitsJob, labels_of
from meshd.demo.fleet import DaemonFleet
from meshd.orbits.contacts.plan import ContactPlan
from meshd.queries.answer import route_answer
from meshd.scheduler.jobs.holder.held_shard import RunState
from meshd.scheduler.jobs.states import JobStatus, JobView, Phase
from protocols.errors import MeshError
from protocols.jobspec import JobSpec, ShardSpec
from protocols.types import Cid, JobId, NodeId

POLL_S = 0.1
"""Interval at which the demo checks whether all planned links are up."""

RETRY_S = 1.0
"""Delay before a lost ping is retried, and the longest wait between checks of the demo's job."""

ANSWER_S = 30.0
"""Timeout for one ping. It is long because a busy computer can take seconds for each hop."""

STALL_S = 120.0
"""Time without any progress after which a step of the demo fails.

There is no limit on the total duration of a step.
"""

JOB = JobId("digits")
"""The id and name of the job that the demo submits."""

DEADLINE_S = 3_600.0
"""Deadline of the demo's job. It is so long that a stuck job is caught by `STALL_S` instead."""


class LinkFacts(msgspec.Struct, frozen=True):
    """The number of planned links and of those that are up, and the seconds they took to
    come up.
    """

    planned: int
    up: int
    seconds: float


class RouteFacts(msgspec.Struct, frozen=True):
    """The predicted route between two sites, with its predicted and measured round-trip times."""

    path: tuple[str, ...]
    hops: int
    predicted_rtt_ms: float
    measured_rtt_ms: float
    """The median of the measured round-trip times in `measured_ms`."""
    excess_ms: float
    """The median time by which a ping exceeded the round-trip time predicted for it."""
    measured_ms: tuple[float, ...]
    never_less_than_predicted: bool
    valid_until: str
    """The time until which the predicted path holds, as text for display."""


class PlaceFacts(msgspec.Struct, frozen=True):
    """The explanation of why one shard was placed on its node, compared with the runner-up."""

    shard: int
    node: str
    why: str
    arrives_ms: float
    """Predicted time from the shard's placement until its result reaches the sink."""
    next_best: str
    next_why: str
    candidates: int


class CostFacts(msgspec.Struct, frozen=True):
    """The total cost of the demo's job, summed over the work receipts of its shards."""

    receipts: int
    nodes: int
    wall_ms: float
    energy_j: float | None
    byte_hops: int


class JobFacts(msgspec.Struct, frozen=True):
    """The outcome of the demo's job, and of the attempt to kill a satellite while it runs."""

    shards: int
    completed: int
    replaced: int
    """Number of times that a shard was reassigned to another node."""
    killed: str
    """Name of the satellite that was killed, or "" if none was."""
    killed_held: int
    """Number of running shards and undelivered results that the killed satellite held."""
    holders: int
    accuracy: float
    held_out: int
    matches_local: bool
    """Whether the job's labels equal those from running the model in this process."""
    seconds: float
    placed: PlaceFacts | None
    """The explanation of one shard's placement, or None if no suitable one was recorded."""
    cost: CostFacts


@dataclass(slots=True)
class FleetProbe:
    """Takes the demo's measurements on a fleet whose daemons are named after their sites."""

    fleet: DaemonFleet

    @property
    def daemons(self) -> dict[str, Daemon]:
        return self.fleet.daemons

    @property
    def plan(self) -> ContactPlan:
        """The current contact plan, which every daemon has loaded by the time it is started."""
        plan = next(iter(self.daemons.values())).node.router.plan
        assert plan is not None
        return plan

    # --- links ----------------------------------------------------------------------------------

    async def wait_linked(self, tell: Callable[[str], None]) -> LinkFacts:
        """Wait until every contact that is currently open in the plan has a working link.

        Raises:
            MeshError: "links-missing" if no further link comes up for `STALL_S`.
        """
        started = trio.current_time()
        most = 0
        watchdog = Watchdog(STALL_S, started)
        while True:
            planned, up = self._link_counts()
            now = trio.current_time()
            if planned and up == planned:
                return LinkFacts(planned, up, round(now - started, 2))
            most = max(most, up)
            if watchdog.has_stalled(most, now):
                message = f"{up} of {planned} planned links came up, and no more in {STALL_S:g} s"
                raise MeshError("links-missing", message)
            if watchdog.is_report_due(now):
                tell(f"waiting for links: {up} of {planned} are up")
            await trio.sleep(POLL_S)

    def open_contacts(self) -> list[tuple[str, str]]:
        """Return the names at both ends of each contact that is open now."""
        plan = self.plan
        pairs = plan.open_at(self.fleet.shared.clock.now())
        return [(plan.names[a], plan.names[b]) for a, b in pairs]

    def _link_counts(self) -> tuple[int, int]:
        """Return the number of open contacts between running daemons, and how many have a link."""
        up = planned = 0
        for names in self.open_contacts():
            first, second = map(self.daemons.get, names)
            if first is None or second is None:
                continue
            planned += 1
            there = first.node.neighbours.ready_link(second.identity.node_id)
            back = second.node.neighbours.ready_link(first.identity.node_id)
            up += there is not None and back is not None
        return planned, up

    # --- round trips ----------------------------------------------------------------------------

    async def measure(
        self, source: str, target: str, count: int, tell: Callable[[str], None]
    ) -> RouteFacts:
        """Ping `target` from `source` `count` times, and compare each time with its prediction.

        Lost pings are retried.

        Raises:
            MeshError: If there is no route, or no ping is answered for `STALL_S`.
        """
        daemon = self.daemons[source]
        plan = self.plan
        now = self.fleet.shared.clock.now()
        route = route_answer(plan, plan.index_of(source), plan.index_of(target), now)
        if route is None:
            raise MeshError("no-route", f"no route from {source} to {target} now")
        links = LinksApi(daemon.context, ANSWER_S)
        measured: list[float] = []
        predicted: list[float] = []
        watchdog = Watchdog(STALL_S, trio.current_time())
        while len(measured) < count:
            (ping,) = (await links.ping(PingRequest(target, 1, 0.0))).pings
            if ping.measured_rtt_ms is not None and ping.predicted_rtt_ms is not None:
                measured.append(ping.measured_rtt_ms)
                predicted.append(ping.predicted_rtt_ms)
            else:
                tell(f"a ping was lost, retrying: {ping.message or 'no route'}")
                await trio.sleep(RETRY_S)
            if watchdog.has_stalled(len(measured), trio.current_time()):
                raise MeshError(ping.code or "no-route", ping.message or f"no route to {target}")
            if len(measured) < count and watchdog.is_report_due(trio.current_time()):
                tell(f"waiting for {target}: {len(measured)} of {count} pings answered")
        excess = [m - p for m, p in zip(measured, predicted, strict=True)]
        return RouteFacts(
            path=route.path,
            hops=route.hops,
            predicted_rtt_ms=statistics.median(predicted),
            measured_rtt_ms=statistics.median(measured),
            excess_ms=round(statistics.median(excess), 6),
            measured_ms=tuple(measured),
            never_less_than_predicted=min(excess) >= 0,
            valid_until=route.valid_until or f"at least {route.searched_until}",
        )

    # --- the job --------------------------------------------------------------------------------

    async def run_job(
        self, digits: DigitsJob, ends: tuple[str, str], tell: Callable[[str], None]
    ) -> JobFacts:
        """Run the digits job, kill a satellite that holds some of its shards, and check the
        results.

        Args:
            digits: The model and images of the job.
            ends: The names of the site that submits the job and the site that collects its results.
            tell: Callback for lines of progress.

        Raises:
            MeshError: "job-failed" if the job fails or stalls.
        """
        origin, sink = (self.daemons[end] for end in ends)
        started = trio.current_time()
        self._submit(digits, origin, sink.identity.node_id)
        tell(f"job {JOB!r} of {digits.shards} shards submitted at {ends[0]}")
        killed, held = await self._follow_job(ends, tell)
        seconds = round(trio.current_time() - started, 2)
        job = _completed_job(origin)
        outputs = sink.node.scheduler.sink.view()[JOB]
        labels = [labels_of(sink.blobs.get(outputs[n].output) or b"") for n in range(digits.shards)]
        predicted = np.concatenate(labels)
        local = await trio.to_thread.run_sync(digits.local)
        return JobFacts(
            shards=digits.shards,
            completed=job.count(Phase.DELIVERED),
            replaced=job.replaced,
            killed=killed,
            killed_held=held,
            holders=len({row.holder for row in job.rows}),
            accuracy=round(digits.accuracy(predicted), 4),
            held_out=len(digits.held_out),
            matches_local=bool(np.array_equal(predicted, local)),
            seconds=seconds,
            placed=_placement(origin, digits.shards),
            cost=_cost(origin),
        )

    async def _follow_job(
        self, ends: tuple[str, str], tell: Callable[[str], None]
    ) -> tuple[str, int]:
        """Wait until the job ends or stalls, and kill one holder after the first shard finishes.

        Returns:
            The name of the killed satellite and the number of shards that it held, as from
                `kill_holder`.
        """
        origin = self.daemons[ends[0]]
        watchdog = Watchdog(STALL_S, trio.current_time())
        killed = ""
        held = 0
        with origin.driver.subscribe(_is_about_job) as reports:
            while True:
                with trio.move_on_after(RETRY_S):
                    await reports.next()
                job = origin.node.scheduler.coordinator.find(JOB)
                now = trio.current_time()
                if job is None:
                    if watchdog.has_stalled(None, now):
                        raise MeshError("job-failed", f"{ends[0]} has not accepted the job")
                    continue
                finished = job.count(Phase.FINISHED)
                delivered = job.count(Phase.DELIVERED)
                stalled = watchdog.has_stalled((finished, delivered), now)
                if stalled or job.row.status is not JobStatus.RUNNING:
                    return killed, held
                if finished and not killed:
                    killed, held = self.kill_one(job, ends, tell)
                if watchdog.is_report_due(now):
                    tell(f"waiting for the job: {delivered} of {job.size} shards delivered")

    def kill_one(
        self, job: JobView, ends: tuple[str, str], tell: Callable[[str], None]
    ) -> tuple[str, int]:
        """Kill a holder of shards that no end is linked to, and return what `kill_holder` does."""
        killed, held = self.kill_holder(job, {*ends, *self.gateways(ends)})
        if killed:
            tell(f"{killed} killed while it held {held} of the shards")
        return killed, held

    def _submit(self, digits: DigitsJob, origin: Daemon, sink: NodeId) -> None:
        def put(data: bytes) -> Cid:
            cid = origin.blobs.put(data)
            origin.driver.post(BlobStored(cid, len(data)))
            return cid

        spec = JobSpec(
            name=JOB,
            kind="onnx",
            model=put(digits.model),
            shards=tuple(ShardSpec(put(data)) for data in digits.inputs()),
            sink=sink,
            deadline_s=DEADLINE_S,
            estimate_s=digits.estimate_s,
            speculate=False,  # The daemons share one machine, so a copy would be no faster.
        )
        origin.driver.post(JobSubmitted(JOB, msgspec.msgpack.encode(spec)))

    def gateways(self, ends: tuple[str, ...]) -> Iterator[str]:
        """Yield the names of the satellites that are currently linked to the given ground stations.

        The demo does not kill these, because a station would then have to wait for the next
        satellite.
        """
        for end in ends:
            for neighbour in self.daemons[end].node.neighbours.view():
                yield self.fleet.name_of(neighbour.node)

    def kill_holder(self, job: JobView, spared: set[str]) -> tuple[str, int]:
        """Kill the satellite with the most running shards, breaking ties by undelivered results.

        The holders say which shards still run. The coordinator hears of an end later, and a result
        that is already on its way survives the kill.

        Args:
            job: The current state of the job.
            spared: The names of daemons that must not be killed.

        Returns:
            The satellite's name and the number of shards that it held, or ("", 0) if no eligible
                satellite holds any.
        """
        held = self._holders(job, Phase.HELD) + self._holders(job, Phase.FINISHED)
        names = sorted(held.keys() & self.daemons.keys() - spared)
        if not names:
            return "", 0
        victim = max(names, key=lambda name: (self._count_running(job, name), held[name]))
        self.fleet.kill(victim)
        return victim, held[victim]

    def _count_running(self, job: JobView, name: str) -> int:
        """Return how many of the job's accepted shards have not ended yet on the named daemon."""
        return sum(
            job_id == job.job
            and job.rows[number].phase is Phase.HELD
            and shard.state is not RunState.DONE
            for (job_id, number, _), shard in self.daemons[name].node.scheduler.runner.view()
        )

    def _holders(self, job: JobView, phase: Phase) -> Counter[str]:
        rows = [row for row in job.rows if row.phase is phase]
        return Counter(self.fleet.name_of(row.holder) for row in rows if row.holder is not None)


def _is_about_job(notification: Notification) -> bool:
    return isinstance(notification, ReportJob) and notification.job == JOB


def _completed_job(origin: Daemon) -> JobView:
    """Return the demo's job, or raise `MeshError` "job-failed" if it has not completed."""
    job = origin.node.scheduler.coordinator.find(JOB)
    assert job is not None
    if job.row.status is not JobStatus.COMPLETED:
        done = f"{job.count(Phase.DELIVERED)} of {job.size} shards"
        reason = f" ({job.row.code})" if job.row.code else ""
        message = f"the job did not complete: status {job.row.status}{reason}, {done} delivered"
        raise MeshError("job-failed", message)
    return job


def _placement(origin: Daemon, shards: int) -> PlaceFacts | None:
    """Explain the placement of the first shard that had several candidates; None if there
    is none.
    """
    coordinator = origin.node.scheduler.coordinator
    for shard in range(shards):
        if coordinator.placement_of(JOB, shard) is None:
            continue
        candidates = origin.api.placement.explain(JOB, ExplainRequest(shard)).considered
        if len(candidates) < 2:
            continue
        best, second = candidates[:2]
        if best.chosen and best.arrives_ms is not None:
            return PlaceFacts(
                shard=shard,
                node=best.name,
                why=best.why,
                arrives_ms=round(best.arrives_ms, 3),
                next_best=second.name,
                next_why=second.why,
                candidates=len(candidates),
            )
    return None


def _cost(origin: Daemon) -> CostFacts:
    receipt = origin.api.jobs.receipt(JOB)
    return CostFacts(
        receipts=len(receipt.receipts),
        nodes=receipt.nodes,
        wall_ms=receipt.wall_ms,
        energy_j=receipt.energy_j,
        byte_hops=receipt.byte_hops,
    )
