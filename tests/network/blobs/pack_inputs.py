"""Seeded contents for the tests of packs, and a mesh in which a satellite fetches them."""

import random

from meshd.core import BlobKept, BlobStored, BlobWanted
from protocols.types import HOUR, MINUTE, SECOND, Cid
from sim.world import World
from tests.network.blobs.fetch_worlds import world_of

ALWAYS = (0, 86_400)


def noise(size: int, seed: int = 0) -> bytes:
    """Return bytes that do not compress, so that only a base can make their pack small."""
    return random.Random(seed).randbytes(size)


def table(size: int, seed: int = 0) -> bytes:
    """Return lines of CSV, which compress to about a third."""
    rng = random.Random(seed)
    lines = (f"{n},sensor-{n % 7},{rng.gauss(20, 3):.2f},nominal\n" for n in range(size // 20))
    return "".join(lines).encode()[:size]


def edited(data: bytes, at: int, inserted: bytes = b"a changed line\n", removed: int = 0) -> bytes:
    return data[:at] + inserted + data[at + removed :]


def mesh(contacts=(("ground", "sat", *ALWAYS),), rate_bps: float = 8e6) -> World:
    """Return a started world whose stores keep released blobs, as a daemon's do."""
    world = world_of(list(contacts), rate_bps)
    for name in {name for contact in contacts for name in contact[:2]}:
        world.host(name).blobs.keeps_released = True
    return world


def want(world: World, data: bytes, tenant="alice", node="sat", source="ground") -> Cid:
    """Store a blob at the source for good, and make a node fetch it."""
    cid = world.host(source).blobs.put(data)
    world.deliver(world.host(source), BlobStored(cid, len(data)))
    world.deliver(world.host(source), BlobKept(cid, True))
    world.deliver(world.host(node), BlobWanted(cid, world.host(source).id, MINUTE, tenant=tenant))
    return cid


def finish(world: World, cid: Cid, data: bytes, node="sat") -> None:
    """Run until a fetch ends, which must be with the right content."""
    while (progress := world.node(node).blobs.progress(cid)) is not None:
        assert world.now < 20 * HOUR
        world.run_for(max(SECOND // 10, (progress.resumes_at or 0) - world.now))
    assert world.host(node).blobs.peek(cid) == data


def cost(world: World, data: bytes, tenant="alice", node="sat", source="ground") -> int:
    """Fetch a blob, and return the bytes that all links have carried meanwhile."""
    before = world.medium.bytes_carried
    finish(world, want(world, data, tenant, node, source), data, node)
    return world.medium.bytes_carried - before
