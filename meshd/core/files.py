"""The events and signals of published files: blobs that a node keeps under a name."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from meshd.core.effects import RunShard
from protocols.files import OutputFile, PublishedFile
from protocols.types import Cid, NodeId

LISTING_HEAD = b"# published files: name, bytes, CID\n"
"""The first line of the result of a shard that has published its outputs."""


@dataclass(frozen=True, slots=True)
class FilePublished:
    """A request to publish a stored blob under a name, replacing any other file of that name.

    A node that cannot do so logs the note "file-refused".
    """

    name: str
    cid: Cid
    size: int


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
