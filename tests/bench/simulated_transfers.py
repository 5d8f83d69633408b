"""Simulates a file transfer between two nodes over one or more parallel relays."""

from collections.abc import Sequence
from dataclasses import replace

import numpy as np

from meshd.core import BlobUnwanted, BlobWanted
from meshd.orbits.contacts import plan_from_contacts
from protocols.bounds import FILE_PART_BYTES
from protocols.types import HOUR, MILLISECOND, MINUTE, SECOND
from sim.world import World

START = 1_000 * SECOND
"""Time at which all contacts begin."""


def side_by_side(mbps: Sequence[float], light_ms: int) -> World:
    """Return a started world in which parallel relays join the first node to the last.

    Args:
        mbps: The rate of each relay's link to the last node. All links from the first node have the
            highest of these rates.
        light_ms: The one-way delay of every link.
    """
    last = len(mbps) + 1
    pairs = [pair for relay in range(1, last) for pair in ((0, relay), (relay, last))]
    contacts = [(*pair, START, START + 2 * HOUR) for pair in pairs]
    plan = plan_from_contacts(("satellite",) * (last + 1), contacts, light_ms * MILLISECOND)
    world = World(1, replace(plan, rate_bps=1e6 * np.array([max(mbps), *mbps])[plan.a]))
    for name in plan.names:
        world.add(name, name)
    world.start()
    world.run_for(20 * SECOND)
    return world


def simulated_s(world: World, size: int) -> float:
    """Fetch `size` bytes part by part, as `meshd blob get` does, and return the time taken."""
    source, *_, target = world.hosts.values()
    began = world.now
    for offset in range(0, size, FILE_PART_BYTES):
        cid = source.blobs.put(offset.to_bytes(8) * (min(FILE_PART_BYTES, size - offset) // 8))
        world.deliver(target, BlobWanted(cid, source.id, MINUTE))
        while target.node.blobs.progress(cid) is not None:
            world.run_for(10 * MILLISECOND)
        assert target.blobs.get(cid) == source.blobs.get(cid)
        world.deliver(target, BlobUnwanted(cid))
        source.blobs.release(cid)
    return (world.now - began) / SECOND
