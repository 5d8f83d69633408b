"""`meshd job run`: a command as a job, without a job file, with its output as it comes."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from typing import Annotated, Any

import typer

from meshd.adapters.terminal import print_bytes, print_status, print_warning
from meshd.cli.completion import complete_node
from meshd.cli.job import build_job, job_failure, send_job, wait_for_job
from meshd.cli.output import Home, Json
from meshd.client.connection import Client, job_path
from meshd.jobfiles.parser import JobDocument
from meshd.jobfiles.read import check_job
from protocols.errors import InputError, MeshError
from protocols.types import SECOND

Texts = list[str] | None


def run(
    command: Annotated[
        list[str], typer.Argument(metavar="-- CMD...", help="A program and its arguments.")
    ],
    file: Annotated[
        Texts, typer.Option("--file", "-f", help="Send this along; repeatable.")
    ] = None,
    env: Annotated[
        Texts, typer.Option("--env", "-e", help="NAME=VALUE, or NAME as set here; repeatable.")
    ] = None,
    node: Annotated[
        Texts,
        typer.Option("--on", help="Only on this node; repeatable.", autocompletion=complete_node),
    ] = None,
    shards: Annotated[
        int, typer.Option("--shards", help="Runs; {shard} is the number of each.")
    ] = 1,
    deadline: Annotated[str, typer.Option("--deadline", help="Time limit, as 90s or 5m.")] = "10m",
    name: Annotated[str | None, typer.Option("--id", help="The job's id.")] = None,
    home: Home = None,
    json: Json = False,
) -> None:
    """Run a command on the mesh, and follow its output.

    A program named as ./PROGRAM is sent along. Ctrl-C cancels the job.

    Example: meshd job run --file slow.py -- python3 slow.py
    """
    from meshd.sky.timescale import parse_duration  # with numpy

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
        with suppress(MeshError):  # it has ended
            client.post(job_path(job, "/cancel"))
            print_status(f"{job} is cancelled")
        raise


def _variable(text: str) -> tuple[str, str]:
    name, has_value, value = text.partition("=")
    if not has_value and name not in os.environ:
        raise InputError("usage", f"--env {name}: it is not set here; write {name}=VALUE")
    return name, value if has_value else os.environ[name]


def _follow(client: Client, job: str, *, live: bool) -> None:
    """Reports may be lost and are bounded: the result supplies what they have left out."""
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
    for row in client.outputs(job):
        output = client.output(row)
        if not output.startswith(shown):
            print_warning("the result is not what was printed so far; it follows whole")
        print_bytes(output.removeprefix(shown))
