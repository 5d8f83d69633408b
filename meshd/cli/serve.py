"""The `meshd model serve` command, which keeps a model loaded on nodes near its clients."""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Literal

import typer

from meshd.base.units import parse_mebibytes
from meshd.cli.output import Home, Json, format_bytes, print_fields, split_names
from meshd.cli.transfer_progress import TransferProgress
from meshd.client.connection import Client, served_path
from meshd.client.options.place import Heading, Speed
from meshd.client.options.program import OperatorName, naming_options
from meshd.client.upload import upload
from meshd.host.adapters.region_files import read_outline
from meshd.host.adapters.scratch_folder import scratch_folder
from meshd.host.adapters.terminal import (
    ProgressLine,
    print_json,
    print_line,
    print_status,
    print_warning,
    working,
)
from protocols.errors import InputError, MeshError

if TYPE_CHECKING:
    from meshd.apps.serving.models.package import ModelPackage

EVERYWHERE = "everywhere"
"""Value of `--region` that serves the model over each client instead of over fixed places."""

POLL_S = 0.2
"""Seconds between status requests while waiting for the model to load."""

UNPLACED_S = 10.0
"""Seconds after which `meshd model serve` gives up if no node is loading the model."""

Model = Annotated[
    str,
    typer.Argument(
        metavar="MODEL",
        help="Model to serve: an .onnx file, or a language or embedding model as a folder or a "
        "Hugging Face name (OWNER/MODEL).",
    ),
]
Over = Annotated[
    list[str] | None,
    typer.Option(
        "--region",
        help="City, LAT,LON point, named region or GeoJSON file over which to keep the model "
        "loaded. Can be repeated. "
        "Default: everywhere, which means over each client.",
    ),
]
On = Annotated[
    str,
    typer.Option(
        "--on",
        help="Load the model only on these nodes, comma-separated. Without --region, they are "
        "in order of preference.",
    ),
]
Labels = Annotated[
    list[str] | None,
    typer.Option("--label", help="Use only nodes that have this label. Can be repeated."),
]
Accelerator = Annotated[
    str,
    typer.Option(
        "--accelerator",
        help="Use only nodes that have this accelerator, such as cuda or cpu, and run the model on "
        "it. Default: the best accelerator of each node.",
    ),
]
Spread = Annotated[
    Literal["planes", "operators"] | None,
    typer.Option(
        "--spread", help="Spread the replicas of each place over orbital planes or over operators."
    ),
]
Sunlit = Annotated[bool, typer.Option("--sunlit", help="Use only nodes that are in sunlight.")]
OnlyInRegion = Annotated[
    bool,
    typer.Option(
        "--only-in-region",
        help="Use only nodes that are over a --region, even if requests then have to wait. "
        "Default: the nearest node serves while no satellite is overhead.",
    ),
]
Name = Annotated[
    str,
    typer.Option(
        "--name",
        help="Name by which clients request the model. Default: the name of its folder, or of its "
        "file without .onnx.",
    ),
]
Radius = Annotated[
    float | None,
    typer.Option(
        "--radius-km",
        help="Use only satellites within this distance of the place, in km. A smaller radius "
        "gives shorter round trips and more handovers. Default: any "
        "satellite in view of a city or point, and 1000 around an outline.",
    ),
]
Replicas = Annotated[
    int,
    typer.Option("--replicas", min=1, max=16, help="Minimum number of replicas for each place."),
]
ReplicasMax = Annotated[
    int,
    typer.Option(
        "--replicas-max",
        min=1,
        max=16,
        help="Maximum number of replicas for each place when scaling up under load.",
    ),
]
Quota = Annotated[
    float,
    typer.Option(
        "--quota",
        min=0,
        help="Rate limit for each client daemon at each replica, in requests per second; 0 means "
        "no limit.",
    ),
]
Stages = Annotated[
    int | None,
    typer.Option(
        "--split",
        min=1,
        help="Number of pipeline stages to split a language model into. Default: enough to keep "
        "each stage within 512 MB, or as close to that as the model allows.",
    ),
]
Bits = Annotated[
    Literal["4", "8", "32"] | None,
    typer.Option(
        "--bits",
        help="Bits per weight of a language model: 4 or 8 to quantise it, 32 for full precision. "
        "Default: 8.",
    ),
]
Context = Annotated[
    int | None,
    typer.Option(
        "--context",
        min=2,
        help="Context length of a language model (prompt plus response), in tokens. Default: "
        "2048, or the model's maximum if that is lower.",
    ),
]
Memory = Annotated[
    str | None,
    typer.Option(
        "--memory",
        metavar="SIZE",
        help="Memory limit of each replica, such as 2G, or a number of MiB. Default: estimated "
        "from the size of the model.",
    ),
]
Wait = Annotated[
    bool,
    typer.Option("--wait/--no-wait", help="Wait until the model is loaded and ready for requests."),
]


