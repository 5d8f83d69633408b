"""Lists the jobs of a daemon, with filters."""

from collections.abc import Iterable
from typing import Any

from meshd.client.connection import Client


def list_jobs(
    client: Client, status: str | Iterable[str], **filters: str | int | None
) -> list[dict[str, Any]]:
    """Return the `JobSummary` records that pass the filters of a `ListJobsRequest`."""
    query = {key: str(value) for key, value in filters.items() if value is not None}
    if statuses := [status] if isinstance(status, str) else list(status):
        query["status"] = ",".join(statuses)
    return list(client.get("/v1/jobs", query))
