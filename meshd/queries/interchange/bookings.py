"""Reads lists of booked passes: tables of `station,satellite,start,end`, and ION or HDTN plans.

The rows are checked against a constellation by `meshd/orbits/contacts/booking_check.py`.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator

from meshd.base.intake.columns import UnreadColumns
from meshd.base.intake.tables import TableRow, read_table
from meshd.base.intake.text import Document, describe, plain_blanks
from meshd.base.names import fold
from meshd.orbits.contacts.booking_check import BookingList, BookingRow
from meshd.orbits.sky.elements import RejectedEntry
from meshd.orbits.sky.timescale import parse_time
from meshd.queries.interchange.hdtn import UNIX_FROM_S, hdtn_contacts, is_hdtn
from meshd.queries.interchange.imported import ListedContacts
from meshd.queries.interchange.ion import ion_contacts
from protocols.errors import InputError
from protocols.types import SECOND, Instant

_COLUMNS = {
    "station": re.compile(r"(GROUND_?)?STATION(_NAME)?"),
    "satellite": re.compile(r"(SATELLITE|SPACECRAFT)(_NAME)?"),
    "start": re.compile(r"(START|BEGIN|AOS)(_?TIME)?(_UTC)?"),
    "end": re.compile(r"(END|STOP|LOS)(_?TIME)?(_UTC)?"),
}
"""The pattern of the headings that each column may have. AOS and LOS are a pass's usual ends."""

_ZONE = re.compile(r"(TIME_?)?ZONE|TZ|TIME_?(SYSTEM|SCALE)")
"""Pattern of the heading of a column that says how a row's times are meant."""

_ION_CONTACT = re.compile(r"^\s*a\s+contact\s", re.MULTILINE)
"""Pattern of a line by which a text is recognised as an ION plan."""


def read_bookings(documents: Iterable[Document], reference: Instant | None = None) -> BookingList:
    """Parse files of bookings, each in the format that its text shows.

    Args:
        reference: The instant from which relative times count. By default they are refused,
            because they would name other passes each time that the file is read.

    Raises:
        InputError: "bad-bookings" if a whole file is unreadable or lists nothing.
    """
    rows: list[BookingRow] = []
    refused: list[RejectedEntry] = []
    warnings: list[str] = []
    for document in documents:
        try:
            found = _read(document, reference)
        except InputError as error:
            raise InputError("bad-bookings", f"{document.file}: {error.message}") from None
        rows += found.rows
        refused += found.refused
        warnings += filter(None, [document.warning])
        warnings += (f"{document.file}: {warning}" for warning in found.warnings)
    return BookingList(tuple(rows), tuple(refused), tuple(warnings))


def _read(document: Document, reference: Instant | None) -> BookingList:
    text = plain_blanks(document.text)
    if is_hdtn(text):
        found = _of_plan(document.file, hdtn_contacts(text, reference or 0), has_lines=False)
    elif _ION_CONTACT.search(text):
        found = _of_plan(document.file, ion_contacts(text, reference or 0), has_lines=True)
    else:
        found = _of_table(document.file, text, reference)
    if not (found.rows or found.refused):
        raise InputError("bad-bookings", "it lists no booking")
    return found


def _of_table(file: str, text: str, reference: Instant | None) -> BookingList:
    try:
        table = read_table(text, _is_header, has_numbers=False)
    except InputError:
        wanted = "a table with the columns station,satellite,start,end, or an ION or HDTN plan"
        raise InputError("bad-bookings", f"this is not {wanted}; {describe(text)}") from None
    rows = []
    refused = []
    unread = UnreadColumns()
    for row in table:
        try:
            station, satellite, start, end = _cells(row, unread)
            times = _instant(start, reference), _instant(end, reference)
        except InputError as error:
            refused.append(RejectedEntry(row.line, "", error.code, error.message, file))
        else:
            rows.append(BookingRow(station, satellite, *times, file, row.line))
    return BookingList(tuple(rows), tuple(refused), tuple(unread.notes()))


