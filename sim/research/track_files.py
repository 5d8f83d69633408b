"""Reads recorded tracks: GPX, plain CSV, and the downloads of AIS, OpenSky and Flightradar24.

Each format is reduced to a stream of `Fix` records. These are grouped by vehicle and checked for
impossible speeds, so that two ships in one file never become one terminal.
"""

import re
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from itertools import pairwise
from pathlib import Path
from typing import Any, NamedTuple
from xml.etree.ElementTree import Element, ParseError

import msgspec
import numpy as np
from defusedxml import DefusedXmlException, ElementTree

from meshd.base.intake.columns import UnreadColumns, is_unit_column, unit_beside
from meshd.base.intake.coordinates import CoordinateColumns, find_coordinates
from meshd.base.intake.dates import with_iso_dates
from meshd.base.intake.no_readings import (
    NoReading,
    SkippedRows,
    doubtful_values,
    is_missing,
    is_sentinel,
)
from meshd.base.intake.places import parse_point
from meshd.base.intake.tables import TableRow, read_table
from meshd.base.intake.zones import IN_ZONE
from meshd.host.adapters.terminal import print_warning
from meshd.host.adapters.user_files import read_user_text
from meshd.orbits.sky import GroundStation
from meshd.orbits.sky.stations import check_station, great_circle_km, zenith
from protocols.errors import InputError
from protocols.types import HOUR, MINUTE, SECOND, Instant
from sim.research.tracks import Track
from sim.scenario.cells import (
    IN_KM,
    cells_of,
    column_like,
    heading_with_unit,
    only_column_like,
    parse_id,
    parse_instant,
    parse_number,
    parse_quantity,
    reading,
    unit_of,
)
from sim.scenario.time_columns import TimeColumns, find_time, second_column

FIXES_MAX = 2_000_000
"""Maximum number of positions in one track file."""

SPEED_MAX_KM_H = 2_500.0
"""Highest plausible speed of a terminal, which is above Concorde's."""

SHIP_SPEED_MAX_KM_H = 200.0
"""Highest plausible speed of a vehicle that is identified by a ship's MMSI or IMO number."""

OUTLIERS_ONE_IN = 20
"""Number of positions in a track for each isolated outlier that may be left out."""

_AIRCRAFT_CEILING_KM = 20.0
"""Altitude above which a column without a unit is more likely to be in feet than in metres."""

_ALTITUDES_KM = (-0.5, 50.0)
"""Range outside which a sentinel is no altitude. The shore of the Dead Sea is at -0.43 km."""

_TIME = r"(BASE_?)?(DATE_?)?TIME(_?STAMP)?(_UTC)?|UTC|TSTAMP"
"""Pattern for the usual names of the time column."""

_TIMES = (
    "LASTPOSUPDATE|TIME_POSITION",  # OpenSky repeats an old position until it has a new one
    _TIME,
)
"""Patterns for the name of the time column, in order of preference."""

_OTHER_TIME = r"\w+_(DATE_?)?TIME(_?STAMP)?(_UTC)?|TS?"
"""Pattern for the name of a column that holds the time if no other column can."""

_ZONED_TIME = f"({_TIME}|{_OTHER_TIME}){IN_ZONE}"
"""Pattern for the name of a time column that may end in a zone, as `time (UTC+2)` does."""

_LATITUDE = r"LAT(ITUDE)?(_DEG\w*)?"
"""Pattern for the name of the latitude column."""

_LONGITUDE = r"(LON(G|GITUDE)?|LNG)(_DEG\w*)?"
"""Pattern for the name of the longitude column."""

_ALTITUDES = (
    r"GEO_?ALTITUDE(_\w+)?",
    r"(ALT(ITUDE)?|ELE(VATION)?|HEIGHT)(_\w+)?",
    r"BARO_?ALTITUDE(_\w+)?",
)
"""Patterns for the name of the altitude column, in order of preference."""

