"""The requests about jobs, in both forms that the table of requests needs."""

import msgspec

from meshd.core.job_requests import (
    JobCancellation,
    JobDeletion,
    JobRetry,
    JobSubmission,
    StartPrediction,
)
from meshd.scheduler.jobs.states import JobStatus
from protocols.jobspec import JobSpec, PlacementSpec, ShardSpec
from tests.node.requests.request_table import done

QUICK = {"shards": (ShardSpec(command=("true",)),), "estimate_s": 0.01}
"""The keys of a job that completes at once."""


def spec_of(**keys) -> JobSpec:
    """Return a job that runs for longer than a row does, unless the keys say otherwise."""
    slow = {"shards": (ShardSpec(command=("sleep", "50")),), "estimate_s": 50.0}
    return JobSpec(**{"name": "j", "kind": "command", "guardians": 1} | slow | keys)


def on(mesh, names: str) -> PlacementSpec:
    return PlacementSpec(nodes=tuple(map(mesh.id_of, names)))


async def submit(mesh, job="x", at="a", *, strict_s=None, input_names=(), prediction=None, **keys):
    spec = spec_of(**keys)
    options = {"strict_s": strict_s, "input_names": input_names}
    data = msgspec.msgpack.encode(spec)
    prediction = prediction or StartPrediction()
    body = JobSubmission(job, data, is_named=True, prediction=prediction, **options)
    return await mesh.ask(at, body, "/jobs", {"id": job, "spec": spec, **options})


async def cancel(mesh, job="x", at="a"):
    return await mesh.ask(at, JobCancellation(job), f"/jobs/{job}/cancel")


async def retry(mesh, job="x", at="a"):
    return await mesh.ask(at, JobRetry(job), f"/jobs/{job}/retry")


async def remove(mesh, job="x", at="a", **flags):
    return await mesh.ask(at, JobDeletion(job, **flags), f"/jobs/{job}/remove", flags)


async def known(mesh, status: JobStatus, job="x", at="a"):
    """Wait until a node knows a job with this status, and return it."""
    scheduler = mesh.node(at).scheduler
    await mesh.until(
        lambda: any(view.row.status is status for view in scheduler.catalogue.named(job))
    )
    return scheduler.catalogue.named(job)[0]


async def cancelled(mesh, job="x", **keys) -> None:
    done(await submit(mesh, job, **keys))
    done(await cancel(mesh, job))


async def completed(mesh, job="x", **keys) -> None:
    done(await submit(mesh, job, **QUICK, **keys))
    await known(mesh, JobStatus.COMPLETED, job)


async def withdrawn(mesh, **keys):
    """Submit a strict job on a mesh that is too small for its guardians."""
    return await submit(mesh, guardians=3, strict_s=0.05, **keys)
