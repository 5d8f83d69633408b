"""End-to-end encryption among simulated nodes, some of which cannot encrypt."""

from collections.abc import Iterable
from dataclasses import replace
from typing import Any

import msgspec
import pytest

import protocols
from meshd.core import (
    BlobFailed,
    BlobWanted,
    Event,
    FrameReceived,
    PayloadArrived,
    PayloadLost,
    PayloadOffered,
)
from protocols.bounds import PAYLOAD_BYTES_MAX
from protocols.cipher import is_encrypted
from protocols.features import DECRYPTS, NODE_FEATURES, OLDEST_PEER
from protocols.forward import Packet, site_address
from protocols.priority import Priority
from protocols.types import MINUTE, SECOND, NodeId
from sim.engine.host import Host
from sim.world import World, post_letter
from sim.world_options import WorldOptions
from tests.sim.lattice_worlds import RING, lattice_and_plan
from tests.sim.sample_worlds import START, WORKER, planned

SECRET = b"attack at dawn"

EARLIER_FEATURES = tuple(name for name in NODE_FEATURES if name not in (DECRYPTS, OLDEST_PEER))
"""The features of a node that, like one of release 0.3.0, neither encrypts nor decrypts."""


class Tap:
    """Collects the packets that cross any link, and the payloads that nodes get or lose."""

    def __init__(self, world: World) -> None:
        self.packets: list[Packet] = []
        self.arrived: list[bytes] = []
        self.lost: list[str] = []
        handle = world.handle_event
        record = world.recorder.record

        def handle_event(host: Host, event: Event) -> None:
            if isinstance(event, FrameReceived):
                message = protocols.LINK.decode(event.frame)
                self.packets += [message] if isinstance(message, Packet) else []
            handle(host, event)

        def record_effect(effect: Any, *arguments: Any) -> None:
            if isinstance(effect, PayloadArrived) and effect.port == "app":
                self.arrived.append(effect.payload)
            elif isinstance(effect, PayloadLost) and effect.port == "app":
                self.lost.append(effect.code)
            record(effect, *arguments)

        world.handle_event = handle_event  # type: ignore[method-assign]
        world.recorder.record = record_effect  # type: ignore[method-assign, assignment]

    @property
    def saw_secret(self) -> bool:
        assert self.packets
        return any(SECRET in packet.payload for packet in self.packets)


def configure(world: World, earlier: Iterable[str] = ()) -> None:
    for name in earlier:
        world.host(name).config = replace(world.host(name).config, features=EARLIER_FEATURES)


def line(earlier: str = "", **options: Any) -> tuple[World, Tap]:
    """Start the nodes a - b - c, of which those in `earlier` cannot encrypt."""
    world = World(1, start=START, physics=WorldOptions(**options))
    for name in "abc":
        world.add(name, work=WORKER)
    configure(world, earlier)
    tap = Tap(world)
    world.start()
    world.connect("a", "b")
    world.connect("b", "c")
    world.run_for(2 * SECOND)
    return world, tap


def offer(world: World, source: str, to: NodeId, payload: bytes = SECRET, **more: Any) -> None:
    packet = world.next_packet_id(source)
    world.inject(world.host(source), PayloadOffered(packet, to, "app", payload, MINUTE, **more))


def restart_as(world: World, name: str, features: tuple[str, ...]) -> None:
    world.kill(name)
    world.host(name).config = replace(world.host(name).config, features=features)
    world.restart(name)


@pytest.mark.parametrize("signatures", ["modelled", "ed25519"])
@pytest.mark.parametrize("earlier", ["", "b"])
def test_no_relay_sees_a_payload(earlier: str, signatures: str) -> None:
    world, tap = line(earlier, signatures=signatures)
    offer(world, "a", world.host("c").id)
    world.run_for(SECOND)
    assert tap.arrived == [SECRET]
    assert not tap.saw_secret


def test_real_keys_give_the_same_packets_in_every_run() -> None:
    runs = [line(signatures="ed25519") for _ in range(2)]
    for world, _ in runs:
        offer(world, "a", world.host("c").id)
        world.run_for(SECOND)
    assert runs[0][1].packets == runs[1][1].packets != []


def test_a_batch_is_encrypted_as_a_whole() -> None:
    world, tap = line()
    for _ in range(8):
        offer(world, "a", world.host("c").id, priority=Priority.CONTROL)
    world.run_for(SECOND)
    assert tap.arrived == [SECRET] * 8
    assert "parcel" in {packet.port for packet in tap.packets} and not tap.saw_secret


@pytest.mark.parametrize("size", [0, PAYLOAD_BYTES_MAX])
def test_the_smallest_and_the_largest_payload_arrive(size: int) -> None:
    world, tap = line()
    offer(world, "a", world.host("c").id, bytes(size))
    world.run_for(SECOND)
    assert tap.arrived == [bytes(size)] and all(map(is_encrypted, tap.packets))


