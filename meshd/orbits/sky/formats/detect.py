"""Detects the format of a file of orbital elements or ephemerides, and calls its parser."""

import re
from collections.abc import Callable
from dataclasses import dataclass
from typing import TypeAlias

from meshd.base.intake.text import (
    Document,
    describe,
    is_web_page,
    plain_blanks,
    plain_blanks_outside_quotes,
    plain_exponents,
)
from meshd.orbits.sky.elements import Catalog
from meshd.orbits.sky.formats.meme import parse_operator
from meshd.orbits.sky.formats.oem import parse_oem, parse_oem_xml
from meshd.orbits.sky.formats.omm import parse_omm_csv, parse_omm_json, parse_omm_kvn, parse_omm_xml
from meshd.orbits.sky.formats.tle import parse_tle
from meshd.orbits.sky.rules import SKY_RULES
from meshd.orbits.sky.tables import Tabulated
from protocols.errors import InputError

HEAD_CHARS = 65_536
"""Number of characters at the start of a file that are searched to detect its format."""

Content: TypeAlias = Catalog | Tabulated
Reader: TypeAlias = Callable[[Document, int], Content]
"""A parser, which takes a document and the version of the sky rules."""


@dataclass(frozen=True, slots=True)
class Format:
    """A file format for orbital data, with the pattern that identifies it and its parser."""

    name: str
    begins: re.Pattern[str]
    """Pattern that matches at the start of a line that is characteristic of this format."""
    read: Reader


def _of_text(parse: Callable[[str, int], Content]) -> Reader:
    return lambda document, rules: parse(document.text, rules)


_CSV = r'(?=.*[,;|\t])(.*[,;|\t])?[ "]*(MEAN[_ ]MOTION|(TLE_?)?(LINE_?|TLE)1)[ "]*([,;|\t]|$)'
"""Pattern of a CSV header with a column for mean motion or for the first line of a TLE."""

_KVN = r"(CCSDS_OMM_VERS|OBJECT_NAME|OBJECT_ID|EPOCH|MEAN_MOTION|NORAD_CAT_ID) *="
"""Pattern of a line that starts with an OMM keyword in key = value notation (KVN)."""

_JSON = Format(
    "OMM in JSON",
    re.compile(r'\[\s*([\[\]{"]|\d+\s*[,\]]|\Z)|\{\s*(["}]|\Z)'),
    _of_text(parse_omm_json),
)
"""The format of orbit mean-elements messages (OMM) in JSON."""

_TLE = Format(
    "TLE", re.compile(r'"?[12][ \t]+[0-9A-Z]?\d{1,4}[UCS ]'), lambda d, _: parse_tle(d.text)
)
"""The format of two-line element sets (TLE)."""

FORMATS: tuple[Format, ...] = (
    _TLE,
    _JSON,
    Format("OEM in XML", re.compile(r"<(?s:.*<)?(\w+:)?oem\b"), _of_text(parse_oem_xml)),
    Format(
        "OMM in XML",
        re.compile(r"<([?!]|(\w+:)?(ndm|omm)\b|(?s:.*)<omm\b)"),
        _of_text(parse_omm_xml),
    ),
    Format("OEM", re.compile(r"CCSDS_OEM_VERS\s*="), _of_text(parse_oem)),
    Format("OMM in CSV", re.compile(_CSV, re.IGNORECASE | re.MULTILINE), _of_text(parse_omm_csv)),
    Format("OMM in KVN", re.compile(_KVN), _of_text(parse_omm_kvn)),
    Format(
        "operator ephemeris",
        re.compile(r"created:|ephemeris_start:"),
        lambda d, rules: parse_operator(d.text, d.file, rules),
    ),
)
"""All supported file formats, in the order in which they are tried on each line."""


def format_of(text: str) -> tuple[Format, int]:
    """Return the format of the first recognisable line, and the number of lines above it.

    Raises:
        InputError: "empty-catalog" if no format is recognised.
    """
    head = plain_blanks(text[:HEAD_CHARS])
    for line in () if is_web_page(head) else re.finditer(r"^[ \t]*(?=\S)", head, re.MULTILINE):
        for format in FORMATS:
            if format.begins.match(head, line.end()):
                return format, head.count("\n", 0, line.start())
    known = ", ".join(format.name for format in FORMATS)
    raise InputError(
        "empty-catalog", f"no usable element set: {describe(head)}; formats are {known}"
    )


def read_document(document: Document, rules: int = SKY_RULES) -> Content:
    """Detect a document's format and parse it into a catalogue or ephemeris segments.

    Raises:
        InputError: "empty-catalog" if the format is not recognised, or the parser's error.
    """
    format, above = format_of(document.text)
    text = document.text
    # These formats may have data above the match, or a title that names a time zone.
    if above and format.name not in ("TLE", "OMM in KVN", "OMM in CSV"):
        text = "\n" * above + text.split("\n", above)[-1]
    text = plain_blanks_outside_quotes(text) if format is _JSON else plain_blanks(text)
    if rules >= 3 and format is not _TLE:
        text = plain_exponents(text)
    return format.read(document._replace(text=text), rules)


def parse_catalog(text: str) -> Catalog:
    """Parse a text of orbital elements, in any supported format, into a catalogue.

    Raises:
        InputError: "not-elements" if the text is an ephemeris, or the parser's error, such as
            "empty-catalog" or "bad-json".
    """
    content = read_document(Document("", text))
    if isinstance(content, Tabulated):
        raise InputError("not-elements", "this is an ephemeris, which has no mean elements")
    return content
