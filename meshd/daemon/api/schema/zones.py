"""The records of the control API for the zone summaries of a lattice."""

import msgspec

from meshd.daemon.api.schema.base import Request


class ZonesRequest(Request, frozen=True):
    """A request for the zone summaries of one district, or of all."""

    satellite: str = ""
    """The name of a satellite, whose district alone is listed. By default all are."""


class ZoneLoad(msgspec.Struct):
    """The load of one zone, summed over the satellites that answered its latest roll call."""

    first: str
    """The name of the zone's first satellite. The others follow it in its ring."""
    satellites: int
    """Number of satellites in the zone, alive or not."""
    alive: int
    """Number of satellites that answered the roll call."""
    slots: int
    """Number of slots that those offer to other nodes."""
    free: int
    """Number of those slots that run no shard."""
    queued: int
    """Number of shards that wait for a slot."""
    age_s: float
    """Upper bound of the age of these figures, in seconds."""


class ZoneLoads(msgspec.Struct):
    """The zones with live satellites, in the districts whose aggregators have answered."""

    zones: list[ZoneLoad]
    """The zones, in the order of their sites."""
    districts: int
    """Number of districts that were asked for."""
    unanswered: int
    """Number of those districts that no aggregator has answered for. Their zones are unknown."""
