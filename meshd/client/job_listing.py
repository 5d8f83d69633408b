"""Lists the jobs of a daemon, with filters."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from meshd.client.connection import Client
from protocols.errors import InputError


def list_jobs(
    client: Client, status: str | Iterable[str], **filters: str | int | None
) -> list[dict[str, Any]]:
    """Return the `JobSummary` records that pass the filters of a `ListJobsRequest`."""
    query = {key: str(value) for key, value in filters.items() if value is not None}
    if statuses := [status] if isinstance(status, str) else list(status):
        query["status"] = ",".join(statuses)
    try:
        return list(client.get("/v1/jobs", query))
    except InputError as error:
        if not error.message.endswith("allowed: none"):
            raise
        message = "this daemon's release cannot filter its jobs; upgrade it, or omit the filters"
        raise InputError("bad-request", message) from None
