"""The `meshd job rm` command, which deletes ended jobs and frees their results."""

from typing import Annotated, Any

from meshd.base.options import Argument, Option
from meshd.cli.output import Home, Json, format_bytes, format_count
from meshd.client.connection import Client, job_path
from meshd.client.options.completion import complete_job
from meshd.host.adapters.terminal import print_json, print_line, print_status
from protocols.errors import InputError

JobNames = Annotated[
    list[str] | None,
    Argument(
        metavar="[ID]...",
        help="Ids of the jobs, or unique prefixes of the ids.",
        autocompletion=complete_job,
    ),
]
Ended = Annotated[
    bool,
    Option(
        "--ended",
        help="Delete every ended job that this node accepted or leads, and the results of all "
        "ended jobs on this node.",
    ),
]

Force = Annotated[
    bool,
    Option(
        "--force",
        help="Delete the named jobs, or their incomplete results, although this node cannot tell "
        "whether they have ended. With --outputs, remove outputs whose job has no record here.",
    ),
]

Outputs = Annotated[
    bool,
    Option("--outputs", help="Remove the jobs' published outputs too, on all holders."),
]


def rm(
    jobs: JobNames = None,
    ended: Ended = False,
    force: Force = False,
    outputs: Outputs = False,
    home: Home = None,
    json: Json = False,
) -> None:
    """Delete ended jobs, and free the space of their results.

    A job is deleted with all its attempts, also on its guardians and its sink, which are told at
    their next contact. On a sink that did not accept the job, only the results there are deleted.
    Files that the job has published stay, unless you give --outputs. The command stops at the
    first job that it cannot delete.

    Example: meshd job rm 3f2a nightly
    """
    if bool(jobs) == ended:
        raise InputError("usage", "name the jobs to delete, or give --ended, but not both")
    if ended and force:
        raise InputError("usage", "--force needs the ids of jobs, and does not go with --ended")
    if ended and outputs:
        raise InputError("usage", "--outputs needs the ids of jobs, and does not go with --ended")
    client = Client(home)
    removed: list[dict[str, Any]] = client.post("/v1/jobs/remove-ended") if ended else []
    try:
        for job in dict.fromkeys(jobs or ()):
            removed.append(client.post(job_path(job, "/remove"), force=force, outputs=outputs))
    finally:
        for answer in () if json else removed:
            print_line(_describe(answer))
    if json:
        print_json(removed)
    elif not removed:
        print_status("no job has ended")


def _describe(answer: dict[str, Any]) -> str:
    text = f"removed {answer['job']}"
    if answer["results"]:
        text += (
            f" with {format_count(answer['results'], 'result')} ({format_bytes(answer['bytes'])})"
        )
    if holders := answer.get("output_holders"):
        text += f", and its outputs on {format_count(len(holders), 'node')}"
    if others := answer.get("outputs_kept_by"):
        text += f"; outputs stay on other operators' nodes: {', '.join(others)}"
    if answer["pending"]:
        text += f"; not yet confirmed by {', '.join(answer['pending'])}"
    if answer.get("record_may_remain"):
        text += (
            "; its guardians may still have the job, because this node was replaced or restored: "
            "remove it on the node that took it over too"
        )
    return text
