"""The `meshd job run` command, which runs a program as a job without a job file."""

import os
import sys
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from itertools import chain
from pathlib import Path
from typing import Annotated, Any

from meshd.base.intake.documents import ParsedDocument
from meshd.base.options import Option
from meshd.cli.job import (
    Strict,
    StrictTimeout,
    Submission,
    build_job,
    job_failure,
    send_job,
    wait_for_job,
)
from meshd.cli.job_failures import RetryFilter, with_failed_shard
from meshd.cli.job_log_lines import whole_lines
from meshd.cli.job_options import JobOptions, with_option_groups
from meshd.cli.job_result import mention_out_files
from meshd.cli.job_reuse import describe_reuse
from meshd.cli.job_stdin import STDIN_NAME, note_unread_stdin, spooled_stdin
from meshd.cli.job_words import followed_log
from meshd.cli.output import Home, Json, format_count, print_chunks, print_result
from meshd.client.connection import Client, job_path
from meshd.client.options.completion import complete_node
from meshd.client.options.naming import naming_options
from meshd.client.options.program import (
    Command,
    ContainerOptions,
    ShardOptions,
    Texts,
    job_keys,
    program_keys,
    time_limit_warnings,
)
from meshd.client.published import held_file_finder
from meshd.host.adapters.terminal import print_bytes, print_status, print_warning, working
from meshd.host.jobfiles.build import BuiltJob, build
from meshd.host.jobfiles.content import Content
from meshd.host.jobfiles.read import check_job
from meshd.host.jobfiles.split_input import count_text_lines
from protocols.errors import InputError, MeshError

Completion = Callable[[BuiltJob], None] | None
"""A function that adds to a job what the keys of a job file cannot express."""

Published = Annotated[
    str | None,
    Option(
        "--published",
        sets="published",
        metavar="PATTERN",
        help="Run one shard for each published file that matches, with the file as its standard "
        "input. See meshd file ls.",
    ),
]
Predecessor = Annotated[
    str | None,
    Option(
        "--outputs-of",
        sets="outputs_of",
        metavar="JOB",
        help="Wait until this job has completed, and run one shard for each file that it has "
        "published. --published narrows them. The deadline starts when the wait ends.",
    ),
]
Gather = Annotated[
    bool,
    Option(
        "--gather",
        sets="takes",
        read=lambda gathers: "all" if gathers else "each",
        help="Run one shard that reads all files of --outputs-of, as for a sum.",
    ),
]
PublishedOn = Annotated[
    Texts,
    Option(
        "--published-on",
        sets="published_on",
        metavar="NODE",
        help="Match only the files of this node. Can be repeated. Default: all nodes.",
        autocompletion=complete_node,
    ),
]
PartialInputs = Annotated[
    bool,
    Option(
        "--partial",
        sets="partial",
        help="Run on the files that --published matches now, with a warning, even if some are "
        "known to be missing or to repeat others.",
    ),
]


@dataclass(frozen=True)
class InputOptions:
    """The options that give a job published files, or another job's outputs, as its inputs."""

    published: Published = None
    published_on: PublishedOn = None
    partial: PartialInputs = False
    outputs_of: Predecessor = None
    gather: Gather = False


@with_option_groups
def run(
    command: Command = None,
    *,
    container: ContainerOptions,
    shard: ShardOptions,
    inputs: InputOptions,
    job: JobOptions,
    strict: Strict = False,
    strict_timeout: StrictTimeout = None,
    home: Home = None,
    json: Json = False,
) -> None:
    """Run a command on the mesh and stream its output.

    No job file is needed. A program given as ./PROGRAM is uploaded with the job. Ctrl-C cancels the
    job. If it fails, the outputs of the shards that succeeded are still printed.

    Example: meshd job run --file slow.py -- python3 slow.py
    """
    keys = job_keys(container, shard, inputs, job)
    keys |= program_keys(command, container.image, shard.file)
    if inputs.gather and inputs.outputs_of is None:
        raise InputError("usage", "--gather needs --outputs-of")
    for key, needs in (
        ("published", "--published needs a pattern"),
        ("outputs_of", "--outputs-of needs a job"),
    ):
        if key in keys and (job.stdin or keys.pop("shards", 1) != 1 or not keys[key]):
            raise InputError("usage", f"{needs}, and replaces --stdin and --shards")
    submission = Submission.from_options(job.name, strict, strict_timeout)
    run_job(Client(home), keys, submission, job, json=json)


def run_job(
    client: Client,
    keys: dict[str, Any],
    submission: Submission,
    options: JobOptions,
    *,
    json: bool,
    complete: Completion = None,
) -> None:
    """Submit the job that these keys of a job file describe, and print its output or its id."""
    submit = _submit_stdin if options.stdin else _submit
    with naming_options(ContainerOptions, ShardOptions, InputOptions, JobOptions):
        accepted, live = submit(client, keys, submission, complete)
    follow_job(client, accepted, live=live, detach=options.detach, json=json)


def follow_job(
    client: Client, accepted: dict[str, Any], *, live: bool, detach: bool, json: bool
) -> None:
    """Print the output of a job that has just been accepted or, with `detach`, only its id."""
    if detach:
        print_result(accepted, accepted["job"], json)
        print_status(f"accepted; follow it with: meshd job watch {accepted['job']}")
    else:
        _await(client, accepted["job"], live=live, json=json)


