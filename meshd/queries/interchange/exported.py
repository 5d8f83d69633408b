"""Prepares a contact plan for ION and HDTN, which count whole seconds and allow no overlaps.

ION ignores a contact that overlaps another of its direction. HDTN loads both, but takes the link
down at the end of either. Both writers therefore start from the disjoint contacts of
`whole_contacts`.
"""

from collections.abc import Callable
from dataclasses import replace
from typing import NamedTuple, TypeAlias

import numpy as np

from meshd.orbits.contacts.plan import ContactPlan, plan_with_rows
from meshd.queries.interchange.imported import Notation, first_few, joined_spans, without_overlaps
from protocols.errors import InputError
from protocols.types import SECOND, Duration, Instant

Warn: TypeAlias = Callable[[str], None]
"""A function that receives a one-line warning about something that a format cannot express."""


class WholeContact(NamedTuple):
    """One direction of a contact, in whole seconds after the zero of a `Notation`."""

    start: int
    stop: int
    rate_bps: float
    light_ns: Duration
    """The light time in the middle of the contact."""


def default_notation(plan: ContactPlan) -> Notation:
    """Return the notation of a predicted plan, in which site `s` becomes node `s + 1`."""
    return Notation(tuple(range(1, plan.n_sites + 1)), plan.start // SECOND * SECOND, "dated")


def plan_during(plan: ContactPlan, start: Instant, end: Instant) -> ContactPlan:
    """Return a plan with the window [start, end), and the parts of contacts that lie in it."""
    rows = np.flatnonzero((plan.begin < end) & (plan.finish > start))
    times = np.maximum(plan.begin[rows], start), np.minimum(plan.finish[rows], end)
    return replace(plan_with_rows(plan, rows, times), start=start, end=end)


def check_nodes(notation: Notation, tool: str, numbers: range) -> None:
    """Raise InputError "bad-plan" if a node has a number that the named tool does not accept."""
    if outside := [str(node) for node in notation.nodes if node not in numbers]:
        message = f"{tool} numbers nodes from {numbers.start} to {numbers.stop - 1:,}"
        raise InputError("bad-plan", f"{message}: renumber {first_few(outside)} in the plan")


def whole_contacts(
    plan: ContactPlan, zero: Instant, warn: Warn
) -> dict[tuple[int, int], list[WholeContact]]:
    """Return the contacts of each (sender, receiver) in time order and without overlaps.

    Where contacts overlap, the highest rate applies. Consecutive contacts with the same rate and
    light time are joined. Each is then shortened to whole seconds, which may leave nothing of it.
    """
    pieces: dict[tuple[int, int], list[tuple[Instant, Instant, tuple[float, Duration]]]] = {}
    for sender, receiver, begin, finish, rate_bps in without_overlaps(plan).directed_contacts():
        light_ns = plan.light_time_ns(sender, receiver, (begin + finish) // 2)
        pieces.setdefault((sender, receiver), []).append((begin, finish, (rate_bps, light_ns)))
    contacts: dict[tuple[int, int], list[WholeContact]] = {}
    shortened = []
    for (sender, receiver), spans in pieces.items():
        for begin, finish, values in joined_spans(spans):
            start = -(-(begin - zero) // SECOND)
            stop = (finish - zero) // SECOND
            if start < stop:
                whole = WholeContact(start, stop, *values)
                contacts.setdefault((sender, receiver), []).append(whole)
            if plan.trajectory is None and (stop - start) * SECOND != finish - begin:
                shortened.append(f"{plan.names[sender]} to {plan.names[receiver]}")
    if shortened:
        pairs = first_few(list(dict.fromkeys(shortened)))
        warn(f"contacts are shortened to whole seconds: {pairs}")
    return contacts
