"""Parses places on the ground from command-line lists and from tables of stations.

A place is a name, a pair of coordinates such as `67.88,21.07`, or a named point with an optional
height such as `Esrange=67.88N,21.07E,340`. Coordinates may be followed by an obstruction map, as in
`Roof=48.5,-123.4@roof.png`.
"""

import re
from collections.abc import Callable, Iterable, Mapping
from typing import NamedTuple
from unicodedata import normalize

from meshd.base.intake.columns import UnreadColumns, is_unit_column, unit_beside
from meshd.base.intake.coordinates import decimal_degrees, find_coordinates
from meshd.base.intake.no_readings import is_sentinel
from meshd.base.intake.tables import (
    DELIMITERS,
    AmbiguousNumber,
    TableRow,
    column_names,
    read_table,
    split_row,
)
from meshd.base.intake.text import plain_blanks
from protocols.errors import InputError

EMBEDDED_MAP = "map:"
"""The prefix of an obstruction map that is written out in a place, instead of named as a file."""

_NUMBER = re.compile(
    r"([+\u2212-]?)((?:\d+\.?\d*|\.\d+)(?:e[+-]?\d+)?) ?°? ?([NSEWM]?)", re.I | re.A
)
"""Pattern for a coordinate or height. Its groups are the sign, the digits and N, S, E, W or M."""

_FORM = "write LATITUDE,LONGITUDE or NAME=LATITUDE,LONGITUDE,METRES, and put ; between places"
"""The syntax hint that is appended to errors about a malformed place."""

_FILE_ENDING = re.compile(
    r"(\.([ct]sv|txt|dat|(geo|topo|nd)?json[ls]?|km[lz]|gpx|gpkg|shp|xls[xm]?|ods|parquet|xml|toml"
    r"|ya?ml|[gx]z|bz2|zip)|[/\\][^/\\=]*\.[a-z]+)$",
    re.I,
)
"""Pattern for the end of a file's name. A slash alone may be part of a name, as in `SL-8 R/B`."""

_COLUMNS = (
    r"((GROUND_)?STATION_|SITE_)?NAME|(GROUND_)?STATION|SITE|CITY|LOCATION|ANTENNA|PLACE",
    r"(ALT(ITUDE)?|H(EIGHT)?|ELEV(ATION)?)(_(?!MASK|DEG|MIN)\w+)?",
    r"OBSTRUCTION_?MAP",
)
"""Patterns for the normalised headings of the name, height and map columns."""

_METRES_IN = (
    dict.fromkeys(("M", "METER", "METERS", "METRE", "METRES"), 1.0)
    | dict.fromkeys(("FT", "FEET"), 0.3048)
    | {"KM": 1e3}
)
"""Number of metres in each unit that a table may give for its heights."""


class Point(NamedTuple):
    """A named location, in degrees north and east and in metres above the ellipsoid."""

    name: str
    latitude_deg: float
    longitude_deg: float
    height_m: float = 0.0
    obstruction_map: str = ""
    """The path of the map's file, or the map itself after `EMBEDDED_MAP`. Empty for an open sky."""

    def __str__(self) -> str:
        place = f"{self.name}={self.latitude_deg!r},{self.longitude_deg!r},{self.height_m!r}"
        return f"{place}@{self.obstruction_map}" if self.obstruction_map else place

    @property
    def map_file(self) -> str:
        """The path of the obstruction map, or an empty string if there is no file to read."""
        return "" if self.obstruction_map.startswith(EMBEDDED_MAP) else self.obstruction_map


def split_places(lists: Iterable[str] | None) -> list[str]:
    """Split comma- or semicolon-separated lists into individual places.

    A number after a comma belongs to the coordinates before it, so
    `London,Esrange=67.88,21.07;50,5` gives three places.
    """
    places: list[str] = []
    for part in plain_blanks(";".join(lists or ())).split(";"):
        is_open = False
        for word in filter(None, map(str.strip, part.split(","))):
            if is_open and _NUMBER.fullmatch(word.partition("@")[0].rstrip()):
                places[-1] += f",{word}"
            else:
                places.append(word)
                is_open = "=" in word or bool(_NUMBER.fullmatch(word))
    return places


