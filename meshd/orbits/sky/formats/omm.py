"""Parses CCSDS orbit mean-elements messages (OMM, CCSDS 502.0) in JSON, XML, KVN and CSV.

The four syntaxes differ only in how keywords are written. Each is reduced to (line, fields) pairs,
which `_elements` converts to orbital elements. Every parser takes the version of the sky rules,
because all nodes of a mesh must accept the same messages (see `meshd/orbits/sky/rules.py`).
"""

import json
import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from itertools import chain, islice
from typing import Any, TypeAlias

from meshd.base.intake.tables import read_table
from meshd.base.intake.zones import ZONE_COLUMN, is_utc, zone_in_remarks
from meshd.orbits.sky.elements import (
    Catalog,
    Elements,
    RejectedEntry,
    check_elements,
    make_catalog,
)
from meshd.orbits.sky.formats.keywords import Keywords
from meshd.orbits.sky.formats.ndm_xml import ElementHandler, read_xml
from meshd.orbits.sky.formats.tle import parse_lines
from meshd.orbits.sky.rules import SKY_RULES, designator_of
from meshd.orbits.sky.timescale import parse_ccsds_time
from protocols.errors import InputError

Message: TypeAlias = tuple[int, Any]
"""The line on which an OMM begins, and its fields: a dict unless the entry is malformed."""

_SUPPORTED = (
    ("MEAN_ELEMENT_THEORY", ("SGP4", "SGP/SGP4"), "mean elements of {} are not SGP4's"),
    ("CENTER_NAME", ("EARTH",), "the orbit is around {}, not the Earth"),
    ("REF_FRAME", ("TEME", "TEMEOFDATE", "TEME OF DATE"), "SGP4's frame is TEME, not {}"),
    ("TIME_SYSTEM", ("UTC",), "the time system must be UTC, not {}"),
    ("EPHEMERIS_TYPE", ("0", "2"), "ephemeris type {} is not SGP4's (4 is SGP4-XP)"),
)
"""Metadata that must be compatible with SGP4, as (keyword, allowed values, error template).

Each keyword is optional, because real files omit them.
"""

_TLE_KEYS = ("TLE", "LINE", "TLE_LINE", "TLE_LINE_", "LINE_")
"""Prefixes of the keys under which SatNOGS, Space-Track and others embed a TLE.

The suffixes 0, 1 and 2 select the name and the two lines.
"""

_USED = (
    *("OBJECT_NAME", "OBJECT_ID", "NORAD_CAT_ID", "EPOCH", "INCLINATION", "RA_OF_ASC_NODE"),
    *("ECCENTRICITY", "ARG_OF_PERICENTER", "MEAN_ANOMALY", "BSTAR"),
    *("MEAN_MOTION", "MEAN_MOTION_DOT", "MEAN_MOTION_DDOT"),
    *(keyword for keyword, _, _ in _SUPPORTED),
    *(f"{prefix}{line}" for prefix in _TLE_KEYS for line in "012"),
)
"""The keywords that are read from a message, and that must therefore have a single value."""

_ZONE_KEY = "<ZONE>"
"""The key under which a row of a table has the time zone of its epoch."""

_KVN_LINE = re.compile(r"\s*([A-Z][A-Z0-9_]*)\s*=\s*(.*?)\s*(?:\[[^\]]*\]\s*)?", re.ASCII)
"""Pattern of a `KEYWORD = value [unit]` line; it captures the keyword and the value."""


def parse_omm_json(text: str, rules: int = SKY_RULES) -> Catalog:
    """Parse a JSON list of OMM objects, as CelesTrak and Space-Track serve, into a catalogue.

    Numbers may be JSON numbers or strings. An invalid object is rejected with its line number and
    list position, and the others still load. The rejection codes are "bad-omm", "bad-number",
    "bad-time", "bad-elements" and "underground".

    Raises:
        InputError: "bad-json" for malformed JSON, or "empty-catalog" if no object is usable.
    """
    return _catalog(_json_messages(text), rules, "entry {}: ")


def parse_omm_xml(text: str, rules: int = SKY_RULES) -> Catalog:
    """Parse an NDM or OMM document in XML into a catalogue, skipping invalid messages.

    Raises:
        InputError: "bad-xml" for malformed XML, or "empty-catalog" if no message is usable.
    """
    handler = _XmlMessages(by_segment=rules >= 3)
    read_xml(text, handler)
    catalog = _catalog(handler.messages, rules)
    if lost := handler.segments_lost:
        warning = f"rules {rules} read only the last segment of a message: {lost:,} are left out"
        return replace(catalog, cautions=(warning,))
    return catalog


def parse_omm_kvn(text: str, rules: int = SKY_RULES) -> Catalog:
    """Parse consecutive OMMs in key = value notation into a catalogue, skipping invalid ones.

    Units in brackets and markers such as META_START are ignored.

    Raises:
        InputError: "empty-catalog" if no message is usable.
    """
    return _catalog(_kvn_messages(text), rules)


