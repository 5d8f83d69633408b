"""Packages a model, and orders a daemon to serve it or to update the one with its name."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

from meshd.client.connection import Client, served_path
from meshd.client.options.groups import values_of
from meshd.client.options.model import ModelOptions
from meshd.client.upload import Progress, upload
from meshd.host.adapters.scratch_folder import scratch_folder
from meshd.host.adapters.terminal import working
from protocols.errors import InputError
from protocols.faults import keyed

if TYPE_CHECKING:
    from meshd.apps.serving.models.package import ModelPackage


@dataclass(frozen=True, slots=True)
class BuiltModel:
    """A packaged model with its options. Its files exist until the block of `build_model` ends."""

    name: str
    package: ModelPackage
    request: dict[str, Any]
    """The keys of a `ServeRequest`, except for the name."""


def check_model(client: Client, name: str, options: ModelOptions, folder: Path) -> None:
    """Check the name and placement of a new model, which is much quicker than to package it.

    Raises:
        MeshError: The daemon's reason why it would not serve the model.
    """
    request = {"memory_mb": 1} | options.limits | options.request_keys(folder, lambda warning: None)
    client.post("/v1/served/check", **request, name=name, kind="onnx", parts=[])


@contextmanager
def build_model(
    client: Client,
    name: str,
    model: str,
    options: ModelOptions,
    folder: Path,
    project: str,
    warn: Callable[[str], None],
) -> Iterator[BuiltModel]:
    """Package a model, without changing anything at the daemon. Equal files give equal hashes.

    Args:
        model: An .onnx file, or the folder or Hugging Face name of another model.
        folder: The folder at which relative paths start.
        project: The name of the project that the model belongs to, or "" if there is none.
        warn: Receives each warning about the model or its options.

    Raises:
        InputError: If the model cannot be found or read, or an option does not apply to it.
    """
    for option, _ in values_of(options.server):
        rule = "which is a command after a double dash, a `program` that is a list, or an image"
        raise InputError("usage", keyed(t"{f'--{option.key}':key} is for a server, {rule}"))
    if (options.gpus or 1) > 1:
        warn("a replica computes on one GPU, so its others stay idle")
    keys = options.limits | options.request_keys(folder, warn)
    with scratch_folder(stages_parent()) as scratch:
        package = package_model(
            model, scratch, options.stages, options.bits, options.context_tokens, folder
        )
        if package.fields["kind"] == "chat" and options.replicas > 1:
            raise InputError("usage", keyed(t"<--replicas> must be 1 for a language model"))
        for warning in package.warnings:
            warn(warning)
        names = {"program": os.path.normpath(model), "project": project}
        yield BuiltModel(name, package, package.fields | keys | names)


def order_model(
    client: Client,
    built: BuiltModel,
    *,
    is_update: bool,
    dry_run: bool,
    retry: bool = False,
    progress: Progress | None = None,
) -> dict[str, Any]:
    """Serve or update a model, and return its `ServedModel` record without waiting for the load.

    The record's `changes` are empty if the model equals the version last ordered. Nothing is then
    uploaded or changed, as in a dry run.

    Args:
        retry: Whether an update orders a version again that was rolled back.
        progress: Called after each uploaded chunk.

    Raises:
        MeshError: The daemon's reason for refusing the model or its files.
    """
    path = f"{served_path(built.name)}/update" if is_update else "/v1/served"
    request = built.request | ({"retry": retry} if is_update else {"name": built.name})
    checked = dict(client.post(path, **request, dry_run=True))
    if dry_run or not checked["changes"]:
        return checked
    upload(client, built.package.blobs, progress)
    return dict(client.post(path, **request))


def package_model(
    model: str,
    scratch: Path,
    stages: int | None = None,
    bits: str | None = None,
    context: int | None = None,
    base: Path = Path(),
) -> ModelPackage:
    """Convert a model into blobs that are ready to upload.

    Args:
        model: An .onnx file, or the folder or Hugging Face name of another model.
        scratch: Folder for the generated stage files. It must exist until they are uploaded.
        stages: Number of pipeline stages of a language model, or None to choose by size.
        bits: Bits per weight of a language model, or None for 8.
        context: Context length of a language model in tokens, or None for the default.
        base: The folder at which a relative path starts.

    Raises:
        InputError: If the model cannot be found, or an option does not apply to it.
    """
    from meshd.apps.serving.models.package import check_decoder, package_decoder, package_onnx

    def check(folder: Path) -> None:
        check_decoder(folder, stages, int(bits or 8), context)

    path = base / Path(model).expanduser()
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
    return package


def _refuse_language_options(*options: object) -> None:
    if any(options):
        raise InputError(
            "usage", keyed(t"<--split>, <--bits> and <--context> are for language models")
        )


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
