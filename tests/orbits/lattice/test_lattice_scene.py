"""What the dashboard draws of a lattice, against the lattice's own positions and searches."""

import math

import msgspec
import numpy as np
import pytest

from meshd.orbits.lattice import Avoid, PathFinder
from meshd.orbits.sky.propagate import EARTH_RADIUS_KM
from meshd.orbits.sky.stations import to_fixed
from meshd.queries.lattice_predictor import LatticePredictor
from meshd.queries.scene.known_loads import ZONES_MAX, zone_loads
from meshd.queries.scene.lattice import lattice_frame
from meshd.queries.scene.schema import SceneNode, SceneZone
from meshd.scheduler.zones.directory import ZoneSummary
from meshd.scheduler.zones.layout import layout_of
from protocols.types import MINUTE, SECOND
from tests.orbits.lattice.whole_graph import START, lattice_of


@pytest.mark.parametrize("preset", ["spacex-odc", "kuiper", "iridium"])
def test_the_formula_of_a_shell_gives_the_names_and_positions_of_its_satellites(
    preset: str,
) -> None:
    lattice = lattice_of(preset)
    frame = lattice_frame(LatticePredictor(lattice), START, (), None)
    assert frame.satellites == 0 and len(msgspec.json.encode(frame)) < 50_000
    at = START + 200 * SECOND
    for site in np.random.default_rng(1).integers(lattice.n_satellites, size=50).tolist():
        number, plane, slot = lattice.address_of(site)
        shell = frame.shells[number]
        assert f"{shell.prefix}{plane + 1}-{slot + 1}" == lattice.name_of(site)
        node = shell.node + plane * shell.node_step + 200 * shell.node_rate
        phase = shell.phase + plane * shell.phase_step + 200 * shell.phase_rate
        phase += slot * math.tau / shell.slots
        flat = complex(math.cos(phase), math.sin(phase) * math.cos(shell.inclination))
        flat *= np.exp(1j * node)
        drawn = np.array([flat.real, flat.imag, math.sin(phase) * math.sin(shell.inclination)])
        exact = to_fixed(lattice.positions([site], at)[None], np.array([at]))[0, 0]
        assert drawn * shell.radius * EARTH_RADIUS_KM == pytest.approx(exact, abs=0.1)


def test_a_frame_lists_the_contacts_among_known_sites_and_all_of_the_requested_one() -> None:
    lattice = lattice_of("spacex-odc")
    frame = lattice_frame(LatticePredictor(lattice), START, (5, 6, 900), 300_000)
    rows = np.frombuffer(frame.contacts, "<i4").reshape(-1, 4)
    sites = list(map(lattice.index_of, frame.names))
    linked = {frozenset((sites[a], sites[b])) for a, b, begin, _ in rows.tolist() if begin == 0}
    own = {frozenset((300_000, peer)) for peer in lattice.peers_of(300_000, START)}
    assert linked == {frozenset((5, 6)), *own} and 900 in sites


def test_a_span_avoids_a_failed_satellite_and_names_the_path_that_it_replaces() -> None:
    finder = PathFinder(lattice_of("kuiper"))
    lattice = finder.lattice
    ends = lattice.index_of("Nairobi"), lattice.index_of("Lima")
    window = START, START + SECOND
    best = finder.find(*ends, START).sites
    whole, *_ = LatticePredictor(lattice).route_spans(ends, (START, START + MINUTE))
    finish = round(whole.finish_s) * SECOND
    assert whole.path == list(map(lattice.name_of, best)) and not whole.instead_of
    assert lattice.path_until(best, START, finish) == finish > START
    for failed in (Avoid([best[2]]), Avoid(links=[(best[2], best[1])])):
        (repaired,) = LatticePredictor(lattice, failed=failed).route_spans(ends, window)
        expected = finder.find(*ends, START, failed).sites
        assert repaired.path == list(map(lattice.name_of, expected)) != whole.path
        assert repaired.instead_of == whole.path
    failed = Avoid(lattice.peers_of(ends[0], START))
    (cut_off,) = LatticePredictor(lattice, failed=failed).route_spans(ends, window)
    assert cut_off.path == [] and "has failed" in cut_off.why


def test_only_zones_with_a_report_have_a_load() -> None:
    lattice = lattice_of("spacex-odc")
    layout = layout_of(lattice.shells)
    nodes = {
        1: SceneNode("busy", slots=2, used=2),
        2: SceneNode("idle", slots=4, used=0),
        3: SceneNode("dead", "gone", slots=4, used=4),
        100: SceneNode("without a beacon"),
        200: SceneNode("in a summary", slots=1, used=1),
        lattice.index_of("starlink-1-1-1"): SceneNode("relay", slots=1, used=0),
    }
    summed = layout.zone_of(200)
    assert zone_loads(lattice, nodes, [ZoneSummary(summed, 40, 80, 20, 0, START)]) == [
        SceneZone("spacex-odc-1-1-1-1", len(layout.zone_of(1)), 2, 6, 2),
        SceneZone(lattice.name_of(summed.start), len(summed), 40, 80, 60),
    ]


def test_of_too_many_zones_the_busiest_are_shown() -> None:
    lattice = lattice_of("spacex-odc")
    zones = [
        zone for district in range(10) for zone in layout_of(lattice.shells).zones_in(district)
    ]
    idle = [ZoneSummary(zone, 1, 1, 1, 0, START) for zone in zones[:-1]]
    shown = zone_loads(lattice, {}, [*idle, ZoneSummary(zones[-1], 1, 1, 0, 0, START)])
    assert len(shown) == ZONES_MAX < len(zones) and sum(zone.used for zone in shown) == 1