_SHIP_IDS = ("MMSI", "IMO")
"""Names of the columns that identify a ship."""

_IDS = (
    *_SHIP_IDS,
    "ICAO(_?24)?|HEX",
    "(FLIGHT|VESSEL|SHIP|AIRCRAFT|VEHICLE|DEVICE|TERMINAL|TRAJECTORY)(_?(ID|NAME))?",
    "TRACK_?(ID|NAME)",  # in aviation and in GPS logs, `track` alone is the course in degrees
    "CALL_?SIGN",
)
"""Patterns for the name of the column that identifies a vehicle, in order of preference."""

_LABELS = "ID|NAME"
"""Pattern for the name of a column that may identify vehicles, or else number the rows."""

_OPENSKY_STATE = {
    0: "ICAO24",
    3: "TIME",
    5: "LON",
    6: "LAT",
    7: "BARO_ALTITUDE",
    13: "GEO_ALTITUDE",
}
"""The column that each position of a state vector of OpenSky's REST API corresponds to."""

_OPENSKY_WAYPOINT = {0: "TIME", 1: "LAT", 2: "LON", 3: "BARO_ALTITUDE"}
"""The column that each position of a waypoint of OpenSky's REST API corresponds to."""

_SAMPLE_ROWS = 1_000
"""Number of positions in which a table's unread columns are looked for, unless it has units."""

_NO_POSITION = "rows without a position, left out"
"""The warning for rows whose coordinates are empty, or are AIS's 91 and 181 for "not available"."""


class Fix(NamedTuple):
    """One timed position of a vehicle."""

    at: Instant
    place: GroundStation
    has_altitude: bool
    where: str
    """The location in the file, such as "line 7"."""
    vehicle: str = ""
    """The vehicle's id, or "" if the file gives none."""
    speed_max_km_h: float = SPEED_MAX_KM_H


def read_tracks(path: Path) -> list[Track]:
    """Read the track of each vehicle in a file, and print a warning for whatever is left out.

    Points may be in any order. A single track is named after the file, and several also after their
    vehicles.

    Raises:
        InputError: "bad-track" if the file is invalid or has no plausible track.
    """
    notes = Counter[str]()
    with reading("bad-track", path):
        text = read_user_text(path)
        read = {"<": _gpx_fixes, "{": _opensky_fixes}.get(text.lstrip()[:1], _csv_fixes)
        fixes = read(text, notes)
        if not fixes:
            raise ValueError("the file has no track points")
        if len(fixes) > FIXES_MAX:
            raise ValueError(f"more than {FIXES_MAX:,} positions: keep only those that you need")
        vehicles = _plausible(_by_vehicle(fixes), notes)
    heights_m = [round(fix.place.altitude_km * 1e3, 3) for fix in fixes if fix.has_altitude]
    notes.update(dict.fromkeys(doubtful_values(heights_m, "the altitude in metres"), 0))
    for note, count in notes.items():
        print_warning(f"{path}: {note}: {count:,}" if count else f"{path}: {note}")
    return [
        _track(f"{path.stem}-{vehicle}" if len(vehicles) > 1 else path.stem, own)
        for vehicle, own in vehicles.items()
    ]


def _by_vehicle(fixes: Sequence[Fix]) -> dict[str, list[Fix]]:
    """Group fixes by vehicle, in order of time. An id may be missing if there is only one."""
    has_several = len({fix.vehicle for fix in fixes} - {""}) > 1
    vehicles: dict[str, list[Fix]] = {}
    for fix in sorted(fixes, key=lambda fix: fix.at):
        if has_several and not fix.vehicle:
            raise ValueError(f"{fix.where}: the file has several vehicles, but this row names none")
        vehicles.setdefault(fix.vehicle if has_several else "", []).append(fix)
    return vehicles


