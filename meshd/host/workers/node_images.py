"""Unpacks a command's container image into the node's cache, and applies the image's configuration.

The configuration is converted as the OCI image specification describes in conversion.md.
"""

import json
import os
import re
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from functools import partial
from itertools import takewhile
from pathlib import Path

import msgspec
import trio

from meshd.core import RunShard
from meshd.host.images.config import DOCUMENT_BYTES_MAX, ImageConfig, parse_config
from meshd.host.images.layers import (
    IMAGE_BYTES_MAX,
    AppliedLayer,
    Layer,
    measure_layers,
    stored_layers,
)
from meshd.host.images.paths import resolve_inside
from meshd.host.images.unpack import applied_layers, unpack_layers
from meshd.host.workers.environments import EnvironmentCache, Reserve, Verify, is_complete
from meshd.host.workers.sandbox.image_root import ImageRoot
from meshd.host.workers.sandbox.syscalls import call
from protocols.errors import MeshError
from protocols.platforms import machine_platforms
from protocols.types import Cid

_TREE = "rootfs"
"""Name of the folder, in an entry of the cache, that holds an image's files."""

_UNDO_LOG = "undo"
"""Name of the folder, in an entry of the cache, with which an image's upper layers are undone."""

_LAYER_NAMES = "layers"
"""Name of the file, in an entry of the cache, that lists the CID and digest of each layer."""

_DEFAULT_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
"""The PATH of an image that sets none, as in Docker."""

_ACCOUNTS_BYTES = 1 << 20
"""Number of bytes at the start of an image's /etc/passwd and /etc/group that are searched."""


def own_platforms() -> list[str]:
    """Return the platforms whose images this machine's processor runs, the most demanding first."""
    flags = None
    with suppress(OSError):
        flags = re.search(rb"^flags\s*:(.*)", Path("/proc/cpuinfo").read_bytes(), re.MULTILINE)
    return machine_platforms(os.uname().machine, flags[1].decode().split() if flags else ())


@asynccontextmanager
async def unpacked_image(
    cache: EnvironmentCache, shard: RunShard, files: Mapping[Cid, str], verify: Verify | None = None
) -> AsyncIterator[Path]:
    """Yield the folder with the files of a shard's image, which stays cached meanwhile.

    Args:
        cache: The cache, in which images that differ only in their configuration share an entry.
        shard: A command that has an image.
        files: The path of each of the shard's blobs.
        verify: Verifies the layers, if they must be unpacked.

    Raises:
        MeshError: "bad-image", "image-too-large", "environment-failed" if the cache has no room
            for the image, or "disk-full".
    """
    image = shard.options.own_image
    assert image is not None
    parts = shard.options.parts
    paths = [[Path(files[part]) for part in parts.get(cid, (cid,))] for cid in image.layers]
    config = await trio.to_thread.run_sync(read_config, Path(files[image.config]))
    layers = stored_layers(paths, config.diff_ids)
    names = [f"{cid} {digest}" for cid, digest in zip(image.layers, config.diff_ids, strict=True)]
    build = partial(_build, cache, layers, names)
    identity = ["image", *image.layers, *config.diff_ids]
    async with cache.holding("image", identity, build, verify) as entry:
        yield entry / _TREE


def read_config(path: Path) -> ImageConfig:
    with path.open("rb") as file:
        return parse_config(file.read(DOCUMENT_BYTES_MAX + 1))


async def _build(
    cache: EnvironmentCache, layers: list[Layer], names: list[str], entry: Path, reserve: Reserve
) -> int:
    """Unpack an image, from a cached one with the same lower layers if possible."""
    measure = partial(measure_layers, layers, IMAGE_BYTES_MAX, trio.from_thread.check_cancelled)
    if relative := await trio.to_thread.run_sync(_closest_image, cache.folder, names):
        source, kept = relative
        size = await trio.to_thread.run_sync(measure, kept)
        if await cache.derive("image", source, entry, size, size - kept[-1].size):
            return await trio.to_thread.run_sync(_unpack, layers, names, entry, kept)
    await reserve(await trio.to_thread.run_sync(measure))
    return await trio.to_thread.run_sync(_unpack, layers, names, entry, [])


def _closest_image(cache: Path, names: list[str]) -> tuple[Path, list[AppliedLayer]] | None:
    """Return the cached image that shares most with these layers, and the totals of those shared.

    An image that would lose more than it keeps is left alone, and so is one without an undo log,
    as release 0.4.0 unpacked it. An incomplete entry may still list the layers of its source.
    """
    found = []
    for entry in filter(is_complete, cache.iterdir()):
        with suppress(OSError, ValueError):
            theirs = json.loads((entry / _LAYER_NAMES).read_bytes())
            applied = applied_layers(entry / _UNDO_LOG)
            pairs = zip(names, theirs, strict=False)
            kept = applied[: len(list(takewhile(lambda pair: pair[0] == pair[1], pairs)))]
            if kept and applied[-1].size <= 2 * kept[-1].size:
                found.append((kept[-1].size, -applied[-1].size, entry, kept))
    return max(found)[2:] if found else None


def _unpack(layers: list[Layer], names: list[str], entry: Path, kept: list[AppliedLayer]) -> int:
    """Unpack an image in a thread, make it safe from a power cut, and return its size."""
    check = trio.from_thread.check_cancelled
    entry.mkdir(mode=0o700, exist_ok=True)
    verified = [Layer(layer.content) for layer in layers]  # Measuring has checked their digests.
    undo_log = entry / _UNDO_LOG
    size = unpack_layers(verified, entry / _TREE, check=check, undo_log=undo_log, kept=kept)
    (entry / _LAYER_NAMES).write_text(json.dumps(names))
    folder = os.open(entry, os.O_RDONLY)
    try:
        call("syncfs", folder)  # One call is far faster than an fsync for each file.
    finally:
        os.close(folder)
    return size


def configure(shard: RunShard, config: ImageConfig, tree: Path) -> tuple[RunShard, ImageRoot]:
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
