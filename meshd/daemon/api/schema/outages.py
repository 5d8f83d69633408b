"""Records of the control API for planned outages."""

from typing import Annotated

import msgspec
from msgspec import Meta

from meshd.daemon.api.schema.base import NonEmpty, Request
from protocols.outage import OUTAGES_MAX


class OutageRow(msgspec.Struct):
    """One planned outage of a node."""

    id: str
    """A short identifier, which is the same on every daemon."""
    node: str
    """Id of the node."""
    name: str
    """Name of the node."""
    at: str
    """Start of the outage, in UTC."""
    until: str
    """End of the outage, in UTC."""
    duration_s: float
    """Length of the outage in seconds."""
    lasers_only: bool
    """Whether only the links between satellites go down."""
    reason: str
    """The text that was given with the outage, or an empty string."""
    active: bool
    """Whether the outage has begun."""


class OutageList(msgspec.Struct):
    """The planned outages that a daemon knows of and that have not ended."""

    now: str
    """The daemon's mission time, in UTC."""
    outages: list[OutageRow]
    """The outages, in order of their start."""


class OutageRequest(Request, frozen=True):
    """A request to plan an outage. Repeating it changes nothing."""

    node: NonEmpty
    """Name, site or id of the node."""
    at: str
    """Start of the outage, such as `2026-06-28T12:00:00Z`, or `+5m` from now."""
    duration: str
    """Length of the outage, such as `10m`."""
    lasers_only: bool = False
    """Whether only the links between satellites go down."""
    reason: str = ""
    """Free text that is listed with the outage."""
    replaces: Annotated[list[str], Meta(max_length=OUTAGES_MAX)] = msgspec.field(
        default_factory=list
    )
    """Ids of outages of the same node to cancel in the same step."""
    operator: str = ""
    """Id of the operator that will sign the change. If empty, the daemon signs it."""


class OutageCancellation(Request, frozen=True):
    """A request to cancel one outage, or all outages of a node."""

    which: NonEmpty
    """Id of an outage, or the name, site or id of a node."""
    operator: str = ""
    """Id of the operator that will sign the change. If empty, the daemon signs it."""


class OutageChange(msgspec.Struct):
    """The outages that a request has added or cancelled."""

    outages: list[OutageRow]
    """The outages concerned."""
    changed: bool
    """Whether the node's schedule differs from before."""
    warnings: list[str]
    """The reasons why the mesh may not be fully prepared for the outage."""
    unsigned: bytes | None
    """The new schedule as msgpack, if the operator must sign it and post it to `/v1/records`."""


class CatalogEntry(msgspec.Struct):
    """A satellite that has both a catalogue number and a node."""

    norad_id: int
    """The satellite's NORAD catalogue number."""
    node: str
    """Id of the node on the satellite."""
    name: str
    """Name of the node."""
