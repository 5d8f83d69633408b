"""Reads lists of booked passes: tables, the JSON of AWS Ground Station, and ION or HDTN plans.

The rows are checked against a constellation by `meshd/orbits/contacts/booking_check.py`.
"""

import re
from collections.abc import Iterable, Iterator
from contextlib import contextmanager

from meshd.base.intake.text import Document, plain_blanks
from meshd.orbits.contacts.booking_check import BookingList, BookingRow
from meshd.orbits.sky.elements import RejectedEntry
from meshd.queries.interchange.aws_contacts import parse_aws_listing
from meshd.queries.interchange.booking_tables import table_bookings
from meshd.queries.interchange.hdtn import UNIX_FROM_S, hdtn_contacts, is_hdtn
from meshd.queries.interchange.imported import ListedContacts
from meshd.queries.interchange.ion import ion_contacts
from protocols.errors import InputError
from protocols.types import SECOND, Instant

_ION_CONTACT = re.compile(r"^\s*a\s+contact\s", re.MULTILINE)
"""Pattern of a line by which a text is recognised as an ION plan."""


def read_bookings(documents: Iterable[Document], reference: Instant | None = None) -> BookingList:
    """Parse files of bookings, each in the format that its text shows.

    Args:
        reference: The instant from which relative times count. By default they are refused,
            because they would name other passes each time that the file is read.

    Raises:
        InputError: "bad-bookings" if a whole file is unreadable or lists nothing. Only AWS's list
            of contacts may be empty.
    """
    rows: list[BookingRow] = []
    refused: list[RejectedEntry] = []
    warnings: list[str] = []
    files = []
    numbers: dict[str, int] = {}
    for document in documents:
        with _blaming(document):
            aws = parse_aws_listing(plain_blanks(document.text))
        files.append((document, aws))
        numbers |= aws.numbers() if aws else {}
    for document, aws in files:
        with _blaming(document):
            found = aws.bookings(document.file, numbers) if aws else _read(document, reference)
        rows += found.rows
        refused += found.refused
        warnings += (f"{document.file}: {warning}" for warning in found.warnings)
    if files and all(aws and aws.contact_list is None for _, aws in files):
        advice = "give a file from 'aws groundstation list-contacts' too"
        raise InputError("bad-bookings", f"{files[0][0].file}: it lists no booking; {advice}")
    return BookingList(tuple(rows), tuple(refused), tuple(warnings))


@contextmanager
def _blaming(document: Document) -> Iterator[None]:
    """Turn any InputError into "bad-bookings", with the name of the file."""
    try:
        yield
    except InputError as error:
        raise InputError("bad-bookings", f"{document.file}: {error.message}") from None


def _read(document: Document, reference: Instant | None) -> BookingList:
    text = plain_blanks(document.text)
    if is_hdtn(text):
        found = _of_plan(document.file, hdtn_contacts(text, reference or 0), has_lines=False)
    elif _ION_CONTACT.search(text):
        found = _of_plan(document.file, ion_contacts(text, reference or 0), has_lines=True)
    else:
        found = table_bookings(document.file, text, reference)
    if not (found.rows or found.refused):
        raise InputError("bad-bookings", "it lists no booking")
    return found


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
