"""Simulated meshes of whole nodes on small lattices."""

from collections.abc import Iterable
from functools import cache

from meshd.orbits.contacts import ContactPlan, policy_with
from meshd.orbits.lattice import Avoid, PathFinder
from meshd.orbits.sky import WALKER_EPOCH, find_city, sky_from_preset
from meshd.routing.lattice_spec import LatticeSpec
from protocols.types import MINUTE, SECOND
from sim.scenario.lattice_plan import plan_of_lattice
from sim.world import World
from sim.world_options import WorldOptions
from tests.sim.sample_worlds import IDLE, WORKER

SHELL = "D:1200:55:168/12/1"
RING = "D:1200:55:160/1/0"
START = WALKER_EPOCH + 12 * 60 * MINUTE


@cache
def lattice_and_plan(code: str) -> tuple[LatticeSpec, ContactPlan]:
    sky = sky_from_preset(code, [find_city("London"), find_city("Sydney")])
    range_km = 400.0 if code == RING else None  # so that a ring has no links that skip along it
    spec = LatticeSpec.of(sky, policy_with(sky, {"isl": "lattice", "isl_range_max_km": range_km}))
    assert spec is not None
    return spec, plan_of_lattice(spec.lattice, START, START + 30 * MINUTE)


def mesh(names: Iterable[str] = (), code: str = SHELL, **options: int) -> World:
    """Start the named sites of a lattice, or all of them, and let their links come up."""
    spec, plan = lattice_and_plan(code)
    world = World(1, plan, physics=WorldOptions(lattice=spec, **options))  # type: ignore[arg-type]
    for name in names or plan.names:
        world.add(name, name, IDLE if name in ("London", "Sydney") else WORKER)
    world.start()
    world.run_for(3 * SECOND)
    return world


def best_path(code: str = SHELL, dead: Iterable[str] = ()) -> list[str]:
    """Return the path from London to Sydney that an offline search finds."""
    lattice = lattice_and_plan(code)[0].lattice
    avoid = Avoid(sites=[lattice.index_of(name) for name in dead])
    ends = lattice.index_of("London"), lattice.index_of("Sydney")
    found = PathFinder(lattice).find(*ends, START + 3 * SECOND, avoid)
    return [lattice.name_of(site) for site in found.sites]
