"""The rows of the table of requests that name a job which has left the node's memory."""

from meshd.scheduler.jobs import archive
from tests.node.requests.job_calls import cancel, cancelled, completed, retry, submit
from tests.node.requests.request_table import done, row


async def push_out(mesh) -> None:
    mesh.patch(archive, "RECENT_JOBS_MAX", 1)
    done(await submit(mesh, "later"))
    assert not mesh.node("a").scheduler.catalogue.named("x")
    mesh.patch(archive, "RECENT_JOBS_MAX", 8)


@row("job-exists", "are still here, but not its record")
async def id_of_results_without_a_record(mesh):
    mesh.patch(archive, "ARCHIVED_JOBS_MAX", 0)
    await completed(mesh)
    await push_out(mesh)
    return await submit(mesh)


@row("not-running", "x has already ended")
async def cancellation_of_an_archived_job(mesh):
    await completed(mesh)
    await push_out(mesh)
    return await cancel(mesh)


@row("ok", "")
async def retry_of_an_archived_job(mesh):
    await cancelled(mesh)
    await push_out(mesh)
    return await retry(mesh)


@row("store-unavailable", "has not returned the archived records for x")
async def archived_job_on_a_disk_that_hangs(mesh):
    await cancelled(mesh)
    await push_out(mesh)
    mesh.patch(mesh.node("a").scheduler.archive, "on_rows", lambda read: [])
    mesh.patch("meshd.daemon.handlers.job_archive.READ_S", 0.05)
    return await retry(mesh)
