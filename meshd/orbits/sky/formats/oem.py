"""Parses CCSDS orbit ephemeris messages (OEM, CCSDS 502.0) in key = value notation and XML.

Both notations are first split into a `Block` of raw text for each segment of the message.
`_segment` then converts each block to a table of states.
"""

import hashlib
import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field, replace
from itertools import pairwise
from typing import Any

import numpy as np

from meshd.orbits.sky.elements import RejectedEntry
from meshd.orbits.sky.ephemeris_identity import id_in
from meshd.orbits.sky.formats.keywords import Keywords
from meshd.orbits.sky.formats.ndm_xml import ElementHandler, read_xml
from meshd.orbits.sky.frames import is_of_date, needs_rules_3, to_teme, to_utc
from meshd.orbits.sky.rules import SKY_RULES
from meshd.orbits.sky.tables import Method, Segment, Tabulated, check_table
from meshd.orbits.sky.timescale import parse_ccsds_time
from protocols.errors import InputError

HERMITE_DEGREE = 7
"""Default degree of Hermite interpolation for an OEM.

Hermite interpolation is the default method, because an OEM always includes velocities.
"""

_METHODS: dict[str, tuple[Method, int]] = {
    "HERMITE": ("hermite", HERMITE_DEGREE),
    "LAGRANGE": ("lagrange", 5),
    "LINEAR": ("lagrange", 1),
}
"""The interpolation method and default degree for each value of OEM's INTERPOLATION keyword."""

_KEY = re.compile(r"([A-Z][A-Z0-9_]*)\s*=\s*(.*)", re.ASCII)
"""Pattern of a `KEYWORD = value` line in an OEM."""

_MARKS = ("META_STOP", "DATA_START", "DATA_STOP")
"""Section markers in an OEM that the parser skips."""

_USED = (
    *("OBJECT_NAME", "OBJECT_ID", "CENTER_NAME", "REF_FRAME", "REF_FRAME_EPOCH", "TIME_SYSTEM"),
    *("INTERPOLATION", "INTERPOLATION_DEGREE", "USEABLE_START_TIME", "USEABLE_STOP_TIME"),
)
"""The metadata that are read from a segment, and that must therefore have a single value."""

_STATE = ("EPOCH", "X", "Y", "Z", "X_DOT", "Y_DOT", "Z_DOT")
"""The XML element names of a state vector, in the order of a line in key = value notation."""

_UNITS = {**dict.fromkeys(_STATE[1:4], "km"), **dict.fromkeys(_STATE[4:], "km/s")}
"""The unit that each component of a state vector must have in XML, if a unit is stated."""


def parse_oem(text: str, rules: int = SKY_RULES) -> Tabulated:
    """Parse an OEM in key = value notation into ephemeris segments.

    An invalid segment is rejected with its line number, and the others still load. The rejection
    codes are "bad-oem", "bad-number", "bad-time", "bad-table", "bad-frame", "bad-time-system" and
    "underground". Accelerations and covariances are ignored.

    Raises:
        InputError: "empty-ephemeris" if no segment is usable.
    """
    return _tables(_text_blocks(text), rules)


def parse_oem_xml(text: str, rules: int = SKY_RULES) -> Tabulated:
    """Parse an OEM in XML, or every OEM in an NDM document, into ephemeris segments.

    Invalid segments are rejected as in `parse_oem`.

    Raises:
        InputError: "bad-xml" for malformed XML, or "empty-ephemeris" if no segment is usable.
    """
    handler = _XmlBlocks()
    read_xml(text, handler)
    return _tables(handler.blocks, rules)


def _tables(blocks: Iterable[Block], rules: int) -> Tabulated:
    segments = []
    refused = []
    for block in blocks:
        at = [block.line]
        refused += _drop_leap_seconds(block)
        try:
            segments.append(_segment(block, at, rules))
        except InputError as error:
            name = block.meta.get("OBJECT_NAME", "")
            refused.append(RejectedEntry(at[0], name, error.code, error.message))
    if not segments:
        first = f"; line {refused[0].line}: {refused[0].reason}" if refused else ""
        raise InputError("empty-ephemeris", f"no usable segment in this file{first}")
    return Tabulated(_without_dummy_ids(segments), tuple(refused))


