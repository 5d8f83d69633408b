"""A clock within the tolerance does not hold packets up while a path is open."""

import pytest

from meshd.routing.plan_router import PlanRouter
from protocols.forward import Accepted
from protocols.types import SECOND
from sim import Simulation
from tests.network.forwarding.forwarder_harness import (
    END,
    LINE,
    T0,
    A,
    B,
    D,
    ForwarderHarness,
    P,
    packet,
    to,
)

CHAIN = ("xy", "yz", "zd")
"""Cables that always join x to d."""

TRIANGLE = (*CHAIN, "yw", "wx")
"""The same with a loop of three nodes."""


def paths_under_skew(cables: tuple[str, ...], source: str, skewed: str, by_s: int) -> set[str]:
    """Send packets to d around the passes of x, check that none waits, and return their paths."""
    scenario = {
        "members": sorted(set("".join(cables))),
        "cables": [{"between": list(pair), "light": "10ms"} for pair in cables],
        "contacts": [
            {"between": ["x", "d"], "from": f"{at}s", "to": f"{at + 100}s"} for at in (0, 300, 600)
        ],
        "contact_light": "2ms",
        "duration": "400s",
        "mode": "full",
    }
    with Simulation(scenario) as mesh:
        mesh.run_until(70)
        mesh.do("skew", nodes=list(skewed), by=f"{by_s}s")
        names = []
        for at in (275, 285, 295) if by_s > 0 else (105, 115, 125):
            mesh.run_until(at)
            names.append(mesh.send(source, "d"))
        mesh.run_until(at + 1)
        packets = [mesh.packet(name) for name in names]
        assert all(each.latency_ns and each.latency_ns < SECOND for each in packets), packets
        return {"".join(each.path) for each in packets}


@pytest.mark.long
@pytest.mark.parametrize("by_s", [30, -60])
def test_a_relay_with_a_wrong_clock_sends_no_packet_back(by_s: int) -> None:
    assert paths_under_skew(CHAIN, "x", "y", by_s) == {"xyzd"}


@pytest.mark.long
@pytest.mark.extended
@pytest.mark.parametrize("by_s", [60, -30])
@pytest.mark.parametrize(("source", "skewed"), [("x", "yw"), ("w", "y"), ("y", "y"), ("w", "yzw")])
def test_no_packet_waits_in_a_longer_loop(source: str, skewed: str, by_s: int) -> None:
    assert paths_under_skew(TRIANGLE, source, skewed, by_s)


@pytest.mark.long
@pytest.mark.extended
@pytest.mark.parametrize("cables", [CHAIN, TRIANGLE])
def test_no_packet_waits_if_relays_do_send_it_back(monkeypatch, cables: tuple[str, ...]) -> None:
    monkeypatch.setattr(PlanRouter, "_onward_hop", lambda *_: None)
    assert paths_under_skew(cables, "x", "y", 30)


def test_the_only_open_link_is_spared_at_the_first_return_alone() -> None:
    harness = ForwarderHarness(A, [*LINE, (0, 3, T0 + 20 * SECOND, END)])
    harness.link(B)
    harness.router.cluster.clocks.learn(B, -30 * SECOND)
    again = packet(to=D, hops=(A, B, A))
    assert harness.get(B, packet(to=D, hops=(A, B))) == [to(B, Accepted(P, 2)), to(B, again)]
    assert harness.get(B, packet(to=D, hops=(A, B, A, B))) == [to(B, Accepted(P, 4))]
