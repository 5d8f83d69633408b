"""Reads tables of booked passes, in which each row has a station, a satellite and two times."""

import re
from collections.abc import Sequence

from meshd.base.intake.columns import UnreadColumns
from meshd.base.intake.dates import with_iso_dates
from meshd.base.intake.tables import TableRow, read_table
from meshd.base.intake.text import describe
from meshd.base.intake.zones import IN_ZONE, ZONE_COLUMN, is_utc, zone_in_heading, zone_in_remarks
from meshd.orbits.contacts.booking_check import BookingList, BookingRow, RowUse
from meshd.orbits.sky.elements import RejectedEntry
from meshd.orbits.sky.timescale import DAY, format_time
from meshd.queries.interchange.booking_status import denies_rental, use_of
from meshd.queries.interchange.booking_times import booking_instant, booking_length, stated_zone
from protocols.errors import InputError
from protocols.types import Instant

_START = "(START|BEGIN|AOS)"
"""Pattern of the words for the start of a pass. AOS is the acquisition of signal."""

_END = "(END|STOP|LOS)"
"""Pattern of the words for the end of a pass. LOS is the loss of signal."""

_TIME_FORMS = (
    "{}(_?TIME)?(_UTC)?",
    "{}(_?TIME)?_?(UTCG?|GMT|Z)",
    "((PASS|CONTACT|UTC|LOCAL)_?)?{}((_?DATE)?_?TIME(STAMP)?)?(_UNIX|_EPOCH)?<zone>",
    "{}_?DATE<zone>",
)
"""Templates for the heading of a start or an end, in order of preference."""

_UNITS = {"s": "S|SECS?|SECONDS", "m": "M|MINS?|MINUTES", "h": "H|HOURS", "ms": "MS"}
"""The pattern with which the heading of a duration names each unit."""

_DURATION = "((PASS|CONTACT)_?)?DURATION"
"""Pattern of the heading of a duration, without its unit."""

_COLUMNS = {
    "station": (
        "(GROUND_?)?STATION(_NAME)?",
        "((GROUND_?)?STATION|SITE|FACILITY|GS)(_?NAME|_?ID)?",
    ),
    "satellite": (
        "(SATELLITE|SPACECRAFT)(_NAME)?",
        "NORAD(_?CAT|_?SATELLITE)?(_?ID|_NUMBER)?|CATALOG(UE)?_NUMBER",
        "(SATELLITE|SPACECRAFT|SAT|OBJECT)(_?NAME)?",
        "(SATELLITE|SPACECRAFT|SAT|OBJECT)_?ID",
    ),
    "start": tuple(form.format(_START).replace("<zone>", IN_ZONE) for form in _TIME_FORMS),
    "end": tuple(form.format(_END).replace("<zone>", IN_ZONE) for form in _TIME_FORMS),
    "start date": (f"{_START}_?DATE{IN_ZONE}", f"((PASS|UTC|LOCAL)_)?DATE{IN_ZONE}", "DAY"),
    "end date": (f"{_END}_?DATE{IN_ZONE}",),
    "duration": (
        *(f"{_DURATION}_?({each})" for each in _UNITS.values()),
        f"{_DURATION}(_H+_MM_SS)?",
    ),
    "time zone": (f"ZONE|{ZONE_COLUMN}",),
    "local zone": (f"(LOCAL|STATION|SITE)_?({ZONE_COLUMN})",),
    "time scale": ("TIME_?(SYSTEM|SCALE)",),
    "status": (
        "((CONTACT|BOOKING|PASS|RESERVATION)_?)?STATUS",
        "((CONTACT|BOOKING|PASS|RESERVATION)_?)?STATE",
        r"(?!PAYMENT|BILLING|INVOICE|WEATHER)\w*(STATUS|STATE)",
        "STATUS_?(NAME|TEXT|LABEL|PROVIDER)",
    ),
}
"""The patterns of the headings that each value may have, in order of preference."""

