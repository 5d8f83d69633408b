"""Places as people write them: `67.88,21.07`, `Esrange=67.88N,21.07E,340`, lists and tables."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import NamedTuple
from unicodedata import normalize

from meshd.intake.tables import DELIMITERS, TableRow, read_table, split_row
from meshd.intake.text import plain_blanks
from protocols.errors import InputError

_NUMBER = re.compile(
    r"([+\u2212-]?)((?:\d+\.?\d*|\.\d+)(?:e[+-]?\d+)?) ?°? ?([NSEWM]?)", re.I | re.A
)
_FORM = "write LATITUDE,LONGITUDE or NAME=LATITUDE,LONGITUDE,METRES, and ; between such places"
_COLUMNS = (
    r"((GROUND_)?STATION_|SITE_)?NAME|(GROUND_)?STATION|SITE|CITY|LOCATION|ANTENNA|PLACE",
    r"LAT(ITUDE)?(_DEG(REES?)?)?(_N)?",
    r"(LON(G(ITUDE)?)?|LNG)(_DEG(REES?)?)?(_E)?",
    r"(ALT(ITUDE)?|H(EIGHT)?|ELEV(ATION)?)(_(?!MASK|DEG|MIN)\w+)?",
)
_METRES_IN = {"": 1.0, "M": 1.0, "METERS": 1.0, "METRES": 1.0, "KM": 1e3, "FT": 0.3048}


class Point(NamedTuple):
    """A place in degrees north and east, and metres above the ellipsoid."""

    name: str
    latitude_deg: float
    longitude_deg: float
    height_m: float = 0.0

    def __str__(self) -> str:
        return f"{self.name}={self.latitude_deg!r},{self.longitude_deg!r},{self.height_m!r}"


def split_places(lists: Iterable[str] | None) -> list[str]:
    """The places in `London,Esrange=67.88,21.07;50,5`: a number continues the place before it."""
    places: list[str] = []
    for part in plain_blanks(";".join(lists or ())).split(";"):
        is_open = False
        for word in filter(None, map(str.strip, part.split(","))):
            if is_open and _NUMBER.fullmatch(word):
                places[-1] += f",{word}"
            else:
                places.append(word)
                is_open = "=" in word or bool(_NUMBER.fullmatch(word))
    return places


def is_station_file(place: str) -> bool:
    """By its ending or its folder, which no city has."""
    has_ending = place.lower().endswith((".csv", ".tsv", ".txt", ".gz", ".zip"))
    return has_ending or place.startswith(("/", "./", "../", "~"))


def parse_point(text: str) -> Point | None:
    """None for a name. Raises InputError "bad-station"."""
    name, equals, rest = plain_blanks(text).rpartition("=")
    words = [word.strip() for word in rest.split(",")]
    if not equals and not (len(words) > 1 and _NUMBER.fullmatch(words[0].lstrip("+-"))):
        return None
    if len(words) not in (2, 3):
        raise InputError("bad-station", f"{text!r} is no place; {_FORM}")
    return _point(name.strip(), words)


def name_of_place(text: str) -> str:
    """What a sky calls the station of a place."""
    point = parse_point(text) if "," in text else None
    return text if point is None else point.name


def parse_station_table(text: str) -> list[Point]:
    """Columns by their header, or without one in the order of `Point`.

    Raises InputError "bad-station" with the line, "bad-csv".
    """
    first = text.lstrip().partition("\n")[0]
    cells = split_row(plain_blanks(first))
    added = 0
    if len(cells) in (3, 4) and all(map(_NUMBER.fullmatch, cells[1:])):
        delimiter = next(each for each in DELIMITERS if each in first)
        text = delimiter.join(Point._fields[: len(cells)]) + "\n" + text
        added = 1
    points = []
    for row in read_table(text, lambda header: all(_find_columns(header)[1:3])):
        try:
            points.append(_point_in(row))
        except InputError as error:
            raise InputError("bad-station", f"line {row.line - added}: {error.message}") from None
    if not points:
        raise InputError("bad-station", "it has a header, and no station")
    return points


def _find_columns(header: Iterable[str]) -> list[str | None]:
    header = sorted(
        header, key=lambda name: not re.search("NAME|^ALT|^HEIGHT", name)
    )  # surest first
    return [next((name for name in header if re.fullmatch(form, name)), None) for form in _COLUMNS]


def _point_in(row: TableRow) -> Point:
    columns = _find_columns(row.cells)
    units = (columns[3] or "").split("_")[1:] or [""]
    metres = _METRES_IN.get(units[0], _METRES_IN.get(units[-1]))
    if row.fault or metres is None:
        raise InputError("bad-station", row.fault or f"the unit of {columns[3]} is not m, km or ft")
    name, *words = (row.cells[column] if column else "" for column in columns)
    if name.lower() in ("total", "sum"):
        raise InputError("bad-station", f"{name!r} looks like a row of sums: remove or rename it")
    if (
        metres != 1e3
        and re.fullmatch(r"[1-9]\.\d\d0", words[2])
        and len(words[0].partition(".")[2]) != 3
    ):
        message = (
            f"the height {words[2]} may part thousands: write it without that mark, or its last 0"
        )
        raise InputError("bad-station", message)
    point = _point(name, words if words[2] else words[:2])
    return point._replace(height_m=round(point.height_m * metres, 6))


def _point(name: str, words: list[str]) -> Point:
    latitude, longitude, *height = map(_coordinate, words, ("NS", "EW", "M"))
    if not (-90 <= latitude <= 90 and -180 <= longitude <= 360):
        message = f"no place on the ground: latitude {latitude:g}, longitude {longitude:g}"
        raise InputError(
            "bad-station", f"{message}; latitudes are -90 to 90, longitudes -180 to 360"
        )
    if not name and min(latitude, longitude) < 0:  # names are compared without their signs
        name = (
            f"{abs(latitude):.10g}{'NS'[latitude < 0]},{abs(longitude):.10g}{'EW'[longitude < 0]}"
        )
    return Point(normalize("NFC", name) or ",".join(words), latitude, longitude, *height)


def _coordinate(word: str, letters: str) -> float:
    found = _NUMBER.fullmatch(word)
    if found is None or found[3].upper() not in letters:
        what = {"NS": "latitude", "EW": "longitude", "M": "height in metres"}[letters]
        raise InputError("bad-station", f"{word!r} is no {what}; {_FORM}")
    sign = found[1].strip("+")
    digits = found[2]
    letter = found[3].upper().strip("M")
    if (sign and letter) or (found[1] and letter in ("S", "W")):
        message = f"{word!r} has its direction twice: give the sign or the letter"
        raise InputError("bad-station", message)
    return 0.0 - float(digits) if sign or letter in ("S", "W") else float(digits)
