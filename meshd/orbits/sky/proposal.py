"""Turns an operator's files into the changes of a version of the sky, and reports what they do."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace

from meshd.base.names import fold
from meshd.orbits.sky.changes import NewElements, NewEphemeris, NewStation, Retirement, SkyChange
from meshd.orbits.sky.element_schedule import epoch_error
from meshd.orbits.sky.elements import Elements, RejectedEntry, print_of
from meshd.orbits.sky.ephemeris_identity import ids_of
from meshd.orbits.sky.sky import Sky
from meshd.orbits.sky.sources import LoadedSky
from meshd.orbits.sky.stations import GroundStation
from meshd.orbits.sky.tables import Segment
from meshd.orbits.sky.timescale import format_time
from protocols.errors import InputError
from protocols.types import HOUR, Instant

RETIRED_FREELY = 10
"""Number of satellites that a version may always retire without `--force`."""

RETIRED_SHARE_MAX = 0.05
"""Largest share of an operator's satellites that a version retires without `--force`."""

_LOOK_BACK_NS = HOUR
"""Time before a version for which it keeps an old ephemeris, because plans look back."""


@dataclass(slots=True)
class Proposal:
    """The changes of a version that is about to be published, and the sites that they concern."""

    changes: list[SkyChange] = field(default_factory=list)
    added: list[str] = field(default_factory=list)
    changed: list[str] = field(default_factory=list)
    unchanged: list[str] = field(default_factory=list)
    """The sites that the version repeats, so that it does not depend on earlier ones."""
    retired: list[str] = field(default_factory=list)
    renamed: dict[str, str] = field(default_factory=dict)
    """The name in the files of each satellite whose site keeps another name, by that name."""
    refused: list[RejectedEntry] = field(default_factory=list)
    older: list[str] = field(default_factory=list)
    """The satellites whose new elements have an earlier epoch than those that they replace."""


@dataclass(frozen=True, slots=True)
class _Orbit:
    """One satellite of a sky, which has either elements or an ephemeris."""

    name: str
    ids: frozenset[str]
    """The catalogue number and the designator, both folded, as far as they are known."""
    elements: Elements | None = None
    segments: tuple[Segment, ...] = ()

    @property
    def number(self) -> str:
        return min((each for each in self.ids if each.isdigit()), default="")


