"""Reads and writes the contact plans of ION, NASA's implementation of delay-tolerant networking.

`a contact START STOP FROM TO BYTES_PER_S [CONFIDENCE]` declares a one-way contact. `a range START
STOP N1 N2 SECONDS` gives the light time, for both directions if N1 < N2 and for one otherwise. STOP
is a time, not a duration. Times are `yyyy/mm/dd-hh:mm:ss`, or `+s` seconds after the reference time
that an `@` line sets.

A contact is usable while a range is given for its two nodes. Only scheduled contacts are read.
ION's other kinds, which start at -1 or stop at 0, are ignored (see ionrc(5)). meshd's plans have no
probabilities, so a contact with a confidence of 0 is left out, and one below 1 is taken as certain,
with a warning.
"""

from __future__ import annotations

import re
from bisect import bisect_right
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from typing import NamedTuple, TypeAlias

from meshd.base.escaping import for_plan, from_plan
from meshd.base.intake.text import describe, plain_blanks, plain_exponents
from meshd.base.names import nearest
from meshd.orbits.contacts.plan import ContactPlan
from meshd.orbits.sky.elements import RejectedEntry
from meshd.orbits.sky.timescale import format_time, parse_ccsds_time
from meshd.queries.interchange.imported import (
    LIGHT_MAX_S,
    DirectedContact,
    ImportedPlan,
    first_few,
    one_way_cautions,
    plan_of_directed,
    without_overlaps,
)
from protocols.errors import InputError
from protocols.types import SECOND, Instant

LINES_MAX = 2_000_000
"""Maximum number of lines in an imported contact plan."""

RANGE_STEP_NS = 60 * SECOND
"""Time that one exported range line covers. A light time changes by at most 3 ms in it."""

RATE_MAX = (1 << 32) - 1
"""Highest rate that ION can store in its 32 bits, in bytes per second."""

HEAD = (
    f"# ION keeps 32 bits of a rate, so higher ones are written as {RATE_MAX} bytes/s.",
    "# ION reads ranges as whole seconds: those below one are 0 to it.",
    "# meshd --plan reads their fractions, and the comments with the true rate.",
)
"""Comment lines at the top of an exported plan, which explain ION's limits on rates and ranges."""

_TRUE_RATE = re.compile(r"# true rate (\d{10,18}) bytes/s\b.*")
"""Pattern of the comment in which `write_ion` records a rate that exceeds `RATE_MAX`."""

_NO_COMMAND = "not an ION command"
"""Reason for rejecting a line that does not look like any ION command."""

_UNCERTAIN = "contacts with a confidence below 1 are taken as certain"
"""Warning for contacts that ION would not rely on."""

_SURPLUS = "fields after the last one that ION defines are ignored"
"""Warning for contacts and ranges with too many fields."""

_NAMED = re.compile(r"# node (\d{1,9}): (\S.{0,767})")
"""Pattern of the comment that gives a node a name, such as `# node 7: London`."""


class IonLine(NamedTuple):
    """A parsed `contact` or `range` line from ION node `a` to node `b`."""

    begin: Instant
    finish: Instant
    a: int
    b: int
    value: float
    """The rate of a contact in bytes per second, or a range in light seconds."""
    line: int
    """Line number in the file, counted from 1."""


_Table: TypeAlias = dict[tuple[int, int], list[IonLine]]


def read_ion(text: str, reference: Instant) -> ImportedPlan:
    """Parse ION commands into a contact plan. Unusable lines are reported and skipped.

    Nodes are named by their numbers, or by comments such as `# node 7: London`, which `write_ion`
    writes.

    Args:
        reference: The instant from which `+s` times count until an `@` line sets another.

    Raises:
        InputError: "empty-plan" if no contact is usable, "bad-line" if an `@` line is invalid, or
            "plan-too-large" if the text has more than `LINES_MAX` lines.
    """
    if text.count("\n") > LINES_MAX:
        message = f"the plan has more than {LINES_MAX:,} lines: trim it to the period that you need"
        raise InputError("plan-too-large", message)
    read = _Commands(reference, reference)
    for number, line in enumerate(plain_exponents(plain_blanks(text)).split("\n"), start=1):
        read.add(number, line.strip())
    refused = read.refused
    contacts, ranges = (_disjoint(table, refused) for table in (read.contacts, read.ranges))
    turned = {(b, a): rows for (a, b), rows in ranges.items() if a > b and (b, a) not in ranges}
    ranges |= turned
    pieces = list(_usable(contacts, ranges, refused))
    refused.sort(key=lambda item: item.line)
    if not pieces:
        first = next((item for item in refused if item.reason != _NO_COMMAND), None)
        why = f"line {first.line}: {first.reason}" if first else describe(text)
        raise InputError("empty-plan", f"no contact has a range; {why}")
    light = {
        pair: [(row.begin, round(row.value * SECOND)) for row in rows]
        for pair, rows in ranges.items()
    }
    plan = plan_of_directed(pieces, light, read.names)
    warnings = one_way_cautions(plan)
    warnings += tuple(f"{note}: lines {first_few(lines)}" for note, lines in read.notes.items())
    if turned:
        lines = first_few([str(row.line) for rows in turned.values() for row in rows])
        warnings += (
            "ION applies a range with the higher node first to one direction, "
            f"but meshd applies it to both: lines {lines}",
        )
    return ImportedPlan(plan, tuple(refused), warnings)


