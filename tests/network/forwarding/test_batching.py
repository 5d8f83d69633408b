"""Tests that an overloaded node batches payloads into one packet without losing any."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

import protocols
from meshd.base.waits import REAL_TIME
from meshd.cluster.local_health import HOPS, PROMPT_NS, WAKES, LocalHealth
from meshd.core import Note, PayloadAccepted, PayloadArrived, PayloadLost, PayloadOffered
from meshd.network.forwarding.batching import (
    FULL_BYTES,
    HELD_MANY,
    PARCEL_PORT,
    SLACK_SHARE,
    SMALL_BYTES,
    PayloadBatcher,
)
from protocols.bounds import PARCEL_PARTS_MAX
from protocols.forward import Accepted, Packet, Parcel, Undelivered
from protocols.priority import Priority
from protocols.types import MILLISECOND, SECOND, NodeId, PacketId
from tests.network.forwarding.forwarder_harness import LINE, T0, A, B, C, ForwarderHarness, to

LATE_NS = 2 * SECOND
"""Acknowledgement delay that makes the node under test consider itself overloaded."""

WAIT_NS = HOPS * LATE_NS // WAKES // SLACK_SHARE
"""Batching interval that results from one acknowledgement that is `LATE_NS` late."""


def busy() -> LocalHealth:
    health = LocalHealth()
    health.on_late_answer(PROMPT_NS + LATE_NS)
    return health


def payload(number: int, to: NodeId = C, priority: Priority = Priority.CONTROL) -> PayloadOffered:
    body = str(number).encode()
    return PayloadOffered(PacketId(f"n{number}"), to, "job", body, 30 * SECOND, priority=priority)


def parts(offer: PayloadOffered) -> list[str]:
    assert offer.port == PARCEL_PORT
    return [part.packet for part in protocols.PARCEL.decode(offer.payload).parts]


def test_an_idle_node_sends_each_payload_at_once() -> None:
    batcher = PayloadBatcher(A, LocalHealth(), REAL_TIME)
    for n in range(6):
        assert batcher.add(payload(n), 0, T0 + n // 2 * 2 * MILLISECOND) == [payload(n)]
    assert batcher.due_at is None


def test_a_large_payload_does_not_overtake_small_ones_of_its_port() -> None:
    """The chunks of a log lie on both sides of the limit, and are shown as they arrive."""
    batcher = PayloadBatcher(A, LocalHealth(), REAL_TIME)
    for n in range(4):
        batcher.add(payload(n), 0, T0)
    large = PayloadOffered(
        PacketId("large"), C, "job", bytes(SMALL_BYTES + 1), 30 * SECOND, priority=Priority.CONTROL
    )
    parcel, last = batcher.add(large, 0, T0)
    assert parts(parcel) == ["n2", "n3"] and last == large


def test_a_burst_is_packed_and_leaves_in_the_same_instant() -> None:
    batcher = PayloadBatcher(A, LocalHealth(), REAL_TIME)
    assert [len(batcher.add(payload(n), 0, T0)) for n in range(5)] == [1, 1, 0, 0, 0]
    assert batcher.due_at == T0
    assert [parts(parcel) for parcel in batcher.flush_due(T0)] == [["n2", "n3", "n4"]]


def test_a_slow_node_batches_payloads_for_one_destination() -> None:
    batcher = PayloadBatcher(A, busy(), REAL_TIME)
    assert batcher.add(payload(0), 0, T0) == [
        payload(0)
    ]  # nothing was sent recently, so it is not delayed
    assert [batcher.add(payload(n), 0, T0 + n) for n in (1, 2)] == [[], []]
    assert batcher.add(payload(3, to=B), 0, T0 + 3) == [payload(3, to=B)]
    assert batcher.due_at == T0 + WAIT_NS
    (parcel,) = batcher.flush_due(T0 + WAIT_NS)
    assert parts(parcel) == ["n1", "n2"]
    assert T0 + WAIT_NS + parcel.lifetime_ns == T0 + 1 + 30 * SECOND  # earliest expiry
    assert batcher.add(payload(4), 0, T0 + WAIT_NS + 1) == []
    assert batcher.flush_due(T0 + 2 * WAIT_NS)[0].packet == "n4"  # a lone payload is not wrapped


def test_many_packets_in_custody_cause_batching_too() -> None:
    batcher = PayloadBatcher(A, LocalHealth(), REAL_TIME)
    assert batcher.add(payload(0), HELD_MANY, T0) == [payload(0)]
    assert batcher.add(payload(1), HELD_MANY, T0) == []
    assert batcher.due_at == T0 + 50 * MILLISECOND


def test_interactive_large_durable_and_urgent_payloads_do_not_wait() -> None:
    batcher = PayloadBatcher(A, busy(), REAL_TIME)
    batcher.add(payload(0), 0, T0)
    large = PayloadOffered(PacketId("l"), C, "job", bytes(SMALL_BYTES + 1), 30 * SECOND)
    durable = PayloadOffered(PacketId("d"), C, "job", b"", 30 * SECOND, durable=True)
    short = PayloadOffered(PacketId("s"), C, "job", b"", SECOND, priority=Priority.CONTROL)
    for offer in (
        payload(1, priority=Priority.INTERACTIVE),
        payload(2, to=A),
        large,
        durable,
        short,
    ):
        assert batcher.add(offer, 0, T0) == [offer]


@pytest.mark.long
@given(st.lists(st.integers(0, SMALL_BYTES), max_size=600))
def test_payloads_leave_once_in_order_and_in_packets_of_bounded_size(
    sizes: list[int],
) -> None:
    batcher = PayloadBatcher(A, busy(), REAL_TIME)
    sent: list[PayloadOffered] = []
    for number, size in enumerate(sizes):
        name = PacketId(f"n{number}")
        offer = PayloadOffered(name, C, "job", bytes(size), 30 * SECOND, priority=Priority.BULK)
        sent += batcher.add(offer, 0, T0 + number)
    sent += batcher.flush_due(T0, all_of_them=True)
    assert batcher.due_at is None
    packets = [[offer.packet] if offer.port == "job" else parts(offer) for offer in sent]
    assert [name for names in packets for name in names] == [f"n{n}" for n in range(len(sizes))]
    assert all(len(names) <= PARCEL_PARTS_MAX for names in packets)
    assert all(len(offer.payload) < FULL_BYTES + 2 * SMALL_BYTES + 50 * 256 for offer in sent)


def test_each_part_is_accepted_lost_and_delivered_like_a_packet_of_its_own() -> None:
    batcher = PayloadBatcher(A, busy(), REAL_TIME)
    for number in range(6):
        bulk = Priority.BULK if number > 2 else Priority.CONTROL
        batcher.add(payload(number, priority=bulk), 0, T0)
    offer, bulky = batcher.flush_due(T0 + WAIT_NS)
    assert batcher.on_accepted(bulky.packet) == [PayloadAccepted(PacketId(n)) for n in ("n4", "n5")]
    lost = PayloadLost(offer.packet, PARCEL_PORT, C, "expired", B)
    assert batcher.on_lost(lost) == [
        PayloadLost(PacketId(name), "job", C, "expired", B) for name in ("n1", "n2")
    ]
    assert batcher.on_lost(lost) == [lost]  # the parts are reported only once
    fields = (offer.packet, A, C, offer.port)
    arrived = PayloadBatcher.unpack(Packet(*fields, offer.payload, T0, T0 + SECOND, 64))
    assert arrived == [
        PayloadArrived(PacketId(f"n{n}"), A, "job", str(n).encode(), T0, (), ()) for n in (1, 2)
    ]
    (note,) = PayloadBatcher.unpack(Packet(*fields, b"no parcel", T0, T0 + SECOND, 64))
    assert isinstance(note, Note) and note.code == "bad-message"


def test_a_slow_forwarder_sends_and_loses_batches() -> None:
    harness = ForwarderHarness(A, LINE)
    harness.link(B)
    harness.router.cluster.local_health.on_late_answer(PROMPT_NS + LATE_NS)
    assert len(harness.hear(payload(0))) == 1
    assert harness.hear(payload(1)) == harness.hear(payload(2)) == []
    harness.get(B, Accepted(PacketId("n0"), 1))
    at, effects = harness.wake()
    assert at == T0 + WAIT_NS and len(effects) == 1
    (custody,) = harness.forwarder.view()
    parcel = protocols.PARCEL.decode(custody.packet.payload)
    assert isinstance(parcel, Parcel) and len(parcel.parts) == 2
    report = protocols.REPORT.encode(Undelivered(custody.packet.id, PARCEL_PORT, C, "expired"))
    lost = harness.hear(PayloadArrived(PacketId("r"), B, "report", report, T0, (), ()))
    assert lost == [PayloadLost(PacketId(f"n{n}"), "job", C, "expired", B) for n in (1, 2)]
    assert effects == [to(B, custody.packet)]