def parse_omm_csv(text: str, rules: int = SKY_RULES) -> Catalog:
    """Parse a CSV table with OMM keywords as its header into a catalogue, skipping invalid rows.

    Epochs are in the time zone that a column or a title names, and by default in UTC.

    Raises:
        InputError: "bad-csv" for a malformed table, or "empty-catalog" if no row is usable.
    """
    key_columns = {"MEAN_MOTION", *(f"{prefix}1" for prefix in _TLE_KEYS)}
    rows = read_table(text, lambda header: not key_columns.isdisjoint(header))
    first = list(islice(rows, 1))
    zone = zone_in_remarks(line for row in first for line in row.remarks)
    column = next((n for row in first for n in row.header if re.fullmatch(ZONE_COLUMN, n)), "")

    def fields_of(cells: dict[str, str]) -> dict[str, str]:
        own = (column and cells.get(column)) or ("" if cells.get("TIME_SYSTEM") else zone)
        return cells | {_ZONE_KEY: own} if own and not is_utc(own) else cells

    rows = chain(first, rows)
    return _catalog(((row.line, row.fault or fields_of(row.cells)) for row in rows), rules)


def _catalog(messages: Iterable[Message], rules: int, place: str = "") -> Catalog:
    """Convert messages to a catalogue; `place` formats a message's number for rejections."""
    elements: list[tuple[int, Elements]] = []
    refused: list[RejectedEntry] = []
    for number, (line, fields) in enumerate(messages, start=1):
        try:
            elements.append((line, _elements(fields, rules)))
        except InputError as error:
            name = str(fields.get("OBJECT_NAME") or "") if isinstance(fields, dict) else ""
            reason = place.format(number) + error.message
            refused.append(RejectedEntry(line, name, error.code, reason))
    return make_catalog(elements, refused)


# --- from text to fields -------------------------------------------------------------------------


def _json_messages(text: str) -> Iterator[Message]:
    """Yield each JSON object with its line number, from lists or from concatenated objects.

    Objects are decoded one at a time, because `json.loads` does not report line numbers.
    """
    decoder = json.JSONDecoder(object_pairs_hook=_json_object)
    at = 0
    line = 1
    counted = 0
    listed = False
    try:
        while (at := _past_space(text, at)) < len(text) or listed:
            if text.startswith("]" if listed else "[", at):
                at = at + 1
                listed = not listed
                continue
            line = line + text.count("\n", counted, at)
            counted = at
            fields, at = decoder.raw_decode(text, at)
            yield from ((line, each) for each in _unwrapped(fields))
            at = _past_space(text, at)
            if listed and not text.startswith((",", "]"), at):
                raise json.JSONDecodeError("Expecting ',' or ']'", text, at)
            at += text.startswith(",", at)
    except json.JSONDecodeError as error:
        raise InputError("bad-json", f"line {error.lineno}: not JSON: {error.msg}") from None
    except RecursionError:
        raise InputError("bad-json", f"line {line}: nested too deep for an OMM") from None


def _json_object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    """Build a JSON object, as `Keywords` in the rare case that a key is repeated."""
    fields = dict(pairs)
    return fields if len(fields) == len(pairs) else Keywords(pairs)


def _unwrapped(fields: Any) -> list[Any]:
    """Return the messages inside an envelope such as {"results": [...]}, or else `[fields]`."""
    if not isinstance(fields, dict) or "EPOCH" in fields:
        return [fields]
    lists = [each for each in fields.values() if each and isinstance(each, list)]
    return lists[0] if len(lists) == 1 and isinstance(lists[0][0], dict) else [fields]


def _past_space(text: str, at: int) -> int:
    while at < len(text) and text[at] in " \t\r\n\ufeff":
        at += 1
    return at


class _XmlMessages(ElementHandler):
    """A SAX handler that collects the name and text of each leaf element of each <omm>.

    With `by_segment`, each further <segment> begins a message of its own.
    """

    def __init__(self, by_segment: bool) -> None:
        super().__init__()
        self._by_segment = by_segment
        self._has_segment = False
        self.segments_lost = 0
        self.messages: list[Message] = []

    def on_start(self, element: str, attributes: Any) -> None:
        is_further = element == "segment" and self._has_segment
        if element == "omm" or (is_further and self._by_segment):
            self.messages.append((self.line, Keywords()))
        elif is_further:
            self.segments_lost += 1
        if element in ("omm", "segment"):
            self._has_segment = element == "segment"

    def on_end(self, element: str, text: str) -> None:
        if text and self.messages:
            self.messages[-1][1].add(element, text)