_TIME_OF_DAY = re.compile(r"\d\d?:\d\d")
"""Pattern of the start of a time that has no date."""


def table_bookings(file: str, text: str, reference: Instant | None) -> BookingList:
    """Parse a table of passes. Rows that are not clear are refused one by one.

    Raises:
        InputError: "bad-bookings" if the text is no such table, or "bad-csv" if it is malformed.
    """
    try:
        found = read_table(with_iso_dates(text), _is_header, has_numbers=False)
    except InputError:
        wanted = "a table with the columns station,satellite,start,end, or an ION or HDTN plan"
        raise InputError("bad-bookings", f"this is not {wanted}; {describe(text)}") from None
    table = list(found)
    footnotes = [" ".join(row.values) for row in table if sum(map(bool, row.values)) < 3]
    remarks = [*(table[0].remarks if table else ()), *footnotes]
    zone = zone_in_remarks(remarks)
    filled = {name for row in table for name, cell in row.cells.items() if cell}
    layouts = {
        header: _layout([name for name in header if name in filled])
        for header in dict.fromkeys(tuple(row.header) for row in table)
    }
    rows = []
    refused = []
    unread = UnreadColumns()
    zones: set[str] = set()
    for row in table:
        reader = _RowReader(row, layouts[tuple(row.header)], zone, reference)
        try:
            rows.append(reader.booking(file))
        except InputError as error:
            refused.append(RejectedEntry(row.line, "", error.code, error.message, file))
        else:
            unread.add(row, reader.used)
            zones |= reader.zones
    if not refused and all(row.use is not RowUse.CANCEL for row in rows):
        # An operator cancels passes by copying their rows from the schedule, with their status.
        rows = [row._replace(use=RowUse.EITHER) for row in rows]
    notes = list(unread.notes())
    if zone and zone in zones and not is_utc(zone):
        notes.append(f"times without a zone are read in {zone}, which a title or comment names")
    if "" in zones and any(map(str.strip, remarks)):
        notes.append(
            "times without a zone are read as UTC, as no zone was recognised in the titles and "
            "comments; name it in the headings, as in 'start (UTC)'"
        )
    return BookingList(tuple(rows), tuple(refused), tuple(notes))


def _layout(header: Sequence[str]) -> dict[str, list[str]]:
    """Return the columns that give each value: those that match its first pattern to match any."""
    layout = {}
    for value, patterns in _COLUMNS.items():
        groups = ([name for name in header if re.fullmatch(each, name)] for each in patterns)
        layout[value] = next(filter(None, groups), [])
    return layout


def _is_header(names: list[str]) -> bool:
    has = {value for value, columns in _layout(names).items() if columns}
    return {"station", "satellite", "start"} <= has and bool({"end", "duration"} & has)


