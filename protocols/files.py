"""The messages by which a node learns the files that another has published (port "file.list").

A follower asks for the changes since its last request, so the traffic is proportional to the number
of changes, not to the number of files. The publisher keeps no state about its followers.
"""

from __future__ import annotations

from typing import Annotated, TypeAlias

import msgspec
from msgspec import Meta

from protocols.bounds import Cid_, Count, Nanoseconds
from protocols.jobspec import FILE_PATH

FILE_PORT = "file.list"
"""The packet port that carries the messages of this module."""

FILE_NAME_MAX = 255
"""Maximum length of a published file's name, or of a pattern of names, in characters."""

CHANGES_MAX = 128
"""Maximum number of files and removals in one `FileChanges`, which then always fits in a packet."""

FileName: TypeAlias = Annotated[str, Meta(max_length=FILE_NAME_MAX, pattern=FILE_PATH)]
"""The name of a published file, or a pattern of such names: a relative path."""


class PublishedFile(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A blob that a node keeps under a name, so that jobs can use it as an input."""

    name: FileName
    cid: Cid_
    size: Count
    published_at: Nanoseconds
    """Mission time of the publication, which increases strictly from file to file on one node."""


class ListFiles(msgspec.Struct, frozen=True, array_like=True, tag="list-files"):
    """A request for the changes to the receiver's published files."""

    after: Nanoseconds
    """The `until` of the previous reply, or 0 to ask for all files."""


class FileChanges(msgspec.Struct, frozen=True, array_like=True, tag="file-changes"):
    """The reply to `ListFiles`: the changes later than `after`, up to and including `until`."""

    after: Nanoseconds
    until: Nanoseconds
    added: Annotated[tuple[PublishedFile, ...], Meta(max_length=CHANGES_MAX)]
    """The new files. Each replaces any earlier file of its name."""
    removed: Annotated[tuple[FileName, ...], Meta(max_length=CHANGES_MAX)]
    checksum: Annotated[int, Meta(ge=0, le=(1 << 63) - 1)] | None
    """The checksum of all of the publisher's files, or None if further changes follow."""


FileMessage: TypeAlias = ListFiles | FileChanges
"""Any message on packet port "file.list"."""
