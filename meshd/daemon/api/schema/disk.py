"""Records of the control API for the disk space that a daemon's home takes."""

from typing import Literal, TypeAlias

import msgspec

PartKind: TypeAlias = Literal[
    "files",
    "standing-results",
    "uncollected-results",
    "job-results",
    "kept",
    "programs-and-inputs",
    "resident-folder",
    "cache",
    "transfers",
    "database",
    "environments",
    "compiled",
    "logs",
    "other",
]
"""The purpose of a part of a daemon's home."""


class DiskPart(msgspec.Struct):
    """The files in a daemon's home that serve one purpose."""

    kind: PartKind
    """The purpose. A blob that has several counts once, for the first in this list."""
    name: str
    """The job or standing job to which the results belong, or the resident program to which the
    folder belongs; empty for the other kinds.
    """
    count: int
    """Number of files."""
    bytes: int
    """Disk space in bytes, counted in blocks as `du` does."""
    advice: str
    """The command or setting that frees the space; empty if there is none."""
    held_by: str = ""
    """The first owner of programs and inputs, as in "service count", or the stopped service whose
    state this is; otherwise empty.
    """


class DiskUsage(msgspec.Struct):
    """The disk space of a daemon's home, by purpose."""

    home: str
    """The path of the home folder."""
    bytes: int
    """Disk space of the home in bytes, which is the sum of all parts."""
    free_bytes: int
    """Free space on the home's disk in bytes."""
    blob_bytes_max: int
    """The limit of the blob store in bytes."""
    blob_bytes: int
    """The space that counts towards that limit, with downloads at their final size."""
    pinned_bytes: int
    """The part of `blob_bytes` that is not evicted when space is needed."""
    damaged: int
    """Number of blobs that were deleted because of damage since the daemon started."""
    repaired: int
    """Number of small blobs that were restored from their second copy since the daemon started."""
    parts: list[DiskPart]
    """The parts that take space, in the order of their kinds, and the largest first within each."""
