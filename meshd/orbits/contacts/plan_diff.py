"""Comparison of two contact plans, contact by contact. Sites are matched by name."""

from collections.abc import Iterable
from typing import NamedTuple, TypeAlias

from meshd.orbits.contacts.plan import ContactPlan
from protocols.errors import InputError
from protocols.types import Duration, Instant

Row: TypeAlias = tuple[Instant, str, str, Instant]
"""A contact as (begin, name a, name b, finish), clipped to the time that both plans cover.

The two site names are in sorted order.
"""


class PlanDiff(NamedTuple):
    """The contacts that were removed, added or shifted between an old and a new plan."""

    gone: tuple[Row, ...]
    """The old contacts that no new contact of the same pair overlaps, in time order."""
    fresh: tuple[Row, ...]
    """The new contacts that no old contact of the same pair overlaps, in time order."""
    moved_ns: tuple[Duration, ...]
    """How far each shifted contact moved: the larger of the changes to its start and its end.

    A new contact counts as shifted if it overlaps an old one of the same pair but differs from it.
    """


def diff_plans(old: ContactPlan, new: ContactPlan) -> PlanDiff:
    """Compare two plans over the time that both cover. Their sets of sites may differ.

    Raises:
        InputError: "other-sites" if the plans have no site in common, or "bad-window" if their
            windows do not overlap.
    """
    if set(old.names).isdisjoint(new.names):
        raise InputError("other-sites", "these two plans have no satellite or station in common")
    window = (max(old.start, new.start), min(old.end, new.end))
    if window[0] >= window[1]:
        raise InputError("bad-window", "these two plans cover different times and do not overlap")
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
