"""Worlds whose true passes are listed by hand beside the predicted ones."""

from meshd.orbits.contacts import plan_from_contacts
from protocols.types import HOUR, MILLISECOND, SECOND
from sim.world import World
from sim.world_options import WorldOptions


def world_with(predicted, true, *, seed=1, cables=(), **options) -> World:
    """Return a running world, given its passes as (station, satellite, start, end) in seconds."""
    stations = sorted({each[0] for each in predicted}.union(*cables))
    names = (*sorted({each[1] for each in predicted}.difference(stations)), *stations)
    kinds = ["ground" if name in stations else "satellite" for name in names]

    def plan_of(passes):
        rows = [
            (names.index(a), names.index(b), round(s * SECOND), round(e * SECOND))
            for a, b, s, e in passes
        ]
        return plan_from_contacts(kinds, rows, 3 * MILLISECOND, (0, 8 * HOUR), names)

    physics = WorldOptions(truth=plan_of(true), **{"roster": "all", **options})
    world = World(seed, plan_of(predicted), physics=physics)
    for name in names:
        world.add(name, name)
    world.start()
    for cable in cables:
        world.connect(*cable)
    world.run_for(SECOND)
    return world


def is_linked(world: World, name: str, peer: str) -> bool:
    return world.node(name).neighbours.ready_link(world.host(peer).id) is not None


def verdict(world: World, name: str, on: str) -> str | None:
    return world.node(name).membership.verdict(world.host(on).id)