@dataclass(slots=True)
class _Commands:
    """The state of the ION parser: the contacts, ranges, names and settings read so far."""

    now: Instant
    """The initial reference time, which the command `@ 0` restores."""
    reference: Instant
    true_rate: float = RATE_MAX
    """The real rate of contacts that are written as `RATE_MAX`, from the latest rate comment."""
    contacts: _Table = field(default_factory=dict)
    ranges: _Table = field(default_factory=dict)
    names: dict[int, str] = field(default_factory=dict)
    refused: list[RejectedEntry] = field(default_factory=list)
    notes: dict[str, list[str]] = field(default_factory=dict)
    """The numbers of the lines that each warning concerns."""

    def add(self, number: int, line: str) -> None:
        """Parse one line. An invalid line is added to `refused`, but an invalid `@` line raises."""
        words = line.partition("#")[0].split()
        try:
            if words:
                self._command(number, words)
            elif named := _NAMED.fullmatch(line):
                self.names[int(named[1])] = from_plan(named[2])
            elif rate := _TRUE_RATE.fullmatch(line):
                self.true_rate = float(rate[1])
        except (InputError, IndexError) as error:
            reason = error.message if isinstance(error, InputError) else "too few fields"
            if line.startswith("@"):
                message = f"line {number}: {reason}; all later relative times count from this line"
                raise InputError("bad-line", message) from None
            self.refused.append(
                RejectedEntry(number, " ".join(words[:6])[:100], "bad-line", reason)
            )

    def _command(self, number: int, words: list[str]) -> None:
        if words[0].startswith("@"):
            time = " ".join(words)[1:].strip()
            self.reference = self.now if time == "0" else _instant(time, self.reference)
        elif words[:2] == ["a", "range"]:
            row = _row(words[2:], self.reference, number)
            if row.value > LIGHT_MAX_S:
                raise InputError(
                    "bad-line", f"a range must be at most {LIGHT_MAX_S:,} light seconds"
                )
            self._note_if(len(words) > 7, _SURPLUS, number)
            self.ranges.setdefault((row.a, row.b), []).append(row)
        elif words[:2] != ["a", "contact"]:
            _check_other(words)
        elif not _unscheduled(words[2:]):
            row = _row(words[2:], self.reference, number)
            if not row.value:
                raise InputError("bad-line", "the rate must be greater than 0")
            row = row._replace(value=self.true_rate) if row.value == RATE_MAX else row
            self._note_if(len(words) > 7 and _confidence(words[7]) < 1, _UNCERTAIN, number)
            self._note_if(len(words) > 8, _SURPLUS, number)
            self.contacts.setdefault((row.a, row.b), []).append(row)

    def _note_if(self, applies: bool, note: str, number: int) -> None:
        if applies:
            self.notes.setdefault(note, []).append(str(number))


def _confidence(word: str) -> float:
    """Parse the confidence of a contact, and reject the line unless the contact may happen."""
    try:
        confidence = float(word)
    except ValueError:
        confidence = -1.0
    if confidence == 0:
        raise InputError("bad-line", "its confidence is 0, so the contact is not expected")
    if not 0 < confidence <= 1:
        raise InputError("bad-line", f"the confidence must be from 0 to 1, not {word}")
    return confidence


def _unscheduled(words: Sequence[str]) -> bool:
    """Return whether a contact is a registration (start -1) or may be discovered (stop 0)."""
    return words[:1] == ["-1"] or words[1:2] == ["0"]


def _check_other(words: Sequence[str]) -> None:
    """Check that a line other than `a contact` or `a range` is safe to ignore.

    Raises:
        InputError: "bad-line" if the line looks like a misspelt contact or range, changes or
            deletes one, or is not an ION command at all.
    """
    if words[:1] in (["i"], ["l"], ["b"]):  # these commands only print
        return
    if any(nearest(word, ("contact", "range"), 1, likeness=0.7) for word in words[:2]):
        if words[0] in ("c", "d"):
            raise InputError(
                "bad-line", "change and delete are not supported: write the final plan"
            )
        raise InputError("bad-line", "the line must begin with 'a contact' or 'a range'")
    if len(words[0]) > 1:
        raise InputError("bad-line", _NO_COMMAND)


def _row(words: list[str], reference: Instant, line: int) -> IonLine:
    begin = _instant(words[0], reference)
    finish = _instant(words[1], reference)
    if not (_is_whole(words[2]) and _is_whole(words[3])):
        raise InputError("bad-line", f"nodes must be numbers: {words[2]} {words[3]}")
    try:
        value = float(words[4])
    except ValueError:
        raise InputError("bad-line", f"{words[4]!r} is not a number") from None
    if not (0 <= value < 1e18):
        raise InputError("bad-line", f"{words[4]} is out of range")
    if not begin < finish:
        raise InputError("bad-line", "the stop time must be after the start (it is not a duration)")
    return IonLine(begin, finish, int(words[2]), int(words[3]), value, line)