def test_a_packet_that_a_relay_has_changed_is_not_delivered() -> None:
    world, tap = line(check_invariants=False)
    offer(world, "a", world.host("c").id)
    world.run_for(SECOND)
    genuine = tap.packets[-1]
    restart_as(world, "c", NODE_FEATURES)  # so that it has forgotten the genuine packet
    world.run_for(10 * SECOND)
    link = world.node("c").neighbours.ready_link(world.host("b").id)
    assert link is not None
    changes: dict[str, Any] = {"id": "q", "source": world.host("b").id, "port": "job"}
    changes |= {"sent_at": START, "expires_at": genuine.expires_at + 1, "hop_limit": 63}
    changes |= {"durable": True, "priority": Priority.BULK, "payload": genuine.payload[1:]}
    macs = (b"", bytes(15), genuine.mac + b"\0")
    changed = [{name: value} for name, value in changes.items()] + [{"mac": mac} for mac in macs]
    for fields in (*changed, {}):
        assert tap.arrived == [SECRET]
        frame = protocols.LINK.encode(msgspec.structs.replace(genuine, **fields))
        world.inject(world.host("c"), FrameReceived(link, frame))
        world.run_for(SECOND // 10)
    assert world.recorder.notes["forged-source"] == len(changed)
    assert tap.arrived == [SECRET, SECRET]


@pytest.mark.parametrize(("source", "destination"), ["ac", "ca"])
def test_a_node_neither_sends_nor_accepts_plain_text(source: str, destination: str) -> None:
    world, tap = line(earlier="c")
    offer(world, source, world.host(destination).id)
    world.run_for(SECOND)
    assert (tap.arrived, tap.lost) == ([], ["encryption-required"])
    assert source == "c" or not tap.packets


def test_a_refused_letter_says_why_and_is_delivered_after_the_upgrade() -> None:
    world, tap = line(earlier="bc")
    letter = post_letter(world, "a", "c", SECRET)
    world.run_for(10 * SECOND)
    assert world.node("a").letters.outbox.refusals == {letter: "encryption-required"}
    restart_as(world, "c", NODE_FEATURES)
    world.run_for(MINUTE)
    assert world.recorder.letters[letter].state == "ok" and not tap.saw_secret


def test_a_fetch_from_a_node_that_cannot_encrypt_fails_at_once() -> None:
    world, _ = line(earlier="c")
    failed: list[str] = []
    world.handlers[BlobFailed] = lambda host, failure: failed.append(failure.code)
    world.inject(world.host("a"), BlobWanted(world.store("c", SECRET), world.host("c").id, MINUTE))
    world.run_for(SECOND)
    assert failed == ["encryption-required"]


def test_a_site_address_outside_a_lattice_is_an_unknown_node() -> None:
    world = planned((0, 1, 0, 1_000))
    tap = Tap(world)
    world.run_for(2 * SECOND)
    offer(world, "n0", site_address(99))
    world.run_for(SECOND)
    assert tap.lost == ["unknown-node"]


def ring(earlier: bool = False) -> tuple[World, Tap, str, str]:
    """Start an arc of a lattice whose two ends are too far apart to know each other."""
    spec, plan = lattice_and_plan(RING)
    world = World(1, plan, physics=WorldOptions(lattice=spec))
    _, first, *_, last = names = plan.names[:7]  # every node reports its load to site 0
    for name in names:
        world.add(name, name, WORKER)
    configure(world, [last] * earlier)
    tap = Tap(world)
    world.start()
    world.run_for(3 * SECOND)
    assert world.host(last).id not in world.node(first).cluster.directory.members
    return world, tap, first, last


@pytest.mark.long
@pytest.mark.parametrize("earlier", [False, True])
def test_an_unknown_node_gets_only_ciphertext(earlier: bool) -> None:
    world, tap, first, last = ring(earlier)
    letter = post_letter(world, first, last, SECRET)
    world.run_for(SECOND // 2)
    assert not tap.saw_secret
    world.run_for(20 * SECOND)
    assert (world.recorder.letters[letter].state == "ok") != earlier
    assert not tap.saw_secret
    is_looked_up = any(p.port == "ping" and p.destination[0] != "@" for p in tap.packets)
    assert is_looked_up == earlier


@pytest.mark.long
@pytest.mark.parametrize("earlier", [False, True])
def test_a_payload_for_a_site_waits_until_the_node_there_is_known(earlier: bool) -> None:
    world, tap, first, _ = ring(earlier)
    for number in range(3):
        offer(world, first, site_address(6), SECRET + bytes([number]))
    world.run_for(SECOND)
    if earlier:
        assert (tap.arrived, tap.lost) == ([], ["encryption-required"] * 3)
    else:
        assert tap.arrived == [SECRET + bytes([number]) for number in range(3)]
    assert not tap.saw_secret


@pytest.mark.long
def test_a_payload_for_a_vacant_site_is_reported_lost_and_never_sent() -> None:
    world, tap, first, _ = ring()
    offer(world, first, site_address(7))
    world.run_for(11 * SECOND)
    assert tap.lost == ["no-route"] and not tap.saw_secret
