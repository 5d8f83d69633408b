"""The command `meshd job logs`, which prints what a job's shards have written."""

from collections.abc import Iterator
from typing import Annotated, Any

from meshd.base.options import Option
from meshd.cli.job import JobName
from meshd.cli.job_log_lines import whole_lines
from meshd.cli.job_words import shard_name
from meshd.cli.output import Home, Json
from meshd.client.connection import Client, job_path
from meshd.host.adapters.terminal import print_json, print_line, print_status


def logs(
    job: JobName,
    follow: Annotated[
        bool, Option("--follow", "-f", help="Keep printing new output until the job ends.")
    ] = False,
    shard: Annotated[
        int | None,
        Option(
            "--shard",
            min=0,
            help="Show only the shard with this index, counted from 0. Default: all shards.",
        ),
    ] = None,
    home: Home = None,
    json: Json = False,
) -> None:
    """Print the stderr of a job's shards, and the end of an unfinished shard's stdout.

    The nodes of running and stopped shards are asked for the last 4,000 bytes of both streams. The
    daemon keeps the first and the last 64 KB of stderr that it has received since it started.

    Example: meshd job logs -f 3f2a
    """
    rows = _entries(Client(home), job, shard, follow=follow)
    for row in rows if json else whole_lines(rows, joins_stdout=True):
        if row["shard"] is None:
            print_status(row["text"].rstrip())
        elif json:
            print_json(row)
        else:
            for line in _text(row).expandtabs().splitlines():
                print_line(f"{row['at']} {row['node_name']} shard {shard_name(row)}: {line}")


def _entries(
    client: Client, job: str, shard: int | None, *, follow: bool
) -> Iterator[dict[str, Any]]:
    path = job_path(job, f"/logs?follow={'yes' if follow else 'no'}")
    return client.lines(f"{path}&tails=yes" + ("" if shard is None else f"&shard={shard}"))


def _text(row: dict[str, Any]) -> str:
    """Return the text of an entry. Live output comes as Latin-1, and may not be text at all."""
    text: str = row["text"]
    if row.get("stdout_offset") is None:
        return text
    if "\0" in text:
        return f"[{len(text):,} bytes of binary output]"
    return text.encode("latin-1", "replace").decode(errors="replace")
