"""The difference between two plans, contact by contact; sites are compared by name."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple, TypeAlias

from meshd.contacts.plan import ContactPlan
from protocols.errors import InputError
from protocols.types import Duration, Instant

Row: TypeAlias = tuple[Instant, str, str, Instant]
"""(begin, a, b, finish) of a contact, clipped to the time that both plans cover; a < b by name."""


class PlanDiff(NamedTuple):
    """Contacts of the old plan alone, and of the new alone, in order.

    `moved_ns` has one entry for each new contact that overlaps an old one of the same pair and is
    not the same: how far the edge moved that moved further.
    """

    gone: tuple[Row, ...]
    fresh: tuple[Row, ...]
    moved_ns: tuple[Duration, ...]


def diff_plans(old: ContactPlan, new: ContactPlan) -> PlanDiff:
    """How two plans differ in the time that both cover; some of their sites may differ.

    Raises InputError "other-sites" for plans that have no site in common, "bad-window" for plans
    that do not overlap.
    """
    if set(old.names).isdisjoint(new.names):
        raise InputError("other-sites", "these two plans have no satellite or station in common")
    window = (max(old.start, new.start), min(old.end, new.end))
    if window[0] >= window[1]:
        raise InputError("bad-window", "these two plans look at different times")
    before = _rows(old, window)
    after = _rows(new, window)
    gone = sorted(before - after)
    fresh = sorted(after - before)
    old_by_pair = _by_pair(gone)
    new_by_pair = _by_pair(fresh)
    moved = [
        min(max(abs(row[0] - other[0]), abs(row[3] - other[3])) for other in others)
        for row in fresh
        if (others := _overlapping(row, old_by_pair))
    ]
    return PlanDiff(
        gone=tuple(row for row in gone if not _overlapping(row, new_by_pair)),
        fresh=tuple(row for row in fresh if not _overlapping(row, old_by_pair)),
        moved_ns=tuple(moved),
    )


def _by_pair(rows: Iterable[Row]) -> dict[tuple[str, str], list[Row]]:
    by_pair: dict[tuple[str, str], list[Row]] = {}
    for row in rows:
        by_pair.setdefault(row[1:3], []).append(row)
    return by_pair


def _overlapping(row: Row, others: dict[tuple[str, str], list[Row]]) -> list[Row]:
    return [o for o in others.get(row[1:3], ()) if o[0] < row[3] and row[0] < o[3]]


def _rows(plan: ContactPlan, window: tuple[Instant, Instant]) -> set[Row]:
    rows = set()
    for a, b, begin, finish, _ in plan.all_contacts():
        begin = max(begin, window[0])
        finish = min(finish, window[1])
        if begin < finish:
            low, high = sorted((plan.names[a], plan.names[b]))
            rows.add((begin, low, high, finish))
    return rows
