"""Parses conjunction data messages (CDM, CCSDS 508.0) in key = value notation or XML.

A message describes one close approach: its time, and each object's state and covariance then.
"""

import math
import re
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, NamedTuple

import numpy as np

from meshd.base.intake.text import describe, plain_blanks
from meshd.orbits.sky.formats.ndm_xml import ElementHandler, read_xml
from meshd.orbits.sky.frames import to_teme
from meshd.orbits.sky.timescale import FloatArray, parse_ccsds_time
from protocols.errors import InputError
from protocols.types import Instant

_VERSION = "CCSDS_CDM_VERS"
"""The keyword with which every message begins."""

_LINE = re.compile(r"(?:COMMENT\s+(?=HBR\s*=))?([A-Z][A-Z0-9_]*)\s*=\s*(.*)", re.ASCII)
"""Pattern of a `KEYWORD = value` line, or of the comment in which NASA gives the hard-body radius.
"""

_QUANTITY = re.compile(r"([-+]?(?:\d+\.?\d*|\.\d+)(?:[EeDd][-+]?\d+)?)\s*(?:\[\s*(.*?)\s*\])?")
"""Pattern of a number with an optional unit in brackets. Fortran's exponent D is allowed."""

_RADIUS_COMMENT = re.compile(
    r"(?:COMMENT\s+)?(?:exclusion[ _]volume|operator[ _]hard[ _]body)[ _]radius\s*=\s*"
    r"((?:\d{1,9}(?:\.\d*)?|\.\d+)(?:e[-+]?\d{1,2})?)\s*(?:\[\s*m\s*\])?",
    re.ASCII | re.IGNORECASE,
)
"""Pattern of the comments in which Space-Track gives the radius of one object, in metres."""

_RADIUS = "radius in a comment"
"""The keyword under which such a comment becomes an entry. No real keyword has spaces."""

_COVARIANCE = (("CR_R", "CT_R", "CN_R"), ("CT_R", "CT_T", "CN_T"), ("CN_R", "CN_T", "CN_N"))
"""The keywords of a position covariance, arranged as a matrix."""


@dataclass(frozen=True, slots=True)
class ObjectState:
    """One of the two objects of a conjunction, at the time of closest approach."""

    designator: str
    """The object's identifier in the message's catalogue, which is usually its NORAD number."""
    name: str
    position_m: FloatArray
    """The position in the inertial frame TEME, shape (3,)."""
    velocity_m_s: FloatArray
    covariance_m2: FloatArray
    """The covariance of the position on the radial, transverse and normal axes, shape (3, 3)."""


@dataclass(frozen=True, slots=True)
class ConjunctionMessage:
    """The contents of one conjunction data message."""

    id: str
    created: Instant
    at: Instant
    """The time of closest approach (TCA)."""
    first: ObjectState
    second: ObjectState
    radius_m: float | None
    """The combined hard-body radius of both objects, or None if the message does not give it."""
    stated_miss_m: float
    stated_probability: float | None
    """The collision probability that the message's originator computed, if it gives one."""


class _Entry(NamedTuple):
    """One keyword of a message, with its value and the line on which it stands."""

    line: int
    keyword: str
    value: str


class _Section:
    """The entries of a message's header or of one of its objects, by keyword."""

    def __init__(self, line: int) -> None:
        self.line = line
        self.entries: dict[str, _Entry] = {}
        self.commented_radius_m = 0.0
        """The largest radius that a comment gives. Space-Track writes 0 for an unknown one."""

    def text(self, keyword: str) -> str:
        """Return the value of a required keyword."""
        if keyword not in self.entries:
            raise _fault(self.line, f"the section that begins here has no {keyword}")
        return self.entries[keyword].value

    def time(self, keyword: str) -> Instant:
        """Return the value of a required keyword that gives a time in UTC."""
        text = self.text(keyword)
        try:
            return parse_ccsds_time(text)
        except InputError as error:
            raise _fault(self.entries[keyword].line, f"{keyword}: {error.message}") from None

    def number(self, keyword: str, unit: str) -> float:
        """Return the value of a required keyword, whose unit, if it states one, must be `unit`."""
        text = self.text(keyword)
        line = self.entries[keyword].line
        match = _QUANTITY.fullmatch(text)
        number = float(match[1].upper().replace("D", "E")) if match else math.nan
        if match is None or not math.isfinite(number):
            raise _fault(line, f"{keyword} is {text!r}, which is not a number")
        if match[2] and match[2].lower().replace("^", "**") != unit:
            raise _fault(line, f"{keyword} is in [{match[2]}], but the standard has [{unit}]")
        return number

    def optional_number(self, keyword: str, unit: str) -> float | None:
        """Return the value of a keyword as `number` does, or None if it is absent."""
        return self.number(keyword, unit) if keyword in self.entries else None