def _fixed_places(over: list[str], speed_km_h: float) -> list[str]:
    """Return the places that `--region` names, which are none for "everywhere"."""
    places = [place for place in over if place.lower() != EVERYWHERE]
    if places and len(places) < len(over):
        raise InputError("usage", "--region everywhere cannot be combined with other places")
    if speed_km_h and not places:
        raise InputError("usage", "--speed-km-h needs a starting point: add --region PLACE")
    return places


def _places_with_outlines(places: list[str], radius_km: float | None) -> dict[str, Any]:
    """Return the keys of a request that name its places, after reading their GeoJSON files."""
    if radius_km is not None and not places:
        print_warning("--radius-km has no effect without a place: add --region PLACE")
    radius_km = 1_000.0 if radius_km is None else radius_km
    read = [read_outline(place, radius_km, warn=print_warning) for place in places]
    outlines = {name: outline for name, outline in read if outline}
    if any(outline != outlines.get(name, "") for name, outline in read):
        raise InputError("usage", "two GeoJSON files of --region have the same name; rename one")
    return {"over": [name for name, _ in read], **({"outlines": outlines} if outlines else {})}


def _default_name(model: str) -> str:
    source = Path(model).expanduser().absolute()
    return Path(os.path.normpath(source)).name.removesuffix(".onnx")


def _memory_limit(text: str | None) -> dict[str, int]:
    """Return the key of a request that `--memory` sets, if the option was given."""
    if text is None:
        return {}
    if (mebibytes := parse_mebibytes(text)) == 0:
        raise InputError("usage", "--memory must be at least 1M")
    return {"memory_mb": mebibytes}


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
    memory: Memory = None,
    wait: Wait = True,
    home: Home = None,
    json: Json = False,
    label: Labels = None,
    operator: OperatorName = "",
    accelerator: Accelerator = "",
    spread: Spread = None,
    sunlit: Sunlit = False,
    only_in_region: OnlyInRegion = False,
) -> None:
    """Serve a model from the satellites over a place.

    The model is loaded on the next satellite before the current one moves out of range, and stays
    served until `meshd model stop NAME`. Send requests with `meshd model infer`. Language models
    and embedding models also have an OpenAI-compatible API at the base_url that is printed.

    Example: meshd model serve digits.onnx --region London
    """
    client = Client(home)
    limit = _memory_limit(memory)
    request = {"name": name or _default_name(model), "on": split_names(on), "quota_hz": quota}
    request |= _places_with_outlines(_fixed_places(over or [], speed_km_h), radius_km)
    request |= {"radius_km": radius_km, "speed_km_h": speed_km_h, "heading_deg": heading_deg}
    request |= {"replicas": replicas, "replicas_max": replicas_max}
    constraints = {"labels": label, "operator": operator, "accelerator": accelerator}
    wanted = {**constraints, "spread": spread, "sunlit": sunlit, "only_in_region": only_in_region}
    request |= {key: value for key, value in wanted.items() if value}
    package_in = partial(package_model, model, stages=stages, bits=bits, context=context)
    request |= _upload_model(client, request, package_in) | limit
    answer = client.post("/v1/served", **request)
    for warning in answer.get("warnings", ()):
        print_warning(warning)
    _report(client, _wait_or_stop(client, answer) if wait else answer, json)


def _upload_model(
    client: Client, request: dict[str, Any], package_in: Callable[[Path], ModelPackage]
) -> dict[str, Any]:
    """Check a request, then package and upload its model, and return the keys that describe it."""
    with naming_options({}, {"placement.operator": "--operator"}):
        client.post("/v1/served/check", **request, kind="onnx", parts=[], memory_mb=1)
    with scratch_folder(stages_parent()) as scratch:
        package = package_in(scratch)
        if package.fields["kind"] == "chat":
            if request["replicas"] > 1:
                raise InputError("usage", "--replicas must be 1 for a language model")
            client.post("/v1/served/check", **request, kind="chat", parts=[], memory_mb=1)
        with TransferProgress() as progress:
            upload(client, package.blobs, progress.advance)
    return package.fields