def _plausible(vehicles: Mapping[str, list[Fix]], notes: Counter[str]) -> dict[str, list[Fix]]:
    """Leave out isolated outliers, and vehicles that still move impossibly fast without them.

    Raises:
        ValueError: If no vehicle remains.
    """
    kept = {}
    faults = []
    for vehicle, fixes in vehicles.items():
        legs = [_is_possible(*leg) for leg in pairwise(fixes)]
        outliers = {
            at
            for at in range(1, len(legs))
            if not (legs[at - 1] or legs[at]) and _is_possible(fixes[at - 1], fixes[at + 1])
        }
        jumps = [at for at, leg in enumerate(legs) if not leg and outliers.isdisjoint((at, at + 1))]
        if jumps or len(outliers) * OUTLIERS_ONE_IN > len(fixes):
            first = jumps[0] if jumps else legs.index(False)
            faults.append(_describe_jump(fixes[first], fixes[first + 1]))
            continue
        kept[vehicle] = [fix for at, fix in enumerate(fixes) if at not in outliers]
        if outliers:
            notes["single positions that are impossibly far from the track, left out"] += len(
                outliers
            )
    if not kept:
        advice = "correct it or, if these are two vehicles, add a column such as mmsi or icao24"
        raise ValueError(f"{faults[0]}; {advice}")
    if faults:
        notes[f"vehicles left out for impossible speeds (such as {faults[0]})"] = len(faults)
    return kept


def _is_possible(one: Fix, other: Fix) -> bool:
    """Return whether a vehicle can travel between two fixes, allowing errors of 1 km and 5 s.

    Two times that are whole minutes may have been rounded, so their error may be a minute.
    """
    error_ns = 5 * SECOND if one.at % MINUTE or other.at % MINUTE else MINUTE
    hours = (abs(other.at - one.at) + error_ns) / HOUR
    return great_circle_km(one.place, other.place) <= one.speed_max_km_h * hours + 1.0


def _describe_jump(one: Fix, other: Fix) -> str:
    return (
        f"{other.where}: {great_circle_km(one.place, other.place):,.0f} km from {one.where} in "
        f"{(other.at - one.at) / SECOND:g} s, which is faster than {one.speed_max_km_h:,.0f} km/h"
    )


def _track(name: str, fixes: Sequence[Fix]) -> Track:
    """Build a track. A missing altitude is interpolated, or is 0 beyond the known ones."""
    instants = np.array([fix.at for fix in fixes], dtype=np.int64)
    altitude_km = np.array([fix.place.altitude_km for fix in fixes])
    known = np.array([fix.has_altitude for fix in fixes])
    if known.any():
        between = np.interp(instants[~known], instants[known], altitude_km[known], 0.0, 0.0)
        altitude_km[~known] = between
    return Track(name, instants, zenith([fix.place for fix in fixes]), altitude_km)


def _place(latitude: str, longitude: str, altitude_km: float | None) -> GroundStation:
    try:
        point = parse_point(f"point={latitude},{longitude}")
    except InputError:
        point = None
    if point is None or point.height_m:
        message = f"{latitude!r} and {longitude!r} are not a latitude and a longitude"
        _skip_sentinel(latitude, -90, 90, message)
        _skip_sentinel(longitude, -180, 360, message)
        raise ValueError(message)
    try:
        return check_station(GroundStation(*point[:3], altitude_km or 0.0))
    except InputError as error:
        raise ValueError(error.message) from None


def _skip_sentinel(cell: str, least: float, most: float, message: str) -> None:
    """Raise `NoReading` if a cell is a sentinel, and is not a number from `least` to `most`."""
    if is_sentinel(cell):
        try:
            parse_number(cell, "", least, most)
        except NoReading:
            raise NoReading(message) from None


def _checked_altitude(cell: str, altitude_km: float) -> float:
    if is_sentinel(cell) and not _ALTITUDES_KM[0] <= altitude_km <= _ALTITUDES_KM[1]:
        raise NoReading(f"the altitude is {cell}")
    return altitude_km


