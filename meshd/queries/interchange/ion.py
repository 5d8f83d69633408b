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

import re
from bisect import bisect_right
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from typing import NamedTuple, TypeAlias

from meshd.base.escaping import for_plan, from_plan
from meshd.base.intake.text import describe, plain_blanks, plain_exponents
from meshd.base.names import nearest
from meshd.base.units import rate_as_number
from meshd.orbits.contacts.plan import ContactPlan
from meshd.orbits.sky.elements import RejectedEntry
from meshd.orbits.sky.timescale import NoSuchTime, format_time, parse_ccsds_time
from meshd.queries.interchange.exported import (
    Warn,
    WholeContact,
    check_nodes,
    default_notation,
    whole_contacts,
)
from meshd.queries.interchange.imported import (
    LIGHT_MAX_S,
    DirectedContact,
    ImportedPlan,
    ListedContacts,
    Notation,
    first_few,
    first_refusals,
    joined_spans,
    nodes_of,
    one_way_cautions,
    plan_of_directed,
)
from protocols.errors import InputError
from protocols.types import SECOND, Duration, Instant

LINES_MAX = 2_000_000
"""Maximum number of lines in an imported contact plan."""

RANGE_STEP_NS = 60 * SECOND
"""Time that one exported light time covers. A light time changes by at most 3 ms in it."""

RANGES_WITHOUT_WARNING = 6_500
"""Number of ranges that ION 4.1.3 is known to load with its default memory. It aborts at 13,069."""

RATE_MAX = (1 << 32) - 1
"""Highest rate that ION can store in its 32 bits, in bytes per second."""

TIME_MAX_S = (1 << 31) - 1
"""The Unix time, in 2038, that ION takes for "never" (its `MAX_POSIX_TIME`)."""

HEAD = (
    f"# ION keeps 32 bits of a rate, so higher ones are written as {RATE_MAX} bytes/s.",
    "# ION reads ranges as whole seconds: those below one are 0 to it.",
    "# meshd --plan reads their fractions, and the comments with the true rates and ranges.",
)
"""Comment lines at the top of an exported plan, which explain ION's limits on rates and ranges."""

_TRUE_RATE = re.compile(r"# true rate (\d{10,18}) bytes/s\b.*")
"""Pattern of the comment in which `write_ion` records a rate that exceeds `RATE_MAX`."""

_TRUE_RANGE = re.compile(r"# true range((?: \S+){2}(?: \d+){2} [\d.]+)")
"""Pattern of the comment in which `write_ion` records the light time in one part of a range."""

_UNMATCHED = "'# true range' comments that do not add up to a range are ignored"
"""Warning for the comments of a range that has been edited or removed."""

_NO_COMMAND = "not an ION command"
"""Reason for rejecting a line that does not look like any ION command."""

_UNCERTAIN = "contacts with a confidence below 1 are taken as certain"
"""Warning for contacts that ION would not rely on."""

_SURPLUS = "fields after the last one that ION defines are ignored"
"""Warning for contacts and ranges with too many fields."""

_NAMED = re.compile(r"# node (\d{1,20}): (\S.{0,767})")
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
_Range: TypeAlias = tuple[int, int, tuple[Duration, Duration]]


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
    read = _parse(text, reference)
    refused = read.refused
    contacts, ranges = (_disjoint(table, refused) for table in (read.contacts, read.ranges))
    ranges = read.with_true_ranges(ranges)
    turned = {(b, a): rows for (a, b), rows in ranges.items() if a > b and (b, a) not in ranges}
    ranges = _by_direction(ranges | turned)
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
    warnings = one_way_cautions(plan) + read.warnings()
    if turned:
        lines = first_few([str(row.line) for rows in turned.values() for row in rows])
        warnings += (
            "ION applies a range with the higher node first to one direction, "
            f"but meshd applies it to both: lines {lines}",
        )
    notation = read.notation(nodes_of(pieces), plan.start)
    return ImportedPlan(plan, notation, tuple(refused), warnings, read.refusal_by_node())


def ion_contacts(text: str, reference: Instant) -> ListedContacts:
    """Parse the contacts of ION commands, whether they have a range or not. See `read_ion`."""
    read = _parse(text, reference)
    contacts = [
        (row.line, DirectedContact(row.a, row.b, row.begin, row.finish, 8 * row.value))
        for rows in read.contacts.values()
        for row in rows
    ]
    if read.unscheduled:
        read.notes["contacts that are not scheduled are left out"] = read.unscheduled
    return ListedContacts(contacts, read.names, read.refused, read.warnings())


