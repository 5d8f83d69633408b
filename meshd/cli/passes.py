"""The output of `meshd links --past`: a daemon's recent passes, predicted beside actual."""

from typing import Any

from meshd.cli.output import Columns, print_records
from meshd.client.connection import Client
from meshd.host.adapters.terminal import print_json, print_line, print_status, print_warning


def show_passes(
    client: Client, peer: str | None, duration: str | None, everything: bool, json: bool
) -> None:
    """Print the passes that a daemon has recorded, and their summary."""
    query = {"peer": peer, "for": duration, "all": "yes" if everything else "no"}
    answer = client.get("/v1/passes", query)
    if json:
        print_json(answer)
        return
    print_status(f"passes of {answer['site']}, {answer['since']} to {answer['now']}")
    columns: Columns = {
        "PEER": "peer",
        "DATE": lambda row: (row["predicted_start"] or row["actual_start"] or "")[:10] or None,
        "PREDICTED (UTC)": lambda row: _period(row["predicted_start"], row["predicted_end"]),
        "ACTUAL (UTC)": lambda row: (
            row["actual_start"] and _period(row["actual_start"], row["actual_end"])
        ),
        "START": lambda row: _offset(row["start_offset_s"]),
        "END": lambda row: _offset(row["end_offset_s"]),
        "OUTCOME": "message",
    }
    print_records(answer["passes"], columns, "no pass of a known node is recorded in that time")
    _print_summary(answer["summary"])
    if answer["unlisted"]:
        print_status(f"--all lists {answer['unlisted']:,} more")
    for warning in answer["warnings"]:
        print_warning(warning)


def _print_summary(summary: dict[str, Any]) -> None:
    if outcomes := summary["outcomes"]:
        total = sum(outcomes.values())
        counts = ", ".join(f"{outcome.replace('-', ' ')}: {n:,}" for outcome, n in outcomes.items())
        print_line(f"{total:,} {'pass' if total == 1 else 'passes'} ({counts})")
    if summary["message"]:
        print_line(*summary["message"].split("; "))


def _period(start: str | None, end: str | None) -> str:
    """Format two times of day, with dots for one that is not known."""
    return "-".join(time[11:19] if time else "..." for time in (start, end))


def _offset(seconds: float | None) -> str | None:
    return None if seconds is None else f"{round(seconds):+,} s"
