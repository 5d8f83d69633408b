"""The `meshd usage` command, which prints a daemon's ledger of the jobs that it accepted."""

from typing import Annotated, Any, TypeAlias

from meshd.base.escaping import csv_lines
from meshd.base.options import Option
from meshd.cli.output import (
    Columns,
    Home,
    Json,
    format_bytes,
    format_count,
    format_energy,
    print_fields,
    print_records,
)
from meshd.client.connection import Client
from meshd.host.adapters.terminal import (
    print_bytes,
    print_json,
    print_line,
    print_status,
    print_warning,
)
from protocols.errors import InputError

COLUMNS = (
    *("daemon", "daemon_name", "job", "attempt", "name", "work", "kind", "submitter", "capability"),
    *("region", "accepted_at", "ended_at", "status", "shards", "receipts", "slot_seconds"),
    *("energy_j", "battery_wh", "byte_hops", "complete"),
)
"""Column headings of `meshd usage --csv`, which are keys of `--json` too."""

Since: TypeAlias = Annotated[
    str | None,
    Option(
        "--since",
        help="Start of the period: a duration before now such as 24h or 30d, a date, or a time "
        "such as 2026-06-28T12:00:00Z. Default: the start of the ledger.",
    ),
]
Until: TypeAlias = Annotated[
    str | None,
    Option("--until", help="End of the period, in the same forms. Default: now."),
]
Csv: TypeAlias = Annotated[
    bool,
    Option("--csv", help="Print CSV with one row per job. What it covers is printed on stderr."),
]


def usage(
    since: Since = None,
    until: Until = None,
    home: Home = None,
    json: Json = False,
    csv: Csv = False,
) -> None:
    """Show who submitted jobs here, and what they used.

    The daemon keeps a lasting ledger of the jobs that it accepted, including the workers of
    executors. Each entry has the submitter, the requested region and the sums of the job's
    receipts: slot-seconds, energy and bytes carried. A job belongs to the period in which it was
    accepted. Dates are in UTC, on the daemon's clock.

    Example: meshd usage --since 24h

    Example: meshd usage --since 2026-06-01 --until 2026-07-01 --csv > june.csv
    """
    if csv and json:
        raise InputError("usage", "--csv and --json cannot be combined")
    report = Client(home).get("/v1/usage", {"since": since, "until": until})
    if json:
        print_json(report)
    elif csv:
        print_bytes(as_csv(report))
        print_status(*(f"{name}: {value}" for name, value in _scope(report)))
    else:
        _print_report(report)
    for warning in report["warnings"]:
        print_warning(warning)


def as_csv(report: dict[str, Any]) -> bytes:
    """Format a usage report as CSV with one row per entry."""
    rows = (
        [job[column] if column in job else report[column] for column in COLUMNS]
        for job in report["jobs"]
    )
    return "".join(csv_lines(COLUMNS, rows)).encode()


def _scope(report: dict[str, Any]) -> list[tuple[str, object]]:
    """Return the daemon, the period and the kinds of work that a report covers, with labels."""
    return [
        ("daemon", f"{report['daemon_name']} ({report['daemon']})"),
        ("period", f"jobs accepted from {report['since']} until {report['until']}"),
        ("covers", "; ".join(report["covers"])),
        ("excludes", "; ".join(report["excludes"])),
    ]


def _print_report(report: dict[str, Any]) -> None:
    totals = report["totals"]
    energy = totals["energy_j"]
    sums = (
        format_count(totals["jobs"], "job"),
        format_count(totals["receipts"], "receipt"),
        f"{totals['slot_seconds']:,.3f} slot-seconds",
        "energy not measured" if energy is None else format_energy(energy),
        f"{format_bytes(totals['byte_hops'])} x hops carried",
    )
    print_fields([*_scope(report), ("total", ", ".join(sums))])
    print_line("")
    columns: Columns = {
        "ACCEPTED": lambda job: job["accepted_at"].partition(".")[0] + "Z",
        "JOB": lambda job: (
            job["job"] + (f" (attempt {job['attempt']})" if job["attempt"] > 1 else "")
        ),
        "NAME": "name",
        "SUBMITTER": lambda job: (
            f"api {job.get('capability_name') or job['capability']}"
            if job["submitter"] == "api"
            else job["submitter"]
        ),
        "REGION": "region",
        "STATUS": lambda job: job["status"] + ("" if job["complete"] else " (incomplete)"),
        "SLOT-S": lambda job: f"{job['slot_seconds']:.3f}",
        "ENERGY": lambda job: format_energy(job["energy_j"]),
        "CARRIED": lambda job: format_bytes(job["byte_hops"]),
    }
    empty = "this daemon's ledger has no job in this period"
    print_records(report["jobs"], columns, empty, spare=("NAME",))
