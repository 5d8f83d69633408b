"""Corrects the contact plan by what the ends of each pass report about it.

A failed link of a connected mesh is a dead link, which routes go around. There is no way around a
pass, so a pass that is late or broken changes the plan itself. Every prediction then sees a gap
with an end, and every machine that sits out planned gaps sits out this one too.
"""

from collections.abc import Iterable
from typing import NamedTuple

import numpy as np

from meshd.cluster.clocks import CORRECTION_MAX_NS
from meshd.cluster.directory import Directory
from meshd.orbits.contacts.plan import WHOLE, ContactPlan, plan_with_rows
from protocols.record import PassDeviation, PassReport
from protocols.types import Instant, NodeId

CORRECTED_PLANS_MAX = 8
"""Number of corrected copies that are cached with a plan, which the nodes of one process share."""


class Correction(NamedTuple):
    """An interval [begin, finish) in which the link between two sites, a < b, defies the plan."""

    a: int
    b: int
    begin: Instant
    finish: Instant
    is_up: bool


class PassReports:
    """The deviations of their passes that all nodes have reported."""

    def __init__(self, me: NodeId) -> None:
        self._me = me
        self._by_author: dict[NodeId, tuple[PassDeviation, ...]] = {}
        self._updated_at: Instant = 0

    def update(self, author: NodeId, report: PassReport, now: Instant) -> None:
        """Replace an author's report, and discard the deviations of all authors that are over.

        A deviation is kept until it is over on every clock within the tolerance. All nodes thus
        apply the same corrections, and a fast clock that is set right has lost none.
        """
        self._updated_at = now
        since = now - CORRECTION_MAX_NS
        reports = {**self._by_author, author: report.deviations}
        current = (
            (node, tuple(d for d in each if d.finish > since)) for node, each in reports.items()
        )
        self._by_author = {node: deviations for node, deviations in current if deviations}

    @property
    def own_missing(self) -> list[int]:
        """The tags of the peers whose links to this node are missing during a predicted pass."""
        own = self._by_author.get(self._me, ())
        return [each.peer for each in own if not each.is_up and each.finish > self._updated_at]

    def corrections(self, directory: Directory) -> tuple[Correction, ...]:
        """Return the reported deviations that are credible, in a canonical order.

        A node believes only itself about its own links. Another link is up outside its contact only
        if both ends say so, because the end behind the gap cannot withdraw its report.
        """
        credible = set()
        claimed = set()
        for author, deviations in self._by_author.items():
            for deviation in deviations:
                for peer in directory.tagged((deviation.peer,)):
                    a = directory.site(author)
                    b = directory.site(peer)
                    if a is None or b is None or peer == self._me:
                        continue
                    span = deviation.begin, deviation.finish
                    correction = Correction(min(a, b), max(a, b), *span, deviation.is_up)
                    if author == self._me or not deviation.is_up or correction in claimed:
                        credible.add(correction)
                    claimed.add(correction)
        return tuple(sorted(credible))


def corrected(
    plan: ContactPlan, corrections: tuple[Correction, ...], absent: frozenset[int]
) -> ContactPlan:
    """Return a plan with the corrections applied, or `plan` itself if there are none.

    The copy omits the contacts of the `absent` sites, which no route uses. A few nodes in a
    catalogue of thousands therefore correct their plan quickly.
    """
    if not corrections:
        return plan
    known: dict[object, ContactPlan] = plan.cache.setdefault("corrected", {})
    if (corrections, absent) not in known:
        if len(known) >= CORRECTED_PLANS_MAX:
            del known[next(iter(known))]
        known[corrections, absent] = _with(plan, corrections, absent)
    return known[corrections, absent]


def _with(
    plan: ContactPlan, corrections: Iterable[Correction], absent: Iterable[int]
) -> ContactPlan:
    is_absent = np.zeros(plan.n_sites, dtype=np.bool_)
    is_absent[[site for site in absent if site < plan.n_sites]] = True
    rows = np.flatnonzero(~(is_absent[plan.a] | is_absent[plan.b]))
    a = plan.a[rows]
    b = plan.b[rows]
    begin = plan.begin[rows]
    finish = plan.finish[rows]
    for each in sorted(corrections, key=lambda each: not each.is_up):
        is_pair = (a == each.a) & (b == each.b)
        overlaps = is_pair & (begin < each.finish) & (each.begin < finish)
        if not each.is_up:
            begin[overlaps] = each.finish
        elif overlaps.any():
            continue  # Its author has another plan, in which the contacts do not include this time.
        elif (before := is_pair & (finish == each.begin)).any():
            finish[before] = min(each.finish, plan.end)
        else:
            begin[is_pair & (begin == each.finish)] = max(each.begin, plan.start)
    kept = begin < finish
    rest = plan_with_rows(plan, rows[kept], (begin[kept], finish[kept]))
    rest.cache[WHOLE] = plan.cache.get(WHOLE, plan)
    return rest
