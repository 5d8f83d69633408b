"""Tests that a packet is delivered only if it really comes from the node named as its source."""

import msgspec
import pytest

from meshd.core import Note, PayloadArrived
from protocols.forward import Accepted, Packet, authentic
from protocols.priority import Priority
from protocols.types import SECOND
from sim.engine.identity import modelled_authenticator
from tests.network.forwarding.forwarder_harness import (
    END,
    LINE,
    T0,
    A,
    B,
    C,
    D,
    ForwarderHarness,
    P,
    arrived,
    packet,
    to,
)


def forgeries() -> list[Packet]:
    """Return packets that relay A could forge for B, by altering or re-signing genuine ones."""
    foreign = packet(C, B, (C, A))
    own = packet(B, C, (B, A))
    changed = dict(id="q", source=D, port="job", payload=b"ho", sent_at=T0 + 1, expires_at=END)
    changed |= dict(hop_limit=63, durable=True, priority=Priority.CONTROL)
    return [
        *(msgspec.structs.replace(foreign, **{name: value}) for name, value in changed.items()),
        *(
            msgspec.structs.replace(packet, mac=mac)
            for packet in (foreign, own)
            for mac in (b"", bytes(16))
        ),
        authentic(foreign, modelled_authenticator(A)),
        msgspec.structs.replace(packet(C, D, (C, A)), destination=B),
        msgspec.structs.replace(own, payload=b"ho"),
        packet(B, B, (A,), by=A),
    ]


@pytest.mark.parametrize("forged", forgeries())
def test_a_packet_that_its_source_did_not_send_is_dropped(forged: Packet) -> None:
    """The relay of a forged packet is not penalised, and the genuine packet is still delivered."""
    harness = ForwarderHarness(B, LINE)
    harness.link(A)
    fields = {"packet": forged.id, "source": forged.source, "port": forged.port, "via": A}
    accepted = to(A, Accepted(forged.id, len(forged.hops)))
    assert harness.get(A, forged) == [accepted, Note("forged-source", fields)]
    assert harness.held == []
    assert arrived(C, C, A, B) in harness.get(A, packet(C, B, (C, A)))


def test_packets_for_other_nodes_are_relayed_unverified() -> None:
    """Only a packet's source and destination have the key to verify it."""
    harness = ForwarderHarness(B, LINE)
    harness.link(A)
    harness.get(A, msgspec.structs.replace(packet(), mac=b""))
    assert harness.held == [P]


def test_an_expired_packet_is_not_delivered() -> None:
    """Delivering expired packets would let a relay replay a packet at any later time."""
    harness = ForwarderHarness(C, LINE)
    harness.link(B, now=T0 + 60 * SECOND)
    effects = harness.get(B, packet(A, C, (A, B)), now=T0 + 60 * SECOND)
    assert not any(isinstance(effect, PayloadArrived) for effect in effects)
    assert harness.held == ["p!"]  # only the loss report is held
