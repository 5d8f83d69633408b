"""Reads and writes contact plans of ION, NASA's DTN.

`a contact START STOP FROM TO BYTES_PER_S [CONFIDENCE]` is one way; `a range START STOP N1 N2
SECONDS` is both ways when N1 < N2, one way otherwise. The second time is a stop, not a duration.
Times are `yyyy/mm/dd-hh:mm:ss`, or `+s` after the reference that `@` sets. A link here goes both
ways, so a contact lasts while both ways and a range are given, at the lower of the two rates. Only
scheduled contacts count: ION has others, which start at -1 or stop at 0 (ionrc(5)).
"""

from __future__ import annotations

import hashlib
import re
from bisect import bisect_right
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from typing import NamedTuple, TypeAlias

import numpy as np

from meshd.contacts.plan import ContactColumns, ContactPlan, PlanHeader, assemble
from meshd.escaping import for_plan, from_plan
from meshd.intake.text import describe, plain_blanks
from meshd.names import nearest
from meshd.sky.elements import RejectedEntry
from meshd.sky.sky import Kind
from meshd.sky.timescale import format_time, parse_ccsds_time
from protocols.errors import InputError
from protocols.types import SECOND, Duration, Instant

LINES_MAX = 2_000_000
LIGHT_MAX_S = 10_000_000
LINES_NAMED = 5
"""Lines that a warning names."""

RANGE_STEP_NS = 60 * SECOND
"""The length of a range line: a link's light time changes by at most 3 ms in a minute."""

RATE_MAX = (1 << 32) - 1
"""Bytes a second: ION keeps 32 bits of a rate."""

HEAD = (
    f"# ION keeps 32 bits of a rate, so higher ones are written as {RATE_MAX} bytes/s.",
    "# ION reads ranges as whole seconds: those below one are 0 to it.",
    "# meshd --plan reads their fractions, and the comments with the true rate.",
)

_TRUE_RATE = re.compile(r"# true rate (\d{10,18}) bytes/s\b.*")
_NO_COMMAND = "no command of ION's"
_NAMED = re.compile(r"# node (\d{1,9}): (\S.{0,767})")


class IonLine(NamedTuple):
    """A `contact` or `range` line and its number; the value is bytes a second, or light seconds."""

    begin: Instant
    finish: Instant
    a: int
    b: int
    value: float
    line: int


_Table: TypeAlias = dict[tuple[int, int], list[IonLine]]


@dataclass(frozen=True, slots=True)
class ImportedPlan:
    """A plan that was read, the refused lines with their reasons, and warnings (a line each)."""

    plan: ContactPlan
    refused: tuple[RejectedEntry, ...]
    cautions: tuple[str, ...] = ()


def read_ion(text: str, reference: Instant) -> ImportedPlan:
    """The plan of ION's commands.

    Nodes are named by their numbers, or by comments such as `# node 7: London`, which `write_ion`
    writes. `+s` counts from `reference` until an `@` line. Raises InputError "empty-plan" when no
    contact is usable, "bad-line" for an `@` that cannot be read, "plan-too-large".
    """
    if text.count("\n") > LINES_MAX:
        message = f"more than {LINES_MAX:,} lines of contacts: cut the plan to the time in question"
        raise InputError("plan-too-large", message)
    read = _Commands(reference, reference)
    for number, line in enumerate(plain_blanks(text).split("\n"), start=1):
        read.add(number, line.strip())
    refused = read.refused
    contacts, ranges = (_disjoint(table, refused) for table in (read.contacts, read.ranges))
    turned = {(b, a): rows for (a, b), rows in ranges.items() if a > b and (b, a) not in ranges}
    pieces = list(_usable(contacts, ranges | turned, refused))
    refused.sort(key=lambda item: item.line)
    if not pieces:
        first = next((item for item in refused if item.reason != _NO_COMMAND), None)
        why = f"line {first.line}: {first.reason}" if first else describe(text)
        raise InputError("empty-plan", f"no contact goes both ways and has a range; {why}")
    doubts = _uneven(contacts)
    if turned:
        lines = _some([str(row.line) for rows in turned.values() for row in rows])
        doubts += (
            f"ranges with the higher node first are one way to ION, both here: lines {lines}",
        )
    return ImportedPlan(_plan(pieces, ranges | turned, read.names), tuple(refused), doubts)