def _is_whole(word: str) -> bool:
    return word.isascii() and word.isdigit() and len(word) <= 20


def _instant(word: str, reference: Instant) -> Instant:
    if word.startswith("+") and _is_whole(word[1:]):
        return min(reference + int(word[1:]) * SECOND, 1 << 62)  # huge offsets end in 2116
    try:
        return parse_ccsds_time(word)
    except InputError as error:
        if error.message.startswith("no such"):
            raise InputError("bad-line", f"no such day or time: {word}") from None
        message = f"{word!r} is not a time; write +60 or 2026/06/28-12:00:00"
        raise InputError("bad-line", message) from None


def _disjoint(table: _Table, refused: list[RejectedEntry]) -> _Table:
    """Sort each node pair's rows by time, and move overlapping rows to `refused`.

    If two rows overlap, the one that comes first in the file is kept, as in ION.
    """
    by_time: _Table = {}
    for pair, rows in table.items():
        kept = by_time[pair] = sorted(rows)
        if all(row.finish <= later.begin for row, later in pairwise(kept)):
            continue
        kept.clear()
        for row in rows:
            at = bisect_right(kept, row)
            if any(_overlaps([row], kept[max(0, at - 1) : at + 1])):
                reason = "it overlaps another line for the same two nodes"
                refused.append(RejectedEntry(row.line, f"{row.a} to {row.b}", "bad-line", reason))
            else:
                kept.insert(at, row)
    return by_time


def _usable(
    contacts: _Table, ranges: _Table, refused: list[RejectedEntry]
) -> Iterator[DirectedContact]:
    """Yield the parts of contacts that have a range, and add the other contacts to `refused`."""
    for (a, b), rows in sorted(contacts.items()):
        if a == b:
            continue
        low, high = sorted((a, b))
        usable = list(_overlaps(rows, ranges.get((low, high), [])))
        for row, light in usable:
            span = max(row.begin, light.begin), min(row.finish, light.finish)
            yield DirectedContact(a, b, *span, 8 * row.value)
        for row in set(rows).difference(row for row, _ in usable):
            reason = f"a contact needs a range, but this never overlaps a range {low} {high}"
            refused.append(RejectedEntry(row.line, f"contacts of {a} and {b}", "one-way", reason))


def _overlaps(left: list[IonLine], right: list[IonLine]) -> Iterator[tuple[IonLine, IonLine]]:
    """Yield the pairs of rows that overlap in time. Each list must be sorted and disjoint."""
    i = j = 0
    while i < len(left) and j < len(right):
        row = left[i]
        other = right[j]
        if row.begin < other.finish and other.begin < row.finish:
            yield row, other
        i, j = (i + 1, j) if row.finish <= other.finish else (i, j + 1)


def write_ion(plan: ContactPlan) -> Iterator[str]:
    """Yield the lines of a contact plan as ION commands. Site `s` becomes node `s + 1`.

    ION counts whole seconds, so each contact is shortened by up to a second at both ends. A range
    line states the light time at its midpoint. If the plan has orbits, each range line covers at
    most one minute.
    """
    reference = plan.start // SECOND * SECOND
    yield f"# meshd {plan.digest}"
    yield from HEAD
    yield from (f"# node {site + 1}: {for_plan(name)}" for site, name in enumerate(plan.names))
    yield f"@ {_written(reference)}"
    true_rate = RATE_MAX
    plan = without_overlaps(plan)
    contacts = zip(plan.all_contacts(), plan.back_bps.tolist(), strict=True)
    for (a, b, begin, finish, there_bps), back_bps in contacts:
        first = -(-(begin - reference) // SECOND)
        last = (finish - reference) // SECOND
        if first >= last:
            continue
        for sender, receiver, rate_bps in ((a + 1, b + 1, there_bps), (b + 1, a + 1, back_bps)):
            rate = max(1, round(rate_bps / 8))
            if rate >= RATE_MAX and rate != true_rate:
                true_rate = rate
                yield f"# true rate {rate} bytes/s where {RATE_MAX} stands below"
            if rate_bps:
                yield f"a contact +{first} +{last} {sender} {receiver} {min(rate, RATE_MAX)}"
        step = RANGE_STEP_NS // SECOND if plan.trajectory else last - first
        edges = [*range(first, last, step), last]
        for start, stop in pairwise(edges):
            middle = reference + (start + stop) * SECOND // 2
            light = plan.light_time_ns(a, b, middle) / SECOND
            yield f"a range +{start} +{stop} {a + 1} {b + 1} {light:.9f}"


def _written(at: Instant) -> str:
    """Format an instant as an ION timestamp, such as `2026/06/28-12:00:00`."""
    return format_time(at)[:19].replace("-", "/").replace("T", "-")
