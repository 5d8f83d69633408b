"""Leases on shards, which track the holder of each from its offer to the delivery of its result.

`Leases` moves shards through the transitions in `states.MOVES`, in response to messages from
holders and sinks, and holds the votes on their outputs. Its parts decide who holds a shard
(`lease_grants`), what a failure costs (`setbacks`) and how a result arrives (`deliveries`).
"""

from typing import assert_never

from msgspec.structs import replace

from meshd.cluster.blob_traffic import total_traffic
from meshd.core import Effect, ReportJob
from meshd.core.storage import DAMAGED
from meshd.network.context import NodeContext
from meshd.scheduler.jobs.coordinator import offers, verification
from meshd.scheduler.jobs.coordinator.checkpoints import Checkpoints
from meshd.scheduler.jobs.coordinator.deliveries import Deliveries
from meshd.scheduler.jobs.coordinator.held_inputs import HeldInputs
from meshd.scheduler.jobs.coordinator.job import ActiveJob
from meshd.scheduler.jobs.coordinator.lease_grants import LeaseGrants
from meshd.scheduler.jobs.coordinator.reuse import Reuse
from meshd.scheduler.jobs.coordinator.setbacks import Damage, Setbacks
from meshd.scheduler.jobs.coordinator.store import JobStore
from meshd.scheduler.jobs.guardian.replicator import JobReplicator
from meshd.scheduler.jobs.ownership import Ownership
from meshd.scheduler.jobs.states import IDLE, Phase, ShardRow
from meshd.scheduler.placement.node_loads import LoadTable
from meshd.scheduler.placement.own_rule import OwnPlacement
from meshd.scheduler.zones.scout import Scout
from protocols.bounds import SHARDS_MAX
from protocols.delays import Overdue, Overloaded
from protocols.job import (
    STILL_FETCHING,
    Accept,
    CheckpointSaved,
    Decline,
    Finished,
    LogOutput,
    OutputsPublished,
    ResultStored,
    ResultUnavailable,
    ShardMessage,
)
from protocols.types import Instant, NodeId


