"""Metrics of a plan's laser topology: connectivity, links per satellite and link churn."""

from typing import NamedTuple

import numpy as np

from meshd.orbits.contacts.intervals import BoolArray, Intervals, merge_adjacent, sorted_intervals
from meshd.orbits.contacts.plan import ContactPlan
from meshd.orbits.contacts.plan_builder import abandoned_acquisitions
from protocols.types import HOUR, MINUTE, Instant

SAMPLES_MAX = 49
"""Maximum number of instants at which the connectivity of a plan is sampled."""


class TopologyMetrics(NamedTuple):
    """Summary statistics of the laser links in a contact plan."""

    largest_component: float
    """Fraction of all satellites in the largest laser-connected component, at the worst sample."""
    degree: float
    """Mean number of laser links per satellite, averaged over time."""
    acquisitions_per_satellite_hour: float
    """Mean number of times per hour that a satellite locks a laser terminal on to a peer.

    Reacquiring the same peer after an outage counts too. In a predicted plan, so does an attempt
    that the policy abandons within the acquisition time.
    """
    lasers: int
    """Number of laser contacts in the plan."""
    contacts: int
    """Number of all contacts in the plan, including ground contacts."""


def topology_metrics(plan: ContactPlan, satellites: int) -> TopologyMetrics:
    """Compute the laser topology metrics of a plan whose first `satellites` sites are satellites.

    Connectivity is sampled about every five minutes, at no more than `SAMPLES_MAX` instants.
    """
    laser = plan.b < satellites
    hours = (plan.end - plan.start) / HOUR
    linked = float((plan.finish - plan.begin)[laser].sum()) / (plan.end - plan.start)
    acquisitions = _acquisitions(plan, laser) + abandoned_acquisitions(plan)
    return TopologyMetrics(
        largest_component=min(_largest(plan, satellites, at) for at in _samples(plan)),
        degree=2 * linked / satellites,
        acquisitions_per_satellite_hour=2 * acquisitions / satellites / hours,
        lasers=int(laser.sum()),
        contacts=plan.n_contacts,
    )


def _acquisitions(plan: ContactPlan, laser: BoolArray) -> int:
    """Count the laser contacts that start inside the window, except mere changes of rate."""
    pair = plan.a[laser].astype(np.int64) * plan.n_sites + plan.b[laser]
    links = merge_adjacent(sorted_intervals(Intervals(pair, plan.begin[laser], plan.finish[laser])))
    return int((links.begin > plan.start).sum())


def _samples(plan: ContactPlan) -> list[Instant]:
    count = int(min(SAMPLES_MAX, max(2, (plan.end - plan.start) // (5 * MINUTE) + 1)))
    return [plan.start + (plan.end - 1 - plan.start) * k // (count - 1) for k in range(count)]


def _largest(plan: ContactPlan, satellites: int, at: Instant) -> float:
    """Return the fraction of satellites in the largest laser-connected component at an instant."""
    # SciPy is imported late, because it would add 0.4 s to the start of every meshsim command.
    from scipy.sparse import coo_array
    from scipy.sparse.csgraph import connected_components

    rows = plan.open_rows(at)
    rows = rows[plan.b[rows] < satellites]
    links = coo_array(
        (np.ones(rows.size, np.int8), (plan.a[rows], plan.b[rows])), (satellites, satellites)
    )
    _, component = connected_components(links, directed=False)
    return float(np.bincount(component).max()) / satellites