def _is_header(names: list[str]) -> bool:
    return all(any(map(pattern.fullmatch, names)) for pattern in _COLUMNS.values())


def _cells(row: TableRow, unread: UnreadColumns) -> list[str]:
    """Return a row's station, satellite, start and end, and record which columns were read."""
    if row.fault:
        raise InputError("bad-booking", row.fault)
    used = [name for name in row.cells if _ZONE.fullmatch(name)]
    for name in used:
        if row.cells[name].upper() not in ("", "UTC", "GMT", "Z"):
            raise InputError("bad-time", f"its times must be in UTC, not in {row.cells[name]!r}")
    for name, cell in row.cells.items():
        if name.endswith(("STATUS", "STATE")) and re.search("cancel|reject|fail", fold(cell)):
            raise InputError("bad-booking", f"its {row.headings[name]} is {cell!r}")
    cells = []
    for column, pattern in _COLUMNS.items():
        names = [name for name in row.cells if pattern.fullmatch(name)]
        values = list(dict.fromkeys(filter(None, (row.cells[name] for name in names))))
        if len(values) != 1:
            reason = f"several columns give its {column}" if values else f"it has no {column}"
            raise InputError("bad-booking", reason)
        used += names
        cells += values
    unread.add(row, used)
    return cells


def _instant(text: str, reference: Instant | None) -> Instant:
    """Parse a time, which is in UTC unless it states another zone."""
    has_no_zone = re.fullmatch(r"[\d/-]+[Tt -][\d:.,]+", text) and ":" in text
    try:
        return parse_time(text + "Z" if has_no_zone else text, reference)
    except InputError:
        advice = "write 2026-06-28T12:00:00Z (a spreadsheet must keep times as text)"
        raise InputError("bad-time", f"{text[:60]!r} is not a date and time; {advice}") from None


def _of_plan(file: str, listed: ListedContacts, *, has_lines: bool) -> BookingList:
    """Return a row for each time in which two nodes are in contact, in one direction or both."""
    if any(each.begin < UNIX_FROM_S * SECOND for _, each in listed.contacts):
        advice = 'add "epoch": "2026-06-28T12:00:00Z", or write Unix times'
        advice = "put a line such as '@ 2026/06/28-12:00:00' first" if has_lines else advice
        raise InputError("bad-bookings", f"its times count from no date: {advice}")
    rows = []
    for position, a, b, begin, finish in sorted(_joined(listed)):
        names = listed.names.get(a, str(a)), listed.names.get(b, str(b))
        line, entry = (position, 0) if has_lines else (0, position)
        rows.append(BookingRow(*names, begin, finish, file, line, entry, is_contact=True))
    warnings = [*listed.warnings, "only its times are used: links get the policy's rates both ways"]
    if any(node not in listed.names for _, each in listed.contacts for node in each[:2]):
        advice = "comments such as '# node 7: Oslo'" if has_lines else '"names": {"7": "Oslo"}'
        warnings.append(f"nodes without a name are taken for catalogue numbers; add {advice}")
    refused = (
        RejectedEntry(each.line, each.name, each.code, each.reason, file) for each in listed.refused
    )
    return BookingList(tuple(rows), tuple(refused), tuple(warnings))


def _joined(listed: ListedContacts) -> Iterator[tuple[int, int, int, Instant, Instant]]:
    """Join the contacts of two nodes that touch or overlap, as (position, a, b, begin, finish)."""
    spans: dict[tuple[int, int], list[tuple[Instant, Instant, int]]] = {}
    for position, each in listed.contacts:
        pair = min(each[:2]), max(each[:2])
        spans.setdefault(pair, []).append((each.begin, each.finish, position))
    for pair, own in spans.items():
        (begin, finish, first), *others = sorted(own)
        for start, end, position in others:
            if start > finish:
                yield first, *pair, begin, finish
                begin = start
                first = position
            finish = max(finish, end)
        yield first, *pair, begin, finish
