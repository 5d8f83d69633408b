"""Tests that a link keeps to the smaller transfer budget of its two ends."""

from dataclasses import replace

import msgspec
import pytest

import protocols
from meshd.core import (
    BlobWanted,
    FrameReceived,
    LinkDown,
    LinkLost,
    LinkReady,
    LinkUp,
    PayloadOffered,
    Started,
)
from meshd.network.forwarding.custody import custody_row
from meshd.network.forwarding.forwarder import BUSY_NS
from meshd.orbits.contacts import plan_from_contacts
from protocols.forward import Accepted, Refused
from protocols.link import VERSION, Hello
from protocols.priority import Priority
from protocols.transfer_budget import TRANSFER_MEMORY_MB_MAX, TransferBudget, budget_in
from protocols.types import HOUR, MILLISECOND, MINUTE, SECOND, LinkId, PacketId
from sim.engine.medium import Impairment
from sim.engine.repeated_bytes import UnhashedBytes
from sim.world import World
from sim.world_options import WorldOptions
from tests.network.forwarding.forwarder_harness import (
    LINE,
    T0,
    A,
    B,
    C,
    ForwarderHarness,
    P,
    budget_with,
    packet,
    to,
)
from tests.sim.lattice_worlds import best_path, mesh

PIECE = bytes((128 << 10) - 270)
"""A payload of which eight, with their headers, make a mebibyte."""


def tell(harness, event):
    """Give an event to the neighbour table, and return what the forwarder sends because of it."""
    signals = harness.neighbours.handle(event, T0)
    ready = [each for each in signals if isinstance(each, LinkReady | LinkLost)]
    return [effect for each in ready for effect in harness.hear(each)]


def shake_hands(harness, link, memory_mb):
    features = TransferBudget(memory_mb).features
    hello = Hello(VERSION, B, "", "", "", False, T0, T0, features=features)
    tell(harness, LinkUp(LinkId(link), B, True))
    return tell(harness, FrameReceived(LinkId(link), protocols.LINK.encode(hello)))


def flooded(own_mb, peer_mb, count, priority=Priority.BULK, payload=PIECE):
    """Return a node that has offered packets to its neighbour, and the number that it has sent."""
    harness = ForwarderHarness(A, LINE, 1e11, TransferBudget(own_mb))
    shake_hands(harness, 1, peer_mb)
    for n in range(count):
        harness.hear(PayloadOffered(PacketId(f"{n}"), C, "app", payload, MINUTE, priority=priority))
    return harness, harness.forwarder.tables().custody.lane(B, priority).flight_count


@pytest.mark.parametrize(
    ("size", "memory_mb"),
    [("2048", 2048), ("9" * 100, TRANSFER_MEMORY_MB_MAX)]
    + [(odd, 64) for odd in ("", "0", "63", "-128", "1e9", "2G", "²")],
)
def test_any_advertised_size_gives_a_valid_budget(size, memory_mb):
    assert budget_in(("4096", f"transfer.{size}")).memory_mb == memory_mb


@pytest.mark.parametrize(
    ("own_mb", "peer_mb", "priority", "window_mb"),
    [
        (2048, 64, Priority.BULK, 16),
        (64, 2048, Priority.BULK, 16),
        (2048, 68, Priority.BULK, 17),
        (2048, 2048, Priority.INTERACTIVE, 16),
    ],
)
def test_the_smaller_budget_sizes_the_window_for_bulk(own_mb, peer_mb, priority, window_mb):
    assert flooded(own_mb, peer_mb, 140, priority)[1] == 8 * window_mb


@pytest.mark.long
def test_a_small_neighbour_gets_no_more_packets_than_it_could_hold():
    harness, sent = flooded(2048, 64, 3_600, Priority.INTERACTIVE, b"")
    assert (sent, len(harness.held)) == (3_584, 3_600)


@pytest.mark.parametrize("is_loss_noticed", [True, False])
def test_a_neighbour_that_restarts_smaller_gets_a_smaller_window(is_loss_noticed):
    harness, sent = flooded(2048, 2048, 140)
    down = LinkDown(LinkId(1), "silent")
    if is_loss_noticed:
        resent = tell(harness, down) + shake_hands(harness, 2, 64)
    else:
        resent = shake_hands(harness, 2, 64) + tell(harness, down)
    assert (sent, len(resent), len(harness.held)) == (140, 128, 140)


