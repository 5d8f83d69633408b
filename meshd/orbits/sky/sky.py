"""Defines `Sky`, a constellation with its ground stations, and the functions that build it."""

import hashlib
import re
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, fields, replace
from functools import lru_cache
from typing import Literal, NamedTuple, TypeAlias

import numpy as np

from meshd.base.names import fold, not_found
from meshd.orbits.sky.booked_passes import BookedPasses
from meshd.orbits.sky.elements import Catalog, Elements
from meshd.orbits.sky.ephemeris_identity import id_in
from meshd.orbits.sky.formats.constellation_code import code_of
from meshd.orbits.sky.formats.hypatia import FixedLinks, HypatiaFolder
from meshd.orbits.sky.hypatia_presets import HYPATIA_RULES, preset_folder
from meshd.orbits.sky.presets import shells_of
from meshd.orbits.sky.propagate import Joined, PropagationFailure, Propagator, Sgp4, States
from meshd.orbits.sky.secular import propagator_of_shells
from meshd.orbits.sky.site_list import SiteList, computed_names
from meshd.orbits.sky.stations import (
    GroundStation,
    check_station,
    ecef_km,
    station_states,
    to_inertial,
    zenith,
)
from meshd.orbits.sky.tables import Segment, Tables
from meshd.orbits.sky.timescale import FloatArray, IntArray
from meshd.orbits.sky.walker import SATELLITES_MAX, Shell, check_shell
from protocols.errors import InputError
from protocols.types import Instant

Kind: TypeAlias = Literal["satellite", "ground"]

NAMES_STORED_MAX = 120_000
"""Maximum number of satellites in Walker shells whose names are stored rather than computed."""


class KeptPair(NamedTuple):
    """Two satellites, by index with a < b, that were linked when a version took effect."""

    a: int
    b: int
    since: Instant
    """The instant at which that version took effect."""


