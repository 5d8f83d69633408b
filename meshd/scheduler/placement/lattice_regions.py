"""Region and sunlight constraints in a lattice."""

from __future__ import annotations

from collections.abc import Sequence

from meshd.orbits.geometry import LatticeGeometry
from meshd.orbits.lattice import Lattice
from meshd.routing.lattice_router import LatticeRouter
from meshd.routing.router import Router
from meshd.scheduler.placement.constraints import regions_of as regions_of
from protocols.jobspec import RegionSpec
from protocols.types import Instant, NodeId


def lattice_of(router: Router) -> Lattice | None:
    """Return the lattice that a node routes in, or None if it is in a flat mesh."""
    return router.lattice if isinstance(router, LatticeRouter) else None


def stays_until(
    router: Router, regions: Sequence[RegionSpec], node: NodeId, now: Instant, end: Instant
) -> Instant:
    """Return the time, from `now` to `end`, until which a node of a lattice is in all regions."""
    return router.geometry.stays_until(router.directory.site(node), regions, now, end)


def sites_inside(
    lattice: Lattice, regions: Sequence[RegionSpec], sites: list[int], instants: Sequence[Instant]
) -> list[int]:
    """Return those of some sites that are in all regions at each of some instants."""
    return LatticeGeometry(lattice).sites_inside(regions, sites, instants)
