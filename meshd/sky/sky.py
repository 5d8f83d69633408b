"""The sky: every site, satellites and ground stations, in one fixed order, and where they are."""

from __future__ import annotations

import hashlib
import re
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, fields, replace
from typing import Literal, TypeAlias

import numpy as np

from meshd.names import fold, not_found
from meshd.sky.elements import Catalog, Elements
from meshd.sky.formats.constellation_code import code_of
from meshd.sky.formats.hypatia import FixedLinks, HypatiaFolder
from meshd.sky.hypatia_presets import HYPATIA_RULES, preset_folder
from meshd.sky.presets import shells_of
from meshd.sky.propagate import Joined, PropagationFailure, Propagator, Sgp4, States
from meshd.sky.secular import propagator_of_shells
from meshd.sky.stations import (
    GroundStation,
    check_station,
    ecef_km,
    station_states,
    to_inertial,
    zenith,
)
from meshd.sky.tables import Tables
from meshd.sky.timescale import FloatArray, IntArray
from meshd.sky.walker import SATELLITES_MAX, Shell, check_shell
from protocols.errors import InputError
from protocols.types import Instant

Kind: TypeAlias = Literal["satellite", "ground"]


@dataclass(frozen=True, slots=True)
class Sky:
    """All sites: satellites first, in catalogue order, then stations in the order given.

    `shells` is the Walker structure of the satellites, shell after shell and plane after plane,
    or empty for a real catalogue; `wiring` is what a folder or preset of Hypatia's prescribes.
    `digest` is sha256 (hex) over elements, wiring and stations: two nodes with the same digest
    number the same sites and place them alike.
    """

    names: tuple[str, ...]
    kinds: tuple[Kind, ...]
    digest: str
    satellites: Propagator
    stations: tuple[GroundStation, ...]
    shells: tuple[Shell, ...]
    wiring: FixedLinks | None
    _index: dict[str, int] = field(repr=False, compare=False)
    _content: str = field(repr=False, compare=False)

    @property
    def n_sites(self) -> int:
        return len(self.names)

    @property
    def n_satellites(self) -> int:
        return self.satellites.count

    @property
    def elements(self) -> tuple[Elements, ...]:
        """The element sets of those satellites that have some."""
        return self._sgp4.elements if self._sgp4 else ()

    @property
    def history(self) -> Mapping[int, tuple[Elements, ...]]:
        """All sets of those that have several, by epoch."""
        return self._sgp4.history if self._sgp4 else {}

    @property
    def _sgp4(self) -> Sgp4 | None:
        first = self.satellites.parts[0] if isinstance(self.satellites, Joined) else self.satellites
        return first if isinstance(first, Sgp4) else None

    def during(self, start: Instant, end: Instant) -> Sky:
        """The same sky, and its digest, without the sets that count at no instant of a span."""
        sgp4 = self._sgp4
        return self._with(sgp4, sgp4.during(start, end)) if sgp4 and sgp4.history else self

    def index_of(self, name: str) -> int:
        """The site of this name, whatever its case; NotFound "unknown-site" offers the nearest."""
        site = _find(fold(name), self._index, self.shells)
        if site is None:
            known = (*(station.name for station in self.stations), *self.names)
            raise not_found("unknown-site", "site", name, known)
        return site

    def states(self, at: Instant) -> States:
        """Inertial positions (km) and velocities (km/s) of all sites, each (n_sites, 3).

        A satellite that SGP4 cannot place has NaN; `failures` names it and says why.
        """
        positions, velocities = self.states_at(np.array([at], dtype=np.int64))
        return positions[0], velocities[0]

    def states_at(self, instants: IntArray) -> States:
        """`states` over K instants (int64): each (K, n_sites, 3)."""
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
        """Inertial unit vectors straight up at each station: (K, stations, 3)."""
        return to_inertial(zenith(self.stations), np.asarray(instants, dtype=np.int64))

    def failures(self, instants: IntArray) -> tuple[PropagationFailure, ...]:
        """The satellites that have no state at one of these instants, and why."""
        return self.satellites.failures(np.asarray(instants, dtype=np.int64))

    def with_stations(self, stations: Sequence[GroundStation]) -> Sky:
        """The same satellites seen from other stations."""
        names = self.names[: self.n_satellites]
        return _sky(self.satellites, names, stations, self.shells, self._content, self.wiring)

    def with_elements(self, satellite: int, elements: Elements) -> Sky:
        """The same sky after one satellite's elements have changed; raises as `with_newer`."""
        return self.with_newer({satellite: elements})

    def with_newer(self, elements: Mapping[int, Elements]) -> Sky:
        """The same sky after the elements of some satellites have changed.

        Raises InputError "bad-elements" where satellites are not propagated from elements.
        """
        if not isinstance(self.satellites, Sgp4):
            raise InputError("bad-elements", "the satellites of this sky have no elements")
        return self._with(self.satellites, self.satellites.changed(elements))

    def _with(self, before: Sgp4, after: Sgp4) -> Sky:
        changed: Propagator = after
        if isinstance(self.satellites, Joined):
            changed = Joined((after, *self.satellites.parts[1:]))
        content = self._content.replace(before.digest(), after.digest())
        digest = hashlib.sha256((content + _told(self.stations)).encode()).hexdigest()
        return replace(self, satellites=changed, digest=digest, _content=content)


