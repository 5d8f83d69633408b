"""The procedure for each request about jobs."""

from collections.abc import Callable
from typing import Any

from meshd.core.answers import RequestResult
from meshd.core.job_requests import (
    JobCancellation,
    JobDeletion,
    JobInspection,
    JobRetry,
    JobSubmission,
    RunsInspection,
    WorkerSubmission,
)
from meshd.node.requests.context import RequestContext
from meshd.node.requests.job_cancellation import cancel_job
from meshd.node.requests.job_inspection import inspect_job
from meshd.node.requests.job_removal import remove_jobs
from meshd.node.requests.job_retry import retry_job
from meshd.node.requests.job_runs import inspect_runs
from meshd.node.requests.job_submission import submit_job, submit_worker
from meshd.node.requests.procedure import Procedure

PROCEDURES: dict[type, Callable[[RequestContext, Any], Procedure[RequestResult]]] = {
    JobSubmission: submit_job,
    WorkerSubmission: submit_worker,
    JobRetry: retry_job,
    JobCancellation: cancel_job,
    JobDeletion: remove_jobs,
    JobInspection: inspect_job,
    RunsInspection: inspect_runs,
}
"""The procedure for each type of `JobRequest`."""
