"""One small constellation as a contact plan and as a lattice, for tests that must hold in both."""

from collections.abc import Iterable
from dataclasses import replace
from functools import cache

import pytest

from meshd.orbits.contacts import ContactPlan, LinkPolicy, build_plan, policy_with
from meshd.orbits.geometry import Geometry, LatticeGeometry, PlanGeometry
from meshd.orbits.sky import WALKER_EPOCH, Sky, find_city, sky_from_preset
from meshd.routing.lattice_spec import LatticeSpec
from meshd.scheduler.jobs.holder.admission import WorkPolicy
from protocols.types import HOUR, MINUTE, SECOND
from sim.scenario.lattice_plan import plan_of_lattice
from sim.world import World
from sim.world_options import WorldOptions

PLANES = 12
SLOTS = 14
SATELLITES = PLANES * SLOTS
LONDON = SATELLITES
"""The site of the only ground station."""

START = WALKER_EPOCH + 14 * HOUR - 5 * MINUTE
END = START + 20 * MINUTE

both_geometries = pytest.mark.parametrize("isl", ["plus-grid", "lattice"])
"""Runs a test once for each link policy, which it takes as its argument `isl`."""


@cache
def sky() -> Sky:
    return sky_from_preset(f"D:900:55:{SATELLITES}/{PLANES}/1", [find_city("London")])


def policy_of(isl: str) -> LinkPolicy:
    return policy_with(sky(), {"isl": isl})


@cache
def lattice_spec(isl: str) -> LatticeSpec | None:
    return LatticeSpec.of(sky(), policy_of(isl))


@cache
def plan_of(isl: str) -> ContactPlan:
    """Return the contacts by which the simulator opens links."""
    if spec := lattice_spec(isl):
        return plan_of_lattice(spec.lattice, START, END)
    return build_plan(sky(), policy_of(isl), START, END)


def geometry_of(isl: str) -> Geometry:
    spec = lattice_spec(isl)
    return LatticeGeometry(spec.lattice) if spec else PlanGeometry(plan_of(isl))


def world_of(
    isl: str, sites: Iterable[int], work: WorkPolicy | None = None, upsets_per_h: float = 0.0
) -> World:
    """Start a node at each of some sites, named after it, and let them learn of each other."""
    options = WorldOptions(lattice=lattice_spec(isl), upsets_per_h=upsets_per_h)
    world = World(1, plan_of(isl), physics=options)
    work = work or WorkPolicy(1)
    for site in sites:
        name = sky().names[site]
        world.add(name, name, replace(work, craft=None) if site == LONDON else work)
    world.start()
    world.run_for(5 * SECOND)
    return world