def sky_from_preset(name_or_code: str, stations: Sequence[GroundStation] = ()) -> Sky:
    """The sky of a preset (`iridium`) or of a constellation code, seen from some stations.

    Hypatia's (`hypatia:kuiper_630`) have its cities before any others. Raises what `shells_of`
    raises, and InputError "bad-station" or "duplicate-name".
    """
    name = name_or_code.strip().lower()
    if name.startswith(HYPATIA_RULES):
        return sky_from_folder(preset_folder(name), stations)
    return sky_from_shells(shells_of(name_or_code), stations)


def sky_from_shells(shells: Sequence[Shell], stations: Sequence[GroundStation] = ()) -> Sky:
    """The sky of Walker shells in the order given."""
    checked = tuple(check_shell(shell) for shell in shells)
    if len({fold(shell.name) for shell in checked}) < len(checked):
        raise InputError("duplicate-name", "two shells have one name")
    if sum(shell.total for shell in checked) > SATELLITES_MAX:
        raise InputError("bad-shell", f"at most {SATELLITES_MAX} satellites in one sky")
    names = tuple(name for shell in checked for name in shell.satellite_names())
    content = "".join(f"shell {shell.name} {code_of(shell)}\n" for shell in checked)
    return _sky(propagator_of_shells(checked), names, stations, checked, content)


def sky_from_catalog(catalog: Catalog, stations: Sequence[GroundStation] = ()) -> Sky:
    """The sky of a catalogue of real satellites, seen from some stations.

    Satellites that share a name get their catalogue number after it. Raises InputError
    "bad-station" or "duplicate-name".
    """
    return sky_from_parts(Sgp4.of(catalog.elements), None, stations)


def sky_from_folder(folder: HypatiaFolder, stations: Sequence[GroundStation] = ()) -> Sky:
    """The sky of a folder of Hypatia's, or of a preset: its own stations, then the others.

    A station that has the name of one of the folder's is that one.
    """
    own = {fold(station.name) for station in folder.stations}
    more = [station for station in stations if fold(station.name) not in own]
    # Neighbours compare digests, so this text is fixed: the class was Wiring in release 0.1.0.
    links = ", ".join(f"{f.name}={getattr(folder.wiring, f.name)!r}" for f in fields(FixedLinks))
    wiring_digest = hashlib.sha256(f"Wiring({links})".encode()).hexdigest()
    content = f"catalog {folder.catalog.digest}\nwiring {wiring_digest}\n"
    satellites = Sgp4.of(folder.catalog.elements)
    names = site_names(folder.catalog.elements)
    return _sky(satellites, names, (*folder.stations, *more), (), content, folder.wiring)


def sky_from_parts(
    sgp4: Sgp4 | None, tables: Tables | None, stations: Sequence[GroundStation] = ()
) -> Sky:
    """The sky of satellites with elements, then of those with tables of states.

    Raises InputError "bad-station" or "duplicate-name".
    """
    parts: list[Propagator] = [part for part in (sgp4, tables) if part is not None]
    names = (*(site_names(sgp4.elements) if sgp4 else ()), *(tables.names if tables else ()))
    content = (f"catalog {sgp4.digest()}\n" if sgp4 else "") + (
        f"tables {tables.digest}\n" if tables else ""
    )
    return _sky(Joined(tuple(parts)) if parts[1:] else parts[0], names, stations, (), content)


def site_names(elements: Sequence[Elements]) -> tuple[str, ...]:
    """Satellites that share a name get their number after it, and then their object id."""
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
    satellite_names: Sequence[str],
    stations: Sequence[GroundStation],
    shells: tuple[Shell, ...],
    content: str,
    wiring: FixedLinks | None = None,
) -> Sky:
    placed = tuple(check_station(station) for station in stations)
    names = (*satellite_names, *(station.name for station in placed))
    first = len(satellite_names) if shells else 0
    index: dict[str, int] = {}
    for site, name in enumerate(names[first:], start=first):
        if index.setdefault(fold(name), site) != site or _find(fold(name), {}, shells) is not None:
            raise InputError("duplicate-name", f"two sites are called {name!r}")
    kinds: list[Kind] = ["satellite"] * len(satellite_names)
    kinds += ["ground"] * len(placed)
    digest = hashlib.sha256((content + _told(placed)).encode()).hexdigest()
    return Sky(names, tuple(kinds), digest, satellites, placed, shells, wiring, index, content)


def _told(stations: Sequence[GroundStation]) -> str:
    return "".join(
        f"ground {s.name}|{s.latitude_deg!r}|{s.longitude_deg!r}|{s.altitude_km!r}\n"
        for s in stations
    )


_IN_SHELL = re.compile(r"(?P<shell>.+)-(?P<plane>[1-9]\d*)-(?P<slot>[1-9]\d*)", re.ASCII)


def _find(folded: str, index: Mapping[str, int], shells: tuple[Shell, ...]) -> int | None:
    """The site of a folded name: listed, or a place in a shell, whose names follow a rule.

    A list of a million such names would be 150 MB and take seconds to make.
    """
    site = index.get(folded)
    match = _IN_SHELL.fullmatch(folded) if site is None and shells else None
    if match is None:
        return site
    plane = int(match["plane"])
    slot = int(match["slot"])
    base = 0
    for shell in shells:
        if fold(shell.name) == match["shell"] and plane <= shell.planes and slot <= shell.slots:
            return base + (plane - 1) * shell.slots + slot - 1
        base += shell.total
    return None
