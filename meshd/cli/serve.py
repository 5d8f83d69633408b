"""`meshd serve`: keeps a model loaded where its clients are nearest."""

from __future__ import annotations

import os
import tempfile
import time
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Literal

import typer

from meshd.adapters.terminal import (
    ProgressLine,
    print_json,
    print_line,
    print_status,
    print_warning,
    working,
)
from meshd.cli.output import Home, Json, format_bytes, print_fields, split_names
from meshd.cli.region import Heading, Speed
from meshd.cli.transfer_progress import TransferProgress
from meshd.client.connection import Client, served_path
from meshd.client.upload import upload
from protocols.errors import InputError, MeshError

if TYPE_CHECKING:
    from meshd.models.package import ModelPackage

EVERYWHERE = "everywhere"
POLL_S = 0.2

UNPLACED_S = 10.0
"""How long the command waits while no node takes the model."""

Model = Annotated[
    str,
    typer.Argument(
        metavar="MODEL", help="An .onnx file; or a language model: its folder, or its hub name."
    ),
]
Over = Annotated[
    list[str] | None,
    typer.Option("--over", help="A city or a point; repeatable [everywhere: over each client]."),
]
On = Annotated[str, typer.Option("--on", help="Instead: these nodes alone, as A,B,C.")]
Name = Annotated[str, typer.Option("--name", help="What clients call it [its file's name].")]
Radius = Annotated[
    float | None, typer.Option("--radius-km", help="Satellites within this [all in view].")
]
Replicas = Annotated[int, typer.Option("--replicas", min=1, max=16, help="Of a place, at least.")]
ReplicasMax = Annotated[
    int, typer.Option("--replicas-max", min=1, max=16, help="Of a place, under load.")
]
Quota = Annotated[
    float, typer.Option("--quota", min=0, help="Requests a second of each client; 0: any.")
]
Stages = Annotated[
    int | None, typer.Option("--stages", min=1, help="Cut a language model into so many [by size].")
]
Bits = Annotated[Literal["4", "8", "32"] | None, typer.Option("--bits", help="Of its weights [8].")]
Context = Annotated[
    int | None, typer.Option("--context", min=2, help="Its tokens of prompt and answer [2048].")
]
Memory = Annotated[
    int | None, typer.Option("--memory-mb", min=1, help="Limit of a replica [by size].")
]
Wait = Annotated[bool, typer.Option("--wait/--no-wait", help="Return once it is loaded.")]


def serve(
    model: Model,
    over: Over = None,
    on: On = "",
    name: Name = "",
    radius_km: Radius = None,
    speed_km_h: Speed = 0.0,
    heading_deg: Heading = 0.0,
    replicas: Replicas = 1,
    replicas_max: ReplicasMax = 4,
    quota: Quota = 0.0,
    stages: Stages = None,
    bits: Bits = None,
    context: Context = None,
    memory_mb: Memory = None,
    wait: Wait = True,
    home: Home = None,
    json: Json = False,
) -> None:
    """Keep a model loaded on the satellites over a place.

    The next satellite is made ready before the present one leaves. It stays served until: meshd
    model stop NAME. A language model answers by OpenAI's protocol, at the base_url printed.

    Example: meshd serve digits.onnx --over London
    """
    client = Client(home)
    source = Path(model).expanduser()
    places = [place for place in over or () if place.lower() != EVERYWHERE]
    if (places and len(places) < len(over or ())) or (speed_km_h and not places):
        raise InputError("usage", "name places with --over, or none; a course needs its start")
    own_name = Path(os.path.normpath(source.absolute())).name.removesuffix(".onnx")
    request = {"name": name or own_name, "over": places, "on": split_names(on), "quota_hz": quota}
    request |= {"radius_km": radius_km, "speed_km_h": speed_km_h, "heading_deg": heading_deg}
    request |= {"replicas": replicas, "replicas_max": replicas_max}
    client.post("/v1/served/check", **request, kind="onnx", parts=[], memory_mb=1)
    with tempfile.TemporaryDirectory(prefix="meshd-") as scratch:
        package = package_model(model, Path(scratch), stages, bits, context)
        if package.fields["kind"] == "chat" and replicas > 1:
            raise InputError("usage", "a language model has one chain of stages over each place")
        with TransferProgress() as progress:
            upload(client, package.blobs, progress.advance)
    request |= package.fields | ({"memory_mb": memory_mb} if memory_mb else {})
    answer = client.post("/v1/served", **request)
    _report(client, _wait_or_stop(client, answer) if wait else answer, json)


