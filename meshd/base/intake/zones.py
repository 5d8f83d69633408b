"""Finds the time zone that a table states in a title or a heading, and its offset from UTC."""

import re
from collections.abc import Iterable, Iterator
from datetime import datetime, timedelta, timezone, tzinfo
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

ZONE_ADVICE = "write an offset such as -08:00, or a name such as America/Los_Angeles"
"""The remedy for a time zone that is not clear."""

ZONE_COLUMN = r"TZ|TIME_?ZONE|(UTC|GMT|TZ|TIME_?ZONE)_?OFFSET(_H|_HOURS)?"
"""Pattern for the name of a column of time zones."""

_HOURS_AHEAD = (
    dict.fromkeys(("UTC", "UTCG", "UT", "GMT", "Z", "ZULU"), 0)
    | {"CEST": 2, "MESZ": 2, "EEST": 3, "SGT": 8, "HKT": 8, "JST": 9, "KST": 9, "AEDT": 11}
    | {"NZDT": 13, "EDT": -4, "MDT": -6, "PDT": -7, "AKDT": -8}
)
"""The offset of each abbreviation that has only one meaning. UTCG is STK's Gregorian UTC."""

_DISTINCT = "|".join(
    (*(name for name in _HOURS_AHEAD if len(name) > 2), "CET|MEZ|EET|[ECMP]ST|CDT|BST|LCLG|GPST")
)
"""Pattern for abbreviations that name a zone wherever they stand. Many write CET in summer too."""

_ABBREVIATIONS = (
    f"{_DISTINCT}|IST|WES?T|A[SD]T|A[ECW]ST|ACDT|AKST|HST|NZST|SAST|MSK|BRT|CLS?T|[ECMPL]T|TAI"
)
"""Pattern for all abbreviations of zones, including those that are also words or airports."""

_AREAS = "AFRICA|AMERICA|ANTARCTICA|ARCTIC|ASIA|ATLANTIC|AUSTRALIA|EUROPE|INDIAN|PACIFIC|ETC|US"
"""Pattern for the first part of a name in the IANA time zone database."""

_SUFFIX = rf"(_?(LOCAL(_TIME)?|{_ABBREVIATIONS})|_(UT|Z|\d\d_?\d\d|({_AREAS})_\w+))"
"""Pattern for a zone at the end of a normalised heading, without the digits of an offset."""

IN_ZONE = rf"({_SUFFIX}{{1,2}}(_\d+){{0,2}})?"
"""Pattern for what may follow the name of a column of times, as in `START_UTC_02_00`."""

_OFFSET = re.compile(r"(?:UTC|GMT)? ?([+-]?) ?(\d\d?)(?::?([0-5]\d)|(\.\d+))?", re.IGNORECASE)
"""Pattern for an offset from UTC. It captures the sign, the hours, and minutes or a fraction."""

_EXACT = re.compile(
    rf"(?i)(?<![a-z/])(?:(?:{_AREAS})/[\w/+-]+"
    r"|(?:UTC|GMT)(?: ?[+-]| \+ | - (?=\d\d?(?! ?\w)))\d\d?(?::?[0-5]\d|\.\d+)?(?![\d-]))"
    r"|(?<![\d:])[+-]\d\d:?[034][05](?![\d:])"
)
"""Pattern for an IANA name or an offset within a longer text."""

_IN_WORDS = re.compile(
    r"(?i)\b(?:(?:local|station|eastern|central|mountain|pacific|european|standard|summer|daylight)"
    r"(?: saving)? ?time(?:s|stamps?)?|ortszeit|heure locale|hora local)\b"
    r"|\b(?:time(?:s|stamps?)?|epochs?|aos|los)\W+(?:(?:are|is|in|all|given|shown)\W+){0,4}"
    r"(local|eastern|central|mountain|pacific|(?:(?<=in )|(?<=are ))[a-z]+(?: [a-z]+)? time)\b"
    r"|\((local|(?!unix|real)[a-z ]{2,30} time)\)"
    r"|\b(?:time ?zone|tz)(?: is |\s*[:=,;\t])[\s,;\"]*([\w+:.-]+)"
)
"""Pattern for a zone that a title describes in words. A group captures it, or else the whole."""

_HINT = re.compile(
    r"(?i)\btime(?:s|stamps)\b[^.;]{0,60}?\b(local)\b"
    r"|\b((?:local|(?:station|site)(?:.s)?) time ?zones?|lokalzeit)\b"
    r"|\btimes\W+(?:(?:are|in|all|given|shown)\W+){0,4}"
    r"(?!unix|start|end|stop|last|next|list|sat\b)(?-i:([A-Z]{2,3}T|WIB|GPS|[A-Z][a-z]+ [Tt]ime))\b"
    rf"|(?-i:\((?!WES?T|[ECMPL]T)({_ABBREVIATIONS})\))"
)
"""Pattern for looser wording of a zone, which counts only in a line that names no other zone."""

_LABELLED_OFFSET = re.compile(r"(?i)\b(?:UTC|GMT)[ _]offset[\s:=,;\"]+(?=[+-]\d)")
"""Pattern for the label in `UTC offset: +2`, which does not say that times are in UTC."""

