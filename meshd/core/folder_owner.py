"""The record that ties a resident program's folder to its program, even if the store is lost."""

import msgspec

from protocols.types import Instant, NodeId


class FolderOwner(msgspec.Struct, frozen=True):
    """The program to which a folder belongs. A daemon keeps this in a file beside the folder."""

    program: str
    """The key of the program's folder and user."""
    origin: NodeId
    name: str
    stamp: Instant
    """The stamp of the first order under which the folder was recorded.

    A removal with a lower stamp concerns an earlier program of the same name.
    """
    takeover: Instant = 0
    """The stamp with which the origin has taken the folder over, or 0 if it has not."""
