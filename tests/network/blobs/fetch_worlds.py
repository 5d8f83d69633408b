"""Simulated meshes with given contacts, in which a station fetches blobs."""

from dataclasses import replace

import numpy as np

from meshd.core import BlobWanted
from meshd.orbits.contacts import plan_from_contacts
from protocols.types import HOUR, MILLISECOND, MINUTE, SECOND, Cid, Instant
from sim.engine.repeated_bytes import modelled_bytes
from sim.world import World
from sim.world_options import WorldOptions

MEGABYTE = 10**6
"""Number of bytes that a link carries in one second by default."""


def world_of(contacts: list[tuple[str, str, int, int]], rate_bps: float = 8.0 * MEGABYTE) -> World:
    """Return a started world with contacts (a, b, begin_s, end_s), one second after time 0."""
    names = sorted({name for row in contacts for name in row[:2]})
    rows = [(names.index(a), names.index(b), t * SECOND, u * SECOND) for a, b, t, u in contacts]
    kinds = ("satellite",) * len(names)
    plan = plan_from_contacts(kinds, rows, 3 * MILLISECOND, (0, 24 * HOUR), names)
    rates = np.full(len(rows), rate_bps)
    plan = replace(plan, rate_bps=rates)
    world = World(1, plan, physics=WorldOptions(roster="all"))
    for name in names:
        world.add(name, name)
    world.start()
    world.run_for(SECOND)
    return world


def fetch(world: World, size: int, priority: int = 5, source: str = "sat", mark: int = 0) -> Cid:
    """Store a blob at the source, and make the node `ground` fetch it."""
    cid = world.host(source).blobs.put(modelled_bytes(mark.to_bytes(8), size))
    world.deliver(world.host("ground"), BlobWanted(cid, world.host(source).id, MINUTE, priority))
    return cid


def has(world: World, cid: Cid) -> bool:
    return cid in world.node("ground").blobs.pins


def arrival(world: World, cid: Cid) -> Instant:
    """Run until a fetch ends, and return the time at which its blob was stored, to 0.1 s."""
    while (progress := world.node("ground").blobs.progress(cid)) is not None:
        world.run_for(max(SECOND // 10, (progress.resumes_at or 0) - world.now))
    assert has(world, cid)
    return world.now
