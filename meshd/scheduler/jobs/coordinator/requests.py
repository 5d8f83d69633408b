"""Describes the waiting shards of a job to placement."""

from meshd.scheduler.jobs.coordinator import offers, stages
from meshd.scheduler.jobs.coordinator.job import ActiveJob
from meshd.scheduler.placement.request import Blob, Dependencies, PlacementRequest, expected_bytes
from protocols.jobspec import JobSpec, StageSpec


def request_for(
    job: ActiveJob,
    work: JobSpec | StageSpec,
    shards: list[int],
    *,
    is_in_contact: bool = False,
    is_owed: bool = False,
    is_turn: bool = False,
    behind: int = 0,
) -> PlacementRequest:
    """Return the request to find nodes for rows of a job that run `work`.

    Args:
        is_in_contact: Whether only nodes that are in contact may be chosen.
        is_owed: Whether the job's user has had so little that full nodes may make room.
        is_turn: Whether the job is a turn of a service.
        behind: The number of other jobs' shards that wait for the same nodes.
    """
    return PlacementRequest(
        job=job.name,
        spec=job.row.spec,
        work=work,
        shards=tuple(shards),
        sink=job.sink,
        declined={i: nodes for i in shards if (nodes := stages.refused(job, i))},
        busy_nodes=job.holders if job.row.spec.placement.spread else (),
        own={i: job.spec_of(i) for i in shards},
        gangs={i: job.gangs[i][0] for i in shards if i in job.gangs},
        waiting=len(job.waiting) + behind,
        full_nodes=frozenset(n for i in shards for n in job.watches[i].setbacks.full_nodes),
        deadline=job.deadline,
        originals={i: job.shard_of(i) for i in shards} if job.row.copies else {},
        is_in_contact=is_in_contact,
        is_owed=is_owed,
        is_turn=is_turn,
        user=job.row.user,
        dependencies={i: _dependencies(job, i) for i in shards} if job.staged else {},
    )


def _dependencies(job: ActiveJob, number: int) -> Dependencies:
    """Describe the outputs that a row takes, with their expected sizes, and what follows it."""
    spec = job.row.spec
    archives = {each.shard: each.archive for each in offers.passed_files(job, number) or ()}
    taken = []
    for producer in dict.fromkeys(job.spec_of(number).takes):
        row = job.result_of(producer)
        if row is not None and row.output and row.holder:
            own = spec.shards[producer]
            taken.append(Blob(row.output, expected_bytes(spec.work(own), own), row.holder))
            if producer in archives:
                taken.append(Blob(archives[producer], 0, row.holder))
    consumers = job.consumers[job.shard_of(number)]
    return Dependencies(
        taken=tuple(taken),
        is_intermediate=bool(consumers),
        is_merged=any(len(spec.shards[consumer].takes) > 1 for consumer in consumers),
        tail_ns=max(map(job.ready.rank_ns, consumers), default=0),
    )