class Leases:
    """Applies the messages about the shard leases of all jobs that this node coordinates.

    It never ends a job itself. If a job can no longer complete, it calls `ActiveJob.fail`, and the
    coordinator acts on that.
    """

    def __init__(
        self,
        context: NodeContext,
        loads: LoadTable,
        store: JobStore,
        replicator: JobReplicator,
        rule: OwnPlacement | None,
        damage: Damage,
        scout: Scout,
        ownership: Ownership,
    ) -> None:
        self._loads = loads
        self._store = store
        self.held_inputs = inputs = HeldInputs(context)
        self.checkpoints = checkpoints = Checkpoints(context, store, replicator)
        self.grants = LeaseGrants(
            context, loads, store, replicator, rule, checkpoints, inputs, ownership
        )
        self.deliveries = Deliveries(
            context.router, context.cluster, loads, store, self.grants, checkpoints
        )
        self.reuse = Reuse(
            context.cluster, loads.gaps, store, replicator, self.grants, scout, ownership
        )
        self.setbacks = Setbacks(
            context, store, replicator, self.grants, checkpoints, inputs, damage
        )

    def on_message(
        self, job: ActiveJob, source: NodeId, message: ShardMessage, now: Instant
    ) -> list[Effect]:
        """Apply a message about a shard. The caller has already checked its epoch and sender."""
        shard = message.shard
        if job.claims.awaited and isinstance(message, Accept | Finished):
            job.claims.awaited.discard(shard)
        match message:
            case Accept():
                return self.grants.on_accept(job, shard, source, now)
            case Decline():
                return self.grants.on_declined(job, source, message, now)
            case Overdue(ran_ns=ran_ns):
                job.on_running(shard, since=now - ran_ns - self._loads.trip_ns(source, now))
                return []
            case Overloaded():
                return self.grants.give_up(job, shard, source, now)
            case LogOutput():
                return self._on_log(job, source, message, now)
            case CheckpointSaved():
                return self.checkpoints.on_saved(job, source, message)
            case Finished():
                told = self.grants.tell_rule(job, shard, message.code, now, message.wall_ns)
                return [*told, *self._on_finished(job, message, now)]
            case OutputsPublished():
                return self._on_published(job, source, message, now)
            case ResultStored() | ResultUnavailable():
                return self._on_sink_message(job, message, now)
            case _:
                assert_never(message)

    def _on_published(
        self, job: ActiveJob, source: NodeId, message: OutputsPublished, now: Instant
    ) -> list[Effect]:
        if not self.deliveries.awaits_publication(job, message.shard):
            return []
        if message.code != "ok":
            return self.setbacks.on_unpublished(job, message, now)
        return self.deliveries.on_published(job, source, message, now)

    def _on_sink_message(
        self, job: ActiveJob, message: ResultStored | ResultUnavailable, now: Instant
    ) -> list[Effect]:
        number = message.shard
        row = job.shards[number]
        if isinstance(message, ResultUnavailable) and message.code == STILL_FETCHING:
            job.announcements.on_answered(number)
            return []
        if row.phase is not Phase.FINISHED:
            return []
        if isinstance(message, ResultUnavailable):
            return self.setbacks.on_unavailable(job, number, message.code, now)
        if row.turn is not None and message.output != row.output:
            # The sink has the state of a run before a restart, which these answers do not describe.
            return self.grants.reclaim(job, number, "already-settled", now)
        return self.deliveries.deliver(job, job.shard_of(number), row.delivered(message), now)

    # --- results --------------------------------------------------------------------------------

    def _on_finished(self, job: ActiveJob, finished: Finished, now: Instant) -> list[Effect]:
        number = finished.shard
        row = job.shards[finished.shard]
        if row.phase is Phase.FINISHED and finished.code == DAMAGED:  # Its output is lost.
            return self.setbacks.on_failed(
                job, number, finished.code, finished.message, now, blob=finished.blob
            )
        if row.phase is Phase.FINISHED:  # A retransmitted report acts as a lease renewal.
            return self.deliveries.announce_result(job, number, now)
        if row.phase not in (Phase.OFFERED, Phase.HELD):
            return []
        if finished.traffic is not None:
            row = replace(row, traffic=total_traffic((row.traffic, finished.traffic)))
            job.put(number, row)
        if job.name in self._store.service_turns:
            row = replace(row, turn=finished.turn, turn_fault=finished.turn_fault)
            job.put(number, row)
        if finished.code != "ok" or finished.output is None:
            return self.setbacks.on_failed(
                job, number, finished.code, finished.message, now, finished.wall_ns, finished.blob
            )
        if row.reused and not _is_recalled_output(row, finished):
            return self.grants.reclaim(job, number, "hash-mismatch", now)
        out_files = finished.out_files
        if job.is_verified and not row.reused and offers.uses_files(job, number):
            out_files = out_files or ()  # None would agree with the files of any other copy.
        row = row.to(
            Phase.FINISHED,
            code="",
            message="",
            output=finished.output,
            wall_ns=finished.wall_ns,
            receipt=None if row.reused else finished.receipt,
            sketch=finished.sketch,
            out_files=out_files,
            urgent=finished.urgent or None,
        )
        job.put(number, row)
        job.watches[number].on_made(finished.output_bytes + (finished.out_files_bytes or 0))
        report = ReportJob(job.name, "finished", number, row.holder)
        return [report, *self._compare(job, number, now)]

    def _compare(self, job: ActiveJob, number: int, now: Instant) -> list[Effect]:
        """Vote on a shard's outputs after row `number` has finished, and act on the outcome.

        If enough nodes agree, the output is announced to the sink or passed to the shards that
        consume it. Otherwise another copy may be scheduled. A node that disagrees with the accepted
        output has suffered a bit flip or is dishonest, and loses reputation.
        """
        shard = job.shard_of(number)
        job.settle_output(shard)
        consumers = job.consumers[shard]
        is_undecided = consumers and shard not in job.outputs
        if is_undecided and not any(offers.uses_files(job, each) for each in consumers):
            _discard_disputed_files(job, shard)
        producer = job.producer_of(shard)
        is_plain = job.results == len(job.shards) and not job.reuse
        if producer is not None and not is_plain:
            self.reuse.record(job, producer)
        effects = self.deliveries.announce_result(job, number, now)
        if producer is None:
            return [*effects, *self._add_copy(job, shard, now)]
        if producer != number:
            effects += self.deliveries.announce(job, producer, now)
        result = job.shards[producer]
        tolerance = job.row.spec.tolerance
        runs = [job.shards[other] for other in job.copies[shard]]
        judged = verification.agreeing_nodes(result, runs, tolerance)
        for other in job.copies[shard]:
            row = job.shards[other]
            if other != producer and row.phase not in IDLE and not job.is_verified:
                effects += self.grants.reclaim(
                    job, other, "overtaken", now
                )  # The first result wins.
            elif row.phase is Phase.FINISHED and not verification.outputs_match(
                row, result, tolerance
            ):
                assert row.holder is not None
                if row.holder not in judged:
                    judged.add(row.holder)
                    self._loads.penalize(row.holder, now)
                effects += self.grants.reclaim(job, other, "outvoted", now)
        if consumers:
            job.place_by(now)  # The shards that consume this output may be ready now.
            rows = [i for i in job.copies[shard] if job.shards[i].phase is Phase.FINISHED]
            started = self.grants.start_gang(job, job.gangs.get(shard, ()), now)
            return [*(self._store.keep_shard(job, i) for i in rows), *effects, *started]
        return effects

    def _on_log(self, job: ActiveJob, source: NodeId, log: LogOutput, now: Instant) -> list[Effect]:
        row = job.shards[log.shard]
        job.log.add_output(now, source, log, row.failures)
        return [ReportJob(job.name, "said", log.shard, source)]

    def _add_copy(self, job: ActiveJob, shard: int, now: Instant) -> list[Effect]:
        """Schedule a tie-breaking copy of a shard if all copies have finished without agreeing.

        If the limit on copies has been reached, the job fails with "no-agreement" instead.
        """
        copies = job.copies[shard]
        if any(job.shards[number].phase is not Phase.FINISHED for number in copies):
            return []
        if len(copies) >= job.voting_rule(shard).most or len(job.shards) >= SHARDS_MAX:
            last = job.shards[copies[-1]]
            if last.holder and all(job.shards[each].output == last.output for each in copies):
                text = "[its files in out/ differ from run to run: keep logs out of that folder]\n"
                job.log.add(now, shard, last.holder, text)
            if job.row.spec.keep_going:
                return self.setbacks.give_up(
                    job, shard, "no-agreement", "its runs did not agree", now
                )
            job.fail("no-agreement")
            return []
        job.add_copy(shard)
        job.place_by(now)
        return [self._store.keep_job(job)]


def _is_recalled_output(row: ShardRow, finished: Finished) -> bool:
    """Return whether a node reports the output that it was asked for. A listing has new names."""
    run = row.run
    made = (finished.output, finished.out_files)
    return run is not None and (bool(run.folder) or made == (run.output, run.out_files))


def _discard_disputed_files(job: ActiveJob, shard: int) -> None:
    """Accept an output without its files, which nobody reads, if the nodes agree on it alone."""
    rule = job.voting_rule(shard)
    numbers = [i for i in job.copies[shard] if job.shards[i].phase is Phase.FINISHED]
    bare = {number: replace(job.shards[number], out_files=None) for number in numbers}
    if not verification.majority_output([*bare.values()], rule.agree, job.row.spec.tolerance):
        return
    for number, row in bare.items():
        job.put(number, row)
    job.settle_output(shard)