class Proposer:
    """Collects the changes of one version.

    Args:
        sky: The constellation that will be in effect at `at` without this version.
        at: The instant at which the version takes effect.
        may_change: Returns whether the author has authority over the site of a name.
        own_sets: The author's earlier element sets, which it may correct with older ones.
    """

    def __init__(
        self,
        sky: Sky,
        at: Instant,
        may_change: Callable[[str], bool] = lambda name: True,
        own_sets: Iterable[Elements] = (),
    ) -> None:
        self.proposal = Proposal()
        self._sky = sky
        self._at = at
        self._may_change = may_change
        self._own_sets = set(map(print_of, own_sets))

    def take_orbits(
        self, files: LoadedSky, *, add: bool = False, complete: bool = False, force: bool = False
    ) -> None:
        """Take the newest orbit of each satellite in some files.

        Args:
            add: Whether satellites that the sky lacks are added, instead of being refused.
            complete: Whether the files list all of the author's satellites. Those that the sky
                lacks are then added, and those that the files lack are retired.
            force: Whether to take orbits that are older than those in effect, and to retire any
                number of satellites.

        Raises:
            InputError: "bad-elements" if the sky's satellites cannot change, or "many-retired".
        """
        if self._sky.shells:
            message = "the satellites of a preset or a code have no elements"
            raise InputError("bad-elements", f"{message}; start the daemons with --catalog")
        if self._sky.wiring and (add or complete or files.sky.segments):
            message = "Hypatia's satellites have fixed links, so they take only new elements"
            raise InputError("bad-elements", message)
        files = files.newest()
        self.proposal.refused += files.refused
        known = _KnownOrbits(self._sky)
        listed: set[str] = set()
        for new in _orbits_of(files.sky):
            old = known.find(new)
            name = old.name if old else known.free_name(new)
            code, reason = self._fault(name, new, old, add=add or complete, force=force)
            if name in listed:
                code = "duplicate-name"
                reason = f"another entry is also the satellite {name}"
            listed.add(name)
            if code:
                self.proposal.refused.append(RejectedEntry(0, new.name, code, reason))
            else:
                self._take_orbit(name, new, old)
        if complete:
            self._retire_missing(listed, files.refused, force=force)

    def _fault(
        self, name: str, new: _Orbit, old: _Orbit | None, *, add: bool, force: bool
    ) -> tuple[str, str]:
        """Return the code and the reason with which an orbit is refused, or two empty texts."""
        if old is None and not add:
            return "unknown-satellite", "not in this constellation; --add or --complete adds it"
        if not self._may_change(name):
            return "not-entitled", f"the author has no authority over {name}"
        if new.elements and (fault := epoch_error(new.elements, self._at)):
            return "epoch-ahead", fault
        if new.segments and (end := _end_of(new)) <= self._at:
            return "ephemeris-ended", f"it ends at {format_time(end)}, before the version begins"
        if old is None or force or new.elements is None:
            return "", ""
        if old.segments and (end := _end_of(old)) > self._at:
            reason = f"its ephemeris is used until {format_time(end)}; --force replaces that"
            return "superseded", reason
        is_others = old.elements and print_of(old.elements) not in self._own_sets
        if is_others and _is_older(new, old):
            return "superseded", "a newer element set is in effect by then; --force replaces that"
        return "", ""

    def _take_orbit(self, name: str, new: _Orbit, old: _Orbit | None) -> None:
        proposal = self.proposal
        if new.elements is not None:
            elements = replace(new.elements, name=name, line1="", line2="")
            proposal.changes.append(NewElements(elements))
            before = old and old.elements and replace(old.elements, name=name, line1="", line2="")
            is_same = before == elements
            if old and _is_older(new, old):
                proposal.older.append(name)
        else:
            begin = min(each.begin for each in new.segments)
            earlier = [
                each
                for each in (old.segments if old else ())
                if each.begin < begin and min(each.finish, begin) > self._at - _LOOK_BACK_NS
            ]
            aliases = sorted({*new.ids, *(old.ids if old else ()), fold(new.name)})
            proposal.changes.append(NewEphemeris.of(name, [*earlier, *new.segments], aliases))
            digests = {each.digest for each in (old.segments if old else ())}
            is_same = digests.issuperset(each.digest for each in new.segments)
        if name != new.name:
            proposal.renamed[name] = new.name
        self._count(name, is_known=old is not None, is_same=is_same)

    def _count(self, name: str, *, is_known: bool, is_same: bool) -> None:
        proposal = self.proposal
        known = proposal.unchanged if is_same else proposal.changed
        (known if is_known else proposal.added).append(name)

    def _retire_missing(
        self, listed: set[str], unread: Sequence[RejectedEntry], *, force: bool
    ) -> None:
        """Retire the author's satellites that are not listed, unless a download looks damaged."""
        own = [name for name in self._sky.names[: self._sky.n_satellites] if self._may_change(name)]
        damaged = [entry for entry in unread if entry.code != "superseded"]
        named = {fold(entry.name) for entry in damaged}
        missing = [name for name in own if name not in listed and fold(name) not in named]
        known = {fold(name) for name in own}
        unnamed = [entry for entry in damaged if fold(entry.name) not in known]
        reason = ""
        if len(missing) > max(RETIRED_FREELY, RETIRED_SHARE_MAX * len(own)):
            reason = "which suggests a truncated download"
        elif missing and unnamed:
            place = f"{unnamed[0].file} line {unnamed[0].line}".removesuffix(" line 0")
            reason = f"and a part of the files is unreadable ({place}: {unnamed[0].reason})"
        if reason and not force:
            message = (
                f"this would retire {len(missing):,} of {len(own):,} satellites, such as "
                f"{missing[0]}, {reason}; check the files, or add --force"
            )
            raise InputError("many-retired", message)
        self._retire(missing)

    def _retire(self, names: Sequence[str]) -> None:
        self.proposal.retired += names
        self.proposal.changes += map(Retirement, names)

    def take_stations(self, stations: Sequence[GroundStation], closed: Sequence[str] = ()) -> None:
        """Add or move some stations, and remove those that are named in `closed`.

        Raises:
            InputError: "duplicate-name" if a name is given twice or is a satellite's, "bad-station"
                if a closed site is no station, or "not-entitled".
            NotFound: "unknown-site" if a closed station is unknown.
        """
        sky = self._sky
        known = {fold(station.name): station for station in sky.stations}
        used = {fold(change.site) for change in self.proposal.changes}
        names = [sky.names[sky.index_of(name)] for name in closed]
        if satellites := [name for name in names if fold(name) not in known]:
            message = f"{satellites[0]} is a satellite, which only --complete retires"
            raise InputError("bad-station", message)
        stations = [replace(each, name=known.get(fold(each.name), each).name) for each in stations]
        for name in (*names, *(station.name for station in stations)):
            if fold(name) in used or sky.has_satellite(name):
                raise InputError("duplicate-name", f"two sites are called {name!r}")
            if not self._may_change(name):
                raise InputError("not-entitled", f"the author has no authority over {name}")
            used.add(fold(name))
        for station in stations:
            old = known.get(fold(station.name))
            self.proposal.changes.append(NewStation(station))
            self._count(station.name, is_known=old is not None, is_same=old == station)
        self._retire(names)