# --- GPX ------------------------------------------------------------------------------------------


def _gpx_fixes(text: str, notes: Counter[str]) -> list[Fix]:
    """Read the tracks of a GPX file, or else its routes.

    They are legs of one voyage, unless they overlap in time or are impossibly far apart.
    """
    try:
        root = ElementTree.fromstring(text.lstrip())
    except (ParseError, DefusedXmlException) as error:
        raise ValueError(f"not GPX: {error}") from None
    if not root.tag.lower().endswith("gpx"):
        raise ValueError("this XML is not GPX; download the track as CSV or GPX")
    routes = [route.findall("{*}rtept") for route in root.findall(".//{*}rte")]
    tracks = [track.findall(".//{*}trkpt") for track in root.findall(".//{*}trk")]
    if any(tracks) and any(routes):
        notes["planned routes beside the recorded tracks, left out"] = len(routes)
    legs = []
    count = 0
    skipped = SkippedRows()
    for points in tracks if any(tracks) else routes:
        fixes = []
        for number, point in enumerate(points, start=count + 1):
            with skipped.row(f"point {number}"):
                fixes.append(_gpx_fix(point, f"point {number}"))
        if fixes:
            legs.append(sorted(fixes, key=lambda fix: fix.at))
        count += len(points)
    notes.update(dict.fromkeys(skipped.notes(sum(map(len, legs))), 0))
    joints = ((a[-1], b[0]) for a, b in pairwise(sorted(legs, key=lambda leg: leg[0].at)))
    is_one = all(end.at <= start.at and _is_possible(end, start) for end, start in joints)
    return [
        fix._replace(vehicle="" if is_one else str(number))
        for number, leg in enumerate(legs, start=1)
        for fix in leg
    ]


def _gpx_fix(point: Element, where: str) -> Fix:
    for tag in ("time", "ele"):
        if len({each.text for each in point.findall(f"{{*}}{tag}")}) > 1:
            raise ValueError(f"it has more than one <{tag}>")
    time, altitude = (point.findtext(f"{{*}}{tag}", "").strip() for tag in ("time", "ele"))
    if not time:
        raise ValueError("it has no time; for a route without times, use --flight or --ship")
    altitude_km = None
    if altitude:
        altitude_km = _checked_altitude(altitude, parse_number(altitude, "the altitude") / 1e3)
    place = _place(point.get("lat", ""), point.get("lon", ""), altitude_km)
    return Fix(parse_instant(time), place, altitude_km is not None, where)


# --- tables ---------------------------------------------------------------------------------------


class _Layout(NamedTuple):
    """The names of a table's columns by their meaning; "" for one that the table lacks."""

    time: TimeColumns
    axes: tuple[CoordinateColumns, ...]
    """The columns of the latitude and the longitude, or none if the column POSITION has both."""
    altitudes: tuple[str, ...]
    altitude_unit: str
    """The unit of altitudes whose heading names none."""
    vehicle: str


def _layout_of(row: TableRow, notes: Counter[str]) -> _Layout:
    names = [name for name in row.cells if not is_unit_column(name)]

    def matching(patterns: Iterable[str]) -> tuple[str, ...]:
        return tuple(filter(None, (column_like(names, pattern) for pattern in patterns)))

    # Flightradar24, and OpenSky as the library `traffic` saves it, give feet without saying so.
    in_feet = ({"POSITION", "CALLSIGN"}, {"GSPEED", "CALLSIGN"}, {"ICAO24", "GROUNDSPEED"})
    is_in_feet = any(columns <= {*names} for columns in in_feet)
    only_column_like(names, _LATITUDE, "the latitude")
    only_column_like(names, _LONGITUDE, "the longitude")
    axes = find_coordinates(tuple(row.header)) or ()
    taken = {row.header[position] for axis in axes for position in axis.positions}
    time = next(iter(matching(_TIMES)), "") or only_column_like(names, _OTHER_TIME, "the time")
    time = time or second_column(names) or only_column_like(names, _ZONED_TIME, "the time")
    time_columns, zone_notes = find_time(time, [row.cells], taken).with_stated_zone(row)
    notes.update(dict.fromkeys(zone_notes, 0))
    return _Layout(
        time=time_columns,
        axes=axes,
        altitudes=matching(_ALTITUDES),
        altitude_unit="ft" if is_in_feet else "m",
        vehicle=next(iter(matching((*_IDS, _LABELS))), ""),
    )


