"""Reads latitudes and longitudes from tables, in one column each or split over several.

Official lists often give degrees, minutes, seconds and the hemisphere in columns of their own.
"""

import re
from collections.abc import Sequence
from functools import lru_cache
from itertools import takewhile
from typing import NamedTuple

from meshd.base.intake.columns import UNNAMED
from meshd.base.intake.tables import TableRow
from protocols.errors import InputError

_AXES = {"latitude": "LAT(?:ITUDE)?", "longitude": "(?:LON(?:G(?:ITUDE)?)?|LNG)"}
"""Pattern for the word by which a heading names each coordinate."""

_SIDES = {"latitude": ("NORTH", "SOUTH"), "longitude": ("EAST", "WEST")}
"""The positive and the negative hemisphere of each coordinate."""

_DEGREES = r"(?:DD?|DEC(?:IMAL)?(?:_DEG(?:REES?)?)?|DEG(?!\w*MIN)\w*)"
"""Pattern for the word by which a heading names degrees."""

_MINUTES = "(?:MM?|MINS?|MINUTES?)"
"""Pattern for the word by which a heading names minutes of arc."""

_SECONDS = "(?:SS?|SECS?|SECONDS?)"
"""Pattern for the word by which a heading names seconds of arc."""

_HEMISPHERE = r"(?:H|HEM[A-Z]*|DIR(?:ECTION)?|REF|SIGN|CARDINAL|N_?S|E_?W|W_?E)"
"""Pattern for the word by which a heading names a hemisphere."""

_COMPASS = {"latitude": "N_?S|NORTH_?SOUTH", "longitude": "E_?W|W_?E|EAST_?WEST"}
"""Pattern for a heading such as `N/S`, which shows by itself whose hemisphere its column holds."""

_SEXAGESIMAL = re.compile(
    r"(?P<before>[NSEW]?) ?(?P<sign>[+\u2212-]?)(?P<degrees>\d+(?:\.\d*)?)"
    r"(?:[°º: -]+(?P<minutes>\d+(?:\.\d*)?)(?:['\u2032\u2019: -]+(?P<seconds>\d+(?:\.\d*)?))?)?"
    r"[°º'\"\u2032\u2033\u2019\u201d ]*(?:-(?=[NSEW]))?(?P<after>[NSEW]?)",
    re.ASCII | re.IGNORECASE,
)
"""Pattern for an angle such as `35°25'36"N`, `N 35 25.6` or `-116:53:24`."""


class CoordinateColumns(NamedTuple):
    """The columns of a table that together give the latitude, or the longitude."""

    axis: str
    """Either "latitude" or "longitude"."""
    degrees: str
    """The name of the column of degrees."""
    parts: tuple[int, ...]
    """The positions of the minutes and the seconds, then of the columns whose names are vague."""
    hemisphere: tuple[int, ...]
    """The position of the column that is named as this coordinate's hemisphere, if there is one."""
    shared: tuple[int, ...] = ()
    """The positions of the columns such as `hemisphere`, which may be meant for either axis."""

    @property
    def positions(self) -> tuple[int, ...]:
        """The positions of all columns that are read, apart from that of the degrees."""
        return self.parts + self.hemisphere + self.shared

    def text_in(self, row: TableRow) -> str:
        """Return the coordinate in a row as one word, which is the cell if it has no other parts.

        Raises:
            InputError: "bad-station" if the parts do not make up an angle.
        """
        text = row.cells[self.degrees]
        words = [_cell(row, position) for position in self.parts + self.hemisphere]
        in_heading = self.degrees.rpartition("_")[2]
        if not (words or self.shared or self._side(in_heading)):
            return text
        others = [in_heading, *(_cell(row, position) for position in self.shared)]
        sides = [self._side(word) for word in words + others]
        numbers = [word for word in words if not self._side(word)]
        while numbers and not numbers[-1]:
            numbers.pop()
        if self._side(in_heading) in ("S", "W") and text.startswith(("-", "\u2212")):
            message = f"{text} under {self.degrees} gives its direction twice: rename the column"
            raise InputError("bad-station", message)
        angle = self._angle(text, numbers) if numbers else decimal_degrees(text) or text
        return _on_side(angle, next(filter(None, sides), ""))

    def _angle(self, degrees: str, numbers: list[str]) -> str:
        """Add minutes and seconds to degrees, unless a fraction of the degrees repeats them."""
        whole, _, fraction = degrees.partition(".")
        has_fraction = fraction.isdecimal() and int(fraction[:12]) > 0
        rest = " ".join(map(_plain_number, numbers))
        angle = ""
        if all(number[0].isdigit() for number in numbers if number):
            angle = decimal_degrees(f"{whole if has_fraction else degrees} {rest}")
        if angle and not has_fraction:
            return angle
        own = re.search(r"\.\d+", angle)
        if angle and abs(float(own[0] if own else 0) - float(f".{fraction}")) < 1 / 60:
            return degrees
        positive, negative = (side[0] for side in _SIDES[self.axis])
        message = (
            f"the columns of the {self.axis} give '{degrees} {rest}'; write whole degrees, minutes "
            f"and seconds below 60, and {positive} or {negative}"
        )
        raise InputError("bad-station", message)

    def _side(self, word: str) -> str:
        """Return the letter of the hemisphere that a word such as `W` or `West` names, or ""."""
        for side in _SIDES[self.axis]:
            if word.upper().rstrip(".") in (side[0], side, f"{side}ERN"):
                return side[0]
        return ""


