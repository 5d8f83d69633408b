"""The `meshd job run` command, which runs a program as a job without a job file."""

from __future__ import annotations

import math
import os
import sys
from collections.abc import Callable
from contextlib import suppress
from itertools import takewhile
from pathlib import Path
from typing import Annotated, Any

import typer

from meshd.base.intake.documents import ParsedDocument
from meshd.base.names import some_names
from meshd.base.sizes import parse_mebibytes
from meshd.cli.completion import complete_node
from meshd.cli.job import (
    JobId,
    Strict,
    StrictTimeout,
    Submission,
    build_job,
    job_failure,
    send_job,
    wait_for_job,
)
from meshd.cli.job_result import mention_out_files
from meshd.cli.job_stdin import STDIN_NAME, note_unread_stdin, spooled_stdin
from meshd.cli.job_words import followed_log
from meshd.cli.output import Home, Json, format_count, parse_seconds
from meshd.client.connection import Client, job_path
from meshd.client.published import held_file_finder
from meshd.host.adapters.terminal import print_bytes, print_status, print_warning, working
from meshd.host.jobfiles.build import BuiltJob, build
from meshd.host.jobfiles.content import Content
from meshd.host.jobfiles.read import check_job
from meshd.host.jobfiles.split_input import count_text_lines
from protocols import abilities
from protocols.bounds import DEADLINE_S_MAX, SLOTS_MAX, WORK_S_MAX
from protocols.errors import InputError, MeshError
from protocols.features import V4_DEADLINE_S_MAX, V4_WORK_S_MAX
from protocols.jobspec import RETRIES, SHM_MB, Limits

Texts = list[str] | None

Completion = Callable[[BuiltJob], None] | None
"""A function that adds to a job what the keys of a job file cannot express."""

