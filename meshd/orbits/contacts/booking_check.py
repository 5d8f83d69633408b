"""Checks an operator's bookings of passes, and turns them into changes of the sky.

To publish bookings, read the files with `meshd/queries/interchange/bookings.py` and check them::

    book = read_bookings([Document("week.csv", text)])
    cancel = read_bookings([])
    result = check_bookings(sky, policy, book, cancel, at, may_change, release=["Oslo"])

`sky` is the constellation that will be in effect at `at`, with the version's own new orbits and
stations. Add `result.changes` to the version, and show the rest of `result` to the operator. A bad
line is refused alone, as in a catalogue, so that one mistake does not cost the other passes.

A station stays restricted to booked passes when its last booking has ended or is cancelled. Only
`release` lets it use every pass again.

`with_bookings` gives a constellation the bookings with which a daemon starts.
"""

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from enum import Enum, auto
from statistics import median_low
from typing import NamedTuple

from meshd.orbits.contacts.link_policy import LinkPolicy
from meshd.orbits.contacts.plan_builder import build_plan
from meshd.orbits.sky.booked_passes import BookedPass, BookedPasses
from meshd.orbits.sky.changes import BookingChange, BookingRule, SkyChange
from meshd.orbits.sky.elements import RejectedEntry
from meshd.orbits.sky.propagate import Sgp4
from meshd.orbits.sky.sky import Sky, sky_from_parts
from meshd.orbits.sky.tables import Tables
from meshd.orbits.sky.timescale import DAY, format_time
from protocols.errors import InputError, NotFound
from protocols.types import HOUR, MILLISECOND, SECOND, Duration, Instant

BOOKINGS_MAX = 10_000
"""Maximum number of passes that are booked or cancelled at once."""

SEARCHED_NS = DAY
"""Time from the start of a booking within which its satellite must come into view."""

PLACES_NAMED = 5
"""Maximum number of lines that one message names."""


class RowUse(Enum):
    """The actions that the status of a row allows: booking its pass, cancelling it, or both."""

    EITHER = auto()
    """The row books or cancels its pass, as the operator asks."""
    BOOK = auto()
    """The provider lists the pass as rented, so a list of cancellations leaves it booked."""
    CANCEL = auto()
    """The pass is not rented, so a list of bookings skips it."""
    NEITHER = auto()
    """The provider's contact has no satellite, so it names no pass."""


class BookingRow(NamedTuple):
    """A booking as a file states it, with sites that have not been looked up yet."""

    station: str
    satellite: str
    begin: Instant
    finish: Instant
    file: str = ""
    line: int = 0
    """The line in the file, counted from 1, or 0 if the file has entries instead."""
    entry: int = 0
    """The position among the contacts of a JSON file, counted from 1, or else 0."""
    is_contact: bool = False
    """Whether the row comes from a contact plan, so that either site may be of either kind."""
    status: str = ""
    """The status as the provider writes it, or "" if the file has none."""
    use: RowUse = RowUse.EITHER

    @property
    def place(self) -> str:
        """The file and the position in it, for a message."""
        position = f"entry {self.entry}" if self.entry else f"line {self.line}"
        return f"{self.file} {position}".strip()

    def refusal(self, code: str, reason: str) -> RejectedEntry:
        """Return the record which says that this row is not used, and why."""
        name = f"entry {self.entry} of the contacts" if self.entry else ""
        name = name or f"{self.satellite} at {self.station}"[:260]
        return RejectedEntry(self.line, name, code, reason, self.file)


class BookingList(NamedTuple):
    """The rows of some files of bookings, with the lines that are unreadable, and warnings."""

    rows: tuple[BookingRow, ...] = ()
    refused: tuple[RejectedEntry, ...] = ()
    warnings: tuple[str, ...] = ()


