"""Parses a constellation folder of the Hypatia simulator: satellites, stations and links.

The files are those of Hypatia's generator, satgenpy. `tles.txt` starts with the number of planes
and the number of satellites per plane. `isls.txt` has one pair of linked satellites per line.
`ground_stations.basic.txt`, or its extended form `ground_stations.txt`, has one station per line.
This module only reads the files; other packages compute links and routes from them.
"""

import math
import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass

from meshd.base.intake.tables import split_row
from meshd.base.intake.text import plain_blanks, plain_exponents
from meshd.base.names import nearest
from meshd.orbits.sky import presets
from meshd.orbits.sky.elements import Catalog, Elements, semi_major_axis_km
from meshd.orbits.sky.formats.tle import parse_tle
from meshd.orbits.sky.stations import GroundStation, check_station
from meshd.orbits.sky.walker import Shell
from protocols.errors import InputError

SATELLITES = "tles.txt"
"""Name of the file in a Hypatia folder that holds the satellites' TLEs."""

LINKS = "isls.txt"
"""Name of the file in a Hypatia folder that lists the inter-satellite links."""

STATIONS = ("ground_stations.basic.txt", "ground_stations.txt")
"""Names of the ground station file in a Hypatia folder, in order of preference."""

_RADIUS_KM = 6_378.135
"""The Earth's equatorial radius in WGS-72, which Hypatia uses."""

_ALTITUDES_APART_KM = 20.0
"""Difference between a stated altitude and the orbit's altitude that causes a warning."""

_NODES_APART_DEG = 0.1
"""Difference in ascending node below which two satellites count as being in one plane.

It is larger than the rounding of elements (four decimals) and smaller than the plane spacing.
"""

LIMITS = "description.txt"
"""Name of the file in a Hypatia folder that gives the maximum link lengths."""

_LIMIT_KEYS = ("max_gsl_length_m", "max_isl_length_m")
"""Keys in `description.txt` for the maximum ground and laser link lengths, in metres."""

FILES = (SATELLITES, LINKS, *STATIONS, LIMITS)
"""Names of all files that are read from a Hypatia folder."""


@dataclass(frozen=True, slots=True)
class FixedLinks:
    """An explicit list of laser links that comes with a constellation, and its link limits.

    Only the satellites in `pairs` link to each other. If `ground_range_max_km` is set, it is the
    only limit on ground links, even below the horizon. Otherwise `min_elevation_deg` applies. The
    fields enter the constellation's digest, so their names and order must not change.
    """

    planes: int
    slots: int
    pairs: tuple[tuple[int, int], ...]
    isl_range_max_km: float | None = None
    ground_range_max_km: float | None = None
    min_elevation_deg: float = 25.0


@dataclass(frozen=True, slots=True)
class HypatiaFolder:
    """The parsed contents of a Hypatia folder. Nodes are numbered satellites first, then
    stations.
    """

    catalog: Catalog
    planes: int
    slots: int
    stations: tuple[GroundStation, ...] = ()
    isls: tuple[tuple[int, int], ...] = ()
    """The inter-satellite links, as pairs of satellite numbers."""
    limits: tuple[tuple[str, float], ...] = ()
    """The entries of `description.txt`, such as `max_gsl_length_m`, as (key, metres)."""
    min_elevation_deg: float = 25.0
    """The elevation limit used if `max_gsl_length_m` is absent; it is not read from the folder."""

    @property
    def wiring(self) -> FixedLinks:
        """The laser links and link limits that the folder prescribes, with lengths in km."""
        limits = dict(self.limits)
        return FixedLinks(
            planes=self.planes,
            slots=self.slots,
            pairs=self.isls,
            isl_range_max_km=_km(limits.get("max_isl_length_m")),
            ground_range_max_km=_km(limits.get("max_gsl_length_m")),
            min_elevation_deg=self.min_elevation_deg,
        )


def _km(length_m: float | None) -> float | None:
    return None if length_m is None else length_m / 1e3


def read_folder(texts: Mapping[str, str]) -> HypatiaFolder:
    """Parse a Hypatia folder, given as texts by file name. Only `tles.txt` is required.

    An invalid satellite is fatal rather than skipped, because satellites are numbered by position
    and all later numbers would shift.

    Raises:
        InputError: "bad-hypatia", with the file and line.
    """
    texts = {name: plain_exponents(plain_blanks(text)) for name, text in texts.items()}
    planes, slots, catalog = _satellites(texts[SATELLITES])
    stations = next((texts[name] for name in STATIONS if name in texts), "")
    count = planes * slots
    return HypatiaFolder(
        catalog=catalog,
        planes=planes,
        slots=slots,
        stations=tuple(_rows(stations, "ground_stations", _station)),
        isls=tuple(_rows(texts.get(LINKS, ""), LINKS, lambda line: _pair(line, count))),
        limits=tuple(_rows(texts.get(LIMITS, ""), LIMITS, _limit)),
    )


