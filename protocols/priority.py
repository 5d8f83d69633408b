"""The traffic classes that decide the order in which queued frames are sent on a link."""

from enum import IntEnum


class Priority(IntEnum):
    """The traffic class of a frame. Queued frames with a lower value are sent first.

    A packet carries its own priority. All other messages between neighbours are `CONTROL`.
    """

    CONTROL = 0
    """Small messages that keep the mesh and its jobs running. They overtake all other traffic."""
    INTERACTIVE = 1
    """Messages that a user or a program is waiting for, such as letters, pings and queries."""
    BULK = 2
    """Large transfers, such as the chunks of blobs, which use the remaining link capacity."""
