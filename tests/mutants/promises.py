"""Planted bugs that break a promise to clients, which the history of a run must expose."""

from meshd.core import Persist
from meshd.network.letters.numbering import EPOCH_ROW, StreamNumbering
from meshd.scheduler.jobs.coordinator.store import JobStore
from meshd.scheduler.jobs.sink.sink import Sink
from meshd.scheduler.jobs.states import JobStatus
from tests.mutants.registry import mutant


@mutant("a sender that has lost its disk reuses its epoch and numbers", StreamNumbering, "restore")
def stream_numbers_restart(original):
    return lambda self, rows, now: original(self, {**rows, EPOCH_ROW.prefix: b"1"}, 0)


@mutant("a sink that restarts mixes up the results of a job's shards", Sink, "restore")
def results_mixed_on_restart(original):
    def restore(self, rows):
        effects = original(self, rows)
        for job, results in self.view().items():
            for shard, row in zip(results, reversed(results.values()), strict=True):
                self._add(job, shard, row)
        return effects

    return restore


@mutant("the cancellation of a job is not written to disk", JobStore, "end")
def cancellation_not_persisted(original):
    def end(self, job, row):
        written = original(self, job, row)
        return Persist("nothing", None) if row.status is JobStatus.CANCELLED else written

    return end