@dataclass(slots=True)
class CheckedBookings:
    """The changes that carry out an operator's bookings, and what became of each row."""

    changes: list[SkyChange] = field(default_factory=list)
    booked: list[BookedPass] = field(default_factory=list)
    repeated: list[BookedPass] = field(default_factory=list)
    """The passes that were booked already."""
    past: list[BookedPass] = field(default_factory=list)
    """The passes that are over when the changes take effect. They are not checked or changed."""
    cancelled: list[BookedPass] = field(default_factory=list)
    restricted: list[str] = field(default_factory=list)
    """The stations that used every pass so far, and will use only booked ones."""
    released: list[str] = field(default_factory=list)
    """The stations that will use every pass again."""
    refused: list[RejectedEntry] = field(default_factory=list)
    """The refused rows, including the lines that were unreadable."""
    warnings: list[str] = field(default_factory=list)


def check_bookings(
    sky: Sky,
    policy: LinkPolicy,
    book: BookingList,
    cancel: BookingList,
    at: Instant,
    may_change: Callable[[str], bool] = lambda name: True,
    release: Sequence[str] = (),
) -> CheckedBookings:
    """Cancel some passes, release some stations and then book some passes, in that order.

    Args:
        sky: The constellation in effect at `at`, with its bookings.
        at: The instant at which the changes take effect.
        may_change: Returns whether the author has authority over the station of a name.
        release: The stations that lose all their bookings, and may use every pass again.

    Raises:
        InputError: "bad-policy" for a lattice, "too-many-bookings", and "bad-station" or
            "not-entitled" for a station that cannot be released.
        NotFound: "unknown-site" if a station to release is unknown.
    """
    if policy.isl == "lattice":
        message = "the link policy lattice has no contact plan, so it cannot use booked passes"
        raise InputError("bad-policy", f"{message}: choose another --isl")
    checker = _Checker(sky, policy, at, may_change)
    result = checker.result
    result.refused += [*cancel.refused, *book.refused]
    result.warnings += [*cancel.warnings, *book.warnings]
    checker.cancel_all(cancel.rows, book.rows)
    for name in release:
        checker.release(sky.names[sky.index_of(name)])
    checker.book_all(book.rows)
    return checker.finish()


def with_bookings(sky: Sky, policy: LinkPolicy, book: BookingList) -> tuple[Sky, list[str]]:
    """Return a constellation with the bookings of some files, and warnings about those files.

    The result does not depend on the time, so nodes that start on different days agree. Bookings
    that ended before the orbits were determined are kept unchecked, since those cannot judge them.

    Raises:
        InputError: "bad-bookings" if any line is refused, because nobody may be there to read a
            warning while a station uses passes that were not rented. The same holds if the files
            list nothing. See also `check_bookings`.
    """
    if not (book.rows or book.refused):
        problem = "the files list no booking, so every station would use every pass"
        raise InputError("bad-bookings", f"{problem}; list a longer period, or leave them out")
    begins = [sky.history.get(site, (last,))[0].epoch for site, last in enumerate(sky.elements)]
    begins += {each.name: each.begin for each in reversed(sky.segments)}.values()
    result = check_bookings(sky, policy, book, BookingList(), median_low(begins or [0]))
    if result.refused:
        lines = _first_few([*map(_described, result.refused)], ". ")
        raise InputError("bad-bookings", f"correct or remove these bookings. {lines}")
    passes = sorted({*result.booked, *result.past})
    booked = BookedPasses(tuple(sorted(result.restricted)), tuple(passes))
    return sky.with_links(booked, sky.kept_pairs), result.warnings


