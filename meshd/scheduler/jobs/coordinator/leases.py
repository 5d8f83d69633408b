"""Leases on shards, which track the holder of each from its offer to the delivery of its result.

`Leases` moves shards through the transitions in `states.MOVES`, in response to messages from
holders and sinks. This module handles the outcome of a run: retries, votes and the delivery of its
result. The decisions about who holds a shard are in `lease_grants`.
"""

from __future__ import annotations

from typing import assert_never

from msgspec.structs import replace

from meshd.core import Effect, FilesWanted, ReportJob
from meshd.core.storage import DAMAGED
from meshd.routing.blob_traffic import total_traffic
from meshd.scheduler.jobs.coordinator import offers, setbacks, stages, verification
from meshd.scheduler.jobs.coordinator.held_inputs import HOLDER_GONE
from meshd.scheduler.jobs.coordinator.job import ActiveJob
from meshd.scheduler.jobs.coordinator.lease_grants import LeaseGrants
from meshd.scheduler.jobs.job_ids import parse_id
from meshd.scheduler.jobs.replicated_rows import failed_rows
from meshd.scheduler.jobs.states import IDLE, Phase, ShardRow
from protocols import abilities
from protocols.bounds import EPOCH_LIMIT, SHARDS_MAX
from protocols.job import (
    STILL_FETCHING,
    URGENT_PRIORITY,
    Accept,
    CheckpointSaved,
    Decline,
    Finished,
    LogOutput,
    OutputsPublished,
    Overdue,
    ResultReady,
    ResultStored,
    ResultUnavailable,
    ShardMessage,
)
from protocols.jobspec import DEFAULT_PRIORITY, RETRIES
from protocols.types import SECOND, Cid, Instant, NodeId

DELIVERY_NS = 20 * SECOND
"""Time that a sink has to acknowledge a result announcement, on top of the round-trip time."""

DELIVERIES_MAX = 3
"""Number of unanswered announcements of a result to the sink after which the shard is rerun."""

FAILURES_MAX = 1 + RETRIES
"""Default number of failed runs of one shard, on any nodes, after which the shard is given up."""

NOT_STORED = (*setbacks.FULL, "blob-too-large")
"""The error codes which mean that a node could not store one of a shard's blobs."""


