"""The `meshd disk` command, which shows what uses the disk space of a daemon's home."""

from collections.abc import Iterator
from itertools import groupby
from typing import Any

from meshd.cli.output import Columns, Home, Json, format_bytes, print_records
from meshd.client.connection import Client
from meshd.host.adapters.terminal import print_json, print_line

JOBS_SHOWN = 10
"""Number of jobs whose results get a line each. The smaller ones share one line."""

_TITLES = {
    "files": "published files",
    "standing-results": "results of",
    "uncollected-results": "uncollected results of",
    "job-results": "results of job",
    "kept": "kept blobs",
    "programs-and-inputs": "programs and inputs",
    "resident-folder": "folder of resident program",
    "transfers": "partial transfers",
    "environments": "environments and images",
    "compiled": "compiled modules",
}
"""The words for those kinds of parts whose names in the API do not do."""


def disk(home: Home = None, json: Json = False) -> None:
    """Show what uses the daemon's disk space, and how to free it.

    The parts add up to what `du` reports for the home. A blob that you free stays as cache until
    its space is needed, so the figure to watch is the pinned space.

    Example: meshd disk
    """
    usage = Client(home).patient(300).get("/v1/disk")
    if json:
        print_json(usage)
        return
    columns: Columns = {
        "PART": _title,
        "FILES": lambda part: f"{part['count']:,}",
        "SIZE": lambda part: format_bytes(part["bytes"]),
        "TO FREE IT": "advice",
    }
    print_records(list(_shortened(usage["parts"])), columns, "the home is empty")
    size = {key: format_bytes(usage[key]) for key in usage if "bytes" in key}
    share = usage["pinned_bytes"] / usage["blob_bytes_max"]
    print_line(f"The home takes {size['bytes']}, and its disk has {size['free_bytes']} free.")
    print_line(
        f"Blobs take {size['blob_bytes']} of their limit of {size['blob_bytes_max']}; "
        f"{size['pinned_bytes']} ({share:.0%}) is pinned."
    )
    if usage["damaged"] or usage["repaired"]:
        counts = f"{usage['damaged']:,} deleted, {usage['repaired']:,} repaired"
        print_line(f"Damaged blobs since the daemon started: {counts}.")


def _title(part: dict[str, Any]) -> str:
    if part.get("held_by", "").startswith("stopped service"):
        return f"state of {part['held_by']}"
    owner = f"of {part['held_by']}" if part.get("held_by") else part["name"]
    return f"{_TITLES.get(part['kind'], part['kind'])} {owner}".strip()


def _shortened(parts: list[dict[str, Any]]) -> Iterator[dict[str, Any]]:
    """Yield the parts, with all but the `JOBS_SHOWN` largest of each kind summed into one."""
    for kind, group in groupby(parts, key=lambda part: part["kind"]):
        alike = list(group)
        yield from alike[:JOBS_SHOWN]
        if rest := alike[JOBS_SHOWN:]:
            yield {
                "kind": kind,
                "name": f"({len(rest):,} more)",
                "count": sum(part["count"] for part in rest),
                "bytes": sum(part["bytes"] for part in rest),
                "advice": "see meshd disk --json",
            }