def package_model(
    model: str,
    scratch: Path,
    stages: int | None = None,
    bits: str | None = None,
    context: int | None = None,
) -> ModelPackage:
    """Convert a model into blobs that are ready to upload, and print a summary.

    Args:
        model: An .onnx file, or the folder or Hugging Face name of another model.
        scratch: Folder for the generated stage files. It must exist until they are uploaded.
        stages: Number of pipeline stages of a language model, or None to choose by size.
        bits: Bits per weight of a language model, or None for 8.
        context: Context length of a language model in tokens, or None for the default.

    Raises:
        InputError: If the model cannot be found, or an option does not apply to it.
    """
    from meshd.apps.serving.models.package import check_decoder, package_decoder, package_onnx

    def check(folder: Path) -> None:
        check_decoder(folder, stages, int(bits or 8), context)

    path = Path(model).expanduser()
    if path.is_file() and path.suffix in (".safetensors", ".json"):
        raise InputError("bad-model", f"for a language model, give its folder: {path.parent}")
    if path.is_file() or (path.suffix == ".onnx" and not path.is_dir()):
        _refuse_language_options(stages, bits, context)
        package = package_onnx(path)
    elif _is_embedding_model(folder := path if path.is_dir() else _download(model, check)):
        from meshd.apps.serving.models.embedding import package_embedding_model

        _refuse_language_options(stages, bits, context)
        with working("adding its pooling"):
            package = package_embedding_model(folder, scratch)
    else:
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


def _refuse_language_options(*options: object) -> None:
    if any(options):
        raise InputError("usage", "--split, --bits and --context are for language models")


def _is_embedding_model(folder: Path) -> bool:
    from meshd.apps.serving.models.embedding import (
        is_embedding_model,  # It needs the `models` extra.
    )

    return is_embedding_model(folder)


def stages_parent() -> str | None:
    """Return /var/tmp as the place for a model's stages, or None if TMPDIR should be used.

    Stages can have many gigabytes, and /tmp is often held in memory.
    """
    on_disk = "/var/tmp"
    is_used = not os.environ.get("TMPDIR") and os.access(on_disk, os.W_OK | os.X_OK)
    return on_disk if is_used else None


def _download(model: str, check: Callable[[Path], None]) -> Path:
    os.environ.setdefault("HF_HUB_DISABLE_PROGRESS_BARS", "1")
    os.environ.setdefault("HF_HUB_VERBOSITY", "error")
    from meshd.apps.serving.models.checkpoint import download, is_hub_name

    if not is_hub_name(model):
        message = f"{model} is not a file, a folder or a Hugging Face name (OWNER/MODEL)"
        raise InputError("missing-file", message)
    with working(f"downloading {model}"):
        from meshd.apps.serving.models.embedding import download_embedding_model

        return download_embedding_model(model) or download(model, check)


def _wait_or_stop(client: Client, answer: dict[str, Any]) -> dict[str, Any]:
    """Wait until the model is loaded, and stop serving it if the wait fails or is interrupted."""
    try:
        return _wait_until_loaded(client, answer)
    except (KeyboardInterrupt, MeshError):
        with suppress(MeshError):
            client.post(f"{served_path(answer['name'])}/stop")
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
            if is_unplaced or answer["code"] in ("bad-model", "memory-limit"):
                message = f"{answer['name']} is not served: {answer['message']}"
                raise MeshError(answer["code"] or "no-candidates", message)
            progress.show(f"loading: {states.count('ready')} of {len(states)} replicas are ready")
            time.sleep(POLL_S)
            answer = client.get(path)


def _report(client: Client, answer: dict[str, Any], json: bool) -> None:
    name = answer["name"]
    is_chat = answer["kind"] == "chat"
    takes_text = answer["kind"] != "onnx"
    endpoint = client.post("/v1/endpoint") if takes_text and not client.remote else {}
    if json:
        return print_json(answer | endpoint)
    nodes = [row["node_name"] for row in answer["replicas"] if row["role"] == "serving"]
    where = f"on {(' > ' if is_chat else ', ').join(nodes)}" if nodes else "soon"
    ask = '--prompt "Hello"' if takes_text else "--input FILE.npy"
    print_line(f"{name} is served {where}")
    if endpoint:
        print_fields([("model", name), *endpoint.items()])
    print_status(f"ask it: meshd model infer {name} {ask}", f"watch it: meshd model show {name}")