def consistency_warnings(folder: HypatiaFolder) -> list[str]:
    """Return a warning for each contradiction in a folder's altitudes or plane counts."""
    first = folder.catalog.elements[0]
    flown_km = _altitude_km(first)
    shell = Shell(
        "folder", folder.planes, folder.slots, flown_km, first.inclination_deg, "delta", 0
    )
    warnings = presets.shell_warnings((shell,))
    for key, last in dict(folder.limits).items():
        if any(each == key and value != last for each, value in folder.limits):
            warnings.append(f"{LIMITS} gives {key} more than once: the last value is used")
    for source, altitude_km in _other_altitudes(folder):
        warnings.append(
            f"mean motion {first.mean_motion_rev_day:g} rev/day is an orbit at "
            f"{flown_km:.0f} km, but {source} one at {altitude_km:.0f} km"
        )
    nodes = [e.raan_deg for e in folder.catalog.elements[: folder.slots + 1]]
    same = [abs(math.remainder(node - nodes[0], 360.0)) < _NODES_APART_DEG for node in nodes]
    # A folder with no plane structure declares a single plane that holds every satellite.
    if folder.planes > 1 and (same[-1] or not all(same[:-1])):
        warnings.append(
            f"{SATELLITES} says {folder.planes} planes of {folder.slots}, but its first plane has "
            "a different size: are the two numbers exchanged?"
        )
    return warnings


def _other_altitudes(folder: HypatiaFolder) -> Iterator[tuple[str, float]]:
    """Yield (description, km) for each altitude implied by a folder that its orbits contradict."""
    longest_m = dict(folder.limits).get("max_isl_length_m", 0.0)
    elements = folder.catalog.elements
    # Hypatia's maximum laser length grazes the atmosphere at 80 km, which implies an altitude.
    # A shorter limit may be deliberate, so only a longer one is a contradiction.
    reach_km = math.hypot(longest_m / 2_000, _RADIUS_KM + 80.0) - _RADIUS_KM
    if reach_km > max(map(_altitude_km, elements)) + _ALTITUDES_APART_KM:
        yield "the longest laser of description.txt implies", reach_km
    match = re.search(r"-(\d{3,4}) ", elements[0].name)
    if match and abs(float(match[1]) - _altitude_km(elements[0])) > _ALTITUDES_APART_KM:
        yield f"the name {elements[0].name!r} implies", float(match[1])


def _altitude_km(elements: Elements) -> float:
    return semi_major_axis_km(elements.mean_motion_rev_day) - _RADIUS_KM


def _satellites(text: str) -> tuple[int, int, Catalog]:
    """Parse `tles.txt` into the number of planes, the satellites per plane and the catalogue."""
    above = re.match(r"(\s*(#.*)?\n)*+", text)
    assert above is not None
    head, _, rest = text[above.end() :].partition("\n")
    rest = "\n" * above[0].count("\n") + rest
    words = head.split()
    if len(words) != 2 or not all(word.isascii() and word.isdigit() for word in words):
        message = f"{SATELLITES} line 1: expected the numbers of planes and slots, not {head!r}"
        raise InputError("bad-hypatia", message)
    planes = int(words[0])
    slots = int(words[1])
    catalog = parse_tle(rest)
    if catalog.refused:
        first = catalog.refused[0]
        raise InputError("bad-hypatia", f"{SATELLITES} line {first.line + 1}: {first.reason}")
    if len(catalog.elements) != planes * slots:
        count = len(catalog.elements)
        raise InputError("bad-hypatia", f"{SATELLITES}: {count} satellites, not {planes} x {slots}")
    return planes, slots, catalog


def _rows[T](text: str, file: str, read: Callable[[str], T]) -> list[T]:
    """Parse each line with `read`, skipping blanks and comments; errors name the file and line."""
    rows = []
    for number, line in enumerate(text.splitlines(), start=1):
        if line.strip() and not line.lstrip().startswith("#"):
            try:
                rows.append(read(line.strip()))
            except ValueError, IndexError:
                message = f"{file} line {number}: cannot be read: {line.strip()[:80]!r}"
                raise InputError("bad-hypatia", message) from None
            except InputError as error:
                message = f"{file} line {number}: {error.message}"
                raise InputError("bad-hypatia", message) from None
    return rows


def _pair(line: str, count: int) -> tuple[int, int]:
    a, b = map(int, line.split())
    if not (0 <= a < count and 0 <= b < count and a != b):
        message = f"{line!r} must be two different satellite numbers from 0 to {count - 1}"
        raise InputError("bad-hypatia", message)
    return a, b


def _station(line: str) -> GroundStation:
    """Parse a station line such as `0,Tokyo,35.6895,139.69171,0`.

    The Cartesian coordinates that follow in the extended file are ignored.
    """
    words = split_row(line)
    if {"N", "S", "E", "W"}.intersection(word.upper() for word in words[2:]):
        message = f"{line!r} must give signed decimal degrees, as in 0,Lima,-12.04,-77.03,0"
        raise InputError("bad-hypatia", message)
    _, name, latitude, longitude, height_m = words[:5]
    height_km = float(height_m) / 1_000
    return check_station(GroundStation(name, float(latitude), float(longitude), height_km))


def _limit(line: str) -> tuple[str, float]:
    """Parse a `key=value` line of `description.txt`, rejecting misspellings of known keys."""
    key, value = line.split("=")
    if key.strip() not in _LIMIT_KEYS and nearest(key, _LIMIT_KEYS, 1, likeness=0.8):
        raise InputError("bad-hypatia", f"unknown key {key!r}; use {' or '.join(_LIMIT_KEYS)}")
    return key.strip(), float(value)
