"""The `meshd standing` commands, which run a program on each new file of some nodes."""

from __future__ import annotations

from collections import Counter
from itertools import islice
from pathlib import Path
from typing import Annotated, Any

import typer

from meshd.cli.job_options import with_option_groups
from meshd.cli.job_run import warn_of_time_limit
from meshd.cli.output import (
    Columns,
    Home,
    Json,
    format_bytes,
    format_count,
    print_outcome,
    print_records,
    print_result,
    print_table,
    tabulate,
    user_column,
)
from meshd.cli.problems import describe_problem
from meshd.client.connection import Client
from meshd.client.options.completion import complete_node
from meshd.client.options.program import (
    OPTION_OF_KEY,
    Command,
    ContainerOptions,
    ShardOptions,
    naming_options,
    program_keys,
)
from meshd.client.standing import (
    ABSENCES,
    build_standing,
    follow_results,
    standing_path,
    start_standing,
)
from meshd.host.adapters.terminal import print_json, print_line, print_warning
from protocols.errors import InputError

LACK_OF_ROOM = ("store-full", "disk-full", "sink-full")
"""The codes with which the submitter cannot collect a node's results, because it is full itself."""

STANDING_OPTION_OF_KEY = OPTION_OF_KEY | {
    "deadline_s": "--time-limit",
    "limits.wall_s": "--time-limit",
    "model": "--model",
}
"""The option of `meshd standing run` that sets each key of a job file."""

Name = Annotated[str, typer.Argument(metavar="NAME", help="Name of the standing job.")]
Pattern = Annotated[
    str,
    typer.Option(
        "--published", metavar="PATTERN", help="Names of the files to run on, such as 'images/*'."
    ),
]
Nodes = Annotated[
    list[str],
    typer.Option(
        "--on",
        help="Node that runs the job, or a pattern of names such as 'sat-*'. Can be repeated.",
        autocompletion=complete_node,
    ),
]
Existing = Annotated[
    bool, typer.Option("--existing", help="Include the files that are already published.")
]
RemoveFiles = Annotated[
    bool,
    typer.Option(
        "--remove-files",
        help="Remove each file from its node once it has a result, and no other job needs it.",
    ),
]
Replace = Annotated[
    bool,
    typer.Option(
        "--replace",
        help="Give the running job of this name a new program. No file is missed or repeated.",
    ),
]
Model = Annotated[
    Path | None,
    typer.Option("--model", help="ONNX model (.onnx) or WebAssembly module to run on each file."),
]
TimeLimit = Annotated[
    str, typer.Option("--time-limit", help="Time limit for one run, such as 90s or 5m.")
]
Folder = Annotated[
    Path | None,
    typer.Option(
        "--out", "-o", help="Folder to move the results to. This frees the daemon's disk."
    ),
]
After = Annotated[
    int | None,
    typer.Option(
        "--after",
        min=0,
        help="Number of the last result to skip. Default: the last that was moved to a folder.",
    ),
]
Count = Annotated[int | None, typer.Option("--count", min=1, help="Exit after this many results.")]


@with_option_groups
def run(
    name: Name,
    pattern: Pattern,
    nodes: Nodes,
    command: Command = None,
    existing: Existing = False,
    remove_files: RemoveFiles = False,
    replace: Replace = False,
    *,
    container: ContainerOptions,
    model: Model = None,
    shard: ShardOptions,
    time_limit: TimeLimit = "10m",
    home: Home = None,
    json: Json = False,
) -> None:
    """Run a program on each new file that some nodes publish.

    Each node gets the program at its next contact, and then needs no contact to run it. The program
    reads the file from stdin, and its name from $MESHD_FILE. If it creates out/.urgent, its result
    travels before the others.

    Example: meshd standing run sizes --published 'images/*' --on 'sat-*' -- wc -c
    """
    if not command and model is None and container.image is None:
        raise InputError("usage", "give a command after a double dash, an --image or a --model")
    keys = shard.to_keys(time_limit) | container.to_keys()
    if model:
        kind = "onnx" if model.suffix == ".onnx" else "wasm"
        keys |= {"kind": kind, "model": str(model), "command": command or []}
    else:
        keys |= program_keys(command, container.image, shard.file)
    client = Client(home)
    client.get("/v1/id")  # Fail before reading any files if no daemon is running.
    options = {"remove_files": remove_files, "replace": replace}
    with naming_options(keys, STANDING_OPTION_OF_KEY):
        warn_of_time_limit(keys)
        job = build_standing(keys, name, print_warning)
        answer = start_standing(client, name, job, pattern, nodes, existing, **options)
    _print_start(answer, json)


