"""The `meshd job ls` command, which lists jobs."""

from __future__ import annotations

from typing import Annotated, Any

import typer

from meshd.cli.job_words import awaited_by
from meshd.cli.output import Columns, Home, Json, print_records, user_column
from meshd.client.connection import Client
from meshd.client.job_listing import list_jobs

Statuses = Annotated[
    list[str] | None,
    typer.Option(
        "--status",
        metavar="STATUS",
        help="List only jobs with this status: running, completed, failed, cancelled or unknown. "
        "Can be repeated.",
    ),
]
Pattern = Annotated[
    str | None,
    typer.Option(
        "--name",
        metavar="PATTERN",
        help="List only jobs whose name or id matches, such as 'nightly-*'.",
    ),
]
User = Annotated[
    str | None,
    typer.Option(
        "--user", metavar="USER", help="List only the jobs of the user with this name or id."
    ),
]
Since = Annotated[
    str | None,
    typer.Option(
        "--since",
        metavar="TIME",
        help="List only jobs submitted since this time, or within this duration, such as 2h.",
    ),
]
Limit = Annotated[
    int | None, typer.Option("--limit", min=1, help="List at most this number of the newest jobs.")
]


def ls(
    status: Statuses = None,
    name: Pattern = None,
    user: User = None,
    since: Since = None,
    limit: Limit = None,
    home: Home = None,
    json: Json = False,
) -> None:
    """List the jobs submitted to this daemon, newest first.

    Archived jobs are listed only among the newest 1,024 matches, unless --limit asks for more.

    Example: meshd job ls --status failed --since 2h
    """
    rows = list_jobs(Client(home), status or (), name=name, user=user, since=since, limit=limit)
    columns: Columns = {
        "JOB": "job",
        "NAME": "name",
        "KIND": "kind",
        "STATUS": describe_status,
        "DONE": lambda row: f"{row['counts']['delivered']}/{row['shards']}",
        "SUBMITTED": "submitted_at",
        "RESULTS AT": "sink_name",
        **user_column(rows),
        **({"WAITS FOR": awaited_by} if any(map(awaited_by, rows)) else {}),
    }
    is_filtered = status or any(each is not None for each in (name, user, since))
    empty = "no job matches" if is_filtered else "no jobs; submit one with: meshd job submit FILE"
    print_records(rows, columns, empty, json=json)


def describe_status(job: dict[str, Any]) -> str:
    """Return a job's status, followed by its error code if it has one."""
    return f"{job['status']} ({job['code']})" if job["code"] else str(job["status"])