def test_a_full_small_relay_is_offered_no_more_than_one_window():
    harness, sent = flooded(2048, 64, 140)
    harness.get(B, Accepted(PacketId("0"), 1))
    for n in range(1, sent + 1):
        assert harness.get(B, Refused(PacketId(f"{n}"), 1, "busy")) == []
    at, retries = harness.wake()
    assert (at, len(retries)) == (T0 + BUSY_NS, sent)


def test_a_relay_that_restarts_smaller_keeps_its_letters_and_can_still_send():
    letter = msgspec.structs.replace(packet(hops=(A, B)), durable=True)
    rows = [custody_row(msgspec.structs.replace(letter, id=f"{n}")) for n in range(20)]
    harness = ForwarderHarness(B, LINE, budget=budget_with(custody_packets=8))
    assert harness.hear(Started(tuple((row.key, row.value) for row in rows))) == []
    harness.link(A)
    assert harness.offer(A) == [to(A, packet(B, A, (B,)))]
    harness.get(A, Accepted(P, 1))
    further = msgspec.structs.replace(packet(), durable=True)
    assert harness.get(A, further) == [to(A, Refused(P, 1, "busy"))]
    assert len(harness.link(C)) == 7
    harness.get(C, Refused(PacketId("0"), 2, "busy"))
    assert harness.forwarder.next_deadline() == T0 + 2 * BUSY_NS  # It holds two stores' worth.
    for n, row in list(enumerate(rows))[1:]:
        assert replace(row, value=None) in harness.get(C, Accepted(PacketId(f"{n}"), 2))
    assert harness.held == ["0"]
    assert harness.get(A, further)[-1] == to(A, Accepted(P, 1))


# --- whole nodes ----------------------------------------------------------------------------------


def chain(budgets_mb, rates_bps):
    """Return a started world of nodes n0, n1... in a line, with heartbeats and 10 ms a hop."""
    rows = [(n, n + 1, 0, HOUR) for n in range(len(rates_bps))]
    rates = [(rate, rate) for rate in rates_bps]
    kinds = ("satellite",) * len(budgets_mb)
    plan = plan_from_contacts(kinds, rows, 10 * MILLISECOND, (0, HOUR), rates_bps=rates)
    world = World(1, plan, physics=WorldOptions(roster="all", heartbeat_ns=SECOND))
    for name, memory_mb in zip(plan.names, budgets_mb, strict=True):
        host = world.add(name, name)
        host.config = replace(host.config, transfer_memory_mb=memory_mb)
    world.start()
    world.run_for(2 * SECOND)
    return world


@pytest.mark.long
@pytest.mark.parametrize(("planned_bps", "true_bps"), [(1e11, 1e7), (1e6, 1e6)])
def test_pings_and_heartbeats_pass_a_full_window(planned_bps, true_bps):
    world = chain((2048, 2048), (planned_bps,))
    world.medium.impairments[0] = Impairment(rate_bps_max=true_bps)
    links = set(world.host("n0").links)
    cid = world.store("n0", UnhashedBytes(b"12345678", 40 << 20))
    world.deliver(world.host("n1"), BlobWanted(cid, world.host("n0").id, MINUTE))
    world.run_for(10 * SECOND)
    link = world.node("n0").forwarder.tables().custody.link(world.host("n1").id)
    assert link.flight_bytes > (20 << 20 if planned_bps > true_bps else 0)
    ping = world.ping("n0", "n1")
    world.run_for(round(8 * len(PIECE) * SECOND / true_bps) + 50 * MILLISECOND)
    assert world.recorder.sent[ping].arrived_at is not None
    assert set(world.host("n0").links) == links


@pytest.mark.long
def test_a_neighbour_in_a_lattice_learns_the_budget_of_each_start():
    near, far = best_path()[1:3]
    world = mesh([near, far], transfer_memory_mb=2048)
    host = world.host(far)
    budgets = world.node(near).cluster.directory.budgets
    assert budgets[host.id].memory_mb == 2048
    world.kill(far)
    host.config = replace(host.config, transfer_memory_mb=64)
    world.restart(far)
    world.run_for(20 * SECOND)
    assert budgets[host.id].memory_mb == 64
