"""Measures the topology of a lattice: connectivity, links per satellite and link churn."""

from collections.abc import Callable
from typing import NamedTuple

import numpy as np
from scipy.sparse import csr_array
from scipy.sparse.csgraph import connected_components

from meshd.orbits.contacts.topology_metrics import SAMPLES_MAX, TopologyMetrics
from meshd.orbits.lattice.lattice import Lattice
from meshd.orbits.sky.timescale import DAY
from protocols.errors import InputError
from protocols.types import HOUR, MINUTE, SECOND, Instant

TOPOLOGY_SPAN_MAX_NS = DAY
"""Maximum period over which the topology of a lattice is measured."""

SATELLITE_SAMPLES = 3_100_000
"""Number of satellites times instants at which the whole graph is built, which takes seconds."""

SATELLITE_SECONDS = 3_000_000
"""Number of satellites times seconds for which contacts are followed, which takes seconds."""

FOLLOWED_MIN = 100
"""Minimum number of satellites whose contacts are followed, however long the period is."""

FOLLOWED_MAX = 5_000
"""Maximum number of satellites whose contacts are followed, however short the period is."""

_BATCH = 100_000
"""Number of satellites whose links are computed in one call."""


class LatticeMetrics(NamedTuple):
    """The topology metrics of a lattice, and the sizes of the samples that they come from."""

    metrics: TopologyMetrics
    instants: int
    """Number of instants at which the connectivity of all satellites was computed."""
    followed: int
    """Number of satellites whose contacts gave the other metrics. If all, these are exact."""


def lattice_metrics(
    lattice: Lattice, start: Instant, end: Instant, advance: Callable[[float], None]
) -> LatticeMetrics:
    """Measure a lattice over [start, end), as `topology_metrics` measures a contact plan.

    Args:
        advance: Called repeatedly with the fraction of the work that is done.

    Raises:
        InputError: "bad-duration" if the period exceeds `TOPOLOGY_SPAN_MAX_NS`.
    """
    if end - start > TOPOLOGY_SPAN_MAX_NS:
        raise InputError("bad-duration", "a lattice is measured for at most 1d at once")
    count = lattice.n_satellites
    instants = min(SAMPLES_MAX, (end - start) // (5 * MINUTE) + 1, SATELLITE_SAMPLES // count)
    instants = max(2, instants)
    largest = 1.0
    for number in range(instants):
        at = start + (end - 1 - start) * number // (instants - 1)
        largest = min(largest, _largest_component(lattice, at))
        advance(0.4 * (number + 1) / instants)
    affordable = SATELLITE_SECONDS * SECOND // (end - start)
    followed = min(count, max(FOLLOWED_MIN, min(affordable, FOLLOWED_MAX)))
    # A random sample, because evenly spaced sites could all be of one link class.
    sample = np.random.RandomState(0).permutation(count)[:followed]
    totals = np.zeros(3)
    for number, site in enumerate(sample.tolist()):
        totals += _follow(lattice, site, start, end)
        advance(0.4 + 0.5 * (number + 1) / followed)
    contacts, linked_ns, acquisitions = (totals / followed).tolist()
    lasers = round(contacts * count / 2)
    stations = range(count, lattice.n_sites)
    metrics = TopologyMetrics(
        largest_component=largest,
        degree=linked_ns / (end - start),
        acquisitions_per_satellite_hour=acquisitions * HOUR / (end - start),
        lasers=lasers,
        contacts=lasers + sum(len(lattice.contacts_of(site, start, end)) for site in stations),
    )
    return LatticeMetrics(metrics, instants, followed)


def laser_graph(lattice: Lattice, at: Instant) -> csr_array:
    """Return the adjacency matrix of all satellites at an instant, with a 1 for each terminal."""
    count = lattice.n_satellites
    batches = (np.arange(first, min(first + _BATCH, count)) for first in range(0, count, _BATCH))
    peers = np.concatenate([lattice.laser_peers(each, at).astype(np.int32) for each in batches])
    is_up = peers >= 0
    firsts = np.concatenate([[0], np.cumsum(is_up.sum(axis=1))]).astype(np.int32)
    return csr_array((np.ones(firsts[-1]), peers[is_up], firsts), shape=(count, count))


def _largest_component(lattice: Lattice, at: Instant) -> float:
    graph = laser_graph(lattice, at)
    _, component = connected_components(graph, connection="weak")
    return float(np.bincount(component).max()) / lattice.n_satellites


def _follow(lattice: Lattice, site: int, start: Instant, end: Instant) -> tuple[int, int, int]:
    """Return a satellite's number of laser contacts, their total duration and its acquisitions."""
    contacts = [c for c in lattice.contacts_of(site, start, end) if not lattice.is_station(c.peer)]
    acquisitions = sum(contact.begin > start for contact in contacts)
    return len(contacts), sum(c.finish - c.begin for c in contacts), acquisitions