@dataclass(frozen=True, slots=True)
class Sky:
    """A constellation and its ground stations, which together are called sites.

    Sites have fixed indices: satellites come first, in catalogue order, followed by stations in the
    order given.
    """

    names: Sequence[str] = field(compare=False)
    """The name of each site: a tuple, or a `SiteList` above `NAMES_STORED_MAX` satellites."""
    kinds: Sequence[Kind] = field(compare=False)
    digest: str
    """A SHA-256 hash (hex) of the orbits, fixed links, stations, bookings and kept pairs.

    Nodes with equal digests give sites the same indices and compute the same positions.
    """
    satellites: Propagator
    stations: tuple[GroundStation, ...]
    shells: tuple[Shell, ...]
    """The Walker shells in satellite order, or empty if the orbits come from a catalogue."""
    wiring: FixedLinks | None
    """The links that a Hypatia folder or preset prescribes; None for other constellations."""
    _index: dict[str, int] = field(repr=False, compare=False)
    """Site indices by normalised name. Satellites of Walker shells are not listed."""
    _content: str = field(repr=False, compare=False)
    """The text that describes the satellites and fixed links in the input of `digest`."""
    booked: BookedPasses = field(default=BookedPasses(), repr=False, compare=False)
    """The stations that link only during booked passes, and those passes."""
    kept_pairs: tuple[KeptPair, ...] = field(default=(), repr=False, compare=False)
    """The sorted laser pairs that a link policy should keep while they remain feasible."""

    @property
    def n_sites(self) -> int:
        return len(self.names)

    @property
    def n_satellites(self) -> int:
        return self.satellites.count

    @property
    def has_own_satellites(self) -> bool:
        """Whether each satellite has an orbit of its own, unlike those of presets and folders."""
        return not self.shells and self.wiring is None

    @property
    def elements(self) -> tuple[Elements, ...]:
        """The latest element set of each satellite that is propagated with SGP4."""
        return self._sgp4.elements if self._sgp4 else ()

    @property
    def history(self) -> Mapping[int, tuple[Elements, ...]]:
        """All element sets, in epoch order, of each satellite that has several, by site index."""
        return self._sgp4.history if self._sgp4 else {}

    @property
    def aliases(self) -> Mapping[str, str]:
        """The name of each satellite with an ephemeris, by its folded ids and names."""
        return self._tables.aliases if self._tables else {}

    @property
    def segments(self) -> tuple[Segment, ...]:
        """The segments of all ephemerides, in the order of their satellites."""
        return self._tables.segments if self._tables else ()

    @property
    def _tables(self) -> Tables | None:
        last = self.satellites.parts[-1] if isinstance(self.satellites, Joined) else self.satellites
        return last if isinstance(last, Tables) else None

    @property
    def _sgp4(self) -> Sgp4 | None:
        first = self.satellites.parts[0] if isinstance(self.satellites, Joined) else self.satellites
        return first if isinstance(first, Sgp4) else None

    def during(self, start: Instant, end: Instant) -> Sky:
        """Return the constellation with only the element sets in use during [start, end).

        The digest is recomputed from the remaining sets.
        """
        sgp4 = self._sgp4
        return self._with(sgp4, sgp4.during(start, end)) if sgp4 and sgp4.history else self

    def index_of(self, name: str) -> int:
        """Return the index of the named site, ignoring case and accents.

        A satellite from a file is also found by its catalogue number or international designator.

        Raises:
            NotFound: "unknown-site" if there is no such site; the message suggests similar names.
        """
        site = self.find_site(name)
        if site is None:
            raise not_found("unknown-site", "site", name, self.suggested_names())
        return site

    def find_site(self, name: str) -> int | None:
        """Return the same index as `index_of`, or None without a slow search for similar names."""
        site = _find(fold(name), self._index, self.shells)
        return self._by_alias(name) if site is None else site

    def has_satellite(self, name: str) -> bool:
        """Return whether a satellite has this name, ignoring case and accents."""
        site = _find(fold(name), self._index, self.shells)
        return site is not None and site < self.n_satellites

    def _by_alias(self, text: str) -> int | None:
        """Return the one satellite with this number, designator or name from another source."""
        wanted = id_in(text)
        if name := self.aliases.get(fold(wanted or text)):
            return self._index.get(fold(name))
        elements = enumerate(self.elements if wanted else ())
        sites = [site for site, e in elements if wanted in (str(e.norad_id), e.object_id)]
        if len(sites) > 1:
            names = " and ".join(self.names[site] for site in sites[:3])
            raise InputError("duplicate-name", f"{text} is shared by {names}: give the name")
        return sites[0] if sites else None

    def suggested_names(self) -> Iterable[str]:
        """Return the names to suggest for an unknown site, with the stations first.

        A very large constellation offers only the first and last satellite of each shell.
        """
        stations = [station.name for station in self.stations]
        if not isinstance(self.names, SiteList):
            return (*stations, *self.names)
        firsts = [f"{shell.name}-1-1" for shell in self.shells]
        return (*stations, *firsts, *(f"{s.name}-{s.planes}-{s.slots}" for s in self.shells))

    def states(self, at: Instant) -> States:
        """Return the inertial positions (km) and velocities (km/s) of all sites at one instant.

        Each array has shape (n_sites, 3). A satellite that cannot be propagated has NaN, and
        `failures` gives the reason.
        """
        positions, velocities = self.states_at(np.array([at], dtype=np.int64))
        return positions[0], velocities[0]

    def states_at(self, instants: IntArray) -> States:
        """Return all sites' positions and velocities at K instants, each (K, n_sites, 3)."""
        instants = np.asarray(instants, dtype=np.int64)
        positions, velocities = self.satellites.states(instants)
        if not self.stations:
            return positions, velocities
        ground, ground_velocities = station_states(ecef_km(self.stations), instants)
        return (
            np.concatenate([positions, ground], axis=1),
            np.concatenate([velocities, ground_velocities], axis=1),
        )

    def zeniths(self, instants: IntArray) -> FloatArray:
        """Return each station's inertial zenith unit vector at K instants, (K, stations, 3)."""
        return to_inertial(zenith(self.stations), np.asarray(instants, dtype=np.int64))

    def failures(self, instants: IntArray) -> tuple[PropagationFailure, ...]:
        """Return the satellites that lack a state at any of `instants`, with the reasons."""
        return self.satellites.failures(np.asarray(instants, dtype=np.int64))

    def with_stations(self, stations: Sequence[GroundStation]) -> Sky:
        """Return a copy with the same satellites and with `stations` replacing the stations."""
        names = None if isinstance(self.names, SiteList) else self.names[: self.n_satellites]
        sky = _sky(self.satellites, names, stations, self.shells, self._content, self.wiring)
        return sky.with_links(self.booked, self.kept_pairs)

    def with_links(self, booked: BookedPasses, kept_pairs: tuple[KeptPair, ...]) -> Sky:
        """Return a copy with these booked passes and kept laser pairs, and a new digest."""
        text = self._content + _stations_digest_text(self.stations)
        if booked.stations:
            text += f"booked {booked.stations!r} {[*map(tuple, booked.passes)]!r}\n"
        if kept_pairs:
            text += f"kept {[*map(tuple, kept_pairs)]!r}\n"
        digest = hashlib.sha256(text.encode()).hexdigest()
        return replace(self, digest=digest, booked=booked, kept_pairs=kept_pairs)

    def with_elements(self, satellite: int, elements: Elements) -> Sky:
        """Return a copy with new elements for one satellite. See `with_newer` for errors."""
        return self.with_newer({satellite: elements})

    def with_newer(self, elements: Mapping[int, Elements]) -> Sky:
        """Return a copy with new elements for the satellites at the given site indices.

        Raises:
            InputError: "bad-elements" unless all satellites are propagated from elements.
        """
        if not isinstance(self.satellites, Sgp4):
            raise InputError("bad-elements", "the satellites of this sky have no elements")
        return self._with(self.satellites, self.satellites.changed(elements))

    def _with(self, before: Sgp4, after: Sgp4) -> Sky:
        """Return a copy with the SGP4 propagator `before` replaced by `after`, and a new digest."""
        changed: Propagator = after
        if isinstance(self.satellites, Joined):
            changed = Joined((after, *self.satellites.parts[1:]))
        content = self._content.replace(before.digest(), after.digest())
        sky = replace(self, satellites=changed, _content=content)
        return sky.with_links(self.booked, self.kept_pairs)