def _on_side(text: str, side: str) -> str:
    """Add a hemisphere to a number. A minus sign stays: -116 is in the west, with E or with W."""
    if side not in ("S", "W") or not re.match(r"\+?\.?\d", text):
        return text
    return text if text.upper().endswith(side) else text.lstrip("+") + side


def _plain_number(word: str) -> str:
    """Write a number such as 3.65E+01 without its exponent, and an empty cell as 0."""
    has_exponent = re.fullmatch(r"\d(\.\d*)?e[+-]?\d\d?", word, re.ASCII | re.IGNORECASE)
    return f"{float(word):.10f}" if has_exponent else word or "0"


def _cell(row: TableRow, position: int) -> str:
    return row.values[position] if position < len(row.values) else ""


def decimal_degrees(text: str) -> str:
    """Rewrite an angle such as `35°30'N` as `35.5N`, or return "" if it is not a valid angle."""
    found = _SEXAGESIMAL.fullmatch(text)
    if found is None or (found["before"] and found["after"]):
        return ""
    degrees = found["degrees"]
    if found["minutes"]:
        parts = [float(part) for part in found.group("degrees", "minutes", "seconds") if part]
        # Only the last part may have a fraction. Rounding may have turned 59.996 into 60.
        if any(part % 1 for part in parts[:-1]) or max(parts[1:]) > 60:
            return ""
        degrees = f"{sum(part / 60**place for place, part in enumerate(parts)):.10f}"
        degrees = degrees.rstrip("0").rstrip(".")
    return f"{found['sign']}{degrees}{found['before']}{found['after']}"


@lru_cache(maxsize=64)
def find_coordinates(header: tuple[str, ...]) -> tuple[CoordinateColumns, CoordinateColumns] | None:
    """Find the columns of the latitude and of the longitude, or return None if either is absent.

    A heading such as `min` or `dir`, or an empty one, does not say what it belongs to. Such columns
    are parts of the coordinates only if both coordinates are followed by some of them.
    """
    latitude, longitude = (_named_columns(header, axis) for axis in _AXES)
    if latitude is None or longitude is None:
        return None
    named = latitude.positions + longitude.positions
    runs = [_following(header, axis.degrees, named) for axis in (latitude, longitude)]
    count = len(min(runs)) if all(runs) else 0  # other columns may follow the later coordinate
    latitude = latitude._replace(parts=latitude.parts + runs[0][:count])
    longitude = longitude._replace(parts=longitude.parts + runs[1][:count])
    taken = latitude.positions + longitude.positions
    shared = tuple(at for at in _positions(header, r"HEMI[A-Z]*(_\d)?") if at not in taken)
    return latitude._replace(shared=shared), longitude._replace(shared=shared)


def _named_columns(header: Sequence[str], axis: str) -> CoordinateColumns | None:
    """Find the columns whose headings say that they belong to one coordinate."""
    word = _AXES[axis]

    def part(pattern: str) -> list[int]:
        return _positions(header, f"(?:GPS_?)?{word}_?{pattern}|{pattern}_{word}")[:1]

    sides = "|".join(f"{side[0]}|{side}" for side in _SIDES[axis])
    wholes = _positions(header, f"{word}(_?{_DEGREES})?(_({sides}))?|DEG(REES?)?_{word}")
    hemisphere = part(_HEMISPHERE) or _positions(header, f"({_COMPASS[axis]})(_IND[A-Z]*)?")[:1]
    minutes = [] if part("MAX") else part(_MINUTES)  # `lat_min` and `lat_max` are bounds
    seconds = part(_SECONDS) if minutes else []
    wholes = [at for at in wholes if at not in seconds]
    if not wholes:
        return None
    if minutes and len(wholes) > 1:  # the table also has the coordinate in one column
        wholes.remove(min(wholes, key=lambda at: abs(minutes[0] - 1 - at)))
        minutes = seconds = []
    return CoordinateColumns(axis, header[wholes[0]], (*minutes, *seconds), tuple(hemisphere))


def _following(header: Sequence[str], degrees: str, named: Sequence[int]) -> tuple[int, ...]:
    """Return the positions after a column of degrees that may be its parts, but do not name it."""
    pattern = rf"({_MINUTES}|{_SECONDS}|{_HEMISPHERE})(_?\d)?|{UNNAMED.pattern}"
    after = (at for at in range(header.index(degrees) + 1, len(header)) if at not in named)
    return tuple(takewhile(lambda at: re.fullmatch(pattern, header[at]), after))


def _positions(header: Sequence[str], pattern: str) -> list[int]:
    return [at for at, name in enumerate(header) if re.fullmatch(pattern, name)]
