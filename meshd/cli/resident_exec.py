"""The `meshd resident exec` command, which runs a command beside a resident program."""

from contextlib import ExitStack
from typing import Annotated

from meshd.base.options import Option
from meshd.base.units import parse_mebibytes, parse_seconds
from meshd.cli.job import Submission, send_job, wait_for_job
from meshd.cli.job_options import Deadline, Detach, JobOptions
from meshd.cli.job_run import follow_job
from meshd.cli.job_stdin import is_stdin_redirected, spooled_stdin
from meshd.cli.output import Home, Json
from meshd.cli.resident import Name
from meshd.client.connection import Client
from meshd.client.options.completion import complete_node
from meshd.client.options.naming import naming_options
from meshd.client.options.program import (
    Command,
    Files,
    OutputSize,
    ProgramOptions,
    program_keys,
)
from meshd.client.resident_exec import build_exec
from meshd.host.adapters.terminal import working
from meshd.host.jobfiles.content import Content
from protocols.errors import InputError

Node = Annotated[
    str, Option("--on", help="Node on which the command runs.", autocompletion=complete_node)
]


def exec(
    name: Name,
    node: Node,
    command: Command = None,
    file: Files = None,
    output_size: OutputSize = None,
    deadline: Deadline = "1d",
    detach: Detach = False,
    home: Home = None,
    json: Json = False,
) -> None:
    """Run a command on one node, with a program's folder and rights, and print its output.

    The command finds the folder in $MESHD_FOLDER, and gets neither the program's files nor its
    variables. It is a job, so it waits for the node's next contact. It also runs while the program
    fails or is stopped, on a drained node, and on a full disk. Without --detach, it is cancelled
    when this command ends, as by Ctrl-C or a closed terminal. As with ssh, input from a pipe or a
    file is passed on, so add </dev/null inside a `while read` loop.

    Example: meshd resident exec fire --on s-1-1 -- sh -c 'du -a $MESHD_FOLDER'
    """
    if not command:
        raise InputError("usage", "give a command after a double dash")
    keys = program_keys(command, None, file)
    client = Client(home)
    with naming_options(ProgramOptions, JobOptions), ExitStack() as stack:
        stdin = None
        if is_stdin_redirected():
            client.get("/v1/id")  # Fail before any input is consumed.
            with working("reading standard input, which </dev/null would leave empty"):
                stdin = Content.of(stack.enter_context(spooled_stdin()))
        with working("reading the command's files"):
            job = build_exec(
                name,
                command,
                node,
                files=keys["files"],
                stdin=stdin,
                output_mb=None if output_size is None else parse_mebibytes(output_size),
                deadline_s=parse_seconds(deadline),
            )
        accepted = send_job(client, job, Submission(), None if detach else stack)
        attachment = stack.pop_all()
    with attachment:
        if json and not detach:
            return wait_for_job(client, accepted["job"], json, quiet=True, outlives=False)
        follow_job(client, accepted, live=True, detach=detach, json=json)