def _is_header(names: list[str]) -> bool:
    has_time = column_like(names, "|".join((*_TIMES, _ZONED_TIME))) or second_column(names)
    return bool(has_time and (find_coordinates(tuple(names)) or "POSITION" in names))


def _csv_fixes(text: str, notes: Counter[str]) -> list[Fix]:
    try:
        rows = read_table(with_iso_dates(text), _is_header)
    except InputError as error:
        expected = "expected columns: time, latitude, longitude, altitude_m"
        raise ValueError(f"{error.message}; {expected}") from None
    return _fixes_of(rows, "line", notes)


def _opensky_fixes(text: str, notes: Counter[str]) -> list[Fix]:
    """Read an answer of OpenSky's REST API to `/tracks` or `/states`."""
    try:
        answer = msgspec.json.decode(text, type=_OpenSkyAnswer)
    except msgspec.DecodeError as error:
        raise ValueError(f"not a track or states from OpenSky: {error}") from None
    columns = _OPENSKY_WAYPOINT if answer.path else _OPENSKY_STATE
    headings = {name: name.lower() for name in columns.values()}
    rows = (
        TableRow(
            number,
            {n: str(v[at]) if at < len(v) else "" for at, n in columns.items()},
            "",
            headings,
            list(headings),
        )
        for number, v in enumerate(answer.path or answer.states or (), start=1)
    )
    return _fixes_of(rows, "entry", notes)


class _OpenSkyAnswer(msgspec.Struct):
    path: list[list[Any]] | None = None
    states: list[list[Any]] | None = None


def _fixes_of(rows: Iterable[TableRow], unit: str, notes: Counter[str]) -> list[Fix]:
    """Convert rows to fixes, stopping just past `FIXES_MAX`. `unit` is what rows are counted in."""
    fixes: list[Fix] = []
    headings = layout = None
    skipped = SkippedRows()
    unread = UnreadColumns()
    for row in rows:
        where = f"{unit} {row.line}"
        with skipped.row(where):
            cells_of(row)
            if layout is None or row.headings is not headings:
                headings = row.headings
                layout = _layout_of(row, notes)
            if len(fixes) < _SAMPLE_ROWS or "UNIT" in row.cells or "UNITS" in row.cells:
                _record_columns(row, layout, unread)
            if fix := _fix_in(row, layout, where, notes):
                fixes.append(fix)
            else:
                notes[_NO_POSITION] += 1
        if len(fixes) > FIXES_MAX:
            break
    notes.update(dict.fromkeys((*skipped.notes(len(fixes)), *unread.notes()), 0))
    is_label = layout is not None and re.fullmatch(_LABELS, layout.vehicle)
    if is_label and 2 * len({fix.vehicle for fix in fixes}) > len(fixes):  # it names the points
        return [fix._replace(vehicle="") for fix in fixes]
    return fixes


def _record_columns(row: TableRow, layout: _Layout, unread: UnreadColumns) -> None:
    units = [unit_beside(row, name, IN_KM.has)[1] for name in layout.altitudes]
    place = [axis.degrees for axis in layout.axes] or ["POSITION"]
    parts = [position for axis in layout.axes for position in axis.positions]
    unread.add(row, (*layout.time.names, *place, *layout.altitudes, *units, layout.vehicle), parts)


