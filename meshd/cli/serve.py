"""The commands `meshd model serve` and `update`, which keep a model loaded near its clients."""

from __future__ import annotations

import os
import shlex
import time
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import click

from meshd.base.options import Argument, Option
from meshd.cli.job_options import with_option_groups
from meshd.cli.model import log_lines, rollback_text
from meshd.cli.output import Home, Json, format_bytes, print_fields
from meshd.cli.project_tables import ProjectFolder, describe
from meshd.cli.resident_report import warn_of_kept_secrets
from meshd.cli.transfer_progress import TransferProgress
from meshd.client.connection import Client, served_path
from meshd.client.models import check_model, order_model
from meshd.client.options.completion import complete_model
from meshd.client.options.model import ModelOptions
from meshd.client.options.resident import read_secrets
from meshd.client.project.described import DescribedWork
from meshd.client.project.file import has_table, lacking_table
from meshd.client.project.model_item import is_server, packaged
from meshd.host.adapters.terminal import (
    ProgressLine,
    print_json,
    print_line,
    print_status,
    print_warning,
)
from protocols.errors import InputError, MeshError

if TYPE_CHECKING:
    from meshd.apps.serving.models.package import ModelPackage

POLL_S = 0.2
"""Seconds between status requests while waiting for the model to load."""

UNPLACED_S = 10.0
"""Seconds after which a command stops waiting if no node is loading the model."""

Words = Annotated[
    list[str] | None,
    Argument(
        metavar="[MODEL | -- COMMAND...]",
        help="An .onnx file, or a language or embedding model as a folder or a Hugging Face name "
        "(OWNER/MODEL). After a double dash, the command of your own HTTP server.",
    ),
]
Name = Annotated[
    str,
    Option(
        "--name",
        help="Name by which clients request the model. Default: the name of its folder, or of its "
        "file without .onnx. A server has no default.",
    ),
]
Wait = Annotated[
    bool,
    Option("--wait/--no-wait", help="Wait until the model is loaded and ready for requests."),
]
ServedName = Annotated[
    str,
    Argument(metavar="NAME", help="Name of the served model.", autocompletion=complete_model),
]
DryRun = Annotated[
    bool,
    Option("--dry-run", help="Check the new version and list its changes, but stop there."),
]
Retry = Annotated[bool, Option("--retry", help="Try a version again although it was rolled back.")]


def _default_name(model: str) -> str:
    source = Path(model).expanduser().absolute()
    return Path(os.path.normpath(source)).name.removesuffix(".onnx")


@with_option_groups
def serve(
    context: click.Context,
    options: ModelOptions,
    words: Words = None,
    name: Name = "",
    project: ProjectFolder = None,
    wait: Wait = True,
    home: Home = None,
    json: Json = False,
) -> None:
    """Serve a model, or your own HTTP server, from the satellites over a place.

    The model is loaded on the next satellite before the current one moves out of range, and stays
    served until `meshd model stop NAME`. Send requests with `meshd model infer`. Language models
    and embedding models also have an OpenAI-compatible API at the base_url that is printed.

    A command after a double dash, or an --image, is a server, such as llama-server, vLLM or a
    FastAPI app. It gets requests once it is healthy. Its nodes need --allow-command.

    MODEL may also be the NAME of a table tool.meshd.model.NAME in pyproject.toml. Its keys are
    `program`, which names the model or is a server's command as a list, and the long options
    below, which override them.

    Example: meshd model serve digits.onnx --region London

    Example: meshd model serve --name api --with uvicorn -f app.py -- uvicorn app:app --port {port}
    """
    client = Client(home)
    typed = _typed(context, name, words or [], options)
    if not name:
        if typed.is_command or not words:
            raise InputError(
                "usage", "give a MODEL, or --name NAME with a server's command or image"
            )
        if project or has_table(Path(), "model", words[0]):
            typed = DescribedWork(words[0], [], options)
        else:
            typed = replace(typed, name=_default_name(words[0]))
    work = _described(context, typed, project)
    if not is_server(work):  # Only its own request tells which nodes may host a server.
        with work.naming_keys():
            check_model(client, work.name, work.options, work.folder)
    answer = _order(client, work, work.project, is_update=False, dry_run=False)
    _report(client, _wait_or_stop(client, answer) if wait else answer, json)


