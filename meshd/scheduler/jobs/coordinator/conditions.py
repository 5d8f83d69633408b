"""Answers why each shard waits, from the records of the parts that have delayed it.

Those are the row's setbacks, the job's claims, announcements and `delay`, the queue and the broker.
Only the queues of nodes and the passes are predicted. A shard that nothing delays costs no record.
"""

from collections.abc import Callable
from functools import cache
from itertools import islice

from meshd.cluster.outages import FOREVER
from meshd.core.gpus import GPU_SHORTAGE, GPUS_RESERVED
from meshd.scheduler.jobs.coordinator import stages
from meshd.scheduler.jobs.coordinator.coordinator import JobCoordinator
from meshd.scheduler.jobs.coordinator.job import ActiveJob
from meshd.scheduler.jobs.coordinator.lifecycle import JobEvent, JobState
from meshd.scheduler.jobs.coordinator.setbacks import BUSY, FETCH_TIMEOUT
from meshd.scheduler.jobs.states import Phase, WaitReason
from meshd.scheduler.placement.constraints import PlacementConstraints
from meshd.scheduler.placement.eligibility import offers_kind
from meshd.scheduler.placement.forecast import Booking, Forecast
from meshd.scheduler.placement.gpu_needs import may_use_gpus
from meshd.scheduler.placement.node_loads import LoadTable
from meshd.scheduler.placement.pass_forecast import PassForecast
from meshd.scheduler.placement.queue_forecast import NodeRun, QueueForecast, RowKey
from meshd.scheduler.placement.wait import Awaited, Wait
from protocols.types import Instant, JobId

LASTING = (
    Awaited.SECOND_HOLDER,
    Awaited.INPUT_HOLDER,
    Awaited.CLAIM,
    Awaited.OUTAGE,
    Awaited.GPU,
    Awaited.MISSING_SINK,
)
"""The waits of a row that are also reported for its job, if no other row runs or is queued."""