def _coordinates_in(row: TableRow, layout: _Layout) -> Sequence[str] | None:
    """Return the latitude and the longitude of a row as words, or None if it has no position."""
    cells = [row.cells[axis.degrees] for axis in layout.axes]
    latitude, longitude = cells or row.cells["POSITION"].partition(",")[::2]
    if is_missing(latitude) or re.fullmatch(r"91(\.0*)?", latitude):
        return None
    if (layout.axes and is_missing(longitude)) or re.fullmatch(r"181(\.0*)?", longitude):
        return None
    _skip_sentinel(latitude, -90, 90, f"the latitude is {latitude}")
    if longitude:
        _skip_sentinel(longitude, -180, 360, f"the longitude is {longitude}")
    for position in (position for axis in layout.axes for position in axis.parts):
        if cell := "".join(row.values[position : position + 1]).strip("-"):
            _skip_sentinel(cell, 0, 60, f"a part of the position is {row.values[position]}")
    try:
        return [axis.text_in(row) for axis in layout.axes] or (latitude, longitude)
    except InputError as error:
        raise ValueError(error.message) from None


def _fix_in(row: TableRow, layout: _Layout, where: str, notes: Counter[str]) -> Fix | None:
    """Convert a row to a fix, or return None if it has no position."""
    cells = row.cells
    coordinates = _coordinates_in(row, layout)
    if coordinates is None:
        return None
    latitude, longitude = coordinates
    altitude_km = _altitude_km(row, layout, notes)
    place = _place(latitude, longitude, altitude_km)
    vehicle = cells[layout.vehicle] if layout.vehicle else ""
    vehicle = "" if is_missing(vehicle) else parse_id(vehicle, layout.vehicle.lower())
    # An MMSI of nine digits that begins with 111 belongs to a search and rescue aircraft.
    is_ship = layout.vehicle in _SHIP_IDS and not re.fullmatch(r"111\d{6}", vehicle)
    speed_max = SHIP_SPEED_MAX_KM_H if is_ship else SPEED_MAX_KM_H
    at = _instant_in(cells, layout, notes)
    return Fix(at, place, altitude_km is not None, where, vehicle, speed_max)


def _instant_in(cells: Mapping[str, str], layout: _Layout, notes: Counter[str]) -> Instant:
    columns = layout.time
    if is_missing(cells[columns.time]):
        columns = columns._replace(time=column_like(cells, _TIME) or columns.time)
    time = columns.text_in(cells)
    if "TYPE_OF_MOBILE" in cells:  # the Danish Maritime Authority's AIS files put the day first
        time = re.sub(r"^(\d\d)/(\d\d)/(\d{4})", r"\3-\2-\1", time)
    if re.fullmatch(r"\d{4}-\d\d-\d\d[ T]\d\d:\d\d([+-]\d\d:?\d\d)?", time):
        notes["times without seconds, read as whole minutes"] += 1
        time = f"{time[:16]}:00{time[16:]}"
    return parse_instant(time.removesuffix(" GMT"))


def _altitude_km(row: TableRow, layout: _Layout, notes: Counter[str]) -> float | None:
    """Return the first altitude that a row gives, or None."""
    column = next((name for name in layout.altitudes if not is_missing(row.cells[name])), None)
    if column is None:
        return None
    altitude_km = parse_quantity(row, column, IN_KM, layout.altitude_unit, most=100.0)
    _checked_altitude(row.cells[column], altitude_km)
    heading = heading_with_unit(row, column, IN_KM)
    has_no_unit = unit_of(heading, IN_KM, "m") != unit_of(heading, IN_KM, "ft")
    if altitude_km > _AIRCRAFT_CEILING_KM and has_no_unit:
        advice = "name the column altitude_ft or altitude_m"
        if layout.vehicle and not re.fullmatch(_LABELS, layout.vehicle):
            raise ValueError(f"the altitude {row.cells[column]} may be in feet: {advice}")
        notes[f"altitudes above 20 km that are read as metres, but may be feet ({advice})"] += 1
    return altitude_km