@with_option_groups
def update(
    context: click.Context,
    name: ServedName,
    options: ModelOptions,
    words: Words = None,
    project: ProjectFolder = None,
    dry_run: DryRun = False,
    retry: Retry = False,
    wait: Wait = True,
    home: Home = None,
    json: Json = False,
) -> None:
    """Replace a served model or its options, without an interruption.

    The new version is loaded beside the old one, and takes over when it is ready. If it does not
    load, the old one goes on. Give all options again: one that is left out gets its default.
    Without a model, the table in pyproject.toml describes the version, as for `serve`.

    Example: meshd model update digits digits.onnx --region London --replicas 2

    Example: meshd model update api --with uvicorn -f app.py -- uvicorn app:app --port {port}
    """
    client = Client(home)
    old = client.get(served_path(name))
    how = {"is_update": True, "dry_run": dry_run, "retry": retry}
    work = _described(context, _typed(context, old["name"], words or [], options), project)
    answer = _order(client, work, work.project or old.get("project", ""), **how)
    warn_of_kept_secrets(read_secrets(work.options.server.secret))
    changes = answer["changes"]
    if not json:
        print_line(*changes or ["nothing changes"])
    if wait and not dry_run:
        answer = _wait_until_updated(client, answer) | {"changes": changes}
    if answer["rolled_back"] and not (dry_run and changes):
        advice = "correct the model or its options, or add --retry to try it again"
        if answer["kind"] == "server":
            advice += f"; see its log: meshd model logs {shlex.quote(answer['name'])}"
        raise MeshError(answer["update_code"], f"{rollback_text(answer)}; {advice}")
    if json:
        print_json(answer)
    elif not dry_run:
        state = "is ordered" if answer["previous"] else "is served"
        print_line(f"version {answer['version']} of {answer['name']} {state}")


def _typed(
    context: click.Context, name: str, words: list[str], options: ModelOptions
) -> DescribedWork[ModelOptions]:
    """Return a model as it was typed. Its words are a command if they follow a double dash."""
    is_command = bool(words) and words == context.meta["after_dashes"]
    if len(words) > 1 and not is_command:
        advice = "a server's command follows a double dash, and its files are sent with --file"
        raise InputError("usage", f"give one model, not {words[0]!r} and {words[1]!r}; {advice}")
    return DescribedWork(name, words, options, is_command=is_command)


def _described(
    context: click.Context, typed: DescribedWork[ModelOptions], project: Path | None
) -> DescribedWork[ModelOptions]:
    work = describe(context, "model", typed, project)
    if not (work.program or work.table or is_server(work)):
        message = "name the new model, or a server's command after a double dash"
        raise InputError("usage", f"{message}; {lacking_table('model', work.name)}")
    return replace(work, is_command=typed.is_command) if typed.program else work


def _order(
    client: Client, work: DescribedWork[ModelOptions], project: str, **how: bool
) -> dict[str, Any]:
    """Package a model and order it, with progress and warnings on the terminal."""
    with work.naming_keys(), packaged(client, work, project, print_warning) as built:
        print_package(work.name if is_server(work) else work.program[0], built.package)
        with TransferProgress() as progress:
            answer = order_model(client, built, **how, progress=progress.advance)
    for warning in answer.get("warnings", ()):
        print_warning(warning)
    return answer


def print_package(model: str, package: ModelPackage) -> None:
    print_status(f"{model}: {format_bytes(package.blobs.size)}, {package.summary}")