def parse_messages(text: str) -> list[ConjunctionMessage]:
    """Parse all conjunction data messages in a text.

    Raises:
        InputError: "bad-cdm" with the line of the first fault, "bad-xml" or "bad-frame".
    """
    text = plain_blanks(text).rstrip("\x1a")
    if _VERSION not in text:
        reason = f"no conjunction data message, which would begin with {_VERSION}: {describe(text)}"
        raise InputError("bad-cdm", f"{reason}; give orbital elements with --catalog")
    entries = _xml_entries(text) if text.lstrip().startswith("<") else _kvn_entries(text)
    messages: list[list[_Section]] = []
    for entry in entries:
        if entry.keyword == _VERSION:
            messages.append([])
        if not messages:
            raise _fault(entry.line, f"{entry.keyword} stands before {_VERSION}")
        if entry.keyword in (_VERSION, "OBJECT"):
            messages[-1].append(_Section(entry.line))
        section = messages[-1][-1]
        if entry.keyword in section.entries:
            raise _fault(entry.line, f"{entry.keyword} is repeated")
        if entry.keyword == _RADIUS:
            section.commented_radius_m = max(section.commented_radius_m, float(entry.value))
        elif entry.value:
            section.entries[entry.keyword] = entry
    if not messages:
        raise InputError("bad-cdm", "this XML has no <cdm> element")
    return [_message(sections) for sections in messages]


def _kvn_entries(text: str) -> Iterator[_Entry]:
    for number, line in enumerate(map(str.strip, text.split("\n")), start=1):
        if match := _LINE.fullmatch(line):
            yield _Entry(number, match[1], match[2])
        elif line.startswith("COMMENT") and (match := _RADIUS_COMMENT.fullmatch(line)):
            yield _Entry(number, _RADIUS, match[1])
        elif line and not line.startswith("COMMENT"):
            advice = "messages are read in key = value notation or XML"
            raise _fault(number, f"{line[:40]!r} is not of the form KEYWORD = value; {advice}")


def _xml_entries(text: str) -> Iterator[_Entry]:
    handler = _XmlEntries()
    read_xml(text, handler)
    return iter(handler.entries)


class _XmlEntries(ElementHandler):
    """A SAX handler that turns the elements of messages into key = value entries."""

    def __init__(self) -> None:
        super().__init__()
        self.entries: list[_Entry] = []
        self._unit = ""

    def on_start(self, element: str, attributes: Any) -> None:
        self._unit = f" [{attributes['units']}]" if attributes.get("units") else ""
        if element == "cdm":
            self._add(_VERSION, attributes.get("version", ""))

    def on_end(self, element: str, text: str) -> None:
        if element == "COMMENT":
            if (match := _LINE.fullmatch(text)) and match[1] == "HBR":
                self._add(match[1], match[2])
            elif match := _RADIUS_COMMENT.fullmatch(text):
                self._add(_RADIUS, match[1])
        elif text and element != "USER_DEFINED":
            self._add(element, text + self._unit)

    def _add(self, keyword: str, value: str) -> None:
        self.entries.append(_Entry(self.line, keyword, value))


def _message(sections: list[_Section]) -> ConjunctionMessage:
    header, *objects = sections
    if len(objects) != 2:
        raise _fault(header.line, f"a message has two objects, but this one has {len(objects)}")
    at = header.time("TCA")
    return ConjunctionMessage(
        id=header.text("MESSAGE_ID"),
        created=header.time("CREATION_DATE"),
        at=at,
        first=_object(objects[0], at),
        second=_object(objects[1], at),
        radius_m=_radius_m(header, objects),
        stated_miss_m=header.number("MISS_DISTANCE", "m"),
        stated_probability=header.optional_number("COLLISION_PROBABILITY", ""),
    )


def _object(section: _Section, at: Instant) -> ObjectState:
    position_km = [section.number(axis, "km") for axis in "XYZ"]
    velocity_km_s = [section.number(f"{axis}_DOT", "km/s") for axis in "XYZ"]
    if not np.cross(position_km, velocity_km_s).any():
        raise _fault(section.line, "this object's position and velocity do not define an orbit")
    positions, velocities = to_teme(
        section.text("REF_FRAME"),
        np.array([at]),
        np.array([position_km]),
        np.array([velocity_km_s]),
    )
    covariance = [[section.number(keyword, "m**2") for keyword in row] for row in _COVARIANCE]
    return ObjectState(
        designator=section.text("OBJECT_DESIGNATOR"),
        name=section.text("OBJECT_NAME"),
        position_m=1_000 * positions[0],
        velocity_m_s=1_000 * velocities[0],
        covariance_m2=np.array(covariance),
    )


def _radius_m(header: _Section, objects: list[_Section]) -> float | None:
    """Return the combined hard-body radius, from the header or else from both objects' radii.

    An object's `HBR` takes precedence over the radii in Space-Track's comments.

    `AREA_PC` is not used. Originators fill it with the radar cross section, which is usually far
    smaller than the object, so it would understate the probability.
    """
    stated = [header] if "HBR" in header.entries else objects
    if not all("HBR" in section.entries or section.commented_radius_m for section in stated):
        return None
    radii = []
    for section in stated:
        radius_m = section.optional_number("HBR", "m")
        if radius_m is not None and radius_m <= 0:
            raise _fault(section.entries["HBR"].line, "the hard-body radius must be positive")
        radii.append(radius_m or section.commented_radius_m)
    return sum(radii)


def _fault(line: int, reason: str) -> InputError:
    return InputError("bad-cdm", f"line {line}: {reason}")