def sky_from_preset(name_or_code: str, stations: Sequence[GroundStation] = ()) -> Sky:
    """Build a `Sky` from a preset name (`iridium`) or a constellation code, plus `stations`.

    A Hypatia preset, such as `hypatia:kuiper_630`, puts its own cities before `stations`.

    Raises:
        NotFound: "unknown-constellation" for an unknown preset.
        InputError: "bad-code", "bad-shell", "bad-station" or "duplicate-name".
    """
    name = name_or_code.strip().lower()
    if name.startswith(HYPATIA_RULES):
        return sky_from_folder(preset_folder(name), stations)
    return sky_from_shells(shells_of(name_or_code), stations)


def sky_from_shells(shells: Sequence[Shell], stations: Sequence[GroundStation] = ()) -> Sky:
    """Build a `Sky` from Walker shells, in the order given, plus `stations`.

    Raises:
        InputError: "bad-shell", "bad-station" or "duplicate-name".
    """
    checked = tuple(check_shell(shell) for shell in shells)
    if len({fold(shell.name) for shell in checked}) < len(checked):
        raise InputError("duplicate-name", "two shells have the same name")
    if sum(shell.total for shell in checked) > SATELLITES_MAX:
        raise InputError("bad-shell", f"at most {SATELLITES_MAX} satellites in one sky")
    names = None
    if sum(shell.total for shell in checked) <= NAMES_STORED_MAX:
        names = tuple(name for shell in checked for name in shell.satellite_names())
    content = "".join(
        f"{'relay' if shell.relay else 'shell'} {shell.name} {code_of(shell)}\n"
        for shell in checked
    )
    return _sky(propagator_of_shells(checked), names, stations, checked, content)


def sky_from_catalog(catalog: Catalog, stations: Sequence[GroundStation] = ()) -> Sky:
    """Build a `Sky` from a catalogue of orbital elements, plus `stations`.

    Satellites that share a name get their catalogue number appended to it.

    Raises:
        InputError: "bad-station" or "duplicate-name".
    """
    return sky_from_parts(Sgp4.of(catalog.elements), None, stations)


def sky_from_folder(folder: HypatiaFolder, stations: Sequence[GroundStation] = ()) -> Sky:
    """Build a `Sky` from a Hypatia folder, with the folder's stations before `stations`.

    An entry of `stations` is skipped if the folder already has a station of that name.
    """
    own = {fold(station.name) for station in folder.stations}
    more = [station for station in stations if fold(station.name) not in own]
    # Neighbours compare digests, so this text must never change, including "Wiring".
    links = ", ".join(f"{f.name}={getattr(folder.wiring, f.name)!r}" for f in fields(FixedLinks))
    wiring_digest = hashlib.sha256(f"Wiring({links})".encode()).hexdigest()
    content = f"catalog {folder.catalog.digest}\nwiring {wiring_digest}\n"
    satellites = Sgp4.of(folder.catalog.elements)
    names = site_names(folder.catalog.elements)
    return _sky(satellites, names, (*folder.stations, *more), (), content, folder.wiring)


