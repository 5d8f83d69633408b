"""Orbit ephemeris messages (CCSDS 502.0, OEM) to tables of states, in key = value notation and XML.

Both notations are cut into blocks, one a segment of the message; one function makes a table of
states of a block.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import Any
from xml.sax.handler import ContentHandler

import numpy as np

from meshd.sky.elements import RejectedEntry
from meshd.sky.formats.ndm_xml import read_xml
from meshd.sky.frames import to_teme, to_utc
from meshd.sky.tables import Method, Segment, Tabulated, check_table
from meshd.sky.timescale import parse_ccsds_time
from protocols.errors import InputError

HERMITE_DEGREE = 7
"""For files that name no interpolation: an OEM always has velocities."""

_METHODS: dict[str, tuple[Method, int]] = {
    "HERMITE": ("hermite", HERMITE_DEGREE),
    "LAGRANGE": ("lagrange", 5),
    "LINEAR": ("lagrange", 1),
}
_KEY = re.compile(r"([A-Z][A-Z0-9_]*)\s*=\s*(.*)", re.ASCII)
_MARKS = ("META_STOP", "DATA_START", "DATA_STOP")
_STATE = ("EPOCH", "X", "Y", "Z", "X_DOT", "Y_DOT", "Z_DOT")
_UNITS = {**dict.fromkeys(_STATE[1:4], "km"), **dict.fromkeys(_STATE[4:], "km/s")}


def parse_oem(text: str) -> Tabulated:
    """The segments of an OEM. An unusable one is refused with its line; the rest loads.

    Codes: "bad-oem", "bad-number", "bad-time", "bad-table", "bad-frame", "bad-time-system",
    "underground". Accelerations and covariances are ignored. Raises InputError "empty-ephemeris"
    when no segment is usable.
    """
    return _tables(_text_blocks(text))


def parse_oem_xml(text: str) -> Tabulated:
    """The segments of an OEM, or of all in an NDM; refusals as in `parse_oem`.

    Raises InputError "bad-xml" or "empty-ephemeris".
    """
    handler = _XmlBlocks()
    read_xml(text, handler)
    return _tables(handler.blocks)


def _tables(blocks: Iterable[Block]) -> Tabulated:
    segments = []
    refused = []
    for block in blocks:
        at = [block.line]
        refused += _drop_leap_seconds(block)
        try:
            segments.append(_segment(block, at))
        except InputError as error:
            name = block.meta.get("OBJECT_NAME", "")
            refused.append(RejectedEntry(at[0], name, error.code, error.message))
    if not segments:
        first = f"; line {refused[0].line}: {refused[0].reason}" if refused else ""
        raise InputError("empty-ephemeris", f"no usable segment in this file{first}")
    return Tabulated(tuple(segments), tuple(refused))


def _drop_leap_seconds(block: Block) -> list[RejectedEntry]:
    """Instants count no leap second, so its states would collide with those of the next."""
    lines = [number for number, row in block.rows if "23:59:60" in row]
    block.rows = [row for row in block.rows if row[0] not in lines] if lines else block.rows
    name = block.meta.get("OBJECT_NAME", "")
    reason = "a state in a leap second is left out"
    return [RejectedEntry(line, name, "bad-time", reason) for line in lines]


# --- from text to blocks ---


@dataclass(slots=True)
class Block:
    """The text of a segment: the line it begins on, its metadata, and its states by line."""

    line: int
    meta: dict[str, str] = field(default_factory=dict)
    rows: list[tuple[int, str]] = field(default_factory=list)


def _text_blocks(text: str) -> Iterator[Block]:
    """Each from META_START to the next; a covariance ends there too, at the latest."""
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
            block = Block(number)  # refused for its lack of metadata
        elif (
            block is None
            or skipping
            or not line
            or line.startswith(("COMMENT", "#"))
            or line in _MARKS
        ):
            continue
        elif match := _KEY.fullmatch(line):
            block.meta[match[1]] = match[2].strip()
        else:
            block.rows.append((number, line))
    if block is not None:
        yield block


class _XmlBlocks(ContentHandler):
    """Collects the metadata and state vectors of each <segment>; covariances are ignored."""

    def __init__(self) -> None:
        super().__init__()
        self.blocks: list[Block] = []
        self._locator: Any = None
        self._text: list[str] = []
        self._fields: dict[str, str] | None = None
        """Of the open metadata or state vector."""

    def setDocumentLocator(self, locator: Any) -> None:
        self._locator = locator

    def startElement(self, name: str, attrs: Any) -> None:
        self._text = []
        match name.rpartition(":")[2]:
            case "segment":
                self.blocks.append(Block(self._line()))
            case "metadata" if self.blocks:
                self._fields = self.blocks[-1].meta
            case "stateVector" if self.blocks:
                self._fields = {}
            case keyword:
                units = attrs.get("units", "")
                if units and units.lower() != _UNITS.get(keyword, units.lower()):
                    message = f"line {self._line()}: {keyword} in {units}, not {_UNITS[keyword]}"
                    raise InputError("bad-xml", message)

    def characters(self, content: str) -> None:
        self._text.append(content)

    def endElement(self, name: str) -> None:
        value = "".join(self._text).strip()
        self._text = []
        match name.rpartition(":")[2]:
            case "metadata":
                self._fields = None
            case "stateVector" if self._fields is not None:
                state = " ".join(self._fields.get(key) or "missing" for key in _STATE)
                self.blocks[-1].rows.append((self._line(), state))
                self._fields = None
            case keyword if value and self._fields is not None:
                self._fields[keyword] = value

    def _line(self) -> int:
        return int(self._locator.getLineNumber())


# --- from blocks to segments ---


def _segment(block: Block, at: list[int]) -> Segment:
    """The segment of a block; `at` gets each line as it is read, for refusals."""
    meta = block.meta
    for key in ("OBJECT_NAME", "REF_FRAME", "TIME_SYSTEM"):
        if not meta.get(key):
            raise InputError("bad-oem", f"{key} is missing")
    if meta.get("CENTER_NAME", "EARTH").upper() != "EARTH":
        raise InputError("bad-oem", f"an orbit around {meta['CENTER_NAME']} is none of ours")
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
    positions, velocities = to_teme(frame, instants, states[:, :3], states[:, 3:])
    ends = [_time_of(meta, "START", written[0]), _time_of(meta, "STOP", written[-1])]
    begin, finish = to_utc(system, np.array(ends, dtype=np.int64)).tolist()
    if not begin < finish:
        raise InputError("bad-oem", "the usable time ends before it begins")
    text = f"{meta['OBJECT_NAME']}|{system}|{frame}|{method}|{degree}|{ends}"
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
    )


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
    if len(words) in (8, 11) and ":" in words[1]:  # a blank between date and time
        words[:2] = [" ".join(words[:2])]
    if len(words) not in (7, 10):
        raise InputError("bad-oem", f"{len(words)} words where a state has 7, or 10: {line[:60]!r}")
    try:
        return parse_ccsds_time(words[0]), [float(word) for word in words[1:7]]
    except ValueError:
        raise InputError("bad-number", f"not a state: {line[:80]!r}") from None


def _time_of(meta: dict[str, str], end: str, default: int) -> int:
    """The usable time where the metadata have one, else that of the table."""
    time = meta.get(f"USEABLE_{end}_TIME") or meta.get(f"USABLE_{end}_TIME")
    return parse_ccsds_time(time) if time else int(default)
