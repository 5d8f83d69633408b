"""Region and sunlight constraints in a lattice, where positions come from arithmetic, not a plan.

A site's position is sampled on a fixed grid of instants, so all nodes get the same answers.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache

import numpy as np

from meshd.orbits.contacts.coverage import region_margin
from meshd.orbits.lattice import Lattice
from meshd.orbits.sky.regions import SUNLIT, find_region
from meshd.orbits.sky.timescale import format_time
from meshd.routing.lattice_router import LatticeRouter
from meshd.routing.router import Router
from protocols.jobspec import PlacementSpec, RegionSpec
from protocols.types import HOUR, SECOND, Duration, Instant, NodeId

NEAR_GRID = (SECOND, 64)
"""The interval between samples during the next hour, and the number computed at a time."""

FAR_GRID = (10 * SECOND, 2_048)
"""The interval between later samples, and the number computed at a time."""

STOP_MARGIN_NS = SECOND
"""Time by which a stay ends early, which allows for clock errors and for stopping a worker."""

SAMPLE_BLOCKS_MAX = 8_192
"""Size of the cache of blocks of samples, which all nodes in a process share."""


def lattice_of(router: Router) -> Lattice | None:
    """Return the lattice that a node routes in, or None if it is in a flat mesh."""
    return router.lattice if isinstance(router, LatticeRouter) else None


def regions_of(placement: PlacementSpec) -> list[RegionSpec]:
    """Return the regions that a node must be in, with sunlight as one of them."""
    regions = [placement.region] if placement.region else []
    return [*regions, find_region(SUNLIT)] if placement.sunlit else regions


def position_reason(
    router: Router, placement: PlacementSpec, node: NodeId, now: Instant, end: Instant
) -> str:
    """Return why a node of a lattice is not in a job's regions from `now` until `end`, or "".

    It must be inside already, because a shard may start earlier than predicted.
    """
    for region in regions_of(placement):
        where = "in sunlight" if region.area and region.area.sunlit else "over the region"
        if router.site(node) is None:
            return f"it has no orbit, so it is unknown when it is {where}"
        until = stays_until(router, [region], node, now, end)
        if until <= now:
            return f"it is not {where}"
        if until < end:
            return f"it is {where} only until {format_time(until)}, before the shard would end"
    return ""


def stays_until(
    router: Router, regions: Sequence[RegionSpec], node: NodeId, now: Instant, end: Instant
) -> Instant:
    """Return the time, from `now` to `end`, until which a node of a lattice is in all regions."""
    lattice = lattice_of(router)
    site = router.site(node)
    for region in regions:
        if lattice is None or site is None:
            return now
        last = _last_inside(lattice, region, site, now, end + STOP_MARGIN_NS)
        end = max(now, min(end, last - STOP_MARGIN_NS))
    return end


def sites_inside(
    lattice: Lattice, regions: Sequence[RegionSpec], sites: list[int], instants: Sequence[Instant]
) -> list[int]:
    """Return those of some sites that are in all regions at each of some instants."""
    inside = np.array(sites, np.int64)
    for region in regions:
        for at in instants:
            if inside.size:
                times = np.full(inside.size, at, np.int64)
                inside = inside[region_margin(region, lattice.positions(inside, at), times) >= 0]
    return list(inside.tolist())


def _last_inside(
    lattice: Lattice, region: RegionSpec, site: int, now: Instant, end: Instant
) -> Instant:
    """Return the last sample before a site is first outside a region, or one from `end` on."""
    at = now
    while True:
        step_ns, count = NEAR_GRID if at < now + HOUR else FAR_GRID
        first = at - at % (step_ns * count)
        inside = _samples(lattice, region, site, first, step_ns, count)
        outside = inside.find(0, (at - first) // step_ns)
        if outside >= 0:
            return first + (outside - 1) * step_ns
        at = first + count * step_ns
        if at >= end:
            return at


@lru_cache(SAMPLE_BLOCKS_MAX)
def _samples(
    lattice: Lattice, region: RegionSpec, site: int, first: Instant, step_ns: Duration, count: int
) -> bytes:
    """Return 1 for each of `count + 1` instants at which a site is in a region, and 0 otherwise."""
    instants = first + step_ns * np.arange(count + 1, dtype=np.int64)
    positions = lattice.positions(np.full(instants.size, site), instants)
    return (region_margin(region, positions, instants) >= 0).tobytes()