_IRRELEVANT = re.compile(
    r"(?i)\b(?:generated|exported|created|printed|updated|issued)\b(?:(?!times).){0,40}?"
    r"\d:\d\d(?::[\d.]+)?(?: ?[AP]M)? ?(?:(?-i:[A-Z]{1,4})\b)?(?:[+-][\d:]+)?"
    r"|\bnot (?:in )?local(?: times?)?|(?:coordinated )?universal time|greenwich mean time"
    r"|\b(?:call|(?:support|office) hours)\b"
    r"(?:(?!time).){0,40}?\d(?: ?[AP]M)? (?-i:[A-Z]{1,3}T)\b"
)
"""Pattern for the parts of a title that imply no other zone than UTC, such as its own date."""


def zone_in_heading(heading: str) -> str:
    """Return the zone in a column's heading, such as `Start (UTC+2)`, or "" if it names none."""
    text = _with_plain_minus(heading)
    words = re.sub(r"_|(?<=[a-z])(?=[A-Z])", " ", _EXACT.sub(" ", text))
    if unsigned := re.search(r"(?i)\b(UTC|GMT) \d+", words):
        return f"{unsigned[0]} without a sign"
    named = re.findall(rf"(?i)\b(?:{_ABBREVIATIONS}|UT|Z)\b|local", words)
    named += re.findall(rf"(?i)\b(?!US )(?:{_AREAS}) \w+|(?<=\()(?!unix)[a-z ]+ time(?=\))", words)
    return _agreed([*_EXACT.findall(text), *named])


def zone_in_remarks(remarks: Iterable[str]) -> str:
    """Return the zone that a table's titles and comments name, or "" if they name none.

    The result may be a text that `rules_of` does not know, such as "local" or "UTC or CET".
    """
    return _agreed([zone for line in remarks for zone in _zones_in(line)])


def _zones_in(line: str) -> list[str]:
    text = _LABELLED_OFFSET.sub("offset UTC", _IRRELEVANT.sub(" ", _with_plain_minus(line)))
    hints = [found[found.lastindex or 0] for found in _HINT.finditer(text)]
    return list(_stated_zones(text)) or hints


def _stated_zones(text: str) -> Iterator[str]:
    is_about_time = re.search(r"(?i)time|zone|\btz\b|offset|epoch|\([+-]\d\d:\d\d\)", text)
    for zone in _EXACT.findall(text):
        if is_about_time or (zone[0].isalpha() and rules_of(zone)):
            yield zone
    text = _EXACT.sub("?", text)
    names = (
        rf"\b(?:(?i:{_DISTINCT})|{_ABBREVIATIONS})\b" if is_about_time else rf"\b({_DISTINCT})\b"
    )
    yield from re.findall(names, text)
    for found in _IN_WORDS.finditer(re.sub(names, "?", text)):
        yield found[found.lastindex or 0]


def _with_plain_minus(text: str) -> str:
    return text.replace("\u2212", "-").replace("\u2013", "-")


def _agreed(zones: list[str]) -> str:
    """Return the one zone that several mentions mean, or else all of them joined by "or".

    An offset explains a vague mention, as in "local time (UTC+2)". UTC itself does not.
    """
    known = {rules: zone for zone in zones if (rules := rules_of(zone))}
    if len(known) == 1:
        (zone,) = known.values()
        if not is_utc(zone) or all(map(is_utc, zones)):
            return zone
    return " or ".join(list(dict.fromkeys(zones))[:4])


def is_utc(zone: str) -> bool:
    """Return whether a zone is UTC under any of its names."""
    rules = rules_of(zone)
    return rules is not None and rules.utcoffset(None) == timedelta(0)


def rules_of(zone: str) -> tzinfo | None:
    """Return the rules of an offset, an IANA name or an unambiguous abbreviation, or else None."""
    if zone.upper() in _HOURS_AHEAD:
        return timezone(timedelta(hours=_HOURS_AHEAD[zone.upper()]))
    if (found := _OFFSET.fullmatch(_with_plain_minus(zone))) and int(found[2]) <= 14:
        minutes = int(found[3] or round(60 * float(found[4] or 0)))
        ahead = timedelta(hours=int(found[2]), minutes=minutes)
        return timezone(-ahead if found[1] == "-" else ahead)
    try:
        return ZoneInfo(zone) if "/" in zone else None
    except ZoneInfoNotFoundError, ValueError, OSError:
        return None


def utc_offset(zone: str, wall_clock_s: int) -> str:
    """Return the offset from UTC, such as `+0530`, that a zone has at a local time.

    Args:
        wall_clock_s: The local time, as the Unix time that it would be in UTC.

    Raises:
        ValueError: If the zone is not known, or its clocks skip or repeat that time.
    """
    rules = rules_of(zone)
    if rules is None:
        raise ValueError(f"the time zone {zone!r} is not known; {ZONE_ADVICE}")
    moment = datetime(1970, 1, 1, tzinfo=rules) + timedelta(seconds=wall_clock_s)
    if moment.utcoffset() != moment.replace(fold=1).utcoffset():
        local = f"{moment:%Y-%m-%d %H:%M:%S}"
        raise ValueError(f"the clocks of {zone} change at {local}: write an offset such as -08:00")
    return f"{moment:%z}"
