"""Finds the satellites that a ground policy starves: they are in view, but get almost no link."""

import numpy as np

from meshd.base.names import some_names
from meshd.orbits.contacts.link_policy import LinkPolicy
from meshd.orbits.contacts.plan import WHOLE, ContactColumns, ContactPlan
from meshd.orbits.contacts.plan_builder import passes_in_view
from meshd.orbits.contacts.trajectory import FloatArray
from meshd.orbits.kernels.matching import parts
from meshd.orbits.sky.timescale import format_time
from protocols.types import MINUTE, SECOND

STARVED_FRACTION = 0.25
"""Fraction of an equal share of the antennas' time below which a satellite starves."""

SHARE_MIN_NS = MINUTE
"""Equal share below which a satellite has been in view too briefly to be called starved."""

_WARNING = "starvation"
"""The key in `ContactPlan.cache` under which a plan keeps the description of its starvation."""


def can_starve(policy: LinkPolicy) -> bool:
    """Return whether a ground policy can keep preferring some satellites to others."""
    return policy.ground in ("highest", "longest")


def describe_starvation(plan: ContactPlan, policy: LinkPolicy) -> str:
    """Return a sentence that names the satellites that starve in a plan, or "" if none does.

    Satellites that lasers connect count together, because any of them can relay for the others.
    """
    if not can_starve(policy):
        return ""
    plan = plan.cache.get(WHOLE, plan)
    if _WARNING not in plan.cache:
        plan.cache[_WARNING] = _describe(plan, policy)
    return str(plan.cache[_WARNING])


def starvation_warnings(plan: ContactPlan, policy: LinkPolicy, setting: str) -> list[str]:
    """Return a warning if satellites starve. `setting` is how its reader would select `fair`."""
    found = describe_starvation(plan, policy)
    return [f"{found}; {setting} shares the antennas"] if found else []


def _describe(plan: ContactPlan, policy: LinkPolicy) -> str:
    count = plan.kinds.count("satellite")
    a = plan.a.astype(np.int64)
    b = plan.b.astype(np.int64)
    component = parts(a[b < count], b[b < count], count)
    if not component.any():
        return ""
    share_ns = np.zeros(count)
    for passes in passes_in_view(plan):
        share_ns += np.bincount(component[passes.a], _shares_ns(passes, policy.antennas), count)
    is_ground = (a < count) & (b >= count)
    linked_ns = np.bincount(component[a[is_ground]], (plan.finish - plan.begin)[is_ground], count)
    is_starved = (share_ns >= SHARE_MIN_NS) & (linked_ns < STARVED_FRACTION * share_ns)
    sites = np.flatnonzero(is_starved[component]).tolist()
    if not sites:
        return ""
    worst = min(sites, key=lambda site: linked_ns[component[site]] / share_ns[component[site]])
    return (
        f"the ground policy {policy.ground} starves {some_names([plan.names[s] for s in sites])}: "
        f"until {format_time(plan.end)}, {plan.names[worst]} reaches a station for "
        f"{linked_ns[component[worst]] / SECOND:,.0f} s, but an equal share of its passes is "
        f"{share_ns[component[worst]] / SECOND:,.0f} s"
    )


def _shares_ns(passes: ContactColumns, antennas: int) -> FloatArray:
    """Return the link time of each pass if the satellites in view shared the antennas equally."""
    shares = np.zeros(passes.a.size)
    for station in np.unique(passes.b).tolist():
        rows = passes.b == station
        edges = np.concatenate([passes.begin[rows], passes.finish[rows]])
        instants, places = np.unique(edges, return_inverse=True)
        rises, sets = np.split(places, 2)
        in_view = np.cumsum(np.bincount(places, np.repeat((1, -1), rises.size)))[:-1]
        served = np.diff(instants) * antennas / np.maximum(in_view, antennas)
        total = np.concatenate([[0], np.cumsum(served)])
        shares[rows] = total[sets] - total[rises]
    return shares
