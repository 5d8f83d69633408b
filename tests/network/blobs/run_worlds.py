"""Simulated meshes in which the node `z` fetches a large blob from `a`."""

from dataclasses import replace
from itertools import pairwise

import numpy as np

import protocols
from meshd.core import BlobWanted, Event, FrameReceived
from meshd.orbits.contacts import plan_from_contacts
from protocols.blob import BLOB_PORT
from protocols.bounds import CHUNK_BYTES_MAX
from protocols.forward import Packet
from protocols.priority import Priority
from protocols.transfer_budget import TRANSFER_MEMORY_MB
from protocols.types import HOUR, MILLISECOND, MINUTE, SECOND, Cid, Duration
from sim.engine.host import Host
from sim.engine.repeated_bytes import RepeatedBytes
from sim.world import World
from sim.world_options import WorldOptions
from tests.network.blobs.piece_fetches import T0

OPTIONS = WorldOptions(roster="all", transfer_memory_mb=TRANSFER_MEMORY_MB)


class Transfer:
    """A fetch from `a` to `z`, with the number of pieces in each packet that a link carries."""

    def __init__(self, world: World, pieces: int, source: str = "a", sink: str = "z") -> None:
        self.world = world
        self.sink = sink
        self.pieces: dict[tuple[str, str], list[int]] = {}
        self.packets: set[type] = set()
        handle = world.handle_event

        def handle_event(host: Host, event: Event) -> None:
            if isinstance(event, FrameReceived) and len(event.frame) > CHUNK_BYTES_MAX:
                self._count(host, protocols.LINK.decode(event.frame))
            handle(host, event)

        world.handle_event = handle_event
        self.began_at = world.now
        self.cid = self.want(pieces, source)

    def _count(self, host: Host, packet: object) -> None:
        if isinstance(packet, Packet) and (packet.port, packet.priority) == (
            BLOB_PORT,
            Priority.BULK,
        ):
            link = self.world.name_of(packet.hops[-1].node), host.name
            self.pieces.setdefault(link, []).append(len(packet.payload) // CHUNK_BYTES_MAX)
            self.packets.add(type(packet))

    def want(self, pieces: int, source: str = "a") -> Cid:
        host = self.world.host(source)
        cid = self.world.store(source, RepeatedBytes(b"%08d" % pieces, pieces * CHUNK_BYTES_MAX))
        self.world.deliver(self.world.host(self.sink), BlobWanted(cid, host.id, MINUTE))
        return cid

    def longest(self, link: str) -> int:
        """Return the most pieces that one packet has carried over a link such as "az"."""
        return max(self.pieces.get((link[0], link[1]), [0]))

    def until_runs(self, link: str) -> None:
        """Run until two runs have crossed a link, so that the next ones are on their way."""
        counts = self.pieces.setdefault((link[0], link[1]), [])
        self.world.run_while(lambda: sum(n > 1 for n in counts) < 2, self.world.now + MINUTE)
        assert self.longest(link) > 1 and not self.is_whole

    @property
    def is_whole(self) -> bool:
        """Whether the blob is stored, which it is only once its hash has been checked."""
        return self.cid in self.world.node(self.sink).blobs.pins

    def finish(self) -> Duration:
        """Run until the blob is whole, and return the time since it was wanted."""
        self.world.run_while(lambda: not self.is_whole, self.world.now + 30 * MINUTE)
        assert self.is_whole
        return self.world.now - self.began_at


def cables(rates_bps: dict[str, float], delay_ns: Duration = MILLISECOND) -> World:
    """Return a started world whose cables, such as "az", have rates that no node is told."""
    world = World(1, start=T0, physics=OPTIONS)
    for name in sorted(set("".join(rates_bps))):
        world.add(name)
    world.start()
    for (a, b), rate_bps in rates_bps.items():
        world.connect(a, b, delay_ns, (rate_bps, rate_bps))
    world.run_for(5 * SECOND)
    return world


def line(names: str, rate_bps: float) -> World:
    return cables({a + b: rate_bps for a, b in pairwise(names)})


def contacts(*rows: tuple[str, float, float, float]) -> World:
    """Return a world at its third second, with contacts (link, begin_s, end_s, rate_bps)."""
    names = sorted({name for row in rows for name in row[0]})
    spans = [
        (names.index(a), names.index(b), round(begin * SECOND), round(end * SECOND))
        for (a, b), begin, end, _ in rows
    ]
    plan = plan_from_contacts(("satellite",) * len(names), spans, MILLISECOND, (0, HOUR), names)
    plan = replace(plan, rate_bps=np.array([row[3] for row in rows]))
    world = World(1, plan, physics=OPTIONS)
    for name in names:
        world.add(name, name)
    world.start()
    world.run_for(3 * SECOND)
    return world