def _parse(text: str, reference: Instant) -> _Commands:
    if text.count("\n") > LINES_MAX:
        message = f"the plan has more than {LINES_MAX:,} lines: trim it to the period that you need"
        raise InputError("plan-too-large", message)
    reference -= reference % SECOND
    read = _Commands(reference, reference)
    for number, line in enumerate(plain_exponents(plain_blanks(text)).split("\n"), start=1):
        read.add(number, line.strip())
    return read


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
    true_ranges: list[IonLine] = field(default_factory=list)
    """The parts of joined ranges, from the comments that `write_ion` writes."""
    names: dict[int, str] = field(default_factory=dict)
    refused: list[RejectedEntry] = field(default_factory=list)
    invalid_ends: dict[int, Sequence[object]] = field(default_factory=dict)
    """The nodes that each invalid contact names, by its line."""
    notes: dict[str, list[str]] = field(default_factory=dict)
    """The numbers of the lines that each warning concerns."""
    unscheduled: list[str] = field(default_factory=list)
    """The numbers of the lines with contacts that are registrations or may be discovered."""
    zeros: set[Instant] = field(default_factory=set)
    """The reference times from which the starts of contacts count."""
    has_dates: bool = False
    """Whether an `@` line or a contact gives a calendar time."""

    def warnings(self) -> tuple[str, ...]:
        """Return a warning for each of `notes`, with the lines that it concerns."""
        return tuple(f"{note}: lines {first_few(lines)}" for note, lines in self.notes.items())

    def with_true_ranges(self, ranges: _Table) -> _Table:
        """Replace each joined range with its parts, and note the parts that belong to none.

        The parts must cover the range exactly and have its value as their maximum, so that a range
        which somebody has edited counts as it is written.
        """
        by_start = {(part.a, part.b, part.begin): part for part in self.true_ranges}

        def parts_of(row: IonLine) -> list[IonLine]:
            parts = []
            at = row.begin
            while at < row.finish and (part := by_start.get((row.a, row.b, at))):
                parts.append(part)
                at = part.finish
            is_intact = at == row.finish and max(each.value for each in parts) == row.value
            return parts if is_intact else [row]

        split = {
            pair: [part for row in rows for part in parts_of(row)] for pair, rows in ranges.items()
        }
        used = {row.line for rows in split.values() for row in rows}
        for each in self.true_ranges:
            self._note_if(each.line not in used, _UNMATCHED, each.line)
        return split

    def notation(self, nodes: tuple[int, ...], start: Instant) -> Notation:
        """Return the notation of the lines that were read, whose first contact is at `start`."""
        if not self.has_dates:
            return Notation(nodes, self.now, "undated")
        zero = min([start, *self.zeros]) // SECOND * SECOND
        return Notation(nodes, zero, "dated" if self.zeros else "absolute")

    def refusal_by_node(self) -> dict[str, RejectedEntry]:
        """Return the first contact of each node that is in `refused`."""
        valid = {row.line: pair for pair, rows in self.contacts.items() for row in rows}
        ends: dict[int, Sequence[object]] = {**self.invalid_ends, **valid}
        return first_refusals(
            ((each, ends.get(each.line, ())) for each in self.refused), self.names
        )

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
            elif part := _TRUE_RANGE.fullmatch(line):
                self.true_ranges.append(_row(part[1].split(), self.reference, number))
        except (InputError, IndexError) as error:
            reason = error.message if isinstance(error, InputError) else "too few fields"
            if line.startswith("@"):
                message = f"line {number}: {reason}; all later relative times count from this line"
                raise InputError("bad-line", message) from None
            if words[1:2] == ["contact"]:
                self.invalid_ends[number] = words[4:6]
            self.refused.append(
                RejectedEntry(number, " ".join(words[:6])[:100], "bad-line", reason)
            )

    def _command(self, number: int, words: list[str]) -> None:
        if words[0].startswith("@"):
            time = " ".join(words)[1:].strip()
            self.reference = self.now if time == "0" else _instant(time, self.reference)
            self.has_dates |= time != "0" and not time.startswith("+")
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
        elif _unscheduled(words[2:]):
            self.unscheduled.append(str(number))
        else:
            words = _with_rate_in_bytes(words)
            row = _row(words[2:], self.reference, number)
            if not row.value:
                raise InputError("bad-line", "the rate must be greater than 0")
            row = row._replace(value=self.true_rate) if row.value == RATE_MAX else row
            self._note_if(len(words) > 7 and _confidence(words[7]) < 1, _UNCERTAIN, number)
            self._note_if(len(words) > 8, _SURPLUS, number)
            self.contacts.setdefault((row.a, row.b), []).append(row)
            self.has_dates |= not all(word.startswith("+") for word in words[2:4])
            if words[2].startswith("+"):
                self.zeros.add(self.reference)

    def _note_if(self, applies: bool, note: str, number: int) -> None:
        if applies:
            self.notes.setdefault(note, []).append(str(number))