def is_station_file(place: str) -> bool:
    """Return whether a place is the path of a station file, judging by its suffix or prefix."""
    has_ending = bool(_FILE_ENDING.search(place)) and not re.search(",.*@", place)  # not a map
    return has_ending or place.startswith(("/", "./", "../", "~"))


def parse_point(text: str) -> Point | None:
    """Parse `[NAME=]LATITUDE,LONGITUDE[,METRES][@MAP]`, or return None if the text is just a name.

    Raises:
        InputError: "bad-station" if the coordinates are malformed or out of range.
    """
    name, equals, rest = plain_blanks(text).rpartition("=")
    coordinates, _, obstruction_map = rest.partition("@")
    words = [word.strip() for word in coordinates.split(",")]
    if not equals and not (len(words) > 1 and _NUMBER.fullmatch(words[0].lstrip("+-"))):
        return None
    if len(words) not in (2, 3):
        raise InputError("bad-station", f"{text!r} is not a place; {_FORM}")
    return _point(name.strip(), words)._replace(obstruction_map=obstruction_map.strip())


def point_with_map_file(place: str) -> Point | None:
    """Return the point of a place that names the file of an obstruction map, and otherwise None."""
    point = parse_point(place) if "@" in place else None
    return point if point and point.map_file else None


def name_of_place(text: str) -> str:
    """Return the name that the ground station for a place will have in the constellation."""
    point = parse_point(text) if "," in text else None
    return text if point is None else point.name


def parse_station_table(text: str, warn: Callable[[str], None]) -> list[Point]:
    """Parse a CSV-like table of ground stations.

    Columns are identified by their headings. A table without a header must have the columns name,
    latitude, longitude and optionally height, in that order. `warn` receives the warnings about
    unread columns and doubtful heights.

    Raises:
        InputError: "bad-station" if a row is invalid, with its line number, or if there are no
            rows; "bad-csv" if the table itself cannot be parsed.
    """
    first = text.lstrip().partition("\n")[0]
    cells = split_row(plain_blanks(first))
    added = 0
    if len(cells) in (3, 4) and all(map(_NUMBER.fullmatch, cells[1:])):
        delimiter = next(each for each in DELIMITERS if each in first)
        text = delimiter.join(Point._fields[: len(cells)]) + "\n" + text
        added = 1
    points = []
    unread = UnreadColumns()
    for row in read_table(text, lambda header: bool(find_coordinates(tuple(header)))):
        try:
            points.append(_point_in(row, unread))
        except InputError as error:
            raise InputError("bad-station", f"line {row.line - added}: {error.message}") from None
    if not points:
        raise InputError("bad-station", "the table has a header but no stations")
    warn_of_doubts(points, unread, warn)
    return points


def point_with_properties(
    words: list[str], properties: Mapping[str, str], fallback_name: str, unread: UnreadColumns
) -> Point:
    """Return a point of a map, whose properties are read like the columns of a station table.

    Args:
        words: The latitude, the longitude and optionally a height, which overrides a property's.
        properties: The values that are not empty, by their keys as written.
        fallback_name: The name of the point if no property gives one.
        unread: Collects the properties that are not used.
    """
    header = column_names(list(properties))
    values = list(properties.values())
    cells = dict(zip(header, values, strict=True))
    row = TableRow(0, cells, "", dict(zip(header, properties, strict=True)), header, values)
    name, height, map_column = _find_columns(header)
    name = name or next((key for key in ("TITLE", "LABEL", "ID") if key in cells), "")
    point = _point(cells[name] if name else fallback_name, words)
    used = [name, map_column]
    if height and not point.height_m:  # Many tools write 0 for a height that they do not know.
        metres, unit_column = _height_unit(row, height)
        point = point._replace(height_m=round(_coordinate(cells[height], "M") * metres, 6))
        used += [height, unit_column]
    unread.add(row, used)
    return point._replace(obstruction_map=cells[map_column] if map_column else "")


def warn_of_doubts(points: list[Point], unread: UnreadColumns, warn: Callable[[str], None]) -> None:
    """Warn of a station file's unread columns, and of heights that may stand for "unknown"."""
    for note in unread.notes():
        warn(note)
    if doubtful := [
        p for p in points if not -500 < p.height_m < 9e3 and is_sentinel(str(p.height_m))
    ]:
        height = f"the height of {doubtful[0].name} is taken as {doubtful[0].height_m:g} m"
        warn(f"{height}; if that means unknown, leave such cells empty")


