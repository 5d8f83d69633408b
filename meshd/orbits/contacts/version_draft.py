"""Drafts a whole version of the sky from an operator's request, for daemons and the simulator."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from meshd.orbits.contacts.booking_check import BookingList, CheckedBookings, check_bookings
from meshd.orbits.contacts.kept_lasers import kept_lasers
from meshd.orbits.contacts.link_policy import LinkPolicy
from meshd.orbits.sky.changes import Retirement, SkyChange
from meshd.orbits.sky.element_schedule import ElementSchedule
from meshd.orbits.sky.proposal import Proposal, Proposer
from meshd.orbits.sky.sky import Sky
from meshd.orbits.sky.sources import LoadedSky
from meshd.orbits.sky.stations import GroundStation
from meshd.orbits.sky.versions import SkyVersion, sets_of, sky_with_updates
from protocols.errors import InputError
from protocols.types import Instant

NO_LATTICE = "a lattice's sky cannot change while it runs; restart the daemons with the new one"
"""Reason for which a lattice refuses every version."""


@dataclass(frozen=True, slots=True)
class SkyRequest:
    """The files and options from which a version is drafted. `Proposer` explains the options."""

    orbits: LoadedSky | None = None
    add: bool = False
    complete: bool = False
    force: bool = False
    stations: Sequence[GroundStation] = ()
    closed: Sequence[str] = ()
    book: BookingList = BookingList()  # noqa: RUF009 - a named tuple is immutable
    cancel: BookingList = BookingList()  # noqa: RUF009 - a named tuple is immutable
    released: Sequence[str] = ()
    """The stations that lose their bookings, and may use every pass again."""
    keeps_lasers: bool = True
    """False for an author that may publish nothing but its own orbit."""
    author: str | None = None
    """The id of the author, which may replace its own element sets with older ones."""


@dataclass(frozen=True, slots=True)
class VersionDraft:
    """A version that is ready to be published, with an account of what it does."""

    changes: tuple[SkyChange, ...]
    """All changes of sites, bookings and kept lasers. There are none if everything was refused."""
    sites: Proposal
    bookings: CheckedBookings
    before: Sky
    """The constellation that would be in effect at the version's instant without it."""
    after: Sky


def draft_version(
    request: SkyRequest,
    schedule: ElementSchedule,
    versions: Sequence[SkyVersion],
    policy: LinkPolicy,
    at: Instant,
    may_change: Callable[[str], bool] = lambda name: True,
) -> VersionDraft:
    """Check a request's orbits, stations and bookings in that order, and then keep the lasers.

    Args:
        schedule: The constellation of the node's files at `at`, with any single element updates.
        versions: The versions that the node holds.
        at: The instant at which the new version takes effect.
        may_change: Returns whether the author has authority over the site of a name.

    Raises:
        InputError: "bad-policy" for a lattice, or an error of `Proposer` or `check_bookings`.
    """
    if policy.isl == "lattice":
        raise InputError("bad-policy", NO_LATTICE)

    def sky_with(changes: Sequence[SkyChange]) -> Sky:
        newest = SkyVersion(at, (1 << 63) - 1, "", 0, tuple(changes))
        return sky_with_updates(schedule, (*versions, newest), at) if changes else before

    before = sky_with_updates(schedule, versions, at)
    own_sets = sets_of(request.author, schedule, versions, at) if request.author else ()
    sites = _propose(request, Proposer(before, at, may_change, own_sets))
    after = sky_with(sites.changes)
    if any(
        isinstance(each, Retirement) and after.has_satellite(each.name) for each in sites.changes
    ):
        raise InputError("bad-elements", "this would leave no satellite; check the files")
    bookings = check_bookings(
        after, policy, request.book, request.cancel, at, may_change, request.released
    )
    kept = kept_lasers(before, after, policy, at) if request.keeps_lasers else []
    lasers = [each for each in kept if may_change(each.site)]
    changes = (*sites.changes, *bookings.changes, *lasers)
    if bookings.changes or lasers:
        after = sky_with(changes)
    return VersionDraft(changes, sites, bookings, before, after)


def _propose(request: SkyRequest, proposer: Proposer) -> Proposal:
    if request.orbits is not None:
        proposer.take_orbits(
            request.orbits, add=request.add, complete=request.complete, force=request.force
        )
    proposer.take_stations(request.stations, request.closed)
    return proposer.proposal
