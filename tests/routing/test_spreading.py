"""Overloaded flows in whole meshes spread over idle paths, and harm nobody by it."""

from unittest.mock import patch

import pytest

from meshd.network.forwarding.detours import Detours
from tests.bench.load import LINK_BPS, goodput_mbps, looped, run_flows

pytestmark = pytest.mark.long

RING = [f"s-1-{slot}" for slot in range(1, 7)]


def on_single_paths(flows, **keys):
    with patch.object(Detours, "choose", lambda self, custody, now: custody):
        return run_flows(flows, **keys)


@pytest.mark.extended
@pytest.mark.parametrize("mode", ["packets", "paths"])
def test_a_flow_of_three_links_fills_three_paths(mode):
    outcome = run_flows([("s-1-1", "s-3-3", 3 * LINK_BPS)], mode=mode, invariants=mode == "packets")
    assert goodput_mbps(outcome) > 28.5
    assert looped(outcome) == 0 and not any(packet.lost for packet in outcome.packets)


@pytest.mark.extended
@pytest.mark.parametrize("destination", ["s-2-2", "s-3-12"], ids=["near", "far"])
def test_a_flow_spreads_in_a_lattice(destination):
    """The far satellite is outside the source's neighbourhood, so each detour needs a search."""
    lattice = {
        "constellation": "D:1200:55:120/5/1",
        "link": {"isl": "lattice", "isl_rate_bps": LINK_BPS},
        "node": {},
        "mode": "full",
    }
    outcome = run_flows([("s-1-1", destination, 2 * LINK_BPS)], **lattice)
    assert goodput_mbps(outcome) > 18
    assert looped(outcome) == 0 and not any(packet.lost for packet in outcome.packets)


def test_flows_that_fit_their_links_keep_their_paths_and_times():
    flows = [("s-1-1", "s-3-3", LINK_BPS / 2), ("s-1-6", "s-2-4", LINK_BPS / 4)]
    spread, single = run_flows(flows), on_single_paths(flows)
    assert [(p.path, p.arrived_at) for p in spread.packets] == [
        (p.path, p.arrived_at) for p in single.packets
    ]


@pytest.mark.extended
def test_detours_cost_little_where_every_link_is_wanted():
    """Six flows of two hops fill a ring one way. Their detours would take four hops each."""
    flows = [(RING[n], RING[(n + 2) % 6], 15e6) for n in range(6)]
    flows += [(RING[n], RING[n - 1], 12e6) for n in (0, 2, 4)]
    ring = {"subset": {"satellites": RING}}
    single = goodput_mbps(on_single_paths(flows, **ring))
    assert single == pytest.approx(60, rel=0.01)
    assert goodput_mbps(run_flows(flows, **ring)) >= 0.98 * single
