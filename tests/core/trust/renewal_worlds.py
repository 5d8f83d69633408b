"""Small simulated meshes with certificates, and ways to deliver new ones in them."""

from typing import Literal

import protocols
from meshd.core import PayloadOffered
from meshd.orbits.contacts import plan_from_contacts
from protocols.certificate import SignedCertificate
from protocols.renewal import RENEWAL_PORT, Renewal
from protocols.types import HOUR, MINUTE, SECOND, Duration
from sim.engine.identity import CertificateAuthorities
from sim.world import World
from sim.world_options import WorldOptions
from tests.scheduler.standing.standing_worlds import GROUND
from tests.sim.sample_worlds import IDLE, LIGHT, START, WORKER, add_sites

DAY = 24 * HOUR
"""One day in nanoseconds."""


def certified(world: World, lasts_ns: Duration) -> World:
    """Let the certificates of the nodes that are added next end after some time."""
    world.authorities = CertificateAuthorities(world.seed, "modelled", 1, world.now + lasts_ns)
    return world


def passes(lasts_ns: Duration, roster: Literal["all", "none"] = "all") -> World:
    """A station, renewed for long, and a satellite with passes at minutes 10, 105, 200 and 295."""
    begins = [START + minute * MINUTE for minute in range(10, 300, 95)]
    rows = [(0, 1, begin, begin + 8 * MINUTE) for begin in begins]
    plan = plan_from_contacts(["ground", "satellite"], rows, LIGHT, (START, START + DAY))
    world = certified(World(1, plan, physics=WorldOptions(roster=roster, operators=1)), lasts_ns)
    add_sites(world, WORKER, IDLE)
    world.start()
    world.run_for(SECOND)
    renew(world, GROUND, at=GROUND)
    return world


def chain(lasts_ns: Duration = HOUR) -> World:
    """Three nodes on cables: a, the relay b, and c."""
    world = certified(World(1, start=START, physics=WorldOptions(operators=1)), lasts_ns)
    for name in "abc":
        world.add(name, work=WORKER)
    world.start()
    world.connect("a", "b", LIGHT)
    world.connect("b", "c", LIGHT)
    world.run_for(10 * SECOND)
    return world


def renew(world: World, name: str, at: str, lifetime_ns: Duration = DAY) -> SignedCertificate:
    wanted = world.authorities.renewal(world.host(name).config.trust, world.now, lifetime_ns)
    world.inject(world.host(at), wanted)
    world.run_for(SECOND)
    return wanted.certificate


def own(world: World, name: str) -> SignedCertificate | None:
    return world.node(name).trust.policy.certificate


def state(world: World, name: str, at: str) -> tuple[str, str]:
    return world.node(at).renewals.state(world.host(name).id)


def offer(world: World, source: str, name: str, sealed: SignedCertificate) -> None:
    """Send a certificate without the checks of the node that sends it."""
    payload = protocols.RENEWAL.encode(Renewal(sealed))
    packet = world.next_packet_id(source)
    offered = PayloadOffered(packet, world.host(name).id, RENEWAL_PORT, payload, MINUTE)
    world.inject(world.host(source), offered)
    world.run_for(SECOND)


def reboot(world: World, name: str) -> None:
    world.kill(name)
    world.restart(name)
    world.run_for(SECOND)


def is_linked(world: World, one: str, other: str) -> bool:
    return world.node(one).neighbours.ready_link(world.host(other).id) is not None
