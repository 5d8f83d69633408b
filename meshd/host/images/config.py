"""Parses the configuration of an image, as the OCI image specification defines it."""

from codecs import BOM_UTF8
from dataclasses import dataclass
from typing import Any

import msgspec

from meshd.host.images.layers import checked_digest
from protocols.errors import MALFORMED, InputError

DOCUMENT_BYTES_MAX = 4 << 20
"""Maximum size of an image's index, manifest or configuration, as in most registries."""


@dataclass(frozen=True, slots=True)
class ImageConfig:
    """The settings with which a command runs in an image, and the digests of its layers."""

    entrypoint: tuple[str, ...]
    cmd: tuple[str, ...]
    env: tuple[str, ...]
    """The environment variables, each as `NAME=VALUE`."""
    working_dir: str
    user: str
    diff_ids: tuple[str, ...]
    """The digest of each layer after decompression, lowest layer first."""
    stop_signal: str = ""
    """The name or number of the signal that asks the program to end, or "" for SIGTERM."""


def parse_config(data: bytes) -> ImageConfig:
    """Parse an image's configuration, or raise the `InputError` "bad-image"."""
    stored = parse_document(data, _StoredConfig, "the image's configuration")
    run = stored.config or _Execution()
    config = ImageConfig(
        entrypoint=run.entrypoint or (),
        cmd=run.cmd or (),
        env=run.env or (),
        working_dir=run.working_dir or "",
        user=run.user or "",
        diff_ids=tuple(map(checked_digest, stored.rootfs.diff_ids or ())),
        stop_signal=str(run.stop_signal or ""),
    )
    if "\0" in "".join((*config.entrypoint, *config.cmd, *config.env, config.working_dir)):
        raise InputError("bad-image", "the image's configuration contains a NUL character")
    return config


def parse_document[Document](data: bytes, kind: type[Document], what: str) -> Document:
    """Decode one of an image's JSON documents, or raise a "bad-image" error that names `what`."""
    try:
        return msgspec.json.decode(data.removeprefix(BOM_UTF8), type=kind)
    except MALFORMED as error:
        raise InputError("bad-image", f"{what} is invalid: {error}") from None


class _Execution(msgspec.Struct, rename="pascal"):
    entrypoint: tuple[str, ...] | None = None
    cmd: tuple[str, ...] | None = None
    env: tuple[str, ...] | None = None
    working_dir: str | None = None
    user: str | None = None
    stop_signal: Any = None  # An invalid one does not make the image unusable.


class _RootFs(msgspec.Struct):
    diff_ids: tuple[str, ...] | None = None


class _StoredConfig(msgspec.Struct):
    os: str
    architecture: str
    rootfs: _RootFs
    config: _Execution | None = None
