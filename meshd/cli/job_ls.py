"""The `meshd job ls` command, which lists jobs."""

from typing import Annotated, Any

from meshd.base.names import some_names
from meshd.base.options import Option
from meshd.cli.job_words import awaited_by
from meshd.cli.output import Columns, Home, Json, print_records, user_column
from meshd.client.connection import Client
from meshd.client.job_listing import list_jobs
from meshd.host.adapters.terminal import print_warning

Statuses = Annotated[
    list[str] | None,
    Option(
        "--status",
        metavar="STATUS",
        help="List only jobs with this status: running, completed, failed, cancelled or unknown. "
        "Can be repeated.",
    ),
]
Pattern = Annotated[
    str | None,
    Option(
        "--name",
        metavar="PATTERN",
        help="List only jobs whose name or id matches, such as 'nightly-*'.",
    ),
]
User = Annotated[
    str | None,
    Option("--user", metavar="USER", help="List only the jobs of the user with this name or id."),
]
Since = Annotated[
    str | None,
    Option(
        "--since",
        metavar="TIME",
        help="List only jobs submitted since this time, or within this duration, such as 2h.",
    ),
]
Limit = Annotated[
    int | None, Option("--limit", min=1, help="List at most this number of the newest jobs.")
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
    client = Client(home)
    rows = list_jobs(client, status or (), name=name, user=user, since=since, limit=limit)
    if user is not None and not rows and not list_jobs(client, (), user=user, limit=1):
        _warn_of_unknown_user(client, user)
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


def _warn_of_unknown_user(client: Client, user: str) -> None:
    """Name the users that have jobs. This is no error, since a real user may have none yet."""
    users = {row.get("user_name") or row["user"] for row in list_jobs(client, ()) if row["user"]}
    hint = "the jobs of the daemon's owner have no user, so omit --user for those"
    if users:
        hint = f"users with recent jobs: {some_names(sorted(users))}"
    print_warning(f"--user: no job that you can see here belongs to {user!r}; {hint}")


def describe_status(job: dict[str, Any]) -> str:
    """Return a job's status, followed by its error code if it has one."""
    return f"{job['status']} ({job['code']})" if job["code"] else str(job["status"])
