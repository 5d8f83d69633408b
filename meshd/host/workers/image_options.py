"""Applies a job's `user`, `entrypoint` and `shm_mb`, and the image's stop signal, to a command."""

import re
import signal
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path

import msgspec

from meshd.core import RunShard
from meshd.host.workers.node_images import configure, read_config
from meshd.host.workers.sandbox.image_root import ImageRoot
from protocols.jobspec import SHM_MB
from protocols.types import Cid

_SIGNAL = re.compile(r"(?:SIG)?([A-Z][A-Z0-9]*)([+-][0-9]{1,2})?|([0-9]{1,2})")
"""Pattern of a signal as Docker accepts it: SIGQUIT, QUIT, SIGRTMIN+3 or 3."""


def with_image_options(
    shard: RunShard, files: Mapping[Cid, str], tree: Path
) -> tuple[RunShard, ImageRoot, str]:
    """Configure a shard for its unpacked image, with the job's options in place of the image's.

    As in Docker, an entrypoint that the job gives also drops the image's `Cmd`.

    Returns:
        The shard with its full command and environment, its image, and a line for its log or "".

    Raises:
        MeshError: "bad-image" if the image does not list the user.
    """
    options = shard.options
    assert options.own_image is not None
    config = read_config(Path(files[options.own_image.config]))
    config = replace(config, user=options.user or config.user)
    if options.entrypoint is not None:
        config = replace(config, entrypoint=(), cmd=())
        shard = replace(shard, command=(*options.entrypoint, *shard.command))
    shard, root = configure(shard, config, tree)
    root = msgspec.structs.replace(root, shm_mb=options.shm_mb or SHM_MB)
    if number := parse_signal(config.stop_signal or "SIGTERM"):
        return shard, msgspec.structs.replace(root, stop_signal=number), ""
    unknown = config.stop_signal[:40]
    return shard, root, f"[the image's StopSignal {unknown!r} is unknown, so SIGTERM is used]\n"


def parse_signal(text: str) -> int | None:
    """Return the number of a signal that is given by name or number, or None if there is none."""
    if (match := _SIGNAL.fullmatch(text.upper())) is None:
        return None
    name, offset, digits = match.groups()
    base = int(digits) if digits else signal.Signals.__members__.get(f"SIG{name}")
    number = base and base + int(offset or 0)
    return number if number in signal.valid_signals() else None
