"""Removes the intervals in which sites are out of service from a contact plan."""

from typing import NamedTuple

import numpy as np

from meshd.orbits.contacts.plan import WHOLE, ContactPlan, plan_with_rows
from protocols.types import Instant

INTERRUPTED_PLANS_MAX = 8
"""Number of interrupted copies cached with a plan, which the nodes of one process share."""


class Interruption(NamedTuple):
    """An interval [begin, finish) in which a site loses its contacts."""

    site: int
    begin: Instant
    finish: Instant
    lasers_only: bool
    """Whether the site keeps its contacts that have a ground station at one end."""


def interrupted(plan: ContactPlan, interruptions: tuple[Interruption, ...]) -> ContactPlan:
    """Return a plan in which contacts are shortened, split or dropped around interruptions.

    Without any interruption, the result is `plan` itself.
    """
    if not interruptions:
        return plan
    known: dict[tuple[Interruption, ...], ContactPlan] = plan.cache.setdefault("interrupted", {})
    if interruptions not in known:
        if len(known) >= INTERRUPTED_PLANS_MAX:
            del known[next(iter(known))]
        known[interruptions] = _without(plan, interruptions)
    return known[interruptions]


def _without(plan: ContactPlan, interruptions: tuple[Interruption, ...]) -> ContactPlan:
    is_satellite = np.array([kind == "satellite" for kind in plan.kinds])
    is_laser = is_satellite[plan.a] & is_satellite[plan.b]
    rows = np.arange(plan.n_contacts)
    begin = plan.begin.copy()
    finish = plan.finish.copy()
    for each in interruptions:
        is_hit = (plan.a[rows] == each.site) | (plan.b[rows] == each.site)
        is_hit &= (begin < each.finish) & (each.begin < finish)
        hit = np.flatnonzero(is_hit & is_laser[rows] if each.lasers_only else is_hit)
        rows = np.append(rows, rows[hit])
        begin = np.append(begin, np.full(hit.size, each.finish))
        finish = np.append(finish, finish[hit])
        finish[hit] = each.begin
    kept = begin < finish
    rest = plan_with_rows(plan, rows[kept], (begin[kept], finish[kept]))
    rest.cache[WHOLE] = plan.cache.get(WHOLE, plan)
    return rest