def _wait_until_updated(client: Client, answer: dict[str, Any]) -> dict[str, Any]:
    """Poll until the version last ordered has taken over or was rolled back; return the status.

    Raises:
        MeshError: If no node loads the version, or somebody orders another. The order stays.
    """
    name = answer["name"]
    version = answer["version"]
    watch = f"watch it: meshd model show {shlex.quote(name)}"
    loading_at = time.monotonic()
    with ProgressLine() as progress:
        while answer["previous"] and not answer["rolled_back"]:
            states = [row["state"] for row in answer["replicas"] if row["version"] == version]
            is_loading = "loading" in states or answer["status"] == "elsewhere"
            if is_loading and not answer["update_code"]:
                loading_at = time.monotonic()
            if time.monotonic() > loading_at + UNPLACED_S:
                message = f"version {version} of {name} is not loaded yet, and stays ordered: "
                message += f"{answer['update_message']}; {watch}"
                raise MeshError(answer["update_code"] or "no-candidates", message)
            parts = (
                f"loading version {version}",
                answer["update_message"],
                "Ctrl-C leaves it ordered",
            )
            progress.show("; ".join(filter(None, parts)))
            time.sleep(POLL_S)
            answer = client.get(served_path(name))
            if answer["version"] != version:
                message = f"another version of {name} was ordered meanwhile; {watch}"
                raise MeshError("not-running", message)
    return answer


def _wait_or_stop(client: Client, answer: dict[str, Any]) -> dict[str, Any]:
    """Wait until the model is loaded, and stop serving it if the wait fails or is interrupted."""
    try:
        return _wait_until_loaded(client, answer)
    except KeyboardInterrupt, MeshError:
        path = served_path(answer["name"])
        with suppress(MeshError, KeyboardInterrupt):
            if answer["kind"] == "server":  # Its log ends with the model.
                print_status(*log_lines(client.get(f"{path}/logs")[:1]))
        with suppress(MeshError):
            client.post(f"{path}/stop")
        raise


def _wait_until_loaded(client: Client, answer: dict[str, Any]) -> dict[str, Any]:
    """Poll until the model is ready and its standbys have loaded or failed; return its status.

    Raises:
        MeshError: If the model is invalid or exceeds its memory limit, or if no node loads it.
    """
    path = served_path(answer["name"])
    began = time.monotonic()
    with ProgressLine() as progress:
        while True:
            states = [row["state"] for row in answer["replicas"] if row["role"] != "leaving"]
            if answer["status"] == "ready" and ("loading" not in states or answer["code"]):
                return answer
            is_unplaced = "loading" not in states and time.monotonic() > began + UNPLACED_S
            if is_unplaced or answer["code"] in ("bad-model", "memory-limit", "gpu-memory-limit"):
                message = f"{answer['name']} is not served: {answer['message']}"
                raise MeshError(answer["code"] or "no-candidates", message)
            ready = f"{states.count('ready')} of {len(states)} replicas are ready"
            progress.show(f"loading: {ready}" + f"; {answer['message']}" * bool(answer["message"]))
            time.sleep(POLL_S)
            answer = client.get(path)


def _report(client: Client, answer: dict[str, Any], json: bool) -> None:
    name = answer["name"]
    is_chat = answer["kind"] == "chat"
    takes_text = answer["kind"] != "onnx"
    endpoint = client.post("/v1/endpoint") if takes_text and not client.remote else {}
    if endpoint and answer["kind"] == "server":
        endpoint["server_url"] = f"{endpoint['base_url'].removesuffix('/v1')}/models/{name}/"
    if json:
        return print_json(answer | endpoint)
    nodes = [row["node_name"] for row in answer["replicas"] if row["role"] == "serving"]
    where = f"on {(' > ' if is_chat else ', ').join(nodes)}" if nodes else "soon"
    ask = '--prompt "Hello"' if takes_text else "--input FILE.npy"
    print_line(f"{name} is served {where}")
    if endpoint:
        print_fields([("model", name), *endpoint.items()])
    word = shlex.quote(name)
    hint = f"ask it: meshd model infer {word} {ask}"
    if answer["kind"] == "server":
        hint = f"read its log: meshd model logs {word}"
    print_status(hint, f"watch it: meshd model show {word}")
