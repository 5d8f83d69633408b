"""The gossip statement in which a node, or its operator, announces the node's planned outages."""

from typing import Annotated

import msgspec
from msgspec import Meta

from protocols.bounds import Name, Nanoseconds, Node_
from protocols.certificate import SignedCertificate
from protocols.types import HOUR

OUTAGES_MAX = 64
"""Maximum number of planned outages of one node that have not ended."""

REASON_BYTES_MAX = 128
"""Maximum size of the reason for an outage in UTF-8, so that a full schedule fits in a record."""

OUTAGE_HORIZON_NS = 30 * 24 * HOUR
"""Longest time from the announcement of an outage until its end."""

SCHEDULE_TTL_NS = OUTAGE_HORIZON_NS + HOUR
"""Time to live of every outage schedule, so that none outlives the schedule that replaced it."""


class PlannedOutage(msgspec.Struct, frozen=True, array_like=True, order=True):
    """An interval [begin, finish) of mission time in which a node will have no links."""

    begin: Nanoseconds
    """Start of the outage."""
    finish: Nanoseconds
    """End of the outage, which must be after `begin`."""
    lasers_only: bool = False
    """Whether only the links between satellites go down, while ground and standing links stay."""
    reason: Name = ""
    """Free text for people, such as "upgrade"."""


class OutageSchedule(msgspec.Struct, frozen=True, array_like=True, tag="outages"):
    """A gossip statement that lists all planned outages of one node.

    Its wire tag is `outages/NODE`. An operator can therefore publish one schedule for each of its
    nodes, and releases that only carry the statement store it under the same key.

    A record whose tag does not name its `node` is malformed.
    """

    node: Node_
    """The node that will be out."""
    site: Name
    """Name of the node's satellite or ground station, or "" if it has none."""
    version: Nanoseconds
    """The time of the change, or one more than the previous version if that is higher.

    If both the node and its operator have published a schedule, the higher version counts.
    """
    outages: Annotated[tuple[PlannedOutage, ...], Meta(max_length=OUTAGES_MAX)]
    """The outages. An empty list cancels them all."""
    certificate: SignedCertificate | None = None
    """The node's certificate, which names its operator, or None in an open mesh."""
