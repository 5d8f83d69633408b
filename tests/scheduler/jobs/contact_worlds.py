"""Simulated meshes of one-letter nodes that are linked by given contacts."""

from meshd.orbits.contacts import plan_from_contacts
from protocols.types import HOUR, MILLISECOND, SECOND
from sim.world import World

ALWAYS = [(0, 4 * HOUR)]
"""The contacts of two nodes that never lose each other."""


def mesh(contacts: dict[str, list[tuple[int, int]]]) -> World:
    """Return a running world of one-letter nodes. Each key of `contacts` names two of them."""
    names = tuple(sorted(set("".join(contacts))))
    rows = [
        (names.index(a), names.index(b), *window)
        for (a, b), windows in contacts.items()
        for window in windows
    ]
    kinds = ("satellite",) * len(names)
    world = World(1, plan_from_contacts(kinds, rows, 3 * MILLISECOND, (0, 4 * HOUR), names))
    for name in names:
        world.add(name, name)
    world.start()
    world.run_for(20 * SECOND)
    return world