class _KnownOrbits:
    """The satellites of a sky, which are found by catalogue number, designator or name."""

    def __init__(self, sky: Sky) -> None:
        self._names = set(map(fold, sky.names))
        self._by_key: dict[str, list[_Orbit]] = {}
        for orbit in _orbits_of(sky):
            own_name = orbit.elements.name if orbit.elements else orbit.name
            for key in sorted({*orbit.ids, f"name {fold(orbit.name)}", f"name {fold(own_name)}"}):
                self._by_key.setdefault(key, []).append(orbit)

    def find(self, new: _Orbit) -> _Orbit | None:
        """Return the one satellite that `new` describes. Different numbers never match."""
        keys = [new.number, *sorted(new.ids - {new.number}), f"name {fold(new.name)}"]
        for key in keys:
            found = [
                old
                for old in self._by_key.get(key, ())
                if not (new.number and old.number and new.number != old.number)
            ]
            if len(found) == 1:
                return found[0]
        return None

    def free_name(self, new: _Orbit) -> str:
        """Return the name of a new site, with the satellite's number if another has the name."""
        name = new.name
        while fold(name) in self._names:
            name += f"-{new.number or 'new'}"
        return name


def _orbits_of(sky: Sky) -> Iterator[_Orbit]:
    for name, elements in zip(sky.names, sky.elements, strict=False):
        ids = ids_of(elements.norad_id, elements.object_id)
        yield _Orbit(name, frozenset(map(fold, ids)), elements)
    segments: dict[str, list[Segment]] = {}
    for segment in sky.segments:
        segments.setdefault(fold(segment.name), []).append(segment)
    aliases: dict[str, set[str]] = {}
    for alias, name in sky.aliases.items():
        if alias[:1].isdigit():
            aliases.setdefault(name, set()).add(alias)
    for name in sky.names[len(sky.elements) : sky.n_satellites]:
        yield _Orbit(name, frozenset(aliases.get(name, ())), None, tuple(segments[fold(name)]))


def _is_older(new: _Orbit, old: _Orbit) -> bool:
    return bool(new.elements and old.elements and new.elements.epoch < old.elements.epoch)


def _end_of(orbit: _Orbit) -> Instant:
    return max(segment.finish for segment in orbit.segments)
