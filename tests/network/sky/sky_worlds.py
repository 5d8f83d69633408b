"""Functions that publish versions of the sky in a simulated mesh, and read what nodes hold."""

from collections import Counter
from random import Random

from meshd.core import BlobStored, Publish, RecordsLoaded, SendFrame
from meshd.orbits.sky.element_schedule import TICK_NS
from protocols.certificate import Revocations
from protocols.priority import Priority
from protocols.record import Statement, sign
from protocols.sky import SKY_TTL_NS, ListedVersion, SkyManifest
from protocols.types import HOUR, SECOND, NodeId
from sim.engine.host import Host
from sim.engine.identity import modelled_signer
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


def signed(
    world: World, author: NodeId, manifest: SkyManifest, *, key_of: NodeId | None = None
) -> RecordsLoaded:
    """Return the event that loads a manifest, which is signed by its author or with another key."""
    statement = Statement(author, world.now // SECOND, world.now, SKY_TTL_NS, manifest)
    return RecordsLoaded((sign(statement, modelled_signer(key_of or author)),))


def count_blob_bytes(world: World) -> Counter[tuple[str, str]]:
    """Return a counter of the bytes of blobs that cross each link from now on, by its ends."""
    sent: Counter[tuple[str, str]] = Counter()

    def send(host: Host, effect: SendFrame) -> None:
        if effect.priority == Priority.BULK:
            links = {each.link: each.node for each in world.node(host.name).neighbours.view()}
            if effect.link in links:
                sent[host.name, world.name_of(links[effect.link])] += len(effect.frame)
        world.links.send(host, effect)

    world.handlers[SendFrame] = send
    return sent


def revoke(world: World, at: str, *serials: int) -> None:
    operator = world.authorities.ids[0]
    statement = Statement(operator, max(serials), world.now, 1_000 * HOUR, Revocations(serials))
    world.inject(world.host(at), RecordsLoaded((sign(statement, modelled_signer(operator)),)))
    world.run_for(5 * SECOND)
