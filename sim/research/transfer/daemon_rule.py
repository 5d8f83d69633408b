"""Estimates how long daemons would take for a transfer, with their own paths and request window.

The paths are chosen by the daemons' code, at sample instants. The estimate is a best case: it
leaves out CPU time and retransmissions. Daemons request data end to end, so they make hardly any
progress unless a whole path is up.
"""

import math
from typing import NamedTuple

import numpy as np

from meshd.network.blobs.paths import (
    MULTIPATH_BYTES_MIN,
    choose_paths,
    initial_window_at,
)
from meshd.orbits.contacts.planned_links import links_in_plan, links_in_sky
from meshd.routing.lattice_router import NEIGHBOURHOOD_HOPS
from meshd.routing.route_cache import DeadLinks
from meshd.routing.router import PredictedHop, Prediction
from protocols.bounds import BLOB_BYTES_MAX, CHUNK_BYTES_MAX, FILE_PART_BYTES
from protocols.transfer_budget import DAEMON_THROUGHPUT_BPS, TransferBudget, derive_memory_mb
from protocols.types import SECOND, Instant, NodeId
from sim.research.study import Study
from sim.research.transfer.capacity import EndCapacity
from sim.research.transfer.links import TimedPath, TransferLinks, links_along

SAMPLES_MIN = 4
"""Number of instants that are sampled however much work they take."""

SAMPLES_MAX = 64
"""Maximum number of sampled instants."""

SAMPLING_US = 4e6
"""Work after which no further instants are sampled."""

GOLDEN_SHARE = (5**0.5 - 1) / 2
"""Step between samples, as a share of the period. It spreads any number of them evenly."""


class DaemonRates(NamedTuple):
    """The paths and rates that the daemons' rule achieves while both ends have a link."""

    paths: float
    paths_bps: float
    """The total rate of the paths, which an unlimited request window would reach."""
    window_bps: float
    """The rate with the request window that daemons have, and with its slow start."""


def budget_of_ends(study: Study) -> TransferBudget:
    """Return the smaller default budget of the daemons at a transfer's ends, with ample memory."""
    links_of = (
        links_in_sky(study.sky, study.policy) if study.has_orbits else links_in_plan(study.plan)
    )
    sizes_mb = (derive_memory_mb(links_of(end), DAEMON_THROUGHPUT_BPS, 0) for end in study.places)
    return TransferBudget(min(sizes_mb))


def window_bytes(budget: TransferBudget) -> int:
    """Return the most data that a daemon has requested at any time, over all paths together."""
    return budget.receiver_pieces * CHUNK_BYTES_MAX


def mean_rates(
    links: TransferLinks,
    capacity: EndCapacity,
    size_bytes: int,
    is_lattice: bool,
    budget: TransferBudget,
) -> DaemonRates:
    """Return the daemons' mean rates over the times at which both ends have a link."""

    def sample(overlap_s: float) -> DaemonRates:
        work_max_us = links.work_us + SAMPLING_US
        samples: list[DaemonRates] = []
        for number in range(SAMPLES_MAX):
            if number >= SAMPLES_MIN and links.work_us > work_max_us:
                break
            share = (0.5 + number * GOLDEN_SHARE) % 1
            at = capacity.start + int(capacity.seconds_for_overlap(share * overlap_s) * SECOND)
            paths = _paths_at(links, at, is_lattice)
            used = paths if size_bytes >= MULTIPATH_BYTES_MIN else paths[:1]
            samples.append(_rates_of(used, size_bytes, budget))
        return DaemonRates(*np.mean(samples, axis=0).tolist())

    if not capacity.overlap_s:
        return DaemonRates(0.0, 0.0, 0.0)
    rates = sample(capacity.overlap_s)
    if rates.window_bps * capacity.overlap_s > 2 * 8 * size_bytes:
        # The transfer ends early in the period, so the early instants are the ones that count.
        early = sample(8 * size_bytes / rates.window_bps)
        return early if early.window_bps else rates
    return rates


def _paths_at(links: TransferLinks, at: Instant, is_lattice: bool) -> list[TimedPath]:
    """Return the paths that the target's daemon would fetch over at an instant."""
    found: dict[DeadLinks, TimedPath] = {}

    def predict(dead: DeadLinks) -> Prediction | None:
        # In a lattice, a node can predict a detour only within its neighbourhood.
        if dead and is_lattice and len(found[()].sites) - 1 > NEIGHBOURHOOD_HOPS:
            return None
        avoid = [link for a, b in dead for link in links_along((int(a), int(b)))]
        path = links.find([links.source], at, avoid, SECOND)
        if path is None:
            return None
        found[dead] = path
        nodes = [NodeId(str(site)) for site in path.sites]
        return Prediction(at, nodes[0], tuple(PredictedHop(node, at, at) for node in nodes[1:]))

    return [found[dead] for dead in choose_paths(predict) if dead in found]


def _rates_of(paths: list[TimedPath], size_bytes: int, budget: TransferBudget) -> DaemonRates:
    """Share the request window among some paths, of which the shortest come first.

    Each blob of a file begins with slow start, in which the window at best doubles per round trip.
    """
    blob_bits = 8 * (size_bytes if size_bytes <= BLOB_BYTES_MAX else FILE_PART_BYTES)
    window_bits = 8.0 * window_bytes(budget)
    total_bps = 0.0
    for path in paths:
        sending_s = sum(8 * CHUNK_BYTES_MAX / rate_bps for rate_bps in path.rates_bps)
        round_trip_s = 2 * path.delay_ns / SECOND + sending_s
        in_flight_bits = min(window_bits, min(path.rates_bps) * round_trip_s)
        window_bits -= in_flight_bits
        total_bps += in_flight_bits / round_trip_s
    if paths:
        pieces = min(8.0 * window_bytes(budget) - window_bits, blob_bits) / 8 / CHUNK_BYTES_MAX
        first = initial_window_at(min(paths[0].rates_bps), 2 * paths[0].delay_ns, budget)
        start_s = math.log2(max(1.0, pieces / first)) * 2 * paths[0].delay_ns / SECOND
        total_bps = blob_bits / (blob_bits / total_bps + start_s)
    return DaemonRates(len(paths), sum(min(path.rates_bps) for path in paths), total_bps)