class _RowReader:
    """Converts one row to a booking, and records in `used` which columns it has read."""

    def __init__(
        self, row: TableRow, layout: dict[str, list[str]], zone: str, reference: Instant | None
    ) -> None:
        self.used: list[str] = []
        self.zones: set[str] = set()
        """The zones that were taken for times which state none."""
        self._row = row
        self._layout = layout
        self._table_zone = zone
        self._reference = reference

    def booking(self, file: str) -> BookingRow:
        """Return the row's booking, or raise InputError with the reason why it is refused."""
        row = self._row
        if row.fault:
            raise InputError("bad-booking", row.fault)
        status = self._cell("status")
        use = use_of(status) if self._layout["status"] else RowUse.EITHER
        for name, cell in row.cells.items():
            is_veto = name.endswith(("STATUS", "STATE")) and denies_rental(cell)
            if is_veto and use is not RowUse.CANCEL:
                raise InputError("bad-booking", f"its {row.headings[name]} is {cell!r}")
        if (scale := self._cell("time scale")) and not is_utc(scale):
            raise InputError("bad-time", f"its times must be in UTC, not in {scale!r}")
        station = self._required("station")
        satellite = re.sub(r"^(\d+)\.0$", r"\1", self._required("satellite"))  # as pandas saves it
        begin = self._instant("start", "start date")
        finish = self._finish(begin)
        halves = re.findall(r"(?i)\d ?[AP]M\b", f"{self._cell('start')},{self._cell('end')}")
        if len(halves) == 1 and self._cell("end") and finish - begin >= DAY // 2:
            raise InputError("bad-time", "only one of its times has AM or PM; write it after both")
        return BookingRow(station, satellite, begin, finish, file, row.line, status=status, use=use)

    def _cell(self, value: str) -> str:
        names = self._layout[value]
        cells = {self._row.cells[name] for name in names} - {""}
        if len(cells) > 1:
            raise InputError("bad-booking", f"several columns give its {value}")
        self.used += names
        return "".join(cells)

    def _required(self, value: str) -> str:
        if cell := self._cell(value):
            return cell
        raise InputError("bad-booking", f"it has no {value}")

    def _zone(self, value: str) -> str:
        """Return the zone of the start or the end, from the most specific place that names one."""
        own, *others = (
            zone_in_heading(" ".join(self._row.headings[name] for name in self._layout[each]))
            for each in (value, "start date", "start", "end")
        )
        column = self._cell("time zone")
        if column.isdigit() and int(column) and self._layout["time zone"] == ["ZONE"]:
            advice = f"write UTC+{column}, or rename the column if it is no time zone"
            raise InputError("bad-time", f"its zone {column} is not clear; {advice}")
        if own.lower() == "local":
            column = column or self._cell("local zone")
            meant = column or self._table_zone
            return meant if column or (meant and not is_utc(meant)) else own
        if _TIME_OF_DAY.match(self._cell(value)):  # In "12:00,12:10 PDT", both share the zone.
            others += (stated_zone(self._cell(each)) for each in ("start", "end"))
        return next(filter(None, (own, column, self._table_zone, *others)), "")

    def _instant(self, value: str, date_column: str, days_later: int = 0) -> Instant:
        text = self._required(value)
        is_date_column = self._layout[value] == self._layout[date_column]
        is_bare_date = re.fullmatch(r"\d{4}-\d\d-\d\d", text) and not self._cell("end")
        if is_bare_date or (is_date_column and ":" not in text and not text.isdigit()):
            raise InputError("bad-time", f"its {value} has no time of day; add '{value} time'")
        if _TIME_OF_DAY.match(text):
            self._check_zone_of_date(date_column, stated_zone(text) or self._zone(value))
            midnight = booking_instant(self._required(date_column))
            if midnight % DAY:
                raise InputError("bad-time", f"its {date_column} must be a date, as 2026-06-28")
            text = f"{format_time(midnight + days_later * DAY)[:10]} {text}"
        zone = self._zone(value)
        if ":" in text and not stated_zone(text):
            self.zones.add(zone)
        return booking_instant(text, zone, self._reference)

    def _check_zone_of_date(self, date_column: str, zone: str) -> None:
        """Refuse a date in UTC beside a local time of day, which could be a day off."""
        for name in self._layout[date_column]:
            if is_utc(zone_in_heading(self._row.headings[name])) and not is_utc(zone):
                message = f"its date is in UTC, but its time is in {zone}; use one zone for both"
                raise InputError("bad-time", message)

    def _finish(self, begin: Instant) -> Instant:
        end = self._cell("end")
        if not end and (length := self._cell("duration")):
            name = self._layout["duration"][0]
            units = (
                u for u, each in _UNITS.items() if re.fullmatch(f"{_DURATION}_?({each})", name)
            )
            return begin + booking_length(length, next(units, ""))
        if not _TIME_OF_DAY.match(end) or self._cell("end date"):
            return self._instant("end", "end date")
        finish = self._instant("end", "start date")
        # A pass may cross midnight, but swapped times must not book almost a whole day.
        return self._instant("end", "start date", 1) if begin - finish > DAY // 2 else finish
