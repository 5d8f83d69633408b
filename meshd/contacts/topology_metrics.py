"""Metrics of a plan's lasers: connectivity, links a satellite, and how often terminals turn."""

from __future__ import annotations

from typing import NamedTuple

import numpy as np
from scipy.sparse import coo_array
from scipy.sparse.csgraph import connected_components

from meshd.contacts.intervals import BoolArray, Intervals, is_resumed
from meshd.contacts.plan import ContactPlan
from protocols.types import HOUR, MINUTE, Instant

SAMPLES_MAX = 49


class TopologyMetrics(NamedTuple):
    """Lasers of one plan. The component is the least sampled, the degree a mean over time."""

    largest_component: float
    """Part of all satellites that are connected by lasers."""
    degree: float
    acquisitions_per_satellite_hour: float
    """Terminals that turn to a new peer; the same peer again within two minutes does not count."""
    lasers: int
    contacts: int


def topology_metrics(plan: ContactPlan, satellites: int) -> TopologyMetrics:
    """The metrics of a plan; the component is sampled every few minutes of its window."""
    laser = plan.b < satellites
    hours = (plan.end - plan.start) / HOUR
    linked = float((plan.finish - plan.begin)[laser].sum()) / (plan.end - plan.start)
    acquisitions = _acquisitions(plan, laser)
    return TopologyMetrics(
        largest_component=min(_largest(plan, satellites, at) for at in _samples(plan)),
        degree=2 * linked / satellites,
        acquisitions_per_satellite_hour=2 * acquisitions / satellites / hours,
        lasers=int(laser.sum()),
        contacts=plan.n_contacts,
    )


def _acquisitions(plan: ContactPlan, laser: BoolArray) -> int:
    pair = plan.a[laser].astype(np.int64) * plan.n_sites + plan.b[laser]
    begin = plan.begin[laser]
    finish = plan.finish[laser]
    order = np.lexsort((begin, pair))
    links = Intervals(pair[order], begin[order], finish[order])
    return int(((links.begin > plan.start) & ~is_resumed(links)).sum())


def _samples(plan: ContactPlan) -> list[Instant]:
    count = int(min(SAMPLES_MAX, max(2, (plan.end - plan.start) // (5 * MINUTE) + 1)))
    return [plan.start + (plan.end - 1 - plan.start) * k // (count - 1) for k in range(count)]


def _largest(plan: ContactPlan, satellites: int, at: Instant) -> float:
    rows = plan.open_rows(at)
    rows = rows[plan.b[rows] < satellites]
    links = coo_array(
        (np.ones(rows.size, np.int8), (plan.a[rows], plan.b[rows])), (satellites, satellites)
    )
    _, component = connected_components(links, directed=False)
    return float(np.bincount(component).max()) / satellites