def _without_dummy_ids(segments: list[Segment]) -> tuple[Segment, ...]:
    """Clear an object id that one file gives to differently named satellites at the same time.

    Simulators often write one made-up id for a whole constellation.
    """
    in_order = sorted(segments, key=lambda segment: (segment.object_id, segment.begin))
    dummies = {
        one.object_id
        for one, other in pairwise(in_order)
        if one.object_id == other.object_id and one.name != other.name and other.begin < one.finish
    }
    return tuple(replace(s, object_id="") if s.object_id in dummies else s for s in segments)


def _drop_leap_seconds(block: Block) -> list[RejectedEntry]:
    """Remove states that fall in a leap second from `block`, and return them as rejections.

    Instants do not count leap seconds, so such states would collide with the next second's.
    """
    lines = [number for number, row in block.rows if "23:59:60" in row]
    block.rows = [row for row in block.rows if row[0] not in lines] if lines else block.rows
    name = block.meta.get("OBJECT_NAME", "")
    reason = "a state in a leap second is left out"
    return [RejectedEntry(line, name, "bad-time", reason) for line in lines]


# --- from text to blocks ---


@dataclass(slots=True)
class Block:
    """The raw text of one OEM segment: its first line number, metadata and numbered state lines."""

    line: int
    meta: Keywords = field(default_factory=Keywords)
    rows: list[tuple[int, str]] = field(default_factory=list)


def _text_blocks(text: str) -> Iterator[Block]:
    """Split key = value text into blocks, each from one META_START to the next.

    Covariance sections are skipped. One that is not closed ends at the next META_START.
    """
    block: Block | None = None
    skipping = False
    for number, raw in enumerate(text.splitlines(), start=1):
        line = raw.strip()
        if line == "META_START":
            if block is not None:
                yield block
            block = Block(number)
            skipping = False
        elif line in ("COVARIANCE_START", "COVARIANCE_STOP"):
            skipping = line.endswith("START")
        elif block is None and line[:4].isdigit():
            block = Block(number)  # data before any META_START: rejected later for lacking metadata
        elif (
            block is None
            or skipping
            or not line
            or line.startswith(("COMMENT", "#"))
            or line in _MARKS
        ):
            continue
        elif match := _KEY.fullmatch(line):
            block.meta.add(match[1], match[2].strip())
        else:
            block.rows.append((number, line))
    if block is not None:
        yield block


class _XmlBlocks(ElementHandler):
    """A SAX handler that collects each <segment>'s metadata and states, ignoring covariances."""

    def __init__(self) -> None:
        super().__init__()
        self.blocks: list[Block] = []
        self._fields: Keywords | None = None
        """The fields of the <metadata> or <stateVector> being read, or None outside them."""

    def on_start(self, element: str, attributes: Any) -> None:
        match element:
            case "segment":
                self.blocks.append(Block(self.line))
            case "metadata" if self.blocks:
                self._fields = self.blocks[-1].meta
            case "stateVector" if self.blocks:
                self._fields = Keywords()
            case keyword:
                units = attributes.get("units", "")
                if units and units.lower() != _UNITS.get(keyword, units.lower()):
                    message = f"line {self.line}: {keyword} in {units}, not {_UNITS[keyword]}"
                    raise InputError("bad-xml", message)

    def on_end(self, element: str, text: str) -> None:
        match element:
            case "metadata":
                self._fields = None
            case "stateVector" if self._fields is not None:
                state = " ".join(self._fields.get(key) or "missing" for key in _STATE)
                self.blocks[-1].rows.append((self.line, state))
                self.blocks[-1].meta.repeated |= self._fields.repeated
                self._fields = None
            case keyword if text and self._fields is not None:
                self._fields.add(keyword, text)


# --- from blocks to segments ---


