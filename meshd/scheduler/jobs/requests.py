"""Describes the waiting shards of a job to placement."""

from __future__ import annotations

from meshd.scheduler.jobs import stages
from meshd.scheduler.jobs.job import ActiveJob
from meshd.scheduler.placement.request import PlacementRequest
from protocols.jobspec import JobSpec, StageSpec


def request_for(
    job: ActiveJob,
    work: JobSpec | StageSpec,
    shards: list[int],
    *,
    is_in_contact: bool = False,
    is_owed: bool = False,
    behind: int = 0,
) -> PlacementRequest:
    """Return the request to find nodes for rows of a job that run `work`.

    Args:
        is_in_contact: Whether only nodes that are in contact may be chosen.
        is_owed: Whether the job's user has had so little that full nodes may make room.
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
        full_nodes=frozenset(n for i in shards for n in job.watches[i].full_nodes),
        deadline=job.deadline,
        is_in_contact=is_in_contact,
        is_owed=is_owed,
    )