def _kvn_messages(text: str) -> Iterator[Message]:
    """Yield the messages in key = value text, each with the line on which it begins.

    A message begins at each version line, and wherever OBJECT_NAME or EPOCH is repeated.
    """
    fields = Keywords()
    begin = 0
    for at, line in enumerate(text.splitlines(), start=1):
        match = _KVN_LINE.fullmatch(line)
        if match is None:
            continue  # a blank line, a COMMENT, or a marker such as META_START
        key, value = match.groups()
        if key == "OBJECT_NAME":  # brackets are units elsewhere, but STARLINK-11072 [DTC] is a name
            value = line.partition("=")[2].strip()
        if key == "CCSDS_OMM_VERS" or (key in ("OBJECT_NAME", "EPOCH") and key in fields):
            if fields:
                yield begin, fields
            fields = Keywords()
            begin = at
        begin = begin or at
        fields.add(key, value)
    if fields:
        yield begin, fields


# --- from fields to elements ---------------------------------------------------------------------


def _service_error(fields: Mapping[str, Any]) -> str:
    """Return the text of a saved error, such as Space-Track's {"error": "..."}, or else ""."""
    if "EPOCH" in fields or "MEAN_MOTION" in fields:
        return ""
    keys = ("ERROR", "ERRORS", "MESSAGE", "DETAIL")
    return ": ".join(str(fields[key]) for key in keys if fields.get(key))


def _elements(fields: Any, rules: int) -> Elements:
    if not isinstance(fields, dict):
        is_reason = isinstance(fields, str) and "columns" in fields  # a malformed CSV row
        raise InputError("bad-omm", fields if is_reason else "an OMM must be a JSON object")
    if rules >= 3 and isinstance(fields, Keywords):
        fields.check_single("bad-omm", (*_USED, *map(str.lower, _USED)))
    if "MEAN_MOTION" not in fields:
        fields = {key.upper(): value for key, value in fields.items()}
        prefix = next((prefix for prefix in _TLE_KEYS if f"{prefix}1" in fields), "")
        if not prefix and (words := _service_error(fields)):
            problem = f"it is a service's message instead of data: {words[:300]!r}"
            raise InputError("bad-omm", f"{problem}; download the elements again")
        if prefix:
            name = fields.get(f"{prefix}0") or fields.get("OBJECT_NAME") or fields.get("NAME")
            return parse_lines(
                *(
                    str(each or "")
                    for each in (name, fields[f"{prefix}1"], fields.get(f"{prefix}2"))
                )
            )
    for key, allowed, complaint in _SUPPORTED:
        value = str(_field(fields, key, allowed[0])).strip()
        is_tle = rules >= 3 and (key, value.upper()) == ("MEAN_ELEMENT_THEORY", "TLE")
        if value.upper().removesuffix(".0") not in allowed and not is_tle:
            raise InputError("bad-omm", complaint.format(value))
    object_id = designator_of(str(_field(fields, "OBJECT_ID", "")), rules)
    norad_id = _number(
        fields, "NORAD_CAT_ID", 0 if object_id or fields.get("OBJECT_NAME") else None
    )
    if norad_id != int(norad_id):
        raise InputError("bad-number", f"NORAD_CAT_ID {norad_id} is not an integer")
    return check_elements(
        Elements(
            name=str(_field(fields, "OBJECT_NAME", f"NORAD-{int(norad_id)}")).strip(),
            norad_id=int(norad_id),
            epoch=_epoch(fields),
            inclination_deg=_number(fields, "INCLINATION"),
            raan_deg=_number(fields, "RA_OF_ASC_NODE"),
            eccentricity=_number(fields, "ECCENTRICITY"),
            argp_deg=_number(fields, "ARG_OF_PERICENTER"),
            mean_anomaly_deg=_number(fields, "MEAN_ANOMALY"),
            mean_motion_rev_day=_number(fields, "MEAN_MOTION"),
            bstar=_number(fields, "BSTAR", 0.0),
            ndot=_number(fields, "MEAN_MOTION_DOT", 0.0),
            nddot=_number(fields, "MEAN_MOTION_DDOT", 0.0),
            object_id=object_id,
        )
    )


def _field(fields: Mapping[str, Any], key: str, default: Any) -> Any:
    value = fields.get(key)
    return default if value is None or value == "" else value


def _epoch(fields: Mapping[str, Any]) -> int:
    text = fields.get("EPOCH")
    if text is None:
        raise InputError("bad-omm", "EPOCH is missing")
    return parse_ccsds_time(str(text), str(fields.get(_ZONE_KEY, "")))


def _number(fields: Mapping[str, Any], key: str, default: float | None = None) -> float:
    value = _field(fields, key, default)
    if value is None:
        raise InputError("bad-omm", f"{key} is missing")
    if isinstance(value, bool) or not isinstance(value, int | float | str):
        raise InputError("bad-number", f"{key} is {value!r}, not a number")
    try:
        number = float(value)
    except ValueError, OverflowError:
        raise InputError("bad-number", f"{key} is {value!r}, not a number") from None
    if number != number or number in (float("inf"), float("-inf")):
        raise InputError("bad-number", f"{key} is {value!r}")
    return number