Command = Annotated[
    Texts,
    typer.Argument(
        metavar="[-- CMD...]", help="Program to run and its arguments, after a double dash."
    ),
]
ImageOption = Annotated[
    str | None,
    typer.Option(
        "--image",
        metavar="IMAGE",
        help="Container image to run in: an archive, an OCI layout or a registry reference. "
        "Without a command, the image's own runs.",
    ),
]
UserOption = Annotated[
    str | None,
    typer.Option(
        "--user",
        metavar="USER[:GROUP]",
        help="Name or number of the user in the image. Default: the image's user.",
    ),
]
Entrypoint = Annotated[
    str | None,
    typer.Option(
        "--entrypoint",
        metavar="PROGRAM",
        help="Program that replaces the image's entrypoint and command, or '' for none.",
    ),
]
ShmOption = Annotated[
    str | None,
    typer.Option(
        "--shm-size",
        metavar="SIZE",
        help=f"Size of /dev/shm in the image, such as 2G. Default: {SHM_MB}M.",
    ),
]
NetworkOption = Annotated[
    str,
    typer.Option(
        "--network",
        metavar="host|none",
        help="Network of the command: the node's (host), or only a localhost of its own (none).",
    ),
]
Files = Annotated[
    Texts,
    typer.Option(
        "--file",
        "-f",
        help="File or folder to upload into the command's working directory. Can be repeated.",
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
Stdin = Annotated[
    bool,
    typer.Option(
        "--stdin",
        "-i",
        help="Read standard input to its end and send it to the command, split by lines among the "
        "shards. Without this option, nothing is read.",
    ),
]
Published = Annotated[
    str | None,
    typer.Option(
        "--published",
        metavar="PATTERN",
        help="Run one shard for each published file that matches, with the file as its standard "
        "input. See meshd file ls.",
    ),
]
PublishedOn = Annotated[
    Texts,
    typer.Option(
        "--published-on",
        metavar="NODE",
        help="Match only the files of this node. Can be repeated. Default: all nodes.",
        autocompletion=complete_node,
    ),
]
KeepGoing = Annotated[
    bool,
    typer.Option("--keep-going", help="Let the other shards finish after a shard has failed."),
]
Retries = Annotated[
    int | None,
    typer.Option(
        "--retries",
        min=0,
        max=100,
        help=f"Number of times that a failed shard is run again. Default: {RETRIES}.",
    ),
]
Memory = Annotated[
    str | None,
    typer.Option(
        "--memory",
        metavar="SIZE",
        help="Memory that each shard reserves and may use, such as 2G, or a number of MiB. "
        f"Default: a limit of {Limits().memory_mb}, and no reservation.",
    ),
]
Cores = Annotated[
    int,
    typer.Option(
        "--cores", min=1, max=SLOTS_MAX, help="Number of a node's slots that each shard occupies."
    ),
]
Publish = Annotated[
    str | None,
    typer.Option(
        "--publish",
        metavar="PREFIX",
        help="Publish the outputs under this prefix on the nodes that made them, for later jobs.",
    ),
]
PublishCopies = Annotated[
    int | None,
    typer.Option(
        "--publish-copies",
        min=1,
        max=2,
        help="Number of nodes that hold each published output. Default: 1.",
    ),
]
Speculate = Annotated[
    bool,
    typer.Option(
        "--speculate",
        help="Start a backup copy of a shard that is much slower than the others. The program must "
        "be safe to run twice at once.",
    ),
]
OutputSize = Annotated[
    str | None,
    typer.Option(
        "--output-size",
        metavar="SIZE",
        help="Output limit of each shard, such as 100M, or a number of MiB. "
        f"Default: {Limits().output_mb}.",
    ),
]
Labels = Annotated[
    Texts,
    typer.Option("--label", help="Run only on nodes that have this label. Can be repeated."),
]
Region = Annotated[
    str | None,
    typer.Option(
        "--region",
        metavar="PLACE",
        help="Run only on nodes that are over this region: a name from meshd region catalog, a "
        "GeoJSON file, or coordinates such as 51.5,-0.1.",
    ),
]
Radius = Annotated[
    float | None,
    typer.Option("--radius-km", help="Radius of the region, in kilometres. Default: 1000."),
]


def run(
    command: Command = None,
    image: ImageOption = None,
    user: UserOption = None,
    entrypoint: Entrypoint = None,
    shm_size: ShmOption = None,
    network: NetworkOption = "host",
    file: Files = None,
    env: Variables = None,
    stdin: Stdin = False,
    published: Published = None,
    published_on: PublishedOn = None,
    publish: Publish = None,
    publish_copies: PublishCopies = None,
    shards: Shards = 1,
    keep_going: KeepGoing = False,
    retries: Retries = None,
    speculate: Speculate = False,
    cores: Cores = 1,
    memory: Memory = None,
    output_size: OutputSize = None,
    node: Nodes = None,
    label: Labels = None,
    region: Region = None,
    radius_km: Radius = None,
    deadline: Deadline = "10m",
    name: JobId = None,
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
    _check_stray_options(command or [])
    keys = job_keys(env, shards, keep_going, retries, deadline, memory, output_size, cores)
    keys |= output_keys(publish, publish_copies, speculate)
    keys |= program_keys(command, image, file)
    keys |= container_keys(image, user, entrypoint, shm_size, network)
    keys["placement"] = placement_keys(node, label, region, radius_km)
    keys = _with_published(keys, published, published_on, stdin)
    submission = Submission.from_options(name, strict, strict_timeout)
    run_job(Client(home), keys, submission, stdin=stdin, json=json)


def _with_published(
    keys: dict[str, Any], pattern: str | None, nodes: Texts, stdin: bool
) -> dict[str, Any]:
    """Return the keys of a job file with the options that take published files as inputs."""
    if pattern is not None and (stdin or keys["shards"] != 1 or not pattern):
        raise InputError("usage", "--published needs a pattern, and replaces --stdin and --shards")
    kept = {key: value for key, value in keys.items() if not (pattern and key == "shards")}
    return kept | {"published": pattern or "", "published_on": nodes or []}


def output_keys(publish: str | None, copies: int | None, speculate: bool) -> dict[str, Any]:
    """Return the keys of a job file for the options that publish outputs or make backup copies.

    Raises:
        InputError: "usage" if there are copies without a prefix.
    """
    if copies is not None and publish is None:
        raise InputError("usage", "--publish-copies needs --publish")
    return {"publish": publish, "publish_copies": copies, "speculate": speculate or None}


def program_keys(command: Texts, image: str | None, files: Texts) -> dict[str, Any]:
    """Return the keys of a job file for a command, its image and its files.

    A program that is given as ./PROGRAM is one of the files.

    Raises:
        InputError: "usage" if there is neither a command nor an image, or the image is empty.
    """
    if image == "":  # An unset shell variable must not run the command on the bare node.
        raise InputError("usage", "--image needs a path or a registry reference")
    if not (command or image):
        raise InputError("usage", "give a command after a double dash, or an --image")
    words = command or []
    own = [name for name in words[:1] if name.startswith("./") and Path(name).is_file()]
    return {"command": words, "image": image or "", "files": [*(files or ()), *own]}


def container_keys(
    image: str | None, user: str | None, entrypoint: str | None, shm_size: str | None, network: str
) -> dict[str, Any]:
    """Return the keys of a job file for the options that `docker run` has too.

    Raises:
        InputError: "usage" if an option lacks its image, or "bad-size".
    """
    for option, value in (("--user", user), ("--entrypoint", entrypoint), ("--shm-size", shm_size)):
        if value is not None and not image:
            raise InputError("usage", f"{option} applies only inside an image; add --image")
    shm_mb = None if shm_size is None else parse_mebibytes(shm_size)
    if shm_mb and shm_mb >= 1 << 20 and str(shm_size).isdecimal():  # Docker counts bytes.
        shm_mb = math.ceil(shm_mb / (1 << 20))
    return {"user": user, "entrypoint": entrypoint, "shm_mb": shm_mb, "network": network}


def job_keys(
    env: Texts,
    shards: int,
    keep_going: bool,
    retries: int | None,
    deadline: str,
    memory: str | None,
    output_size: str | None,
    cores: int = 1,
) -> dict[str, Any]:
    """Return the keys of a job file for these options."""
    seconds = parse_seconds(deadline)
    return {
        "env": dict(map(_variable, env or ())),
        "shards": shards,
        "keep_going": keep_going,
        "retries": RETRIES if retries is None else retries,
        "deadline_s": seconds,
        "limits": _limits(seconds, memory, output_size) | {"cores": cores},
    }


def placement_keys(
    nodes: Texts, labels: Texts, region: str | None, radius_km: float | None
) -> dict[str, Any]:
    """Return the `placement` table of a job file for these options."""
    return {"nodes": nodes or [], "labels": labels or [], **_region(region, radius_km)}


def run_job(
    client: Client,
    keys: dict[str, Any],
    submission: Submission,
    *,
    stdin: bool,
    json: bool,
    complete: Completion = None,
) -> None:
    """Submit the job that these keys of a job file describe, and print its output."""
    job, live = (_submit_stdin if stdin else _submit)(client, keys, submission, complete)
    _await(client, job, live=live, json=json)


def with_possible_time_limit(client: Client, keys: dict[str, Any]) -> dict[str, Any]:
    """Return the keys from `job_keys` with a time limit that all nodes accept, and warn of that.

    The options give one time for the job and for its shards. A long one is often meant for a wait
    between passes, so it does not keep the job from nodes of earlier releases.
    """
    seconds = keys["deadline_s"]
    if not V4_WORK_S_MAX < seconds <= DEADLINE_S_MAX:
        return keys
    rows = client.get("/v1/nodes") if seconds <= V4_DEADLINE_S_MAX else []
    unable = (row for row in rows if not abilities.LONG_RUN_TIMES.is_among(row.get("features", ())))
    old = [row["name"] for row in unable if row["state"] != "left"]
    if old:
        print_warning(f"a shard may run for only 24 hours until you upgrade {some_names(old)}")
        return keys | {"limits": keys["limits"] | {"wall_s": V4_WORK_S_MAX}}
    if seconds > WORK_S_MAX:
        print_warning(f"a shard may run for only {WORK_S_MAX // 86_400} days")
    return keys


def _check_stray_options(command: list[str]) -> None:
    """Keep `meshd job run grep -i word` from running `grep word` in silence.

    Without "--", options after the program's name are taken as meshd's. Scripts may rely on that
    for -e and -f, so those only get a warning.

    Raises:
        InputError: "usage" if -i follows the program's name.
    """
    words = list(takewhile("--".__ne__, sys.argv))
    words = words[words.index("run") + 1 :] if "run" in words else []
    if not command or command[0] not in words or sys.argv[len(sys.argv) - len(command) - 1] == "--":
        return
    for word in words[words.index(command[0]) :]:
        advice = f"to pass it to {command[0]}, write: meshd job run -- {command[0]} ..."
        if word.startswith("-i"):
            raise InputError("usage", f"{word} after the program's name is ambiguous; {advice}")
        if word.startswith(("-e", "-f", "--user", "--network")):
            print_warning(f"{word} is taken as an option of meshd; {advice}")


def _limits(seconds: float, memory: str | None, output_size: str | None) -> dict[str, float]:
    """Return the `limits` table of a job file for these options.

    Raises:
        InputError: "bad-size" if a size cannot be read.
    """
    limits = {"wall_s": min(seconds, WORK_S_MAX)}
    for key, text in (("memory_mb", memory), ("output_mb", output_size)):
        if text is not None:
            limits[key] = parse_mebibytes(text)
    return limits


def _region(place: str | None, radius_km: float | None) -> dict[str, Any]:
    """Return the `region` key of a job file's placement for these options, if there is one."""
    if place is None and radius_km is not None:
        raise InputError("usage", "--radius-km needs --region")
    radius = {} if radius_km is None else {"radius_km": radius_km}
    return {} if place is None else {"region": {"place": place, **radius}}


def _submit_stdin(
    client: Client, keys: dict[str, Any], submission: Submission, complete: Completion
) -> tuple[str, bool]:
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
) -> tuple[str, bool]:
    """Submit a job built from job file keys, and return its id and whether its output is live."""
    keys = with_possible_time_limit(client, keys)
    title = Path((keys["command"] or [keys["image"]])[0]).name[:128]
    parsed = check_job(ParsedDocument(keys), Path(), "the job", title)
    if complete is None:
        built = build_job(parsed, find=held_file_finder(client, print_warning))
    else:  # Warnings about the program would not hold for the completed job.
        for warning in parsed.region_warnings:
            print_warning(warning)
        with working("reading the job's files"):
            built = build(parsed)
        complete(built)
    if "input" in keys:
        built = built._replace(input_names=(STDIN_NAME,) * keys["shards"])
    if len(built.spec["shards"]) == 1 and all(
        "job.live_output" in n.get("features", ()) for n in client.get("/v1/nodes")
    ):
        built.spec["live_output"] = True
    job = send_job(client, built, submission)["job"]
    if "input" not in keys:
        note_unread_stdin()
    return job, "live_output" in built.spec


def _await(client: Client, job: str, *, live: bool, json: bool) -> None:
    """Print a job's output or, with `json`, its final state. Ctrl-C cancels the former."""
    if json:
        return wait_for_job(client, job, json, quiet=True)
    try:
        _follow(client, job, live=live)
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
    for row in followed_log(client, job, live=live):
        offset = row.get("stdout_offset")
        if offset is None:
            print_status(*row["text"].expandtabs().splitlines())
        elif offset <= len(shown):
            new = row["text"].encode("latin-1", "replace")[len(shown) - offset :]
            print_bytes(new)
            shown += new
    state: dict[str, Any] = client.get(job_path(job))
    if state["status"] != "completed":
        with suppress(MeshError):  # The job's own error matters more.
            if not shown:
                _print_outputs(client, client.outputs(job, partial=True))
        raise job_failure(state)
    rows = client.outputs(job)
    mention_out_files(job, rows)
    if not shown:
        return _print_outputs(client, rows)
    output = client.output(rows[0])
    if not output.startswith(shown):
        if sys.stdout.isatty():
            print_warning("the final result differs from the output so far; printing it in full")
        elif not _take_back(len(shown)):
            cause = "was run again" if state["replaced"] else "rewrote its output or out/result"
            message = f"{job} {cause}, so what was printed above is not its result"
            advice = f"the right output: meshd job result {job}"
            raise MeshError("output-changed", f"{message}; {advice}")
    print_bytes(output.removeprefix(shown))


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
            print_bytes(client.output(row))