def _print_start(answer: dict[str, Any], json: bool) -> None:
    for warning in answer.get("warnings", ()):
        print_warning(warning)
    name = answer["name"]
    what = f"version {answer['version']} of {name}" if answer.get("version", 1) > 1 else name
    count = format_count(len(answer["nodes"]), "node")
    text = f"{what} is on its way to {count}; its results: meshd standing follow {name}"
    print_outcome(answer, text, json)


def ls(home: Home = None, json: Json = False) -> None:
    """List the standing jobs that were started on this daemon.

    Example: meshd standing ls
    """
    rows = Client(home).get("/v1/standing")
    columns: Columns = {
        "NAME": "name",
        **user_column(rows),
        "STATUS": "status",
        "FILES": "pattern",
        "RESULTS": "results",
        "FAILED": "failed",
        "NODES": _states,
    }
    print_records(rows, columns, "no standing jobs; start one with: meshd standing run", json=json)


def _states(row: dict[str, Any]) -> str:
    """Count a job's nodes by problem or state, as in "205 running", and any skipped files."""
    counts = Counter(node["code"] or node["state"] for node in row["nodes"])
    counts["files skipped"] = sum(node["skipped"] for node in row["nodes"])
    return ", ".join(f"{count} {state}" for state, count in counts.most_common() if count)


def show(name: Name, home: Home = None, json: Json = False) -> None:
    """Show what each node has last reported about a standing job, and its problems.

    Example: meshd standing show sizes
    """
    answer = Client(home).get(standing_path(name))
    if json:
        return print_json(answer)
    columns: Columns = {
        "NODE": "node_name",
        "STATE": "state",
        "VERSION": lambda node: node.get("version"),
        "AS OF": "heard_at",
        "FILES WAITING": "waiting",
        "RESULTS WAITING": "uncollected",
        "SKIPPED": "skipped",
        "PROBLEM": _problem_codes,
    }
    print_table(*tabulate(answer["nodes"], columns), "no nodes")
    if any(node["code"] in LACK_OF_ROOM for node in answer["nodes"]):
        print_line(
            "this daemon has no room for further results, so they wait on their nodes; "
            f"free some with: meshd standing follow {name} --out FOLDER"
        )
    for node in answer["nodes"]:
        if absence := ABSENCES.get(node["code"]):
            print_line(f"{node['node_name']}: {absence}")
        for problem in node.get("problems", ()):
            print_line(f"{node['node_name']}: {describe_problem(problem)}")


def _problem_codes(node: dict[str, Any]) -> str | None:
    codes = (node["code"], *(problem["code"] for problem in node.get("problems", ())))
    return ", ".join(dict.fromkeys(filter(None, codes))) or None


def follow(
    name: Name,
    folder: Folder = None,
    after: After = None,
    count: Count = None,
    home: Home = None,
    json: Json = False,
) -> None:
    """List the results and failures of a standing job as they arrive.

    The command runs until the job has stopped on all nodes. With --out, it resumes at the first
    result that has not been saved, even after a restart. It warns of each node that has left, has
    been declared dead or was revoked.

    Example: meshd standing follow sizes --out results
    """
    results = follow_results(Client(home), name, after, folder, warn=print_warning)
    for row in islice(results, count):
        print_result(row, _line(row), json)


def _line(row: dict[str, Any]) -> str:
    what = format_bytes(row["bytes"]) + ", urgent" * row["urgent"]
    if row["code"] != "ok":
        what = f"failed [{row['code']}] {' '.join(row['message'].split())}".rstrip()
    if (row.get("version") or 1) > 1:
        what += f"  (version {row['version']})"
    return f"{row['number']}  {row['arrived_at']}  {row['node_name']}  {row['file']}  {what}"


def stop(name: Name, home: Home = None, json: Json = False) -> None:
    """Stop a standing job on each node at its next contact.

    Finished results still arrive. Files that have no result yet are reported as cancelled.

    Example: meshd standing stop sizes
    """
    answer = Client(home).post(standing_path(name, "/stop"))
    print_outcome(answer, f"{name} stops on each node at its next contact", json)


def rm(name: Name, home: Home = None, json: Json = False) -> None:
    """Delete a stopped standing job and all of its results.

    Example: meshd standing rm sizes
    """
    answer = Client(home).post(standing_path(name, "/remove"))
    print_outcome(answer, f"{name} is deleted", json)