def sky_from_parts(
    sgp4: Sgp4 | None, tables: Tables | None, stations: Sequence[GroundStation] = ()
) -> Sky:
    """Build a `Sky` from SGP4 satellites, followed by satellites with ephemeris tables.

    At least one of `sgp4` and `tables` must be given.

    Raises:
        InputError: "bad-station" or "duplicate-name".
    """
    parts: list[Propagator] = [part for part in (sgp4, tables) if part is not None]
    names = (*(site_names(sgp4.elements) if sgp4 else ()), *(tables.names if tables else ()))
    content = (f"catalog {sgp4.digest()}\n" if sgp4 else "") + (
        f"tables {tables.digest}\n" if tables else ""
    )
    return _sky(Joined(tuple(parts)) if parts[1:] else parts[0], names, stations, (), content)


def site_names(elements: Sequence[Elements]) -> tuple[str, ...]:
    """Return a site name for each satellite, disambiguating names that occur more than once.

    A shared name gets the catalogue number appended, and then, if it is still shared, the
    international designator.
    """
    names = [e.name for e in elements]
    for key in ("norad_id", "object_id"):
        counts = Counter(map(fold, names))
        if len(counts) == len(names):
            break
        names = [
            name if counts[fold(name)] == 1 else f"{name}-{getattr(e, key)}"
            for name, e in zip(names, elements, strict=True)
        ]
    return tuple(names)


def _sky(
    satellites: Propagator,
    satellite_names: Sequence[str] | None,
    stations: Sequence[GroundStation],
    shells: tuple[Shell, ...],
    content: str,
    wiring: FixedLinks | None = None,
) -> Sky:
    """Assemble a `Sky`. If `satellite_names` is None, names are computed from the shells."""
    placed = tuple(check_station(station) for station in stations)
    station_names = [station.name for station in placed]
    grounds: list[Kind] = ["ground"] * len(placed)
    names: Sequence[str]
    kinds: Sequence[Kind]
    if satellite_names is None:
        names = computed_names(shells, station_names)
        kinds = SiteList(satellites.count, _satellite_kind, grounds)
    else:
        names = (*satellite_names, *station_names)
        kinds = (*map(_satellite_kind, range(len(satellite_names))), *grounds)
    first = len(names) - len(placed) if shells else 0
    index: dict[str, int] = {}
    for site, name in enumerate(names[first:], start=first):
        if index.setdefault(fold(name), site) != site or _find(fold(name), {}, shells) is not None:
            raise InputError("duplicate-name", f"two sites are called {name!r}")
    digest = hashlib.sha256((content + _stations_digest_text(placed)).encode()).hexdigest()
    return Sky(names, kinds, digest, satellites, placed, shells, wiring, index, content)


def _satellite_kind(site: int) -> Kind:
    return "satellite"


def _stations_digest_text(stations: Sequence[GroundStation]) -> str:
    """Return the text that represents `stations` in the digest. Its format must not change."""
    return "".join(
        f"ground {s.name}|{s.latitude_deg!r}|{s.longitude_deg!r}|{s.altitude_km!r}\n"
        + (f"blocked {s.obstructions!r}|{s.obstructions.bits.hex()}\n" if s.obstructions else "")
        for s in stations
    )


_IN_SHELL = re.compile(r"(?P<shell>.+)-(?P<plane>[1-9]\d*)-(?P<slot>[1-9]\d*)", re.ASCII)
"""Pattern of a satellite's name in a Walker shell: `<shell>-<plane>-<slot>`."""


@lru_cache(1_024)
def _folded(shell_name: str) -> str:
    return fold(shell_name)


def _find(folded: str, index: Mapping[str, int], shells: tuple[Shell, ...]) -> int | None:
    """Return the site index for a name normalised by `fold`, or None if there is no such site.

    Names of satellites in Walker shells are parsed rather than looked up, because an index of a
    million names would take 150 MB and seconds to build.
    """
    site = index.get(folded)
    match = _IN_SHELL.fullmatch(folded) if site is None and shells else None
    if match is None:
        return site
    name = match["shell"]
    plane = int(match["plane"])
    slot = int(match["slot"])
    base = 0
    for shell in shells:
        if _folded(shell.name) == name and plane <= shell.planes and slot <= shell.slots:
            return base + (plane - 1) * shell.slots + slot - 1
        base += shell.total
    return None
