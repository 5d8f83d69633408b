"""Applies the published versions of the sky to the constellation that a node was started with.

A version is a set of changes that take effect at one instant. Versions apply in the order of that
instant, then of their publication, then of their author, and the last change with each key wins.
The result therefore depends on which versions a node holds, and not on the order of their arrival.
It lists its sites in a canonical order, so nodes that were started with different catalogues agree
once the versions cover their differences.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace

from meshd.base.names import fold, site_order
from meshd.orbits.sky.booked_passes import BookedPasses
from meshd.orbits.sky.changes import (
    BookingChange,
    BookingRule,
    ChangeKey,
    KeptLasers,
    MergedChange,
    NewElements,
    NewEphemeris,
    NewStation,
    PlainChange,
    Retirement,
    SkyChange,
)
from meshd.orbits.sky.element_schedule import ElementSchedule
from meshd.orbits.sky.elements import Elements
from meshd.orbits.sky.ephemeris_identity import ids_of
from meshd.orbits.sky.propagate import Sgp4
from meshd.orbits.sky.rules import NO_NUMBER
from meshd.orbits.sky.sky import KeptPair, Sky, sky_from_parts
from meshd.orbits.sky.stations import GroundStation
from meshd.orbits.sky.tables import Segment, Tables
from protocols.types import HOUR, Instant

BOOKINGS_KEPT_NS = 24 * HOUR
"""Time after its end from which a version that takes effect removes a booking from the sky."""


def _any_site(name: str) -> bool:
    return True


@dataclass(frozen=True, slots=True)
class SkyVersion:
    """The changes that one author has published for one instant."""

    at: Instant
    issued_at: Instant
    author: str
    number: int
    changes: tuple[SkyChange, ...] = field(repr=False, compare=False)
    """The changes, without those that the author has no authority for."""
    may_change: Callable[[str], bool] = field(default=_any_site, repr=False, compare=False)
    """Returns whether the author has authority over the site of a name."""
    is_own_orbit: bool = False
    """Whether the author may only update its own orbit, and only while it is a satellite."""

    @property
    def order(self) -> tuple[Instant, Instant, str, int]:
        """The key by which versions are applied."""
        return self.at, self.issued_at, self.author, self.number

    def origins(self) -> Iterator[tuple[PlainChange, SkyVersion]]:
        """Yield each change with the version that first made it, which differs after a merge."""
        for change in self.changes:
            if isinstance(change, MergedChange):
                at = min(change.at, self.at)
                issued_at = min(change.issued_at, self.issued_at)
                origin = replace(self, at=at, issued_at=issued_at, number=change.number, changes=())
                yield change.change, origin
            else:
                yield change, self


_Winners = Mapping[ChangeKey, tuple[PlainChange, SkyVersion]]


def changes_in_effect(versions: Iterable[SkyVersion], at: Instant) -> _Winners:
    """Return the change that holds for each key at an instant, with the version that made it.

    A version that was already pending when a site's retirement was published does not bring the
    site back. Satellites' updates of their own orbits are left out, because they never decide
    which sites exist.
    """
    winners: dict[ChangeKey, tuple[PlainChange, SkyVersion]] = {}
    for change, version in _in_order((each for each in versions if not each.is_own_orbit), at):
        key = change.key
        last, by = winners.get(key, (None, version))
        if not (isinstance(last, Retirement) and by.issued_at > version.issued_at):
            winners[key] = change, version
    return winners


def _in_order(versions: Iterable[SkyVersion], at: Instant) -> list[tuple[PlainChange, SkyVersion]]:
    """Return the changes that are due at an instant, in the order in which they apply."""
    made = (pair for each in versions if each.at <= at for pair in each.origins())
    return sorted(made, key=lambda pair: pair[1].order)


def _winners(sky: Sky, versions: Sequence[SkyVersion], at: Instant) -> _Winners:
    """Return the changes in effect, with the later orbits that satellites have given themselves.

    Only the last change of the other authors decides whether a site is a satellite. The result
    therefore stays the same when compaction removes their earlier ones.
    """
    winners = dict(changes_in_effect(versions, at))
    for change, version in _in_order((each for each in versions if each.is_own_orbit), at):
        if change.key in winners:
            last, by = winners[change.key]
            is_update = isinstance(last, NewElements | NewEphemeris) and by.order < version.order
        else:
            is_update = sky.has_satellite(change.site)
        if is_update:
            winners[change.key] = change, version
    return winners


def sky_with_versions(sky: Sky, versions: Sequence[SkyVersion], at: Instant) -> Sky:
    """Return a constellation with the versions applied that are in effect at an instant.

    Versions come from other nodes, so this never fails. The satellites of Walker shells do not
    change, and neither does a sky that would be left without any. Hypatia's take only elements.
    """
    winners = _winners(sky, versions, at)
    if not winners:
        return sky
    sites = {str(key[1]): change for key, (change, _) in winners.items() if key[0] == "site"}
    if sky.has_own_satellites:
        changed = _with_satellites(sky, sites, _renamed(sky, winners))
    else:
        own = enumerate(sites.get(fold(name)) for name in sky.names[: len(sky.elements)])
        newer = {site: each.elements for site, each in own if isinstance(each, NewElements)}
        changed = sky.with_newer(newer) if newer else sky
    changed = changed.with_stations(_stations(sky.stations, changed, sites))
    changed = replace(changed, booked=sky.booked)
    horizon = max(each.at for each in versions if each.at <= at) - BOOKINGS_KEPT_NS
    return changed.with_links(_booked(changed, winners, horizon), _kept_pairs(changed, winners))


def sky_with_updates(schedule: ElementSchedule, versions: Sequence[SkyVersion], at: Instant) -> Sky:
    """Return the constellation of an instant, after both single element sets and versions.

    A version replaces the sets that were issued before it, and competes by epoch with later ones.
    """
    sky = sky_with_versions(schedule.sky_at(at), versions, at)
    if not (versions and schedule.updates and isinstance(sky.satellites, Sgp4)):
        return sky
    published = (
        (change.elements, version.issued_at)
        for change, version in _winners(schedule.sky, versions, at).values()
        if isinstance(change, NewElements)
    )
    return replace(schedule, sky=sky).issued_after(published).sky_at(at)


def sets_of(
    author: str, schedule: ElementSchedule, versions: Sequence[SkyVersion], at: Instant
) -> Iterator[Elements]:
    """Yield the element sets that an author has published for an instant, in either form."""
    for change, version in _winners(schedule.sky, versions, at).values():
        if version.author == author and isinstance(change, NewElements):
            yield change.elements
    for update in schedule.updates:
        if update.at <= at:
            yield from (each.elements for each in update.sets if each.source.author == author)


def _renamed(sky: Sky, winners: _Winners) -> set[str]:
    """Return the satellites whose catalogue number has a new orbit from an author that owns them.

    A catalogue may have renamed a satellite that the versions know by its first name.
    """
    names: dict[str, list[str]] = {}
    for name, elements in zip(sky.names, sky.elements, strict=False):
        for number in ids_of(elements.norad_id, ""):
            names.setdefault(number, []).append(name)
    return {
        name
        for change, version in winners.values()
        for number in _ids_in(change)
        for name in names.get(number, ())
        if name != change.site and version.may_change(name)
    }


def _ids_in(change: PlainChange) -> Iterable[str]:
    if isinstance(change, NewElements):
        return ids_of(change.elements.norad_id, "")
    return change.aliases if isinstance(change, NewEphemeris) else ()


def _with_satellites(sky: Sky, sites: Mapping[str, SkyChange], renamed: set[str]) -> Sky:
    """Return the satellites after some changes of sites, by folded name, without any station."""
    new_sets = [each.elements for each in sites.values() if isinstance(each, NewElements)]
    new_tables = [each for each in sites.values() if isinstance(each, NewEphemeris)]
    is_touched = not sites.keys().isdisjoint(map(fold, sky.names[: sky.n_satellites]))
    if not (new_sets or new_tables or is_touched):
        return sky
    histories: list[tuple[Elements, ...]] = [(each,) for each in new_sets]
    for site, last in enumerate(sky.elements):
        name = sky.names[site]
        if fold(name) not in sites and name not in renamed:
            sets = sky.history.get(site, (last,))
            histories.append(tuple(replace(each, name=name) for each in sets))
    histories.sort(key=lambda sets: _identity(sets[-1]))
    tables = _tables(sky, new_tables, lambda name: fold(name) not in sites)
    if not histories and tables is None:
        return sky
    return sky_from_parts(Sgp4.of_histories(histories) if histories else None, tables)


def _identity(elements: Elements) -> tuple[int, str, tuple[str, str]]:
    """Return the key by which satellites with elements are ordered, as when files are read."""
    number = 0 if elements.norad_id in NO_NUMBER else elements.norad_id
    return number, elements.object_id, site_order(elements.name)


def _tables(sky: Sky, new: Sequence[NewEphemeris], is_kept: Callable[[str], bool]) -> Tables | None:
    """Return the new ephemerides together with those of `sky` that are kept, or None for none."""
    segments: list[Segment] = [each for each in sky.segments if is_kept(each.name)]
    segments += [segment for each in new for segment in each.segments()]
    segments.sort(key=lambda each: (site_order(each.name), each.begin, each.digest))
    aliases = {alias: name for alias, name in sky.aliases.items() if is_kept(name)}
    aliases |= {alias: each.name for each in new for alias in each.aliases}
    return replace(Tables.of(segments), aliases=aliases) if segments else None


def _stations(
    before: Sequence[GroundStation], sky: Sky, sites: Mapping[str, SkyChange]
) -> list[GroundStation]:
    """Return the stations after some changes of sites, sorted, without namesakes of satellites."""
    stations = [each for each in before if fold(each.name) not in sites]
    stations += [each.station for each in sites.values() if isinstance(each, NewStation)]
    free = (each for each in stations if not sky.has_satellite(each.name))
    return sorted(free, key=lambda each: site_order(each.name))


def _booked(sky: Sky, winners: _Winners, horizon: Instant) -> BookedPasses:
    """Return the bookings that end after `horizon`, at the stations that are booked only.

    The versions add to the bookings that the node was started with, and cancel them.
    """
    first: list[SkyChange] = [*map(BookingRule, sky.booked.stations)]
    first += map(BookingChange, sky.booked.passes)
    changes = [each for each in first if each.key not in winners]
    changes += [change for change, _ in winners.values()]
    present = {station.name for station in sky.stations}
    rules = (each for each in changes if isinstance(each, BookingRule) and each.is_booked_only)
    stations = present.intersection(rule.site for rule in rules)
    passes = (
        each.booking
        for each in changes
        if isinstance(each, BookingChange) and each.is_booked and each.site in stations
        if each.booking.finish > horizon and sky.has_satellite(each.booking.satellite)
    )
    return BookedPasses(tuple(sorted(stations)), tuple(sorted(passes)))


def _kept_pairs(sky: Sky, winners: _Winners) -> tuple[KeptPair, ...]:
    """Return the sorted laser pairs that versions have carried over, of satellites that remain."""
    kept = [(each, by.at) for each, by in winners.values() if isinstance(each, KeptLasers)]
    names = sky.names[: sky.n_satellites] if kept else ()
    index = {name: site for site, name in enumerate(names)}
    since: dict[tuple[int, int], Instant] = {}
    for change, at in kept:
        for peer in change.peers:
            if change.site in index and peer in index and peer != change.site:
                a, b = sorted((index[change.site], index[peer]))
                since[a, b] = max(at, since.get((a, b), at))
    return tuple(KeptPair(a, b, at) for (a, b), at in sorted(since.items()))