class Conditions:
    """The waits of one coordinator's shards at one moment. Asking for them decides nothing.

    Args:
        own: Returns the unfinished shards on this node, given its speed.
        slots: The number of this node's slots.
    """

    def __init__(
        self,
        coordinator: JobCoordinator,
        loads: LoadTable,
        own: Callable[[float], list[NodeRun]],
        slots: int,
        now: Instant,
    ) -> None:
        self._coordinator = coordinator
        self._cluster = coordinator.broker.transfer_costs.cluster
        router = coordinator.broker.transfer_costs.router
        self._loads = loads
        self._now = now
        self._queues = QueueForecast(
            router, coordinator.broker.transfer_costs.cluster, loads, self._leased, own, slots, now
        )
        self._waits_on = cache(self._queues.waits_on)
        self._passes = cache(
            lambda sink: PassForecast(
                Forecast(coordinator.broker.transfer_costs.cluster.directory.me, sink, router, now)
            )
        )
        self._deferred = cache(self._find_deferred)
        self._outage = cache(self._find_outage)
        self._gpu_wait = cache(self._find_gpu_wait)

    def of_job(self, job: ActiveJob) -> Wait | None:
        """Return the wait that holds up a running job, or None if one of its shards may run."""
        if job.state is JobState.FOLLOWING:
            return Wait(Awaited.PREDECESSOR)
        if job.row.spec.beside:  # Its only row waits for no slot.
            return self.of_row(job, 0) if job.shards[0].phase is not Phase.FINISHED else None
        waits = []
        for number, row in job.rows_held() if job.count[Phase.WAITING] < len(job.shards) else ():
            if row.phase is Phase.FINISHED or job.watches[number].awaiting_input:
                continue
            if (wait := self._on_node(job, number)) is None:
                return None
            waits.append(wait)
        if full := job.lack_of_room:
            return Wait(Awaited.STORAGE, full[0], code=full[1])
        if waits := [*waits, *self._deferred(job.name).values()]:
            return min(waits, key=lambda wait: wait.until or job.deadline)
        ready = (each for each in job.waiting if stages.has_inputs(job, job.shard_of(each)))
        first = list(islice(ready, 1))
        if first and (queued := self._in_queue(job, first[0])):
            return queued
        rows = (self.of_row(job, number) for number in (*first, *job.announcements.rows))
        return next((wait for wait in rows if wait and _is_lasting(wait)), None)

    def of_row(self, job: ActiveJob, number: int) -> Wait | None:
        """Return what a row waits for, or None if it is taken to be running, or is over."""
        phase = job.shards[number].phase
        shard = job.shard_of(number)
        if job.has_ended or phase is Phase.DELIVERED or shard in job.failed:
            return None
        if job.state is JobState.FOLLOWING:
            return Wait(Awaited.PREDECESSOR)
        if not job.allows(JobEvent.LEASE_GRANTED):
            return Wait(Awaited.GUARDIANS)
        if shard in job.abandoned:
            return Wait(Awaited.RETRY)
        if phase is Phase.WAITING:
            return self._held_back(job, number) or self._unplaced(job, number)
        if phase is Phase.FINISHED:
            return self._undelivered(job, number)
        if job.watches[number].awaiting_input:
            return Wait(Awaited.STAGE if job.spec_of(number).takes else Awaited.PIPELINE)
        offered = (
            Wait(Awaited.HOST) if job.split else Wait(Awaited.ACCEPTANCE, job.shards[number].holder)
        )
        return self._on_node(job, number) or (offered if phase is Phase.OFFERED else None)

    # --- without a node -------------------------------------------------------------------------

    def _held_back(self, job: ActiveJob, number: int) -> Wait | None:
        """Return why no node is sought for a row, or None if it is ready for placement."""
        shard = job.shard_of(number)
        if job.is_backup(number) or shard in job.outputs:
            return Wait(Awaited.OTHER_RUNS)
        if job.shards[shard].reused and job.consumers[shard]:
            return Wait(Awaited.CONSUMERS)
        if job.reuse and (run := job.reuse.set_aside.get(shard)):
            return Wait(Awaited.ACCEPTANCE, run.node)
        if number in job.withheld:
            return Wait(Awaited.HOST)
        if not stages.may_start(job, number):
            return Wait(Awaited.STAGE)
        if absent := job.claims.absent.get(number):
            if absent.has_input:
                return Wait(Awaited.INPUT_HOLDER, absent.node)
            return Wait(Awaited.CLAIM, absent.node, max(absent.due_at, job.claims.until))
        if self._now < job.claims.until:
            return Wait(Awaited.CLAIM, None, job.claims.until)
        return None if stages.is_needed(job, shard, set()) else Wait(Awaited.CONSUMERS)

    def _unplaced(self, job: ActiveJob, number: int) -> Wait | None:
        """Return why a row that is ready has no node. None would mean that nothing places it."""
        if job.split is not None:
            return Wait(Awaited.HOST)
        if number in job.being_placed:
            return self._deferred(job.name).get(number, Wait(Awaited.BIDS))
        if full := job.room_awaited(number):
            return Wait(Awaited.STORAGE, full.node, code=full.code)
        if queued := self._in_queue(job, number):
            return queued
        if job.delay and job.delay.reason is Awaited.NODE:
            return self._without_node(job, number)
        is_scheduled = job.search_at is not None or job.being_placed
        return job.delay or (Wait(Awaited.TURN) if is_scheduled else None)

    def _in_queue(self, job: ActiveJob, number: int) -> Wait | None:
        queued = self._coordinator.wait_of(job.name, self._now)
        if queued is None:
            return None
        is_turn = queued.reason is WaitReason.TURN
        has_gpus = job.row.spec.work(job.spec_of(number)).limits.gpu_demand.gpus
        wait = (
            Wait(Awaited.GPU if has_gpus else Awaited.SLOT, None, queued.starts_at)
            if is_turn
            else self._without_node(job, number)
        )
        return wait._replace(shards_ahead=queued.shards_ahead, jobs_ahead=queued.jobs_ahead)

    def _without_node(self, job: ActiveJob, number: int) -> Wait:
        """Return the wait of a row that no node would take, and the first that may do so later."""
        if job.state is JobState.AWAITING_SINK:
            return Wait(Awaited.MISSING_SINK, job.sink, job.state_until)
        if outage := self._outage(job.name, job.spec_of(number).stage):
            return outage
        if gpu_wait := self._gpu_wait(job.name, job.spec_of(number).stage):
            return gpu_wait
        history = job.watches[number].setbacks
        for setback in history.recent:
            if setback.node in history.avoided:
                return Wait(Awaited.BACKOFF, setback.node, setback.until, code=setback.code)
        return Wait(Awaited.NODE)

    def _find_gpu_wait(self, name: JobId, stage: int) -> Wait | None:
        """Return the wait for a node that could run a stage, but for withdrawn or claimed GPUs."""
        spec = self._coordinator.store.jobs[name].row.spec
        work = spec.works[stage]
        if not may_use_gpus(spec, work):
            return None
        ever = PlacementConstraints(self._cluster, counts_withdrawn=True).permanent_check(
            spec, work
        )
        at_present = PlacementConstraints(self._cluster).permanent_check(spec, work)
        for node, (beacon, _) in sorted(self._loads.view(self._now).items()):
            if offers_kind(beacon, work.kind, is_own=True) and not ever(node):
                if at_present(node):
                    return Wait(Awaited.GPU, node, code=GPU_SHORTAGE)
                if self._loads.has_reserved_gpus(node, self._now):
                    return Wait(Awaited.GPU, node, code=GPUS_RESERVED)
        return None

    def _find_outage(self, name: JobId, stage: int) -> Wait | None:
        """Return the wait for the first node that may run a job's stage after its outage."""
        outages = self._cluster.outages
        if not outages.schedules:
            return None
        spec = self._coordinator.store.jobs[name].row.spec
        work = spec.works[stage]
        refusal_of = PlacementConstraints(self._cluster).permanent_check(spec, work)
        returns = []
        for node in outages.schedules:
            idle = self._loads.idle_beacon(node)
            if idle and offers_kind(idle, work.kind) and not refusal_of(node):
                at = self._now
                for begin, finish in outages.blocked_starts(node, 0):
                    at = finish if begin <= at < finish else at
                returns += [(at, node)] if self._now < at < FOREVER else []
        first = min(returns, default=None)
        return None if first is None else Wait(Awaited.OUTAGE, first[1], first[0])

    def _find_deferred(self, name: JobId) -> dict[int, Wait]:
        """Return the waits of the rows whose offers the broker keeps for a later pass."""
        job = self._coordinator.store.jobs[name]
        waits = {}
        for each in self._coordinator.broker.deferred(name):
            if each.node and each.booking:
                starts_at = self._queues.booked_start(each.node, each.booking, each.lot.work_ns)
                wait = Wait(Awaited.INPUTS, each.node, starts_at)
                waits[each.shard] = self._with_pass(job, wait, each.booking)
        return waits

    # --- with a node ----------------------------------------------------------------------------

    def _on_node(self, job: ActiveJob, number: int) -> Wait | None:
        """Return the wait of a leased row that is known or predicted not to have begun."""
        holder = None if job.row.spec.beside else job.shards[number].holder
        wait = self._waits_on(holder).get((job.name, number)) if holder else None
        return wait and self._with_pass(job, wait, job.watches[number].booking)

    def _with_pass(self, job: ActiveJob, wait: Wait, booking: Booking | None) -> Wait:
        """Turn a wait for inputs into one for the pass that carries them, if they need one."""
        if wait.node and booking and wait.reason is Awaited.INPUTS:
            contact = self._passes(job.sink).of_run(wait.node, booking, is_offered=False)
            if contact and contact.carries != "result":
                return wait._replace(reason=Awaited.PASS, next_pass=contact)
        return wait

    def _undelivered(self, job: ActiveJob, number: int) -> Wait:
        """Return the wait of a row that has an output."""
        shard = job.shard_of(number)
        holder = job.shards[number].holder
        assert holder is not None
        if job.producer_of(shard) != number:
            return Wait(Awaited.OTHER_RUNS)
        if job.consumers[shard]:
            return Wait(Awaited.CONSUMERS)
        if full := job.room_awaited(number):
            return Wait(Awaited.STORAGE, full.node, code=full.code)
        if contact := self._passes(job.sink).of_result(holder):
            return Wait(Awaited.PASS, holder, contact.begins_at, next_pass=contact)
        progress = job.announcements.rows.get(number)
        if progress and progress.asked_at is not None and not progress.is_published:
            is_copied = (job.row.spec.publish_copies or 1) > 1
            return Wait(Awaited.SECOND_HOLDER if is_copied else Awaited.PUBLICATION, holder)
        is_stored = progress is not None and progress.is_stored
        return Wait(Awaited.GUARDIANS) if is_stored else Wait(Awaited.SINK, job.sink)

    def _leased(self, key: RowKey) -> NodeRun | None:
        """Describe a row that this node has leased, or return None if it has finished."""
        name, number = key
        job = self._coordinator.store.running.get(name)
        if job is None or job.shards[number].phase not in (Phase.OFFERED, Phase.HELD):
            return None
        spec = job.row.spec
        slots = spec.work(job.spec_of(number)).limits.slots
        return NodeRun(key, spec.priority, job.row.user, slots, job.watches[number].work_ns)


def _is_lasting(wait: Wait) -> bool:
    """Return whether a row's wait is in `LASTING`, or is the backoff after a transient fault."""
    return wait.reason in LASTING or wait.code in (FETCH_TIMEOUT, *BUSY)