class _Checker:
    """The bookings in effect while the rows of an operator's files are applied one by one."""

    def __init__(
        self, sky: Sky, policy: LinkPolicy, at: Instant, may_change: Callable[[str], bool]
    ) -> None:
        self.result = CheckedBookings()
        self._sky = sky
        self._policy = policy
        self._at = at
        self._may_change = may_change
        self._sites: dict[str, int | InputError | NotFound] = {}
        self._held: dict[str, dict[BookedPass, str]] = {}
        """The bookings of each station, each with its place in the files or "" if it is older."""
        for each in sky.booked.passes:
            self._held.setdefault(each.station, {})[each] = ""
        self._rules: dict[str, bool] = {}
        self._changes: dict[tuple[str | int, ...], BookingChange] = {}
        self._notes: dict[str, list[str]] = {}

    def passes_of(self, rows: Sequence[BookingRow]) -> list[tuple[BookingRow, BookedPass]]:
        """Return the rows that name a pass which the author may change, and report the others."""
        passes: list[tuple[BookingRow, BookedPass]] = []
        for row in rows:
            if row.use is RowUse.NEITHER:
                self._note("contacts without a satellite are not passes, and are skipped", row)
                continue
            try:
                booking = self._pass_of(row)
            except (InputError, NotFound) as error:
                if isinstance(error, NotFound) and row.begin < row.finish <= self._at:
                    self._note("past bookings of unknown sites are left out", row)
                else:
                    self.result.refused.append(row.refusal(error.code, error.message))
                continue
            if booking is None:
                self._note("contacts between two satellites or two stations are not passes", row)
                continue
            if len(passes) == BOOKINGS_MAX:
                message = f"{row.place}: more than {BOOKINGS_MAX:,} passes; book a shorter period"
                raise InputError("too-many-bookings", message)
            passes.append((row, booking))
        return passes

    def _pass_of(self, row: BookingRow) -> BookedPass | None:
        """Return the pass that a row names, or None for a plan's contact that is no pass."""
        sky = self._sky
        station = self._site(row.station)
        satellite = self._site(row.satellite)
        if row.is_contact:
            if sky.kinds[station] == sky.kinds[satellite]:
                return None
            satellite, station = sorted((station, satellite))
        if sky.kinds[station] != "ground":
            raise InputError("bad-booking", f"{sky.names[station]} is a satellite, not a station")
        if sky.kinds[satellite] != "satellite":
            raise InputError("bad-booking", f"{sky.names[satellite]} is a station, not a satellite")
        self._check_authority(sky.names[station])
        # Plan files store whole milliseconds.
        begin = -(-row.begin // MILLISECOND) * MILLISECOND
        finish = row.finish // MILLISECOND * MILLISECOND
        if finish <= begin:
            raise InputError("bad-booking", "its end must be after its start")
        if begin < 0 or finish >= 1 << 62:
            raise InputError("bad-booking", "its times must lie between the years 1970 and 2115")
        return BookedPass(sky.names[station], sky.names[satellite], begin, finish)

    def _site(self, name: str) -> int:
        """Look up a site only once, because suggestions for an unknown name are slow to find."""
        if name not in self._sites:
            try:
                self._sites[name] = self._sky.index_of(name)
            except (InputError, NotFound) as error:
                self._sites[name] = error
        site = self._sites[name]
        if not isinstance(site, int):
            raise site.with_traceback(None)
        return site

    def _check_authority(self, station: str) -> None:
        if not self._may_change(station):
            raise InputError("not-entitled", f"the author has no authority over {station}")

    def _known_passes(self, rows: Iterable[BookingRow]) -> set[BookedPass]:
        """Return the passes that some rows name, without reporting the rows that name none."""
        passes = set()
        for row in rows:
            with suppress(InputError, NotFound):
                if booking := self._pass_of(row):
                    passes.add(booking)
        return passes

    def cancel_all(self, rows: Sequence[BookingRow], to_book: Sequence[BookingRow]) -> None:
        """Cancel the passes of some rows, except those that the provider lists as rented."""
        rebooked = {row for row in to_book if row.status and row.use is RowUse.EITHER}
        kept = dict.fromkeys(row for row in rows if row.use is RowUse.BOOK or row in rebooked)
        for row in kept:
            self._note(f"passes with the status {row.status} are not cancelled", row)
        rented = self._known_passes(kept)
        for row, booking in self.passes_of([row for row in rows if row not in kept]):
            if row.use is RowUse.CANCEL and not self._is_held(booking, rented):
                self._note(
                    "passes that are not booked, or are rented anew, need no cancelling", row
                )
                continue
            if row.status and row.use is RowUse.EITHER:
                self._note(f"passes are to be cancelled although their status is {row.status}", row)
            self.cancel(row, booking)

    def book_all(self, rows: Sequence[BookingRow]) -> None:
        """Book the passes that are rented, and warn of the others."""
        passes = self.passes_of([row for row in rows if row.use is not RowUse.CANCEL])
        for row, booking in passes:
            self.book(row, booking)
        rented = {booking for _, booking in passes}
        for row in rows:
            if row.use is RowUse.CANCEL:
                self._skip(row, rented)
            if row.use in (RowUse.CANCEL, RowUse.NEITHER):
                self._restrict(row.station)

    def _skip(self, row: BookingRow, rented: set[BookedPass]) -> None:
        """Warn of a pass that is not rented."""
        self._note(f"passes with the status {row.status} are not rented, and are skipped", row)
        if any(self._is_held(each, rented) for each in self._known_passes([row])):
            self._note("skipped passes stay booked until you give them to --cancel-bookings", row)

    def _restrict(self, station: str) -> None:
        """Restrict the station of a skipped row, which would else use passes without renting."""
        with suppress(InputError, NotFound):  # a provider also lists stations that the mesh lacks
            site = self._site(station)
            name = self._sky.names[site]
            is_open = self._sky.kinds[site] == "ground" and name not in self._sky.booked.stations
            if is_open and self._may_change(name):
                self._rules[name] = True

    def _is_held(self, booking: BookedPass, rented: set[BookedPass]) -> bool:
        """Return whether a pass overlaps a booking of its sites that is neither over nor rented."""
        return any(
            each.satellite == booking.satellite and each.finish > self._at and each not in rented
            for each in _overlapping(self._held.get(booking.station, {}), booking)
        )

    def cancel(self, row: BookingRow, booking: BookedPass) -> None:
        """Cancel the booking that has exactly these sites and times."""
        held = self._held.get(booking.station, {})
        if booking.finish <= self._at:
            reason = f"it is over before the cancellation takes effect at {format_time(self._at)}"
            self.result.refused.append(row.refusal("bad-booking", reason))
        elif booking in held:
            self._remove(booking)
            if booking.begin < self._at:
                self._note(f"passes under way are used until {format_time(self._at)}", row)
        elif booking not in self.result.cancelled:
            near = [each for each in _overlapping(held, booking) if each[:2] == booking[:2]]
            hint = f"; one is booked {_span(near[0])}" if near else ""
            reason = f"no such pass is booked{hint}"
            self.result.refused.append(row.refusal("unknown-booking", reason))

    def _remove(self, booking: BookedPass) -> None:
        del self._held[booking.station][booking]
        self.result.cancelled.append(booking)
        self._change(BookingChange(booking, is_booked=False))

    def release(self, station: str) -> None:
        """Cancel all bookings of a station, and let it use every pass."""
        if station not in self._sky.booked.stations:
            raise InputError("bad-station", f"{station} is not a station with bookings")
        self._check_authority(station)
        for booking in list(self._held.get(station, ())):
            if booking.finish > self._at:
                self._remove(booking)
        self._rules[station] = False

    def book(self, row: BookingRow, booking: BookedPass) -> None:
        """Book a pass, unless the station has no antenna for it or cannot see the satellite."""
        held = self._held.setdefault(booking.station, {})
        if booking.finish <= self._at:
            self.result.past.append(booking)
            self._note(f"bookings that end by {format_time(self._at)} are already over", row)
            self._rules[booking.station] = True
            return
        if booking in held:
            self.result.repeated.append(booking)
        elif reason := self._why_busy(booking, held):
            self.result.refused.append(row.refusal("booking-overlaps", reason))
            return
        elif reason := self._why_unseen(row, booking):
            self.result.refused.append(row.refusal("booking-not-visible", reason))
            return
        else:
            held[booking] = row.place
            self.result.booked.append(booking)
        self._rules[booking.station] = True
        self._change(BookingChange(booking))

    def _why_busy(self, booking: BookedPass, held: dict[BookedPass, str]) -> str:
        """Return why the station has no antenna for a booking, or "" if it has one."""
        others = _overlapping(held, booking)
        rivals = [each for each in others if each.satellite == booking.satellite]
        advice = "cancel that booking to change it"
        antennas = self._policy.antennas
        for instant in sorted(max(each.begin, booking.begin) for each in others):
            busy = [each for each in others if each.begin <= instant < each.finish]
            if not rivals and len(busy) >= antennas:
                rivals = busy
                advice = f"the station has {antennas} antenna{'s' * (antennas > 1)} (--antennas)"
        if not rivals:
            return ""
        rival = rivals[-1]
        place = held[rival] or "booked earlier"
        return f"it overlaps {rival.satellite} {_span(rival)} ({place}); {advice}"

    def _why_unseen(self, row: BookingRow, booking: BookedPass) -> str:
        """Return why a booking gives no link at all, or "" if it gives one."""
        searched = booking._replace(finish=min(booking.finish, booking.begin + SEARCHED_NS))
        seen_ns = _visible_ns(self._sky, self._policy, searched)
        limit = f"above {self._policy.min_elevation_deg:g} degrees (min_elevation_deg)"
        limit = "in range" if self._policy.ground_range_max_km else limit
        ends = [each.finish for each in self._sky.segments if each.name == booking.satellite]
        if max(ends, default=searched.finish) < searched.finish:
            self._note("some passes lie beyond their ephemerides, and need newer ones", row)
        elif not seen_ns:
            return f"the station does not see the satellite {limit} {_span(searched)}"
        elif seen_ns + SECOND < searched.finish - searched.begin:
            self._note(f"some passes are used only in part, while the satellite is {limit}", row)
        return ""

    def _change(self, change: BookingChange) -> None:
        self._changes[change.key] = change

    def _note(self, warning: str, row: BookingRow) -> None:
        self._notes.setdefault(warning, []).append(row.place)

    def finish(self) -> CheckedBookings:
        """Complete the result with the changes and the warnings, and return it."""
        result = self.result
        rules = sorted(self._rules.items())
        before = self._sky.booked.stations
        result.changes += [*(BookingRule(*rule) for rule in rules), *self._changes.values()]
        result.restricted += [name for name, is_on in rules if is_on and name not in before]
        result.released += [name for name, is_on in rules if not is_on]
        result.refused.sort(key=lambda each: (each.file, each.line))
        result.warnings += [f"{note}: {_first_few(rows)}" for note, rows in self._notes.items()]
        return result


def _overlapping(held: dict[BookedPass, str], booking: BookedPass) -> list[BookedPass]:
    return [each for each in held if each.begin < booking.finish and booking.begin < each.finish]


def _visible_ns(sky: Sky, policy: LinkPolicy, booking: BookedPass) -> Duration:
    """Return for how long a booked station can link to its satellite, if it has an antenna."""
    station = sky.stations[sky.index_of(booking.station) - sky.n_satellites]
    small, satellite = _alone(sky, sky.index_of(booking.satellite))
    small = small.with_stations([station])
    limits = LinkPolicy(
        isl="none",
        min_elevation_deg=policy.min_elevation_deg,
        ground_range_max_km=policy.ground_range_max_km,
    )
    seen_ns = 0
    for start in range(booking.begin, booking.finish, HOUR):
        plan = build_plan(small, limits, start, min(start + HOUR, booking.finish), lasers=False)
        seen_ns += int((plan.finish - plan.begin)[plan.a == satellite].sum())
    return seen_ns


def _alone(sky: Sky, site: int) -> tuple[Sky, int]:
    """Return the smallest constellation that has a satellite, without bookings, and its index."""
    if sky.shells:
        return replace(sky, booked=BookedPasses()), site
    if site < len(sky.elements):
        sets = sky.history.get(site, (sky.elements[site],))
        return sky_from_parts(Sgp4.of_histories([sets]), None), 0
    segments = [each for each in sky.segments if each.name == sky.names[site]]
    return sky_from_parts(None, Tables.of(segments)), 0


def _described(entry: RejectedEntry) -> str:
    place = f"{entry.file} line {entry.line}" if entry.line else entry.file
    return ": ".join(filter(None, (place, entry.name, entry.reason)))


def _span(booking: BookedPass) -> str:
    return f"from {format_time(booking.begin)} to {format_time(booking.finish)}"


def _first_few(items: Sequence[str], separator: str = ", ") -> str:
    more = len(items) - PLACES_NAMED
    return separator.join(items[:PLACES_NAMED]) + (f" and {more:,} more" if more > 0 else "")
