"""Functions that publish versions of the sky in a simulated mesh, and read what nodes hold."""

from __future__ import annotations

from random import Random

from meshd.core import BlobStored, Publish
from meshd.orbits.sky.element_schedule import TICK_NS
from protocols.sky import SKY_TTL_NS, ListedVersion, SkyManifest
from sim.world import World


def stored(world: World, name: str, number: int, size: int = 1_000) -> ListedVersion:
    """Store random bytes on a node, and list them as a version that is `number` ticks ahead."""
    host = world.host(name)
    cid = host.blobs.put(Random(f"{name} {number} {world.now}").randbytes(size))
    world.inject(host, BlobStored(cid, size))
    at = world.now - world.now % TICK_NS + number * TICK_NS
    return ListedVersion(number, at, world.now, cid, size)


def publish(world: World, name: str, *versions: ListedVersion) -> None:
    host = world.host(name)
    world.inject(host, Publish(SkyManifest(versions, host.config.trust.certificate), SKY_TTL_NS))


def numbers(world: World, name: str) -> list[int]:
    """Return the numbers of the versions that a node holds."""
    return [each.listed.number for each in world.node(name).sky.held()]
