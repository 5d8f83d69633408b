"""The records of the HTTP API for published files and watched folders."""

from typing import Annotated, Literal

import msgspec
from msgspec import Meta

from meshd.daemon.api.schema import NonEmpty, Request
from meshd.network.files.outputs import OutputSet


class FileInfo(msgspec.Struct):
    """A file that a node has published."""

    name: str
    """The file's name on its node: a relative path."""
    cid: str
    """Content id of the file's blob."""
    bytes: int
    """Size of the file in bytes."""
    published_at: str
    """Time at which the file was published."""
    node: str
    """Id of the node that holds the file."""
    node_name: str
    """Name of the node that holds the file."""
    copy: int | None = None
    """1 for a job's output on the node that made it, 2 for its second copy; otherwise null."""


class FileHolder(msgspec.Struct):
    """A node that publishes files, and how well this daemon knows them."""

    node: str
    """The node's id."""
    name: str
    """The node's name."""
    as_of: str | None
    """The latest time at which the list of its files was right; null if none has arrived yet."""
    age_s: float | None
    """Time since `as_of`; null if no list has arrived yet."""
    gone: bool
    """Whether the node has been declared dead, has left the mesh, or has no valid certificate."""
    left: bool = False
    """Whether `gone` is true because the node has shut down cleanly or retired."""


class FileList(msgspec.Struct):
    """The published files that match a query, as far as this daemon knows them."""

    files: list[FileInfo]
    """The files, sorted by name and then by the name of their node."""
    nodes: list[FileHolder]
    """The nodes whose lists were searched."""
    nearby_only: bool
    """Whether far nodes were left out, because the daemon is in a lattice and none was named."""
    warnings: list[str]
    """Human-readable warnings that a list is old or missing."""
    jobs: list[OutputSet] | msgspec.UnsetType = msgspec.UNSET
    """All outputs of each job that has made some of the files. Present only if asked for."""


class JobFiles(msgspec.Struct):
    """The files that a job has published, and what has become of each."""

    job: OutputSet
    """The job's outputs."""
    node_names: dict[str, str]
    """The name of each node that has made or holds some of them, by its id."""


class PatternRequest(Request, frozen=True):
    """A request that selects some of this node's published files."""

    pattern: NonEmpty
    """A file's name, or a glob pattern of names."""


class ListFilesRequest(Request, frozen=True):
    """Query for published files."""

    pattern: NonEmpty = "*"
    """A glob pattern of names. A pattern that matches a folder selects all files under it."""
    nodes: str = ""
    """Names, sites or ids of the nodes to search, separated by commas; all nodes if empty."""
    jobs: Literal["yes", "no"] = "no"
    """`yes` adds the listings of the jobs that made the files, with the state of each output."""


class PublishRequest(Request, frozen=True):
    """Query for publishing the request body as a file."""

    name: NonEmpty
    """The file's name: a relative path. A published file of this name is replaced."""


class FolderRequest(Request, frozen=True):
    """A request that names a folder on the daemon's machine."""

    folder: NonEmpty
    """The folder's absolute path."""


class WatchFolderRequest(FolderRequest, frozen=True):
    """A request to publish every file that is or appears in a folder."""

    prefix: str | None = None
    """The path under which the files are published, or "" for none; the folder's name if null."""
    move: bool = False
    """Whether each file is deleted from the folder once it is published."""
    settle_s: Annotated[float, Meta(ge=0.1, le=3_600)] = 2.0
    """Real time for which a file must stay unchanged before it is published."""


class PendingFile(msgspec.Struct):
    """An entry of a watched folder that has not been published."""

    path: str
    """The entry's path within the folder."""
    code: str
    """`being-written`, `temporary-name`, or the code of the error that prevents publishing it."""
    message: str
    """Human-readable form of the reason."""
    waited_s: float = 0.0
    """Real time for which the entry has been pending, counted at most from the daemon's start."""


class WatchedFolder(msgspec.Struct):
    """A folder whose files the daemon publishes."""

    folder: str
    """The folder's absolute path."""
    prefix: str
    """The path under which its files are published; empty if there is none."""
    move: bool
    """Whether each file is deleted from the folder once it is published."""
    settle_s: float
    """Real time for which a file must stay unchanged before it is published."""
    pending: list[PendingFile]
    """The entries that are not published, each with the reason."""