def package_model(
    model: str,
    scratch: Path,
    stages: int | None = None,
    bits: str | None = None,
    context: int | None = None,
) -> ModelPackage:
    """The blobs of a file, a folder or a name at the hub."""
    from meshd.models.package import package_decoder, package_onnx

    path = Path(model).expanduser()
    if path.is_file() and path.suffix in (".safetensors", ".json"):
        raise InputError("bad-model", f"name the folder of a language model: {path.parent}")
    if path.is_file() or (path.suffix == ".onnx" and not path.is_dir()):
        if stages or bits or context:
            raise InputError("usage", "--stages, --bits and --context are for language models")
        package = package_onnx(path)
    else:
        folder = path if path.is_dir() else _download(model)
        with working("building its stages") as advance:
            package = package_decoder(
                folder,
                scratch,
                stages=stages,
                bits=int(bits or 8),
                context=context,
                advance=advance,
            )
    print_status(f"{model}: {format_bytes(package.blobs.size)}, {package.summary}")
    for warning in package.warnings:
        print_warning(warning)
    return package


def _download(model: str) -> Path:
    os.environ.setdefault("HF_HUB_DISABLE_PROGRESS_BARS", "1")
    os.environ.setdefault("HF_HUB_VERBOSITY", "error")
    from meshd.models.checkpoint import download, is_hub_name

    if not is_hub_name(model):
        message = f"{model} is no file, no folder, and no name at the hub (OWNER/MODEL)"
        raise InputError("missing-file", message)
    with working(f"downloading {model}"):
        return download(model)


def _wait_or_stop(client: Client, answer: dict[str, Any]) -> dict[str, Any]:
    """A model is not left behind by a command that fails, or is interrupted."""
    try:
        return _wait_until_loaded(client, answer)
    except (KeyboardInterrupt, MeshError):
        with suppress(MeshError):
            client.post(f"{served_path(answer['name'])}/stop")
        raise


def _wait_until_loaded(client: Client, answer: dict[str, Any]) -> dict[str, Any]:
    """With its spares, or until those fail."""
    path = served_path(answer["name"])
    began = time.monotonic()
    with ProgressLine() as progress:
        while True:
            states = [row["state"] for row in answer["replicas"] if row["role"] != "leaving"]
            if answer["status"] == "ready" and ("loading" not in states or answer["code"]):
                return answer
            is_unplaced = "loading" not in states and time.monotonic() > began + UNPLACED_S
            if is_unplaced or answer["code"] in ("bad-model", "memory-limit"):
                message = f"{answer['name']} is not served: {answer['message']}"
                raise MeshError(answer["code"] or "no-candidates", message)
            progress.show(f"loading: {states.count('ready')} of {len(states)} replicas are ready")
            time.sleep(POLL_S)
            answer = client.get(path)


def _report(client: Client, answer: dict[str, Any], json: bool) -> None:
    name = answer["name"]
    is_chat = answer["kind"] == "chat"
    endpoint = client.post("/v1/endpoint") if is_chat and not client.remote else {}
    if json:
        return print_json(answer | endpoint)
    nodes = [row["node_name"] for row in answer["replicas"] if row["role"] == "serving"]
    where = f"on {(' > ' if is_chat else ', ').join(nodes)}" if nodes else "soon"
    ask = '--prompt "Hello"' if is_chat else "--input FILE.npy"
    print_line(f"{name} is served {where}")
    if endpoint:
        print_fields([("model", name), *endpoint.items()])
    print_status(f"ask it: meshd infer {name} {ask}", f"watch it: meshd model status {name}")
