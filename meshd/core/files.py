"""The events and signals of published files: blobs that a node keeps under a name."""

from collections.abc import Iterable
from dataclasses import dataclass

import msgspec
from msgspec import UNSET, UnsetType

from meshd.core.shard_runs import RunShard
from protocols.files import OutputFile, PublishedFile
from protocols.types import Cid, NodeId

UPSTREAM_MISSING = "upstream-missing"
"""The error code of a shard that cannot get the files that earlier stages left in `out/`."""

LISTING_HEAD = b"# published files: name, bytes, CID\n"
"""The first line of the result of a shard that has published its outputs."""


class Original(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The version of a file in a watched folder that has been published.

    The record outlives the published file, so that the version is not published a second time.
    """

    size: int
    modified_ns: int
    changed_ns: int
    """The file's ctime. Like `inode`, it only shows whether the content has to be compared."""
    inode: int
    cid: Cid | None
    """The content, or None if the record comes from release 0.4.0 and it is not known yet."""
    repairs: int = 0
    """Number of times that the stored copy has been replaced because it was damaged."""
    is_lost: bool = False
    """Whether the published file was dropped because of damage, and has to be published again."""


@dataclass(frozen=True, slots=True)
class FilePublished:
    """A request to publish a stored blob under a name, replacing any other file of that name.

    A node that cannot do so logs the note "file-refused".
    """

    name: str
    cid: Cid
    size: int
    original: Original | UnsetType = UNSET
    """The file in a watched folder that this is a copy of. It is stored in the same commit."""


@dataclass(frozen=True, slots=True)
class FileExpected:
    """Notice of a file that is about to be stored and published.

    A node whose retention has a size removes its oldest files to make room for it.
    """

    name: str
    size: int


@dataclass(frozen=True, slots=True)
class OriginalsChanged:
    """A request to replace some records of files in watched folders, or to delete them (None)."""

    by_name: tuple[tuple[str, Original | None], ...]


@dataclass(frozen=True, slots=True)
class FileRemoved:
    """A request to remove one of this node's published files, so that its blob may be evicted."""

    name: str


@dataclass(frozen=True, slots=True)
class FileAdded:
    """A signal that this node has published a new file. It is not repeated after a restart.

    The rows that its subscribers write are committed together with the file's own row.
    """

    file: PublishedFile


@dataclass(frozen=True, slots=True)
class FilesWanted:
    """A request to bring this node's lists of the files of other nodes up to date."""

    nodes: tuple[NodeId, ...] = ()
    """The nodes to ask, or () for all that are known to have files."""
    follow: bool = True
    """Whether the node goes on asking all of them, at every contact, for as long as it runs."""


def output_name(shard: RunShard) -> str:
    """Return the name under which the output of a run is published, beside its other files."""
    return f"{shard.options.publish}.{'npz' if shard.kind == 'onnx' else 'out'}"


def listing_of(files: Iterable[OutputFile]) -> bytes:
    """Return the result of a run that publishes these files: a line with tabs for each."""
    lines = (f"{file.name}\t{file.size}\t{file.cid}\n" for file in files)
    return LISTING_HEAD + "".join(lines).encode()


def parse_listing(data: bytes) -> tuple[OutputFile, ...] | None:
    """Return the files in a result of `listing_of`, or None if the data is not a valid listing."""
    if not data.startswith(LISTING_HEAD) or not data.endswith(b"\n"):
        return None
    try:
        lines = (line.split("\t") for line in data.decode().split("\n")[1:-1])
        rows = [(name, cid, int(size)) for name, size, cid in lines]
        return msgspec.convert(rows, tuple[OutputFile, ...])
    except ValueError, msgspec.ValidationError:
        return None