@dataclass(slots=True)
class _Commands:
    """What the lines so far have set and added."""

    now: Instant
    reference: Instant
    true_rate: float = RATE_MAX
    contacts: _Table = field(default_factory=dict)
    ranges: _Table = field(default_factory=dict)
    names: dict[int, str] = field(default_factory=dict)
    refused: list[RejectedEntry] = field(default_factory=list)

    def add(self, number: int, line: str) -> None:
        words = line.partition("#")[0].split()
        try:
            if words:
                self._command(number, words)
            elif named := _NAMED.fullmatch(line):
                self.names[int(named[1])] = from_plan(named[2])
            elif rate := _TRUE_RATE.fullmatch(line):
                self.true_rate = float(rate[1])
        except (InputError, IndexError) as error:
            reason = error.message if isinstance(error, InputError) else "too few words"
            if line.startswith("@"):
                message = f"line {number}: {reason}; the times below count from this line"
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
                raise InputError("bad-line", f"a range is in light seconds, up to {LIGHT_MAX_S:,}")
            self.ranges.setdefault((row.a, row.b), []).append(row)
        elif words[:2] != ["a", "contact"]:
            _check_other(words)
        elif not _unscheduled(words[2:]):
            row = _row(words[2:], self.reference, number)
            if not row.value:
                raise InputError("bad-line", "a rate of 0 carries nothing")
            row = row._replace(value=self.true_rate) if row.value == RATE_MAX else row
            self.contacts.setdefault((row.a, row.b), []).append(row)


def _unscheduled(words: Sequence[str]) -> bool:
    """Whether a contact registers a node (starts at -1) or may be discovered (stops at 0)."""
    return words[:1] == ["-1"] or words[1:2] == ["0"]


def _check_other(words: Sequence[str]) -> None:
    """Ignores other commands of ION's, but raises InputError "bad-line" for one that looks like a
    contact or range, or changes one.
    """
    if words[:1] in (["i"], ["l"], ["b"]):  # they print
        return
    if any(nearest(word, ("contact", "range"), 1, likeness=0.7) for word in words[:2]):
        if words[0] in ("c", "d"):
            raise InputError("bad-line", "changes are not followed: write the plan as it becomes")
        raise InputError("bad-line", "such lines begin with 'a contact' or 'a range'")
    if len(words[0]) > 1:
        raise InputError("bad-line", _NO_COMMAND)


def _row(words: list[str], reference: Instant, line: int) -> IonLine:
    begin = _instant(words[0], reference)
    finish = _instant(words[1], reference)
    if not (_is_whole(words[2]) and _is_whole(words[3])):
        raise InputError("bad-line", f"nodes are numbers: {words[2]} {words[3]}")
    try:
        value = float(words[4])
    except ValueError:
        raise InputError("bad-line", f"{words[4]!r} is no number") from None
    if not (0 <= value < 1e18):
        raise InputError("bad-line", f"{words[4]} is out of range")
    if not begin < finish:
        raise InputError("bad-line", "it does not stop after it starts (the second time is a stop)")
    return IonLine(begin, finish, int(words[2]), int(words[3]), value, line)


def _is_whole(word: str) -> bool:
    return word.isascii() and word.isdigit() and len(word) <= 20


def _instant(word: str, reference: Instant) -> Instant:
    if word.startswith("+") and _is_whole(word[1:]):
        return min(reference + int(word[1:]) * SECOND, 1 << 62)  # "for ever" ends in 2116
    try:
        return parse_ccsds_time(word)
    except InputError as error:
        if error.message.startswith("no such"):
            raise InputError("bad-line", f"no such day or time: {word}") from None
        message = f"{word!r} is no time; write +60 or 2026/06/28-12:00:00"
        raise InputError("bad-line", message) from None


def _disjoint(table: _Table, refused: list[RejectedEntry]) -> _Table:
    """The rows of each pair by time. Of two that overlap the earlier line counts, as in ION."""
    by_time: _Table = {}
    for pair, rows in table.items():
        kept = by_time[pair] = sorted(rows)
        if all(row.finish <= later.begin for row, later in pairwise(kept)):
            continue
        kept.clear()
        for row in rows:
            at = bisect_right(kept, row)
            if any(_overlaps([row], kept[max(0, at - 1) : at + 1])):
                reason = "it overlaps another line of the same two nodes"
                refused.append(RejectedEntry(row.line, f"{row.a} to {row.b}", "bad-line", reason))
            else:
                kept.insert(at, row)
    return by_time


def _usable(contacts: _Table, ranges: _Table, refused: list[RejectedEntry]) -> Iterator[IonLine]:
    """For every pair a < b the times when both ways and a range are given; the lower rate."""
    for a, b in sorted({(min(pair), max(pair)) for pair in contacts if pair[0] != pair[1]}):
        there = contacts.get((a, b), [])
        back = contacts.get((b, a), [])
        both_ways = [
            _common(*two, min(two[0].value, two[1].value)) for two in _overlaps(there, back)
        ]
        usable = [
            _common(*two, two[0].value) for two in _overlaps(both_ways, ranges.get((a, b), []))
        ]
        yield from usable
        for rows in (there, back):
            unused = set(rows).difference(row for row, _ in _overlaps(rows, usable))
            paired = {row for row, _ in _overlaps(rows, both_ways)} if unused else set()
            for row in unused:
                lacks = (
                    f"a range {a} {b}" if row in paired else f"a contact from {row.b} to {row.a}"
                )
                reason = f"links go both ways at once: there is no time with {lacks}"
                refused.append(
                    RejectedEntry(row.line, f"contacts of {a} and {b}", "one-way", reason)
                )


