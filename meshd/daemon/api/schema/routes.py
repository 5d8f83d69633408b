"""Records of the control API for contacts, routes, regions and updates of orbital elements."""

import msgspec
from msgspec import UNSET, UnsetType

from meshd.daemon.api.schema.base import NonEmpty, Request


class ContactsRequest(Request, frozen=True):
    """Query for the predicted contacts of one site during a time window."""

    node: str | None = None
    """The node or site whose contacts are listed; this daemon by default."""
    start: str | None = msgspec.field(default=None, name="from")
    """Start of the window, such as `2026-03-20T12:00:00Z` or `+20m`; now by default."""
    span: str | None = msgspec.field(default=None, name="for")
    """Length of the window, such as `30m`; 20 minutes by default."""


class PredictedContact(msgspec.Struct):
    """A contact: a period during which a site is predicted to be able to link with a peer."""

    peer: str
    """Name of the site at the other end."""
    node: str | None
    """Id of the node at the peer site; null if none is known, or if the window reaches outside the
    daemon's current plan.
    """
    begin: str
    """Start of the contact."""
    finish: str
    """End of the contact."""
    duration_s: float
    """Length of the contact."""
    range_km: float | None
    """Distance to the peer at the start of the contact, or at the start of the window if that is
    later.
    """
    light_ms: float
    """One-way light time over the distance `range_km`."""
    open: bool
    """Whether the contact is in progress now."""
    up: bool | None
    """Whether the link is actually up; null for the contacts of other sites and for long
    windows.
    """
    send_bps: float | None = None
    """Planned data rate from the site to the peer."""
    receive_bps: float | None = None
    """Planned data rate from the peer to the site."""


class PredictedContacts(msgspec.Struct):
    """The predicted contacts of one site during a time window."""

    node: str
    """Name of the site."""
    start: str = msgspec.field(name="from")
    """Start of the window."""
    until: str
    """End of the window."""
    links: list[PredictedContact]
    """The contacts that overlap the window."""


class NodePosition(msgspec.Struct):
    """The predicted position of a satellite or ground station, on the WGS-84 ellipsoid."""

    site: str
    """Name of the site."""
    at: str
    """Time of the position, on the node's mission clock."""
    latitude_deg: float
    """Geodetic latitude, from -90 in the south to 90 in the north."""
    longitude_deg: float
    """Longitude, from -180 in the west to 180 in the east."""
    altitude_km: float
    """Height above the ellipsoid."""


class RouteEnds(Request, frozen=True):
    """The two ends of a route query."""

    source: NonEmpty = msgspec.field(name="from")
    """The node or site at which the route starts."""
    target: NonEmpty = msgspec.field(name="to")
    """The node or site at which the route ends."""


class TableEntry(msgspec.Struct):
    """One entry of the forwarding table: the next hop towards a destination."""

    to: str
    """Name of the destination."""
    node: str
    """Id of the destination."""
    next: str
    """Name of the next hop."""
    next_node: str
    """Id of the next hop."""
    hold_until: str
    """Time at which a packet would leave for the next hop; it is stored here until then."""
    hold_ms: float
    """Time that a packet would wait here for the contact with the next hop; 0 for no wait."""
    arrive: str
    """Predicted time of arrival at the destination."""
    one_way_ms: float
    """Predicted delay to the destination, including any waits for contacts."""
    hops: int
    """Number of hops to the destination."""


class TableAnswer(msgspec.Struct):
    """A snapshot of a node's forwarding table."""

    node: str
    """Id of the node that the table belongs to."""
    name: str
    """Name of the node that the table belongs to."""
    at: str
    """Time for which the table was computed."""
    valid_until: str
    """Time after which the daemon computes a new table, even if no link has changed."""
    entries: list[TableEntry]
    """One entry for each reachable destination, sorted by name."""
    unreachable: list[str]
    """Names of the known nodes to which there is no route."""
    note: str | UnsetType = UNSET
    """A reminder that the table shows the built-in routing, if the routing rule is a class."""


class SatellitePass(msgspec.Struct):
    """One pass of a satellite over a region."""

    satellite: str
    """Name of the satellite."""
    begin: str | None
    """Time at which the satellite enters the region; null if it is already there."""
    finish: str | None
    """Time at which the satellite leaves the region; null if that is after the queried window."""
    stays_s: float
    """Length of the part of the pass that lies within the queried window."""
    node: str | None = None
    """Id of the node on the satellite; null if none is known."""


class NearestSatellite(msgspec.Struct):
    """A period during which one satellite is the nearest to the centre of a region."""

    satellite: str | None
    """Name of the satellite; null if none is over the region or in view of its centre."""
    inside: bool
    """Whether the satellite is over the region. A satellite outside the region is listed only while
    there is none inside.
    """
    begin: str
    """Start of the period."""
    finish: str
    """End of the period."""
    range_km: float | None
    """Distance from the region's centre at the start of the period; null without a satellite."""
    light_ms: float | None
    """One-way light time over the distance `range_km`; null without a satellite."""
    node: str | None = None
    """Id of the node on the satellite; null if none is known."""


class RegionAnswer(msgspec.Struct):
    """The satellite coverage of a region, for a window that starts now."""

    place: str
    """The centre of the region, as named in the request."""
    latitude_deg: float
    """Latitude of the region's centre at the start of the window."""
    longitude_deg: float
    """Longitude of the region's centre at the start of the window."""
    radius_km: float
    """Radius of the region."""
    start: str = msgspec.field(name="from")
    """Start of the window."""
    until: str
    """End of the window."""
    now: list[SatellitePass]
    """The passes that are in progress."""
    next: list[SatellitePass]
    """The passes that begin later in the window."""
    nearest: list[NearestSatellite]
    """The nearest satellite to a circle's centre, as consecutive periods; else empty."""
    passes_listed: bool = True
    """False if `now` and `next` are left empty, because a lattice lists only passes of circles."""


class RecordsRequest(Request, frozen=True):
    """Operator-signed records (revocations or orbital elements) to be gossiped to all nodes."""

    records: list[bytes]
    """The signed records, each encoded as MessagePack and then as base64."""


class RecordList(msgspec.Struct):
    """The statements that a daemon holds, and that an operator's key has signed or certified."""

    records: list[bytes]
    """The records, each in MessagePack, encoded as base64."""


class RecordsAnswer(msgspec.Struct):
    """Confirmation that signed records were accepted for gossip."""

    taken: int
    """Number of records accepted."""
