"""Records of the control API for the faults that are injected into an emulated mesh."""

from typing import Annotated

import msgspec
from msgspec import Meta

from meshd.daemon.api.schema.base import Request
from meshd.host.adapters.laboratory_folder import LINK_DELAY_MAX_NS
from protocols.types import MILLISECOND


class FaultRequest(Request, frozen=True):
    """A request to inject or clear a fault in an emulated mesh."""

    nodes: Annotated[list[str], Meta(min_length=1, max_length=2)]
    """One node, or the two ends of a link, by name, site or id."""
    failed: bool = True
    """True cuts the node or link, or slows the link if a delay or a rate is given. False restores
    it.
    """
    delay_ms: Annotated[float, Meta(ge=0, le=LINK_DELAY_MAX_NS // MILLISECOND)] | None = None
    """One-way delay of the link, in addition to any light time. Null leaves it as it is."""
    rate_bps: float | None = None
    """Data rate of the link in each direction, in bits per second. Null leaves it as it is."""


class FaultRow(msgspec.Struct):
    """A fault that was injected and has not been ended."""

    nodes: list[str]
    """Name of the node, or names of the two ends of the link."""
    since: str
    """Time of the latest change to the fault, on the machine's clock."""
    cut: bool
    """Whether all frames are dropped silently."""
    delay_ms: float | None
    """The injected one-way delay, or null if there is none."""
    rate_bps: float | None
    """The injected data rate in bits per second, or null if there is none."""


class FaultList(msgspec.Struct):
    """The injected faults that are in force at a daemon."""

    shared: bool
    """Whether the daemon shares its faults with a local mesh, in which they outlive a restart."""
    faults: list[FaultRow]
    """The faults, in the order of their latest changes."""