def _uneven(contacts: _Table) -> tuple[str, ...]:
    """A warning for links whose two ways have different rates, with their lines."""
    lines = [
        f"{row.line} and {back.line}"
        for (a, b), rows in contacts.items()
        if a < b
        for row, back in _overlaps(rows, contacts.get((b, a), []))
        if row.value != back.value
    ]
    if not lines:
        return ()
    return (f"a link has one rate here, the lower of its two ways: lines {_some(lines)} differ",)


def _some(lines: list[str]) -> str:
    more = f" and {len(lines) - LINES_NAMED} more" if len(lines) > LINES_NAMED else ""
    return ", ".join(lines[:LINES_NAMED]) + more


def _overlaps(left: list[IonLine], right: list[IonLine]) -> Iterator[tuple[IonLine, IonLine]]:
    """The rows that share some time, of two lists that are each in order and disjoint."""
    i = j = 0
    while i < len(left) and j < len(right):
        row = left[i]
        other = right[j]
        if row.begin < other.finish and other.begin < row.finish:
            yield row, other
        i, j = (i + 1, j) if row.finish <= other.finish else (i, j + 1)


def _common(row: IonLine, other: IonLine, value: float) -> IonLine:
    begin = max(row.begin, other.begin)
    finish = min(row.finish, other.finish)
    return IonLine(begin, finish, row.a, row.b, value, row.line)


def _plan(pieces: Sequence[IonLine], ranges: _Table, names: Mapping[int, str]) -> ContactPlan:
    nodes = sorted({node for row in pieces for node in (row.a, row.b)})
    site = {node: number for number, node in enumerate(nodes)}
    light = {
        (site[a], site[b]): (
            [row.begin for row in rows],
            [round(row.value * SECOND) for row in rows],
        )
        for (a, b), rows in sorted((pair, sorted(rows)) for pair, rows in ranges.items())
        if a in site and b in site
    }

    def light_time_ns(a: int, b: int, at: Instant) -> Duration:
        """By the range line of an instant, or the last before it; of this way alone, or of both."""
        begins, values = light.get((a, b)) or light[min(a, b), max(a, b)]
        return values[max(0, bisect_right(begins, at) - 1)]

    columns = ContactColumns(
        a=np.array([site[row.a] for row in pieces], dtype=np.int64),
        b=np.array([site[row.b] for row in pieces], dtype=np.int64),
        begin=np.array([row.begin for row in pieces], dtype=np.int64),
        finish=np.array([row.finish for row in pieces], dtype=np.int64),
        rate_bps=np.array([8 * row.value for row in pieces]),
    )
    content = [row[:-1] for row in pieces], sorted(light.items())
    digest = hashlib.sha256(repr(content).encode()).hexdigest()
    kinds: tuple[Kind, ...] = tuple("satellite" for _ in nodes)
    window = int(columns.begin.min()), int(columns.finish.max())
    named = tuple(names.get(node, str(node)) for node in nodes)
    unique = named if len(set(named)) == len(named) else tuple(map(str, nodes))
    header = PlanHeader("given", "given", digest, unique, kinds, *window)
    return assemble(header, columns, None, light_time_ns)


def write_ion(plan: ContactPlan) -> Iterator[str]:
    """A plan as ION's commands, line by line; site s is node s + 1.

    ION counts whole seconds, so contacts begin up to one later and finish up to one earlier than
    they do. A range line has the light time of its middle, and with orbits holds for a minute.
    """
    reference = plan.start // SECOND * SECOND
    yield f"# meshd {plan.digest}"
    yield from HEAD
    yield from (f"# node {site + 1}: {for_plan(name)}" for site, name in enumerate(plan.names))
    yield f"@ {_written(reference)}"
    true_rate = RATE_MAX
    for a, b, begin, finish, rate_bps in plan.all_contacts():
        first = -(-(begin - reference) // SECOND)
        last = (finish - reference) // SECOND
        if first >= last:
            continue
        rate = max(1, round(rate_bps / 8))
        if rate >= RATE_MAX and rate != true_rate:
            true_rate = rate
            yield f"# true rate {rate} bytes/s where {RATE_MAX} stands below"
        for sender, receiver in ((a + 1, b + 1), (b + 1, a + 1)):
            yield f"a contact +{first} +{last} {sender} {receiver} {min(rate, RATE_MAX)}"
        step = RANGE_STEP_NS // SECOND if plan.trajectory else last - first
        edges = [*range(first, last, step), last]
        for start, stop in pairwise(edges):
            middle = reference + (start + stop) * SECOND // 2
            light = plan.light_time_ns(a, b, middle) / SECOND
            yield f"a range +{start} +{stop} {a + 1} {b + 1} {light:.9f}"


def _written(at: Instant) -> str:
    """`2026/06/28-12:00:00`."""
    return format_time(at)[:19].replace("-", "/").replace("T", "-")