def _with_rate_in_bytes(words: list[str]) -> list[str]:
    """Return the words of a contact, with a rate such as `2Mb/s` or `2 Mb/s` in ION's bytes/s."""
    end = 8 if len(words) > 7 and words[7][0].isalpha() else 7
    rate = rate_as_number(" ".join(words[6:end]).strip('"'), 8)
    return [*words[:6], str(rate), *words[end:]] if isinstance(rate, float) else words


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
    except NoSuchTime:
        raise InputError("bad-line", f"no such day or time: {word}") from None
    except InputError:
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


def _by_direction(ranges: _Table) -> _Table:
    """Return the ranges of both directions of each pair of nodes.

    A range from the lower node also applies to the way back, except while that has its own.
    """
    both = dict(ranges)
    for (low, high), rows in ranges.items():
        if low < high:
            own = ranges.get((high, low), [])
            edges = [-(1 << 63), *(edge for row in own for edge in row[:2]), 1 << 63]
            spans = zip(edges[::2], edges[1::2], strict=True)
            gaps = [IonLine(begin, end, high, low, 0, 0) for begin, end in spans if begin < end]
            imputed = (
                row._replace(begin=max(row.begin, gap.begin), finish=min(row.finish, gap.finish))
                for row, gap in _overlaps(rows, gaps)
            )
            both[high, low] = sorted([*own, *imputed])
    return both


def _usable(
    contacts: _Table, ranges: _Table, refused: list[RejectedEntry]
) -> Iterator[DirectedContact]:
    """Yield the parts of contacts that have a range, and add the other contacts to `refused`."""
    for (a, b), rows in sorted(contacts.items()):
        if a == b:
            continue
        low, high = sorted((a, b))
        usable = list(_overlaps(rows, ranges.get((a, b), [])))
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


