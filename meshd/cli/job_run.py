"""The `meshd job run` command, which runs a program as a job without a job file."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from typing import Annotated, Any

import typer

from meshd.adapters.terminal import print_bytes, print_status, print_warning
from meshd.cli.completion import complete_node
from meshd.cli.job import build_job, job_failure, send_job, wait_for_job
from meshd.cli.job_result import mention_out_files
from meshd.cli.output import Home, Json
from meshd.client.connection import Client, job_path
from meshd.jobfiles.parser import JobDocument
from meshd.jobfiles.read import check_job
from protocols.errors import InputError, MeshError
from protocols.types import SECOND

Texts = list[str] | None

Command = Annotated[
    list[str],
    typer.Argument(
        metavar="-- CMD...", help="Program to run and its arguments, after a double dash."
    ),
]
Files = Annotated[
    Texts,
    typer.Option(
        "--file",
        "-f",
        help="File to upload into the command's working directory. Can be repeated.",
    ),
]
Variables = Annotated[
    Texts,
    typer.Option(
        "--env",
        "-e",
        help="Environment variable for the command: NAME=VALUE, or NAME to pass on its local "
        "value. Can be repeated.",
    ),
]
Nodes = Annotated[
    Texts,
    typer.Option(
        "--on",
        help="Run only on this node. Repeat the option to allow several nodes. Default: any node.",
        autocompletion=complete_node,
    ),
]
Shards = Annotated[
    int,
    typer.Option(
        "--shards",
        help="Number of parallel copies (shards) to run. {shard} in an argument is replaced "
        "by the index of the copy, counted from 0.",
    ),
]
Deadline = Annotated[
    str, typer.Option("--deadline", help="Time limit for the job, such as 90s or 5m.")
]
JobId = Annotated[str | None, typer.Option("--id", help="Id for the job. Default: a random id.")]


def run(
    command: Command,
    file: Files = None,
    env: Variables = None,
    node: Nodes = None,
    shards: Shards = 1,
    deadline: Deadline = "10m",
    name: JobId = None,
    home: Home = None,
    json: Json = False,
) -> None:
    """Run a command on the mesh and stream its output.

    No job file is needed. A program given as ./PROGRAM is uploaded with the job. Ctrl-C cancels the
    job.

    Example: meshd job run --file slow.py -- python3 slow.py
    """
    from meshd.sky.timescale import parse_duration  # imports NumPy

    client = Client(home)
    seconds = parse_duration(deadline) / SECOND
    is_own = command[0].startswith("./") and Path(command[0]).is_file()
    keys = {
        "command": command,
        "files": [*(file or ()), *command[:is_own]],
        "env": dict(map(_variable, env or ())),
        "shards": shards,
        "deadline_s": seconds,
        "limits": {"wall_s": min(seconds, 86_400)},
        "placement": {"nodes": node or []},
    }
    _run(client, keys, name, json)


def _run(client: Client, keys: dict[str, Any], name: str | None, json: bool) -> None:
    """Submit a job built from job file keys and print its output, cancelling it on Ctrl-C."""
    title = Path(keys["command"][0]).name[:128]
    built = build_job(check_job(JobDocument(keys, {}), Path(), "the job", title))
    if keys["shards"] == 1 and all(
        "job.live_output" in n.get("features", ()) for n in client.get("/v1/nodes")
    ):
        built.spec["live_output"] = True
    job = send_job(client, built, name)["job"]
    if json:
        return wait_for_job(client, job, json, quiet=True)
    try:
        _follow(client, job, live="live_output" in built.spec)
    except (KeyboardInterrupt, BrokenPipeError):
        with suppress(MeshError):  # The job may have ended already.
            client.post(job_path(job, "/cancel"))
            print_status(f"{job} is cancelled")
        raise


def _variable(text: str) -> tuple[str, str]:
    """Parse an `--env` value into a name and a value; a bare NAME takes its local value."""
    name, has_value, value = text.partition("=")
    if not has_value and name not in os.environ:
        raise InputError("usage", f"--env {name}: the variable is not set; write {name}=VALUE")
    return name, value if has_value else os.environ[name]


def _follow(client: Client, job: str, *, live: bool) -> None:
    """Print a job's output as it arrives, and then whatever is missing from its final result.

    Live output is best effort and limited in size, so only the stored result is sure to be
    complete.
    """
    shown = b""
    for row in client.lines(job_path(job, "/logs?follow=yes" + "&stdout=yes" * live)):
        offset = row.get("stdout_offset")
        if offset is None:
            print_status(*row["text"].expandtabs().splitlines())
        elif offset <= len(shown):
            new = row["text"].encode("latin-1", "replace")[len(shown) - offset :]
            print_bytes(new)
            shown += new
    state: dict[str, Any] = client.get(job_path(job))
    if state["status"] != "completed":
        raise MeshError("job-failed", job_failure(state))
    rows = client.outputs(job)
    mention_out_files(job, rows)
    for row in rows:
        output = client.output(row)
        if not output.startswith(shown):
            print_warning("the final result differs from the output so far; printing it in full")
        print_bytes(output.removeprefix(shown))
