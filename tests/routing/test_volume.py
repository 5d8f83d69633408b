"""Tests that a transfer is predicted to continue over as many passes as its size needs."""

from dataclasses import replace

import numpy as np
import pytest

from meshd.orbits.contacts import plan_from_contacts
from meshd.routing import volume
from meshd.routing.router import Router
from protocols.types import MILLISECOND, SECOND, NodeId
from sim.world import World
from sim.world_options import WorldOptions

LIGHT_NS = 3 * MILLISECOND
"""One-way delay of every link."""

MEGABYTE = 10**6
"""Number of bytes that a link of 8 Mb/s carries in one second."""


def router_of(*contacts: tuple[int, int, int, int, int]) -> tuple[Router, list[NodeId]]:
    """Return the first node's router and all ids, for contacts (a, b, begin_s, end_s, MB/s)."""
    rows = [(a, b, begin * SECOND, end * SECOND) for a, b, begin, end, _ in contacts]
    plan = plan_from_contacts(("satellite",) * 3, rows, LIGHT_NS, (0, 10_000 * SECOND))
    rates = [8.0 * MEGABYTE * row[4] for row in sorted(contacts, key=lambda row: (row[2], *row))]
    world = World(1, replace(plan, rate_bps=np.array(rates)), physics=WorldOptions(roster="all"))
    for name in plan.names:
        world.add(name, name)
    world.start()
    world.run_for(MILLISECOND)
    return world.node("n0").router, [world.host(name).id for name in plan.names]


@pytest.mark.parametrize(
    ("at_s", "size_mb", "last_s"),
    [(1, 0, 100), (1, 30, 130), (150, 10, 160), (150, 12, 1_001), (1, 200, 2_020), (1, 241, None)],
)
def test_a_transfer_fills_one_pass_after_another(at_s: int, size_mb: int, last_s: int | None):
    router, ids = router_of((0, 1, 100, 160, 1), (0, 1, 1_000, 1_060, 2), (0, 1, 2_000, 2_060, 1))
    arrival = router.transfer_arrival(ids[1], ids[0], at_s * SECOND, size_mb * MEGABYTE)
    assert arrival == (None if last_s is None else last_s * SECOND + LIGHT_NS)


def test_a_relay_forwards_pieces_at_once_so_the_slowest_link_decides() -> None:
    router, ids = router_of((0, 1, 100, 200, 4), (1, 2, 100, 200, 1))
    arrival = router.transfer_arrival(ids[0], ids[2], SECOND, 40 * MEGABYTE)
    assert arrival == 140 * SECOND + 2 * LIGHT_NS


def test_a_relay_carries_a_transfer_from_one_contact_to_the_next() -> None:
    router, ids = router_of((0, 1, 100, 200, 1), (1, 2, 500, 600, 2))
    arrival = router.transfer_arrival(ids[0], ids[2], SECOND, 40 * MEGABYTE)
    assert arrival == 520 * SECOND + LIGHT_NS


def test_a_transfer_to_the_same_node_takes_no_time_and_one_to_a_stranger_has_no_arrival() -> None:
    router, ids = router_of((0, 1, 100, 200, 1))
    assert router.transfer_arrival(ids[0], ids[0], SECOND, MEGABYTE) == SECOND
    assert router.transfer_arrival(ids[0], NodeId("stranger"), SECOND, 0) is None


def test_the_legs_of_a_transfer_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    router, ids = router_of((0, 1, 100, 101, 1), (0, 1, 200, 201, 1))
    assert router.transfer_arrival(ids[0], ids[1], SECOND, 2 * MEGABYTE) is not None
    monkeypatch.setattr(volume, "LEGS_MAX", 1)
    assert router.transfer_arrival(ids[0], ids[1], SECOND, 2 * MEGABYTE) is None