class Leases(LeaseGrants):
    """Grants, renews and revokes the shard leases of all jobs that this node coordinates.

    It never ends a job itself. If a job can no longer complete, it calls `ActiveJob.fail`, and the
    coordinator acts on that.
    """

    def on_message(
        self, job: ActiveJob, source: NodeId, message: ShardMessage, now: Instant
    ) -> list[Effect]:
        """Apply a message about a shard. The caller has already checked its epoch and sender."""
        shard = message.shard
        if isinstance(message, Accept | Finished):
            job.watches[shard].on_claimed()
        match message:
            case Accept():
                return self.on_accept(job, shard, source, now)
            case Decline():
                return self._on_declined(job, source, message, now)
            case Overdue(ran_ns=ran_ns):
                job.on_running(shard, since=now - ran_ns - self._loads.trip_ns(source, now))
                return []
            case LogOutput(text=text):
                job.log.add(now, shard, source, text, message.stdout_offset)
                return [ReportJob(job.name, "said", shard, source)]
            case CheckpointSaved():
                return self.checkpoints.on_saved(job, source, message)
            case Finished():
                told = self._tell_rule(job, shard, message.code, now, message.wall_ns)
                return [*told, *self._on_finished(job, message, now)]
            case OutputsPublished():
                return self._on_published(job, source, message, now)
            case ResultStored() | ResultUnavailable():
                return self._on_sink_message(job, message, now)
            case _:
                assert_never(message)

    def _on_sink_message(
        self, job: ActiveJob, message: ResultStored | ResultUnavailable, now: Instant
    ) -> list[Effect]:
        number = message.shard
        row = job.shards[number]
        if isinstance(message, ResultUnavailable) and message.code == STILL_FETCHING:
            job.on_answered(number)
            return []
        if row.phase is not Phase.FINISHED:
            return []
        if isinstance(message, ResultUnavailable):
            return self._on_unavailable(job, number, message.code, now)
        return self.deliver(job, job.shard_of(number), row.delivered(message), now)

    def _on_unavailable(self, job: ActiveJob, number: int, code: str, now: Instant) -> list[Effect]:
        """Wait for a sink that has no room, or else run the shard again."""
        if code in setbacks.FULL:
            count = job.watches[number].full_count
            job.on_sink_full(number, code, now + setbacks.FULL_BACKOFF.delay_ns(count))
            return [] if count else [ReportJob(job.name, "delayed", number, job.sink, code)]
        if code == "blob-too-large" and job.split is None:
            sink = self._router.directory.name_of(job.sink)
            message = f"its result is larger than the store of {sink}; raise --blobs-max-mb there"
            return self._count_failure(job, number, code, message, now)
        return self.reclaim(job, number, code, now)

    # --- results --------------------------------------------------------------------------------

    def _on_finished(self, job: ActiveJob, finished: Finished, now: Instant) -> list[Effect]:
        number = finished.shard
        row = job.shards[finished.shard]
        if row.phase is Phase.FINISHED and finished.code == DAMAGED:  # Its output is lost.
            return self._on_failed(job, number, finished.code, finished.message, now)
        if row.phase is Phase.FINISHED:  # A retransmitted report acts as a lease renewal.
            return self.announce_result(job, number, now)
        if row.phase not in (Phase.OFFERED, Phase.HELD):
            return []
        if finished.traffic is not None:
            row = replace(row, traffic=total_traffic((row.traffic, finished.traffic)))
            job.put(number, row)
        if finished.code != "ok" or finished.output is None:
            return self._on_failed(job, number, finished.code, finished.message, now)
        row = row.to(
            Phase.FINISHED,
            code="",
            message="",
            output=finished.output,
            wall_ns=finished.wall_ns,
            receipt=finished.receipt,
            sketch=finished.sketch,
            out_files=finished.out_files,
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
        if shard not in job.outputs and job.consumers[shard]:
            _discard_disputed_files(job, shard, now)
        effects = self.announce_result(job, number, now)
        producer = job.producer_of(shard)
        if producer is None:
            return [*effects, *self._add_copy(job, shard, now)]
        if producer != number:
            effects += self._announce(job, producer, now)
        result = job.shards[producer]
        tolerance = job.row.spec.tolerance
        runs = [job.shards[other] for other in job.copies[shard]]
        judged = verification.agreeing_nodes(result, runs, tolerance)
        for other in job.copies[shard]:
            row = job.shards[other]
            if other != producer and row.phase not in IDLE and not job.is_verified:
                effects += self.reclaim(job, other, "overtaken", now)  # The first result wins.
            elif row.phase is Phase.FINISHED and not verification.outputs_match(
                row, result, tolerance
            ):
                assert row.holder is not None
                if row.holder not in judged:
                    judged.add(row.holder)
                    self._loads.penalize(row.holder, now)
                effects += self.reclaim(job, other, "outvoted", now)
        if job.consumers[shard]:
            job.place_by(now)  # The shards that consume this output may be ready now.
            rows = [i for i in job.copies[shard] if job.shards[i].phase is Phase.FINISHED]
            started = self.start_gang(job, job.gangs.get(shard, ()), now)
            return [*(self._store.keep_shard(job, i) for i in rows), *effects, *started]
        return effects

    def _on_published(
        self, job: ActiveJob, holder: NodeId, reply: OutputsPublished, now: Instant
    ) -> list[Effect]:
        """Deliver the listing of a run's published files, or count the run as failed."""
        number = reply.shard
        is_accepted = job.producer_of(job.shard_of(number)) == number
        if not is_accepted or not self._publishing.is_due(job, number):
            return []
        if reply.code != "ok":
            return self._on_failed(job, number, reply.code, reply.message, now)
        self._publishing.on_published(job, number)
        # A job that is submitted here next finds the files without waiting for gossip.
        listed = FilesWanted((holder, reply.second) if reply.second else (holder,), follow=False)
        return [listed, *self.announce_result(job, number, now)]

    def review_inputs(self, job: ActiveJob, now: Instant) -> list[Effect]:
        """Fail the first waiting shards if their published inputs are lost with their holders."""
        effects: list[Effect] = []
        while not job.failure_code and (number := next(iter(job.waiting), None)) is not None:
            if not self._held_inputs.is_lost(job, number) or not _is_needed(job, number):
                break
            if self._held_inputs.hold_back(job, number, now):
                break
            message = self._held_inputs.describe_loss(job, number)
            if job.row.spec.keep_going:
                effects += self.give_up(job, job.shard_of(number), HOLDER_GONE, message, now)
            else:
                job.put(number, job.shards[number].failed(HOLDER_GONE, message))
                job.fail(HOLDER_GONE)
                effects.append(self._store.keep_shard(job, number))
        return effects

    def _add_copy(self, job: ActiveJob, shard: int, now: Instant) -> list[Effect]:
        """Schedule a tie-breaking copy of a shard if all copies have finished without agreeing.

        If the limit on copies has been reached, the job fails with "no-agreement" instead.
        """
        copies = job.copies[shard]
        if any(job.shards[number].phase is not Phase.FINISHED for number in copies):
            return []
        if len(copies) >= job.voting_rule(shard).most or len(job.shards) >= SHARDS_MAX:
            if job.row.spec.keep_going:
                return self.give_up(job, shard, "no-agreement", "its runs did not agree", now)
            job.fail("no-agreement")
            return []
        job.add_copy(shard)
        job.place_by(now)
        return [self._store.keep_job(job)]

    def _on_failed(
        self, job: ActiveJob, shard: int, code: str, message: str, now: Instant
    ) -> list[Effect]:
        row = job.shards[shard]
        if job.is_backup(shard):  # Only the failures of the shard's own row count.
            return self.reclaim(job, shard, code, now)
        if row.holder is not None:  # The node may be at fault, so try another one first.
            job.watches[shard].exclude(row.holder, now, "run failed", code)
            job.watches[shard].avoid(self._legacy_nodes_to_avoid(row.holder), now)
        if cid := self.damage.cause_of(job, shard, code, message):
            return self._on_damaged(job, shard, cid, code, now)
        if row.holder is not None and _waits_for_room(job, shard, code):
            delay_ns = setbacks.FULL_BACKOFF.delay_ns(job.watches[shard].full_count)
            job.on_holder_full(shard, row.holder, code, now + delay_ns)
            return self.reclaim(job, shard, code, now)
        # If the run saved no newer checkpoint, the one it resumed from may have caused the failure.
        is_stuck = row.saved_ns == row.resumed_ns
        dropped = self.checkpoints.drop(job, shard) if is_stuck else []
        if self._is_caused_by_passed_files(job, shard, code, message):
            return [*dropped, *self._on_passing_failed(job, shard, code, now)]
        if code in stages.INPUT_ERRORS and job.spec_of(shard).takes:
            return [*dropped, *self._on_missing_input(job, shard, code, now)]
        if code in stages.INPUT_ERRORS and self._held_inputs.on_unfetched(
            job, shard, code, message
        ):
            if code == "blob-missing":  # Only a supposed copy is missing.
                return [*dropped, *self.reclaim(job, shard, code, now)]
            code = HOLDER_GONE
            message = self._held_inputs.describe_loss(job, shard)
        return [*dropped, *self._count_failure(job, shard, code, message, now)]

    def _count_failure(
        self,
        job: ActiveJob,
        number: int,
        code: str,
        message: str,
        now: Instant,
        *,
        is_final: bool = False,
    ) -> list[Effect]:
        """Charge a row with a failure, and run it again if it has a retry left that may help."""
        row = job.shards[number].failed(code, message)
        job.put(number, row)
        if row.failures < job.row.spec.failures_max and not is_final:
            return self.reclaim(job, number, code, now)
        if job.row.spec.keep_going:
            return self.give_up(job, job.shard_of(number), code, row.message, now)
        job.fail(code)
        return [self._store.keep_shard(job, number)]

    def _on_damaged(
        self, job: ActiveJob, number: int, cid: Cid, code: str, now: Instant
    ) -> list[Effect]:
        """Run a row again that has met a damaged blob, unless that is futile."""
        what = setbacks.name_of_blob(job, number, cid)
        if self.damage.is_fatal(job, number, cid, code):
            node = self._router.directory.name_of(job.spec_of(number).held_by or self._me)
            message = f"{what} is damaged on {node}, and no other node has a copy; supply it again"
            return self._count_failure(job, number, DAMAGED, message, now, is_final=True)
        is_lost = cid == job.shards[number].saved and self.damage.is_beyond_repair(cid)
        dropped = self.checkpoints.drop(job, number) if is_lost else []
        job.watches[number].on_damage(cid)
        if job.watches[number].damages <= setbacks.DAMAGES_MAX:
            return [*dropped, *self.reclaim(job, number, DAMAGED, now)]
        node = self._router.directory.name_of(job.shards[number].holder or self._me)
        message = f"{what} was damaged again and again, last on {node}; check that node's disk"
        return [*dropped, *self._count_failure(job, number, DAMAGED, message, now)]

    def give_up(
        self, job: ActiveJob, shard: int, code: str, message: str, now: Instant
    ) -> list[Effect]:
        """Stop running a shard and all that depend on it, while the rest of the job goes on.

        The shard's own row records the failure, even if a verification copy failed.
        """
        holder = job.shards[shard].holder
        effects: list[Effect] = []
        for number in job.abandon(shard):
            if job.shards[number].phase not in IDLE:
                effects += self.release(job, number, code, now)
                job.requeue(number)
                effects += [self._store.keep_shard(job, number)] if number != shard else []
        failures = job.row.spec.failures_max
        job.put(shard, replace(job.shards[shard], failures=failures, code=code, message=message))
        effects.append(self._store.keep_shard(job, shard))
        if self._replicator and self._replicator.is_replicated(job.name):
            effects += self._replicator.propose(job.name, failed_rows(job, [shard]), now)
        effects.append(ReportJob(job.name, "given-up", shard, holder, code))
        return [*effects, *self.start_gang(job, job.gangs.get(shard, ()), now)]

    def _legacy_nodes_to_avoid(self, holder: NodeId) -> list[NodeId]:
        """Return all nodes on release 0.1.0, if `holder` is one and newer nodes exist.

        A shard that failed on that release may need newer worker features, so its retry should go
        to a newer node first.
        """
        directory = self._router.directory
        if directory.supports(holder, abilities.NEWER_PROGRAMS):
            return []
        old = directory.lacking(abilities.NEWER_PROGRAMS)
        return old if len(old) < len(directory.members) else []

    def _is_caused_by_passed_files(
        self, job: ActiveJob, number: int, code: str, message: str
    ) -> bool:
        """Return whether a run has failed because the files of an earlier stage did not arrive.

        Files whose holder is suspected do not count, because they will be made again. Neither does
        a lack of room, because a result must not depend on how full a disk is.
        """
        passed = offers.passed_files(job, number) or ()
        rows = (job.result_of(each.shard) for each in passed if message == f"blob {each.archive}")
        suspects = self._router.directory.suspects
        is_unfetched = any(row and row.holder not in suspects for row in rows)
        return is_unfetched and code not in NOT_STORED

    def _on_passing_failed(
        self, job: ActiveJob, number: int, code: str, now: Instant
    ) -> list[Effect]:
        """Reassign a shard at no cost of a retry, and in the end without its passed files."""
        job.watches[number].on_passing_failure()
        holder = job.shards[number].holder
        if holder is not None and not offers.passed_files(job, number):
            text = f"[the files in out/ of earlier stages are discarded, because of {code}]\n"
            job.log.add(now, number, holder, text)
        return self.reclaim(job, number, code, now)

    def _on_missing_input(
        self, job: ActiveJob, number: int, code: str, now: Instant
    ) -> list[Effect]:
        """Reassign a shard whose holder could not fetch the outputs of earlier shards.

        After `FAILURES_MAX` such failures, the earlier shards are run again too.
        """
        effects: list[Effect] = []
        if job.watches[number].on_input_failure(FAILURES_MAX):
            for shard in job.spec_of(number).takes:
                producer = job.producer_of(shard)
                if producer is not None:
                    effects += self.reclaim(job, producer, code, now)
        return [*effects, *self.reclaim(job, number, code, now)]

    def announce_result(self, job: ActiveJob, number: int, now: Instant) -> list[Effect]:
        """Extend a finished shard's lease, and announce its result to the sink if that is due."""
        self._extend(job, number, now)
        return self._announce(job, number, now)

    def _announce(self, job: ActiveJob, number: int, now: Instant) -> list[Effect]:
        """Send `ResultReady` to the sink if this row holds an accepted final result.

        An announcement is repeated only after it has timed out. After `DELIVERIES_MAX` attempts,
        the shard is reclaimed and run again. In a lattice, announcements to a silent sink continue
        instead, until it answers or is replaced.
        """
        row = job.shards[number]
        watch = job.watches[number]
        shard = job.shard_of(number)
        assert row.output is not None and row.holder is not None
        trip_ns = self._loads.trip_ns(job.sink, now)
        is_announced = watch.is_announced(trip_ns, DELIVERY_NS, now)
        if job.consumers[shard] or job.producer_of(shard) != number or is_announced:
            return []
        if self._publishing.is_due(job, number):
            return self._publishing.request(job, number, now)
        may_be_far = self._router.gossip_hops is not None and job.sink != self._me
        is_silent = may_be_far and job.sink_heard_at <= watch.announced_at
        if watch.deliveries >= DELIVERIES_MAX and not is_silent:
            return self.reclaim(job, number, "undelivered", now)
        job.on_announced(number, trip_ns, now)
        priority = URGENT_PRIORITY if row.urgent else job.row.spec.priority
        ready = ResultReady(
            job=job.name,
            shard=number,
            epoch=row.epoch,
            result=shard,
            name=job.row.spec.name,
            shards=job.results,
            output=row.output,
            holder=row.holder,
            home=None if job.row.home == self._me else job.row.home,
            # A listing of published files is text, even if a model has made the files.
            kind="command" if job.row.spec.publish else job.row.spec.work(job.spec_of(number)).kind,
            out_files=row.out_files,
            confirmed=self._confirmed_results(job),
            priority=None if priority == DEFAULT_PRIORITY else priority,
            user=job.row.user,
            is_listing=bool(job.row.spec.publish) or None,
        )
        sent = self._messenger.send(job.sink, ready, now)
        job.on_sent(sent.packet, number)
        return [sent]

    def _confirmed_results(self, job: ActiveJob) -> int | None:
        """Return the number of results that a job's sink must have, or None if it cannot check.

        It cannot if the id of a retry is shortened, and so does not lead to the earlier attempts.
        """
        if not self._router.directory.supports(job.sink, abilities.RESULT_PROGRESS):
            return None
        is_traceable = job.row.retry_of in (None, parse_id(job.name).first)
        return job.stored if job.stored and is_traceable else None

    def deliver(self, job: ActiveJob, shard: int, result: ShardRow, now: Instant) -> list[Effect]:
        """Mark a shard as delivered to the sink, and release the leases that are no
        longer needed.
        """
        if job.shards[shard].phase is Phase.DELIVERED:
            return []
        rows = stages.releasable_rows(job, shard)
        maker = job.result_of(shard) or job.shards[shard]
        backups = [i for i in rows if job.is_backup(i) and job.producer_of(job.shard_of(i)) == i]
        effects: list[Effect] = []
        for number in rows:
            effects += self.release(job, number, "delivered", now)
            effects += self.checkpoints.drop(job, number)
            job.put(number, job.shards[number].to(Phase.DELIVERED))
        for number in backups:
            _credit_backup(job, number)
        # The sink keeps the first result that it receives, which may be from an earlier epoch.
        own = job.shards[shard]
        copies = job.copies[shard]
        # The lease may end before the commit does.
        if own.receipt is None and len(copies) == 1:
            own = replace(own, receipt=result.receipt, traffic=own.traffic or result.traffic)
        # The row of the delivered run says whose published files are kept.
        if job.row.spec.publish and all(job.shards[i].holder != result.holder for i in copies):
            own = replace(own, holder=result.holder, epoch=min(own.epoch + 1, EPOCH_LIMIT))
        own = replace(own, output=result.output, byte_hops=result.byte_hops, maker=result.maker)
        job.put(shard, own)
        persisted = [self._store.keep_shard(job, number) for number in rows]
        return [*persisted, ReportJob(job.name, "delivered", shard, maker.holder), *effects]


def _waits_for_room(job: ActiveJob, number: int, code: str) -> bool:
    """Return whether a run has failed for a lack of room that is to be waited out."""
    if code == setbacks.STORE_FAILED:
        return job.watches[number].full_count < setbacks.STORE_FAILURES_MAX
    return code in setbacks.FULL


def _is_needed(job: ActiveJob, number: int) -> bool:
    """Return whether a job cannot complete unless a waiting row runs."""
    shard = job.shard_of(number)
    consumers = job.consumers[shard]
    is_awaited = not consumers or any(consumer in job.waiting for consumer in consumers)
    return is_awaited and shard not in job.outputs and not job.is_backup(number)


def _credit_backup(job: ActiveJob, number: int) -> None:
    """Show the run of a backup copy that has won in its shard's own row.

    The receipt moves there, so that it is counted once.
    """
    shard = job.shard_of(number)
    won = job.shards[number]
    own = replace(
        job.shards[shard],
        epoch=min(job.shards[shard].epoch + 1, EPOCH_LIMIT),  # One epoch has one holder.
        holder=won.holder,
        output=won.output,
        wall_ns=won.wall_ns,
        receipt=won.receipt,
        out_files=won.out_files,
        code="",
        message="",
    )
    job.put(shard, own)
    job.put(number, replace(won, receipt=None))


def _discard_disputed_files(job: ActiveJob, shard: int, now: Instant) -> None:
    """Accept an intermediate output without its files if the nodes agree only on the output.

    Files such as logs differ in every run, so further runs could only cost the job its deadline.
    """
    rule = job.voting_rule(shard)
    numbers = [i for i in job.copies[shard] if job.shards[i].phase is Phase.FINISHED]
    bare = {number: replace(job.shards[number], out_files=None) for number in numbers}
    if not verification.majority_output([*bare.values()], rule.agree, job.row.spec.tolerance):
        return
    for number, row in bare.items():
        job.put(number, row)
    job.settle_output(shard)
    accepted = job.result_of(shard)
    assert accepted is not None and accepted.holder is not None
    text = "[its files in out/ differ from run to run, so the next stage gets no files]\n"
    job.log.add(now, shard, accepted.holder, text)
