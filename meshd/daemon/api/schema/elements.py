"""The records of `/v1/elements`: updates of orbital elements, and versions of the sky."""

from typing import Literal

import msgspec
from msgspec import UNSET, UnsetType

from meshd.daemon.api.schema.base import Request


class ElementsRequest(Request, frozen=True):
    """A request to change the constellation at a given time.

    The fields after `publish` need `publish`, `operator` or `dry_run`.
    """

    at: str = ""
    """Time at which the change takes effect: a multiple of ten minutes in UTC. A version takes
    effect as soon as possible by default.
    """
    documents: dict[str, str] = msgspec.field(default_factory=dict)
    """The text of each file of orbital elements or ephemerides, by file name."""
    publish: bool = False
    """True publishes a version of the sky with this node's key; false updates only this daemon."""
    add: bool = False
    """Whether satellites that the constellation lacks are added, instead of being refused."""
    complete: bool = False
    """Whether the files list all of the author's satellites, so that the others are retired."""
    force: bool = False
    """Whether to take older orbits than those in effect, and to retire any number of satellites."""
    stations: tuple[str, ...] = ()
    """The ground stations to add or move, each a city or `NAME=LAT,LON,METRES`."""
    close: tuple[str, ...] = ()
    """The names of the ground stations to remove."""
    bookings: dict[str, str] = msgspec.field(default_factory=dict)
    """The text of each file of passes to book, by file name."""
    cancel_bookings: dict[str, str] = msgspec.field(default_factory=dict)
    """The text of each file of booked passes to cancel, by file name."""
    release: tuple[str, ...] = ()
    """The names of the stations that lose their bookings, and may use every pass again."""
    withdraw: int | None = None
    """The number of a pending version to withdraw, instead of publishing one."""
    dry_run: bool = False
    """Whether to report what would happen, without publishing anything."""
    operator: str = ""
    """The id of an operator who will sign the version. The daemon then only prepares it."""
    singly: bool = False
    """Whether to prepare single element sets, for an operator whose manifest the daemon lacks."""


class RefusedElements(msgspec.Struct):
    """An element set, an ephemeris or a booking that was rejected, and the reason."""

    line: int
    """Line of the file on which the entry starts, counting from 1, or 0 if it is unknown."""
    name: str
    """Name of the satellite."""
    code: str
    """Error code of the rejection."""
    reason: str
    """Human-readable reason for the rejection."""
    file: str
    """Name of the file that contains the entry."""


class MovedLinks(msgspec.Struct):
    """The numbers of laser links that a version moves, at the instant when it takes effect."""

    before: int
    """Number of links that would be up without the version."""
    after: int
    """Number of links that are up with the version."""
    kept: int
    """Number of links that stay."""
    lost: int
    """Number of links that end although their satellites could still hold them."""
    infeasible: int
    """Number of links that end because a satellite is retired or its new orbit forbids them."""
    new: int
    """Number of links that begin."""


class VersionEffects(msgspec.Struct):
    """The sites, bookings and links that a version of the sky changes."""

    added: list[str]
    """The new satellites and stations."""
    changed: list[str]
    """The sites that get another orbit or place."""
    unchanged: list[str]
    """The sites that the version repeats as they are."""
    renamed: dict[str, str]
    """The name in the files of each satellite whose site keeps an earlier name, by that name."""
    retired: list[str]
    """The satellites and stations that are removed."""
    booked: int
    """Number of passes that are newly booked."""
    cancelled: int
    """Number of booked passes that are cancelled."""
    restricted: list[str]
    """The stations that used every pass so far, and will use only booked ones."""
    released: list[str]
    """The stations that will use every pass again."""
    links: MovedLinks
    """The laser links that move."""


class ElementsAnswer(msgspec.Struct):
    """The result of an update of orbital elements, or of publishing or withdrawing a version."""

    at: str
    """Time at which the change takes effect, or at which a withdrawn version would have."""
    taken: int
    """Number of element sets and ephemerides accepted."""
    refused: list[RefusedElements]
    """The first 100 rejected entries."""
    refused_count: int
    """Total number of rejected entries."""
    sky: str | UnsetType = UNSET
    """Digest of the orbits and stations once the change takes effect. Omitted for a withdrawal."""
    version: int | UnsetType = UNSET
    """The number of the version. Omitted if the request makes none."""
    effects: VersionEffects | UnsetType = UNSET
    """The changes that a publication makes. Omitted for a local update and for a withdrawal."""
    warnings: list[str] = msgspec.field(default_factory=list)
    """Remarks about input that was accepted, one line each."""
    unsigned: list[bytes] | UnsetType = UNSET
    """The bodies of the statements that `operator` must sign and load, in MessagePack."""
    previous: list[str] | UnsetType = UNSET
    """The blobs in the operator's present manifest, from which the unsigned one was made."""


class PendingElements(msgspec.Struct):
    """An instant in the future at which updates or versions take effect."""

    at: str
    """Time at which they take effect."""
    satellites: int
    """Number of satellites that get new orbits then."""
    sky: str
    """Digest of the orbits and stations from then on."""


class VersionInfo(msgspec.Struct):
    """A version of the sky that is pending, or of which some change is still in effect."""

    number: int
    """The number of the version. Two authors can choose the same one."""
    author: str
    """The name of the node or operator that published it."""
    at: str
    """Time at which it takes effect."""
    state: Literal["in-effect", "pending", "fetching", "unusable"]
    """Whether this node uses the version, will use it, is still fetching it or cannot use it."""
    summary: str
    """The numbers of its changes by kind, and anything in it that this node does not use."""


class ElementsStatus(msgspec.Struct):
    """The constellation in use, its versions, and the pending updates."""

    at: str
    """Current mission time."""
    sky: str
    """Digest of the orbits and stations in use now."""
    waiting: list[PendingElements]
    """The instants at which updates or versions will take effect."""
    versions: list[VersionInfo] = msgspec.field(default_factory=list)
    """The published versions, in the order in which they apply."""
    behind: list[str] = msgspec.field(default_factory=list)
    """The names of the nodes that are not known to hold all of those versions."""
    warnings: list[str] = msgspec.field(default_factory=list)
    """Problems with the versions, one line each."""