def _find_columns(header: Iterable[str]) -> list[str]:
    """Return the heading of each of `_COLUMNS`, or "" for a column that is absent."""
    names = [name for name in header if not is_unit_column(name)]
    # Prefer unambiguous names: ELEVATION, for example, may also be an angle.
    names.sort(key=lambda name: not re.search("NAME|^ALT|^HEIGHT", name))
    return [next((name for name in names if re.fullmatch(form, name)), "") for form in _COLUMNS]


def _height_unit(row: TableRow, column: str) -> tuple[float, str]:
    """Return the metres in the unit of a row's height, and the column that names it, if any."""
    if not column or row.cells[column].upper().endswith("M"):
        return 1.0, ""
    unit, source = unit_beside(row, column, lambda word: word.upper() in _METRES_IN)
    words = [unit.upper()] if unit else column.split("_")[1:] or ["M"]
    metres = _METRES_IN.get(words[0], _METRES_IN.get(words[-1]))
    if metres is None:
        raise InputError("bad-station", f"the unit of {column} is not m, km or ft")
    return metres, source


def _point_in(row: TableRow, unread: UnreadColumns) -> Point:
    axes = find_coordinates(tuple(row.header))
    if axes is None:
        raise InputError("bad-station", row.fault)
    columns = _find_columns(row.cells)
    metres, unit_column = _height_unit(row, columns[1])
    name, height, obstruction_map = (row.cells[column] if column else "" for column in columns)
    words = [*(axis.text_in(row) for axis in axes), height]
    used = (*columns, unit_column, *(axis.degrees for axis in axes))
    unread.add(row, used, axes[0].positions + axes[1].positions)
    if name.lower() in ("total", "sum"):
        raise InputError("bad-station", f"{name!r} looks like a row of sums: remove or rename it")
    if (
        metres != 1e3
        and re.fullmatch(r"[1-9]\.\d\d0", words[2])
        and len(words[0].partition(".")[2]) != 3
    ):
        message = (
            f"the height {words[2]} may contain a thousands separator: "
            "remove the separator, or the last 0 if it is a decimal point"
        )
        raise InputError("bad-station", message)
    if metres != 1e3 and isinstance(words[2], AmbiguousNumber) and words[2].index(".") == 1:
        message = f"the height may be {words[2]} or {words[2].replace('.', '')}"
        raise InputError("bad-station", f"{message}: omit the thousands separator")
    point = _point(name, words if words[2] else words[:2])
    height_m = round(point.height_m * metres, 6)
    return point._replace(height_m=height_m, obstruction_map=obstruction_map)


def _point(name: str, words: list[str]) -> Point:
    latitude, longitude, *height = map(_coordinate, words, ("NS", "EW", "M"))
    if not (-90 <= latitude <= 90 and -180 <= longitude <= 360):
        message = f"coordinates out of range: latitude {latitude:g}, longitude {longitude:g}"
        raise InputError(
            "bad-station", f"{message}; latitudes are -90 to 90, longitudes -180 to 360"
        )
    if not name and min(latitude, longitude) < 0:  # name comparison ignores minus signs
        name = (
            f"{abs(latitude):.10g}{'NS'[latitude < 0]},{abs(longitude):.10g}{'EW'[longitude < 0]}"
        )
    name = normalize("NFC", name) or ",".join(words)
    return Point(name, latitude, longitude, height[0] if height else 0.0)


def _coordinate(word: str, letters: str) -> float:
    """Parse a coordinate or height that may end in one of `letters`. S and W negate the value."""
    found = _NUMBER.fullmatch(word)
    if found is None and letters != "M":
        found = _NUMBER.fullmatch(decimal_degrees(word))
    if found is None or found[3].upper() not in letters:
        what = {"NS": "latitude", "EW": "longitude", "M": "height in metres"}[letters]
        raise InputError("bad-station", f"{word!r} is not a {what}; {_FORM}")
    sign = found[1].strip("+")
    digits = found[2]
    letter = found[3].upper().strip("M")
    if (sign and letter) or (found[1] and letter in ("S", "W")):
        message = f"{word!r} gives its direction twice: use either a sign or a letter"
        raise InputError("bad-station", message)
    return 0.0 - float(digits) if sign or letter in ("S", "W") else float(digits)