def _submit_stdin(
    client: Client, keys: dict[str, Any], submission: Submission, complete: Completion
) -> tuple[dict[str, Any], bool]:
    """Submit a job as `_submit` does, with standard input as its input.

    No shard is left without a line, since programs such as grep fail on an empty input.
    """
    check_job(ParsedDocument(keys), Path(), "the job", "")  # Fail before any input is consumed.
    client.get("/v1/id")
    with spooled_stdin() as path:
        lines = count_text_lines(Content.of(path), keys["shards"])
        shards = max(1, min(keys["shards"], lines))
        if shards < keys["shards"]:
            print_status(
                f"meshd: standard input has {format_count(lines, 'line')}, so the job has "
                f"{format_count(shards, 'shard')} instead of {keys['shards']}"
            )
        return _submit(client, keys | {"input": str(path), "shards": shards}, submission, complete)


def _submit(
    client: Client, keys: dict[str, Any], submission: Submission, complete: Completion
) -> tuple[dict[str, Any], bool]:
    """Submit a job with these keys, and return the daemon's answer and whether output is live."""
    for warning in time_limit_warnings(keys):
        print_warning(warning)
    title = Path((keys["command"] or [keys["image"]])[0]).name[:128]
    parsed = check_job(ParsedDocument(keys), Path(), "the job", title)
    if complete is None:
        built = build_job(parsed, find=held_file_finder(client))
    else:  # Warnings about the program would not hold for the completed job.
        for warning in parsed.region_warnings:
            print_warning(warning)
        with working("reading the job's files"):
            built = build(parsed)
        complete(built)
    if "input" in keys:
        built = built._replace(input_names=(STDIN_NAME,) * keys["shards"])
    # The result of a job that publishes is the listing of its files, not what the program prints.
    is_single = len(built.spec["shards"]) == 1 and "outputs_of" not in keys
    if is_single and not keys.get("publish"):
        built.spec["live_output"] = True  # With --detach too, so that its --id names the same job.
    accepted = send_job(client, built, submission)
    if "input" not in keys:
        note_unread_stdin()
    return accepted, "live_output" in built.spec


def _await(client: Client, job: str, *, live: bool, json: bool) -> None:
    """Print a job's output or, with `json`, its final state. Ctrl-C cancels the former."""
    if json:
        return wait_for_job(client, job, json, quiet=True)
    try:
        _follow(client, job, live=live)
    except KeyboardInterrupt, BrokenPipeError:
        with suppress(MeshError):  # The job may have ended already.
            client.post(job_path(job, "/cancel"))
            print_status(f"{job} is cancelled")
        raise


def _follow(client: Client, job: str, *, live: bool) -> None:
    """Print a job's output as it arrives, and then whatever is missing from its final result.

    Live output is best effort and limited in size, so only the stored result is sure to be
    complete.
    """
    shown = b""
    log = RetryFilter()
    for row in whole_lines(followed_log(client, job, live=live), joins_stdout=False):
        offset = row.get("stdout_offset")
        if offset is None:
            print_status(*log.fresh(row).expandtabs().splitlines())
        elif offset <= len(shown):
            new = row["text"].encode("latin-1", "replace")[len(shown) - offset :]
            print_bytes(new)
            shown += new
    state: dict[str, Any] = client.get(job_path(job))
    for warning in state.get("run_warnings", ()):
        print_warning(warning)
    if state["status"] != "completed":
        with suppress(MeshError):  # The job's own error matters more.
            if not shown:
                _print_outputs(client, client.outputs(job, partial=True))
        raise job_failure(with_failed_shard(state, log.recent + shown.decode(errors="replace")))
    for line in describe_reuse(state):
        print_status(line)
    rows = client.outputs(job)
    mention_out_files(job, rows)
    if not shown:
        return _print_outputs(client, rows)
    if _print_rest(client.output_chunks(rows[0]), shown):
        return
    if sys.stdout.isatty():
        print_warning("the final result differs from the output so far; printing it in full")
    elif not _take_back(len(shown)):
        cause = "was run again" if state["replaced"] else "rewrote its output or out/result"
        message = f"{job} {cause}, so what was printed above is not its result"
        advice = f"the right output: meshd job result {job}"
        raise MeshError("output-changed", f"{message}; {advice}")
    _print_outputs(client, rows)


def _print_rest(output: Iterable[bytes], shown: bytes) -> bool:
    """Print what follows `shown` in an output, or return False if it starts differently."""
    chunks = iter(output)
    head = b""
    for chunk in chunks:
        head += chunk
        if len(head) >= len(shown):
            break
    if not head.startswith(shown):
        deque(chunks, 0)  # Damage also makes it differ, and is reported after the last chunk.
        return False
    print_chunks(chain([head.removeprefix(shown)], chunks))
    return True


def _take_back(size: int) -> bool:
    """Empty stdout if it is a file with only the `size` bytes printed so far, or return False."""
    with suppress(OSError):  # A pipe cannot seek.
        file = sys.stdout.buffer
        if file.tell() == size == os.fstat(file.fileno()).st_size:
            file.seek(0)
            file.truncate()
            return True
    return False


def _print_outputs(client: Client, rows: list[dict[str, Any]]) -> None:
    """Print the outputs that exist among `rows`, in shard order."""
    for row in rows:
        if row["cid"]:
            print_chunks(client.output_chunks(row))
