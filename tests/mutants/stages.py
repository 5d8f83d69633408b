"""Planted bugs in multi-stage jobs, whose shards consume each other's outputs."""

from meshd.scheduler.jobs.coordinator import offers, stages
from meshd.scheduler.jobs.states import Phase
from tests.mutants.registry import mutant


@mutant("a shard is offered before its inputs are there", stages, "has_inputs")
def started_without_inputs(original):
    return lambda job, shard: True


@mutant(
    "an output that was used once is used for ever, though its lease has ended",
    offers,
    "consumed_inputs",
)
def stale_output_used(original):
    known = {}

    def consumed(job, shard):
        takes = job.spec_of(shard).takes
        for shard_taken, output in zip(takes, original(job, shard), strict=False):
            known.setdefault((id(job), shard_taken), output)
        return tuple(
            known[id(job), shard_taken] for shard_taken in takes if (id(job), shard_taken) in known
        )

    return consumed


@mutant(
    "an output is released when the first of its consumers has ended", stages, "releasable_rows"
)
def output_released_too_early(original):
    def served(job, shard):
        takes = job.row.spec.shards[shard].takes
        return [consumed for consumed in takes if job.shards[consumed].phase is not Phase.DELIVERED]

    return served


@mutant("a lost output that other shards need is not computed again", stages, "rows_to_place")
def lost_output_not_recomputed(original):
    def due(job, *count):
        rows = original(job, *count)
        return [i for i in rows if not (job.consumers[i] and job.shards[i].replaced)]

    return due


@mutant("a pipeline begins while parts of it have no node", stages, "is_gang_placed")
def pipeline_begun_in_parts(original):
    return lambda job, number: True
