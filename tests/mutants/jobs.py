"""Planted bugs in jobs, leases, results and blobs."""

from msgspec.structs import replace

from meshd.core import Persist, ReportJob
from meshd.network.blobs import fetch as fetching
from meshd.network.blobs.blobs import Blobs
from meshd.network.blobs.fetch import BlobFetch
from meshd.network.blobs.holds import Holds
from meshd.scheduler.jobs.coordinator import coordinator as coordinating
from meshd.scheduler.jobs.coordinator import deliveries, stages, verification
from meshd.scheduler.jobs.coordinator.checkpoints import Checkpoints
from meshd.scheduler.jobs.coordinator.coordinator import JobCoordinator
from meshd.scheduler.jobs.coordinator.deliveries import Deliveries
from meshd.scheduler.jobs.coordinator.lease_grants import LeaseGrants
from meshd.scheduler.jobs.coordinator.lifecycle import JobEvent
from meshd.scheduler.jobs.coordinator.store import JobStore
from meshd.scheduler.jobs.holder.shard_holds import ShardHolds
from meshd.scheduler.jobs.holder.shard_runner import ShardRunner
from meshd.scheduler.jobs.sink.sink import Sink
from meshd.scheduler.jobs.states import Phase
from protocols.bounds import WANT_BYTES_MAX
from tests.mutants.registry import mutant
from tests.mutants.seed_kinds import BLACK_HOLES


@mutant("a job is acknowledged before it is on disk", JobCoordinator, "submit")
def acknowledge_before_commit(original):
    def submit(self, *arguments, **keywords):
        effects = original(self, *arguments, **keywords)
        return sorted(effects, key=lambda e: not isinstance(e, ReportJob))

    return submit


@mutant("a lease is offered before its epoch is on disk", coordinating, "persist_first")
def offer_before_commit(original):
    return lambda effects: sorted(effects, key=lambda e: isinstance(e, Persist))


@mutant("a delivery is reported and not written", Deliveries, "deliver")
def delivery_not_persisted(original):
    def delivered(self, *arguments, **keywords):
        return [e for e in original(self, *arguments, **keywords) if not isinstance(e, Persist)]

    return delivered


@mutant("a result is reported as stored before its row is on disk", Sink, "on_blob_stored")
def result_stored_before_persisted(original):
    def stored(self, cid, now):
        return sorted(original(self, cid, now), key=lambda e: isinstance(e, Persist))

    return stored


@mutant("a message from an older lease epoch is accepted", coordinating, "lease_refusal")
def no_lease_epoch_check(original):
    def refusal(job, source, message):
        code = original(job, source, message)
        return "" if code == "stale-epoch" else code

    return refusal


@mutant("a restart forgets the epochs of leases", JobStore, "restore")
def epochs_forgotten(original):
    def restore(self, rows):
        jobs = original(self, rows)
        for job in jobs:
            for shard in job.waiting:
                job.put(shard, replace(job.shards[shard], epoch=0))
        return jobs

    return restore


@mutant("an ended lease comes back under the same epoch", LeaseGrants, "_requeue")
def epoch_not_raised(original):
    def take_back(self, job, shard, code, now):
        effects = original(self, job, shard, code, now)
        job.put(shard, replace(job.shards[shard], epoch=max(0, job.shards[shard].epoch - 1)))
        return effects

    return take_back


@mutant("a lease is adopted before its holder agrees", LeaseGrants, "adopt")
def adopted_without_consent(original):
    def adopt(self, job, message, node, now):
        effects = original(self, job, message, node, now)
        job.put(message.shard, job.shards[message.shard].to(Phase.HELD))
        return effects

    return adopt


@mutant("a holder does not renew its leases", ShardRunner, "_renew")
def lease_not_renewed(original):
    def renew(self, now):
        original(self, now)
        return []

    return renew


@mutant(
    "the announcement of a result to the sink is never retried",
    deliveries,
    "DELIVERY_NS",
    among=BLACK_HOLES,
)
def result_announced_once(original):
    return 1 << 60


@mutant("a job is complete when one shard is delivered", JobCoordinator, "_settle")
def complete_too_early(original):
    def settle(self, job, now):
        if job.running and any(row.phase is Phase.DELIVERED for row in job.shards):
            return self._end(job, coordinating.JobStatus.COMPLETED, "", now)
        return []

    return settle


@mutant("a cancelled job goes on until its end is committed", JobStore, "begin_ending")
def ending_job_goes_on(original):
    def begin_ending(self, job, cause):
        if cause is not JobEvent.STOPPED:
            original(self, job, cause)

    return begin_ending


@mutant("a blob is released with the first of its holds", Holds, "declare")
def blob_released_too_early(original):
    def declare(self, kind, key, cids):
        cids = tuple(cids)
        dropped = [cid for cid in self.of_kind(kind).get(key, ()) if cid not in cids]
        original(self, kind, key, cids)
        for cid in dropped:
            for other in list(self.owners.get(cid, ())):
                for each in self.keys(other, cid):
                    original(self, other, each, [c for c in self.of_kind(other)[each] if c != cid])

    return declare


@mutant("a node keeps the files of shards that have ended", ShardHolds, "remove")
def blobs_never_released(original):
    return lambda self, lease: self._fetching.pop(lease, None)


@mutant("all pieces of a blob are requested at once", BlobFetch, "next_request")
def no_window(original):
    return lambda self, *_: self.gaps.take(WANT_BYTES_MAX) if self.gaps else None


@mutant("a piece that was lost is not requested again", fetching, "PIECE_MARGIN_NS")
def piece_asked_once(original):
    return 1 << 50


@mutant("a shard is given up without a reason", LeaseGrants, "_requeue")
def reclaim_without_a_code(original):
    return lambda self, job, shard, code, now: original(self, job, shard, "", now)


@mutant("the fetches report no deadline", Blobs, "next_deadline")
def fetch_deadline_lost(original):
    return lambda self: None


@mutant("verification accepts a shard's first output", verification, "majority_output")
def first_output_accepted(original):
    return lambda copies, agree, tolerance=0.0: next((copy.output for copy in copies), None)


@mutant("copies of a shard may run on one node", stages, "refused")
def copies_together(original):
    return lambda job, number: job.watches[number].declined


@mutant("a shard's checkpoints are never released", Checkpoints, "drop")
def checkpoints_for_ever(original):
    def drop(self, job, shard):
        job.put(shard, replace(job.shards[shard], saved=None, saved_ns=0, saved_inputs=None))

    return drop
