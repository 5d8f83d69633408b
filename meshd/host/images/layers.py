"""Reads the entries of an image's layers within limits, and verifies their digests."""

import hashlib
import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from tarfile import TarInfo
from typing import NamedTuple

from meshd.host.images.tar_stream import decompressed, read_data, read_entries, reporting_damage
from meshd.host.jobfiles.content import READ_BYTES, Content
from protocols.errors import InputError

IMAGE_BYTES_MAX = 64 << 30
"""Maximum size of an image: of its archive, and of the files in all its layers together."""

IMAGE_ENTRIES_MAX = 500_000
"""Maximum number of files, folders, links and whiteouts in all layers of an image together."""

ENTRY_BYTES = 4_096
"""Disk space that is counted for each entry of a layer in addition to its data."""


@dataclass(frozen=True, slots=True)
class Layer:
    """A tar archive of changes to a file system, as the OCI image specification defines it."""

    content: Content
    """The archive: plain, or compressed with gzip or zstd."""
    diff_id: str = ""
    """The digest of the uncompressed archive, such as "sha256:9f86...", or "" if it is unknown."""


class AppliedLayer(NamedTuple):
    """The totals of an unpacked image, from its lowest layer up to and including one layer."""

    size: int
    entries: int


class ImageBudget:
    """Counts the entries and bytes of an image, and refuses it as soon as it exceeds a limit.

    The count begins with the totals of the `kept` layers, which are unpacked already.
    """

    def __init__(
        self,
        bytes_max: int,
        check: Callable[[], None] = lambda: None,
        kept: Sequence[AppliedLayer] = (),
    ) -> None:
        self.size = kept[-1].size if kept else 0
        self.entries = kept[-1].entries if kept else 0
        self.check = check
        """Is called between steps of the work, and may raise an exception to cancel it."""
        self._bytes_max = min(bytes_max, IMAGE_BYTES_MAX)

    def spend(self, size: int, entries: int = 0) -> None:
        """Count bytes and entries before they are used, or raise "image-too-large"."""
        self.check()
        self.size += size + entries * ENTRY_BYTES
        self.entries += entries
        if self.entries > IMAGE_ENTRIES_MAX:
            message = f"the image has more than the limit of {IMAGE_ENTRIES_MAX:,} files"
            raise InputError("image-too-large", message)
        if self.size > self._bytes_max:
            message = f"the image unpacks to more than the limit of {self._bytes_max >> 20:,} MiB"
            raise InputError("image-too-large", message)


class DigestCheck:
    """Compares a stream of bytes with an OCI digest, which uses SHA-256 or SHA-512."""

    def __init__(self, digest: str) -> None:
        self._digest = digest
        self._hash = hashlib.sha512() if digest.startswith("sha512:") else hashlib.sha256()
        self.update = self._hash.update

    @property
    def found(self) -> str:
        """The digest of the bytes given to `update`."""
        return f"{self._hash.name}:{self._hash.hexdigest()}"

    def verify(self, what: str) -> None:
        """Raise "bad-image" if a digest is expected, and the bytes have another."""
        if self._digest and self.found != self._digest:
            message = f"{what} does not match its digest {self._digest}; save the image again"
            raise InputError("bad-image", message)


def checked_digest(digest: str) -> str:
    """Return a digest if it is well formed, which makes it safe in a path, or raise "bad-image"."""
    if not re.fullmatch("sha256:[0-9a-f]{64}|sha512:[0-9a-f]{128}", digest):
        raise InputError("bad-image", f"{digest[:200]!r} is not a SHA-256 or SHA-512 digest")
    return digest


def stored_layers(parts: Sequence[Sequence[Path]], diff_ids: Sequence[str]) -> list[Layer]:
    """Pair the files that hold each layer with its digest from the image's configuration."""
    if len(parts) != len(diff_ids):
        message = f"the image has {len(parts)} layers, but its configuration lists {len(diff_ids)}"
        raise InputError("bad-image", message)
    contents = (sum(map(Content.of, files), Content()) for files in parts)
    return list(map(Layer, contents, diff_ids))


def measure_layers(
    layers: Sequence[Layer],
    bytes_max: int = IMAGE_BYTES_MAX,
    check: Callable[[], None] = lambda: None,
    kept: Sequence[AppliedLayer] = (),
) -> int:
    """Verify layers without writing anything, and return the disk space that their entries need.

    Args:
        check: Is called often, and may raise an exception to cancel the work.
        kept: The totals of the lowest layers if they are unpacked already. They are not read.

    Raises:
        InputError: "image-too-large" as soon as a header shows that a limit would be exceeded, or
            "bad-image" if a layer is damaged.
    """
    budget = ImageBudget(bytes_max, check, kept)
    for number, layer in enumerate(layers[len(kept) :], len(kept) + 1):
        with reporting_damage(f"layer {number} of the image"):
            for _ in layer_entries(layer, budget):
                pass
    return budget.size


def layer_entries(layer: Layer, budget: ImageBudget) -> Iterator[tuple[TarInfo, Iterator[bytes]]]:
    """Yield each entry of a layer with the chunks of its data, and finally verify the `diff_id`."""
    digest = DigestCheck(layer.diff_id)
    position = 0
    spent_before = budget.size

    def read(size: int) -> bytes:
        nonlocal position
        data = file.read(size)
        if layer.diff_id:
            digest.update(data)
        position += len(data)
        # Long headers and bytes after the last entry count too, or they could hide a zip bomb.
        budget.spend(max(0, position - READ_BYTES - (budget.size - spent_before)))
        return data

    with decompressed(layer.content) as file:
        for entry in read_entries(read):
            budget.spend(entry.size, entries=1)
            chunks = read_data(read, entry.size)
            yield entry, chunks
            for _ in chunks:
                pass
        while read(READ_BYTES):
            pass
    digest.verify("an uncompressed layer")