def _segment(block: Block, at: list[int], rules: int) -> Segment:
    """Convert a block to an ephemeris segment in TEME and UTC.

    `at[0]` is set to the line being parsed, so that the caller can locate an InputError.
    """
    meta = block.meta
    _check_metadata(meta, rules)
    method, degree = _interpolation(meta)
    times = []
    rows = []
    for number, line in block.rows:
        at[0] = number
        time, state = _row(line)
        times.append(time)
        rows.append(state)
    at[0] = block.line
    written = np.array(times, dtype=np.int64)
    states = np.array(rows, dtype=np.float64)
    check_table(written, states.reshape(-1, 6))
    system = meta["TIME_SYSTEM"]
    frame = meta["REF_FRAME"]
    instants = to_utc(system, written)
    frozen = meta.get("REF_FRAME_EPOCH") if rules >= 3 and is_of_date(frame) else None
    epoch = int(to_utc(system, np.array([parse_ccsds_time(frozen)]))[0]) if frozen else None
    positions, velocities = to_teme(frame, instants, states[:, :3], states[:, 3:], epoch)
    ends = [_time_of(meta, "START", written[0]), _time_of(meta, "STOP", written[-1])]
    begin, finish = to_utc(system, np.array(ends, dtype=np.int64)).tolist()
    if not begin < finish:
        raise InputError("bad-oem", "the usable time ends before it begins")
    text = f"{meta['OBJECT_NAME']}|{system}|{frame}{frozen or ''}|{method}|{degree}|{ends}"
    digest = hashlib.sha256(text.encode() + written.tobytes() + states.tobytes()).hexdigest()
    return Segment(
        name=meta["OBJECT_NAME"],
        instants=instants,
        states=np.hstack([positions, velocities]),
        begin=max(begin, int(instants[0])),
        finish=min(finish, int(instants[-1])),
        method=method,
        degree=degree,
        digest=digest,
        object_id=id_in(meta.get("OBJECT_ID", ""), rules),
    )


def _check_metadata(meta: Keywords, rules: int) -> None:
    for key in ("OBJECT_NAME", "REF_FRAME", "TIME_SYSTEM"):
        if not meta.get(key):
            raise InputError("bad-oem", f"{key} is missing")
    if meta.get("CENTER_NAME", "EARTH").upper() != "EARTH":
        raise InputError("bad-oem", f"the orbit is around {meta['CENTER_NAME']}, not the Earth")
    if rules >= 3:
        meta.check_single("bad-oem", (*_USED, *_STATE))
    elif needs_rules_3(meta["REF_FRAME"]):
        raise InputError("bad-frame", f"frame {meta['REF_FRAME']!r} needs rules 3 of the sky")


def _interpolation(meta: dict[str, str]) -> tuple[Method, int]:
    name = meta.get("INTERPOLATION", "HERMITE").upper()
    if name not in _METHODS:
        raise InputError("bad-oem", f"interpolation {name!r} is not known: HERMITE or LAGRANGE")
    method, default = _METHODS[name]
    degree = meta.get("INTERPOLATION_DEGREE", str(default))
    if not degree.isdigit() or not 1 <= int(degree) <= 15:
        raise InputError("bad-oem", f"interpolation degree {degree!r} is not 1 to 15")
    return method, int(degree)


def _row(line: str) -> tuple[int, list[float]]:
    words = line.split()
    if len(words) in (8, 11) and ":" in words[1]:  # date and time are separated by a space
        words[:2] = [" ".join(words[:2])]
    if len(words) not in (7, 10):
        raise InputError("bad-oem", f"{len(words)} fields where a state has 7 or 10: {line[:60]!r}")
    try:
        return parse_ccsds_time(words[0]), [float(word) for word in words[1:7]]
    except ValueError:
        raise InputError("bad-number", f"not a state: {line[:80]!r}") from None


def _time_of(meta: dict[str, str], end: str, default: int) -> int:
    """Return the segment's usable "START" or "STOP" time from its metadata, or else `default`."""
    time = meta.get(f"USEABLE_{end}_TIME") or meta.get(f"USABLE_{end}_TIME")
    return parse_ccsds_time(time) if time else int(default)