def write_ion(
    plan: ContactPlan, notation: Notation | None = None, warn: Warn = lambda text: None
) -> Iterator[str]:
    """Yield the lines of a contact plan as ION commands, with the contacts of `whole_contacts`.

    Args:
        notation: The node numbers and the time base, by default those of `default_notation`.

    Raises:
        InputError: "bad-plan" if a node has a number that ION refuses, such as 0.
    """
    notation = notation or default_notation(plan)
    nodes, zero, times = notation
    check_nodes(notation, "ION", range(1, 1 << 64))
    by_ends = whole_contacts(plan, zero, warn)
    if any(zero // SECOND + own[-1].stop > TIME_MAX_S for own in by_ends.values()):
        warn("contacts last beyond January 2038, the end of ION's times: shorten them with --for")

    def span(*seconds: int) -> str:
        is_absolute = times == "absolute"
        return " ".join(_written(zero + s * SECOND) if is_absolute else f"+{s}" for s in seconds)

    yield f"# meshd {plan.digest}"
    yield from HEAD
    for node, name in zip(nodes, plan.names, strict=True):
        yield f"# node {node}: {for_plan(name)}"
    if times == "dated":
        yield f"@ {_written(zero)}"
    true_rate = RATE_MAX
    gaps: list[str] = []
    ranges = 0
    for a, b in dict.fromkeys((min(ends), max(ends)) for ends in by_ends):
        for sender, receiver in ((a, b), (b, a)):
            contacts, touches = _apart(by_ends.get((sender, receiver), []))
            gaps += (f"{nodes[sender]} to {nodes[receiver]} at {span(at)}" for at in touches)
            for start, stop, rate in contacts:
                if rate >= RATE_MAX and rate != true_rate:
                    true_rate = rate
                    yield f"# true rate {rate} bytes/s where {RATE_MAX} stands below"
                ends = f"{nodes[sender]} {nodes[receiver]}"
                yield f"a contact {span(start, stop)} {ends} {min(rate, RATE_MAX)}"
        both = by_ends.get((a, b), []), by_ends.get((b, a), [])
        for line in _range_lines(_ranges(plan, zero, (a, b), both), nodes[a], nodes[b], span):
            ranges += not line.startswith("#")
            yield line
    _warn_of_limits(ranges, gaps, warn)


def _warn_of_limits(ranges: int, gaps: list[str], warn: Warn) -> None:
    """Warn of more ranges than ION may hold, and of the contacts that were shortened for it."""
    if ranges > RANGES_WITHOUT_WARNING:
        advice = "raise wmSize in its ionconfig file, or shorten the plan with --for"
        warn(f"{ranges:,} ranges may not fit ION's default memory: {advice}")
    if gaps:
        reason = "ION up to 4.1.3 ignores a contact that touches another"
        warn(f"{reason}, so the slower one loses a second: {first_few(gaps)}")


def _apart(contacts: list[WholeContact]) -> tuple[list[tuple[int, int, int]], list[int]]:
    """Join or separate the contacts of one direction that touch.

    ION up to 4.1.3 ignores a contact that starts in the second in which another stops
    (`rfx_insert_contact`). Contacts of one rate are joined, and otherwise the slower one gives way.

    Returns:
        The contacts as (start, stop, bytes per second), and the times at which two were separated.
    """
    joined = joined_spans((c.start, c.stop, max(1, round(c.rate_bps / 8))) for c in contacts)
    kept: list[tuple[int, int, int]] = []
    touches = []
    for start, stop, rate in joined:
        first = start
        if kept and kept[-1][1] == start:
            touches.append(start)
            last_start, _, last_rate = kept[-1]
            if rate < last_rate:
                first += 1
            else:
                kept[-1:] = [(last_start, start - 1, last_rate)] if last_start < start - 1 else []
        if first < stop:
            kept.append((first, stop, rate))
    return kept, touches


def _ranges(
    plan: ContactPlan, zero: Instant, ends: tuple[int, int], both: Sequence[list[WholeContact]]
) -> list[_Range]:
    """Return the ranges that cover the contacts of two sites, as (start, stop, (there, back)).

    Both directions share their times, because ION accepts a range for the way back only in place of
    one with the same start. With orbits, a range states the light time in the middle of a minute.
    """
    edges = sorted({edge for own in both for each in own for edge in each[:2]})
    lights: dict[tuple[int, int], list[Duration]] = {}
    for each in (*both[0], *both[1]):
        cuts = edges[bisect_right(edges, each.start) - 1 : bisect_right(edges, each.stop)]
        for span in pairwise(cuts):
            lights.setdefault(span, []).append(each.light_ns)
    if plan.trajectory is None:
        return joined_spans((*span, (own[0], own[-1])) for span, own in lights.items())
    ranges = []
    for first, last in lights:
        for start, stop in pairwise([*range(first, last, RANGE_STEP_NS // SECOND), last]):
            light_ns = plan.light_time_ns(*ends, zero + (start + stop) * SECOND // 2)
            ranges.append((start, stop, (light_ns, light_ns)))
    return joined_spans(ranges)


def _range_lines(ranges: list[_Range], a: int, b: int, span: Callable[..., str]) -> Iterator[str]:
    """Yield the range commands of two nodes, joining the ranges that have equal whole seconds.

    ION cannot tell those apart, but needs memory for each. A joined range states the longest light
    time of its parts, which follow it as comments. `span` formats a start and a stop.
    """
    stops = [stop for _, stop, _ in ranges]
    whole = ((start, stop, [ns // SECOND for ns in lights]) for start, stop, lights in ranges)
    for first, last, _ in joined_spans(whole):
        parts = ranges[bisect_right(stops, first) : bisect_right(stops, last)]
        is_symmetric = all(there_ns == back_ns for _, _, (there_ns, back_ns) in parts)
        for direction, ends in enumerate([f"{a} {b}", f"{b} {a}"][: 1 if is_symmetric else 2]):
            longest_ns = max(lights[direction] for _, _, lights in parts)
            yield f"a range {span(first, last)} {ends} {longest_ns / SECOND:.9f}"
            for start, stop, lights in parts if len(parts) > 1 else ():
                yield f"# true range {span(start, stop)} {ends} {lights[direction] / SECOND:.9f}"


def _written(at: Instant) -> str:
    """Format an instant as an ION timestamp, such as `2026/06/28-12:00:00`."""
    return format_time(at)[:19].replace("-", "/").replace("T", "-")
