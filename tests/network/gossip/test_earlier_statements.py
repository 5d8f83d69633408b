"""A whole node stores or replaces each statement that it signed before a restart.

Otherwise its digests would differ from its neighbours' until the statement expires.
"""

import pytest

from meshd.core import RecordsLoaded
from protocols.certificate import (
    CertificateOffer,
    CertificateRevocation,
    Revocations,
    TokenRevocation,
)
from protocols.health import HealthReport
from protocols.outage import OutageSchedule
from protocols.record import (
    KINDS,
    Beacon,
    Body,
    BookedRun,
    Bookings,
    LinkState,
    Orbit,
    PassDeviation,
    PassReport,
    Presence,
    Statement,
    Suspicion,
    SuspicionReport,
    kind_of,
    sign,
)
from protocols.sky import SKY_TTL_NS, SkyHoldings, SkyManifest
from protocols.succession import KeyRetirement, Succession
from protocols.tag import tag_of
from protocols.types import HOUR, MINUTE, NodeId
from sim.engine.identity import modelled_signer
from sim.world import World
from tests.network.gossip.gossip_harness import T0, A


def bodies(me: NodeId) -> list[Body]:
    return [
        Presence("a", "", ()),
        LinkState((), ()),
        LinkState((), (1,)),
        SuspicionReport(()),
        SuspicionReport((Suspicion(1, T0),)),
        PassReport(()),
        PassReport((PassDeviation(1, T0, T0 + HOUR, is_up=False),)),
        Bookings((BookedRun(1, 5, T0, T0 + HOUR),)),
        HealthReport(()),
        SkyHoldings(),
        SkyManifest(()),
        Orbit(0, "sat", 1, 0, 53.0, 0.0, 0.0, 0.0, 0.0, 15.0),
        OutageSchedule(me, "", T0, ()),
    ]


def test_every_kind_has_an_example() -> None:
    """Digests leave out beacons, and only operators sign the other exempt kinds."""
    exempt = {Beacon, Revocations, CertificateRevocation, TokenRevocation}
    exempt |= {CertificateOffer, Succession, KeyRetirement}
    assert set(map(type, bodies(A))) == set(KINDS) - exempt


@pytest.mark.parametrize("index", range(len(bodies(A))), ids=map(kind_of, bodies(A)))
def test_an_earlier_statement_is_stored_or_replaced(index: int) -> None:
    world = World(1, start=T0)
    for name in "ab":
        world.add(name)
        world.start(name)
    host = world.host("a")
    body = bodies(host.id)[index]
    if not isinstance(body, LinkState):  # Unlike a planned link, a cable publishes a link state.
        world.connect("a", "b")
    world.run_for(MINUTE)
    ttl_ns = SKY_TTL_NS if isinstance(body, SkyManifest) else HOUR
    earlier = Statement(host.id, 70, T0 - 1, ttl_ns, body)
    world.handle_event(host, RecordsLoaded((sign(earlier, modelled_signer(host.id)),)))
    world.run_for(MINUTE)
    assert world.node("a").gossip.sequence(tag_of(host.id, kind_of(body))) >= earlier.sequence
