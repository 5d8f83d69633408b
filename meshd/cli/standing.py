"""The `meshd standing` commands, which run a program on each new file of some nodes."""

from collections import Counter
from itertools import islice
from pathlib import Path
from typing import Annotated, Any

import click

from meshd.base.options import Argument, Option
from meshd.cli.job_options import with_option_groups
from meshd.cli.output import (
    Columns,
    Home,
    Json,
    format_bytes,
    format_count,
    print_fields,
    print_outcome,
    print_own_work,
    print_result,
    print_table,
    program_fields,
    tabulate,
    user_column,
)
from meshd.cli.problems import describe_problem
from meshd.cli.project_tables import ProjectFolder, describe
from meshd.client.connection import Client
from meshd.client.options.program import (
    Command,
)
from meshd.client.options.standing import StandingOptions
from meshd.client.project.described import DescribedWork
from meshd.client.project.standing_item import StandingRequest
from meshd.client.standing import (
    ABSENCES,
    follow_results,
    standing_path,
)
from meshd.host.adapters.terminal import print_json, print_line, print_warning, working

LACK_OF_ROOM = ("store-full", "disk-full", "sink-full")
"""The codes with which the submitter cannot collect a node's results, because it is full itself."""

Name = Annotated[str, Argument(metavar="NAME", help="Name of the standing job.")]
Replace = Annotated[
    bool,
    Option(
        "--replace",
        help="Act as `meshd standing update` does.",
    ),
]
Folder = Annotated[
    Path | None,
    Option("--out", "-o", help="Folder to move the results to. This frees the daemon's disk."),
]
After = Annotated[
    int | None,
    Option(
        "--after",
        min=0,
        help="Number of the last result to skip. Default: the last that was moved to a folder.",
    ),
]
Count = Annotated[int | None, Option("--count", min=1, help="Exit after this many results.")]


@with_option_groups
def run(
    context: click.Context,
    name: Name,
    command: Command = None,
    replace: Replace = False,
    project: ProjectFolder = None,
    *,
    options: StandingOptions,
    home: Home = None,
    json: Json = False,
) -> None:
    """Run a program on each new file that some nodes publish.

    Each node gets the program at its next contact, and then needs no contact to run it. The program
    reads the file from stdin, and its name from $MESHD_FILE. If it creates out/.urgent, its result
    travels before the others.

    Without a program, the table tool.meshd.standing.NAME of pyproject.toml describes the job. Its
    keys are `program` and the long options below, which override them.

    Example: meshd standing run sizes --published 'images/*' --on 'sat-*' -- wc -c
    """
    work = describe(context, "standing", DescribedWork(name, command or [], options), project)
    _print_start(_order(Client(home), work, replace=replace), json)


@with_option_groups
def update(
    context: click.Context,
    name: Name,
    command: Command = None,
    project: ProjectFolder = None,
    *,
    options: StandingOptions,
    home: Home = None,
    json: Json = False,
) -> None:
    """Give a standing job a new program, and keep its results.

    Give all options again, or no program to read the table in pyproject.toml. A running job keeps
    its pattern and its present nodes, and no file is missed or repeated. A job that has stopped on
    all nodes starts again as a new one would.

    Example: meshd standing update sizes --published 'images/*' --on 'sat-*' -- wc -l
    """
    work = describe(context, "standing", DescribedWork(name, command or [], options), project)
    _print_start(_order(Client(home), work, replace=True), json)


def _order(
    client: Client, work: DescribedWork[StandingOptions], *, replace: bool
) -> dict[str, Any]:
    with working(f"sending {work.name}"):
        return StandingRequest.from_work(client, work, print_warning).order(replace=replace)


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
    print_own_work(rows, columns, "standing jobs that were started on this daemon", json=json)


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
    fields = {key: answer[key] for key in ("name", "status", "version")}
    print_fields([*fields.items(), ("files", answer["pattern"]), *program_fields(answer)])
    print_line("")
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
