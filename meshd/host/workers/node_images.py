"""Unpacks a command's container image into the node's cache, and applies the image's configuration.

The configuration is converted as the OCI image specification describes in conversion.md.
"""

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path

import msgspec
import trio

from meshd.core import RunShard
from meshd.host.images.config import DOCUMENT_BYTES_MAX, ImageConfig, parse_config
from meshd.host.images.layers import Layer, measure_layers, stored_layers
from meshd.host.images.paths import resolve_inside
from meshd.host.images.unpack import unpack_layers
from meshd.host.workers.environments import EnvironmentCache, Reserve
from meshd.host.workers.sandbox.image_root import ImageRoot
from meshd.host.workers.sandbox.syscalls import call
from protocols.errors import MeshError
from protocols.types import Cid

_TREE = "rootfs"
"""Name of the folder, in an entry of the cache, that holds an image's files."""

_DEFAULT_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
"""The PATH of an image that sets none, as in Docker."""

_ACCOUNTS_BYTES = 1 << 20
"""Number of bytes at the start of an image's /etc/passwd and /etc/group that are searched."""


@asynccontextmanager
async def unpacked_image(
    cache: EnvironmentCache, shard: RunShard, files: Mapping[Cid, str]
) -> AsyncIterator[tuple[RunShard, ImageRoot]]:
    """Yield the shard with its full command and environment, and its image, which stays cached.

    Args:
        cache: The cache, in which images that differ only in their configuration share an entry.
        shard: A command that has an image.
        files: The path of each of the shard's blobs.

    Raises:
        MeshError: "bad-image", "image-too-large", "environment-failed" if the cache has no room
            for the image, or "disk-full".
    """
    image = shard.options.own_image
    assert image is not None
    parts = shard.options.parts
    paths = [[Path(files[part]) for part in parts.get(cid, (cid,))] for cid in image.layers]
    config = await trio.to_thread.run_sync(_read_config, Path(files[image.config]))
    build = partial(trio.to_thread.run_sync, _unpack, stored_layers(paths, config.diff_ids))
    async with cache.holding("image", ["image", *image.layers, *config.diff_ids], build) as entry:
        yield await trio.to_thread.run_sync(_configure, shard, config, entry / _TREE)


def _read_config(path: Path) -> ImageConfig:
    with path.open("rb") as file:
        return parse_config(file.read(DOCUMENT_BYTES_MAX + 1))


def _unpack(layers: Sequence[Layer], entry: Path, reserve: Reserve) -> int:
    """Unpack an image in a thread, make it safe from a power cut, and return its size."""
    check = trio.from_thread.check_cancelled
    trio.from_thread.run(reserve, measure_layers(layers, check=check))
    entry.mkdir(mode=0o700)
    size = unpack_layers(layers, entry / _TREE, check=check)
    folder = os.open(entry, os.O_RDONLY)
    try:
        call("syncfs", folder)  # One call is far faster than an fsync for each file.
    finally:
        os.close(folder)
    return size


def _configure(shard: RunShard, config: ImageConfig, tree: Path) -> tuple[RunShard, ImageRoot]:
    """Apply an image's entrypoint, command, environment, working directory and user to a shard."""
    try:
        working_dir = resolve_inside(tree, config.working_dir)
        user, home = _user(tree, config.user)
    except (OSError, ValueError) as why:
        raise MeshError("bad-image", f"the image cannot be used: {why}") from None
    entrypoint = () if shard.options.piped else config.entrypoint
    env = {"PATH": _DEFAULT_PATH, "HOME": home}
    env |= dict(each.split("=", 1) for each in config.env if "=" in each)
    options = msgspec.structs.replace(shard.options, env=env | shard.options.env)
    command = (*entrypoint, *(shard.command or config.cmd))
    root = ImageRoot(bytes(tree.resolve()), os.fsencode(working_dir), user)
    return replace(shard, command=command, given_options=options), root


def _user(tree: Path, text: str) -> tuple[tuple[int, int], str]:
    """Return the uid, gid and home folder of an image's user, which has the form USER[:GROUP]."""
    user, _, group = text.partition(":")
    _, _, uid, gid, _, home, *_ = _account(tree, "passwd", user or "0")
    if group:
        gid = _account(tree, "group", group)[2]
    return (int(uid), int(gid)), home


def _account(tree: Path, database: str, name: str) -> list[str]:
    """Return the fields of a name or number in /etc/passwd or /etc/group; a number needs no line.

    Raises:
        ValueError: If the image does not list the name.
    """
    path = tree / resolve_inside(tree, f"etc/{database}")
    if path.is_file():
        with path.open("rb") as file:
            lines = file.read(_ACCOUNTS_BYTES).decode(errors="replace").splitlines()
        for fields in (line.split(":") for line in lines):
            if len(fields) > 2 and name == fields[2 if name.isdecimal() else 0]:
                return fields
    if not name.isdecimal():
        raise ValueError(f"its /etc/{database} does not list {name[:100]!r}")
    return [name, "x", name, "0", "", "/"]
