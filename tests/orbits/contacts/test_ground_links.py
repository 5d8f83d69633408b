"""Tests of ground links, both to all satellites in view and limited by a station's antennas."""

import random
from dataclasses import replace

import numpy as np
import pytest

from meshd.orbits.contacts import ContactPlan, build_plan, make_trajectory, policy_for
from meshd.orbits.contacts.geometry import constraints_of, visibility_model_of
from meshd.orbits.contacts.policies.ground import HOLD_NS, SLOT_NS, ground_site_pairs
from meshd.orbits.kernels.contact_edges import ground_edge_spans
from meshd.orbits.sky import (
    Elements,
    GroundStation,
    Sky,
    find_city,
    parse_time,
    sky_from_catalog,
    sky_from_preset,
)
from meshd.orbits.sky.elements import make_catalog
from protocols.types import HOUR, MINUTE

pytestmark = pytest.mark.long

T0 = parse_time("2026-06-28T12:07:00Z")
"""The start of the planning window in these tests."""


@pytest.fixture(scope="module")
def sky() -> Sky:
    return sky_from_preset("kuiper-1", [find_city("London"), find_city("Quito")])


def plan_of(sky: Sky, ground: str, antennas: int = 1) -> ContactPlan:
    policy = replace(policy_for(sky), ground=ground, antennas=antennas)
    return build_plan(sky, policy, T0, T0 + HOUR)


def elevations(sky: Sky, station: int, at: int) -> np.ndarray:
    """Return the sine of each satellite's elevation at a station, computed from the propagator."""
    positions, _ = sky.states(at)
    away = positions[: sky.n_satellites] - positions[sky.n_satellites + station]
    up = sky.zeniths(np.array([at]))[0, station]
    return np.asarray((away @ up) / np.linalg.norm(away, axis=1))


@pytest.mark.parametrize("elevation_deg", [0.0, 5.0, 25.0, 60.0])
def test_no_pass_is_lost_by_skipping_knots(elevation_deg: float) -> None:
    """Skipping samples finds the same passes as a full scan, in low, high and eccentric orbits."""
    stations = [GroundStation(f"at {lat}", lat, 10.0) for lat in (-90.0, -53.0, 0.0, 40.0, 89.0)]
    orbits = [(15.9, 1e-4), (15.1, 0.01), (12.0, 0.1), (2.006, 0.74), (1.003, 1e-4)]
    rows = [
        Elements(f"s{n}", n + 1, T0, 53.0 + n % 40, 17.0 * n, e, 270.0, 23.0 * n, turns)
        for n, (turns, e) in enumerate(orbits * 12)
    ]
    sky = sky_from_catalog(make_catalog(enumerate(rows))).with_stations(stations)
    policy = replace(policy_for(sky), min_elevation_deg=elevation_deg)
    scene = visibility_model_of(sky, policy, make_trajectory(sky, T0, T0 + 12 * HOUR)).scene
    pairs = ground_site_pairs(
        np.arange(sky.n_satellites), sky.n_satellites + np.arange(len(stations))
    )
    spans = ground_edge_spans(scene, constraints_of(policy), pairs)
    unskipped = scene._replace(pace_km=np.full_like(scene.pace_km, np.inf))
    assert len(spans) > 200
    assert np.array_equal(spans, ground_edge_spans(unskipped, constraints_of(policy), pairs))


@pytest.mark.parametrize("antennas", [1, 3])
def test_the_highest_satellite_at_the_start_of_a_slot_is_held_through_it(
    sky: Sky, antennas: int
) -> None:
    plan = plan_of(sky, "highest", antennas)
    rng = random.Random(1)
    for _ in range(60):
        at = rng.randrange(T0 + MINUTE, T0 + HOUR)
        slot = at - at % SLOT_NS
        for station in range(2):
            height = elevations(sky, station, slot)
            best = set(np.argsort(-height)[:antennas].tolist())
            risen = {s for s in best if height[s] >= np.sin(np.radians(30.0))}
            held = {a for a, b in plan.open_at(at) if b == sky.n_satellites + station}
            # A satellite that sets within the slot is not replaced before the next slot.
            still = elevations(sky, station, at) >= np.sin(np.radians(30.0))
            assert held == {s for s in risen if still[s]}


def test_the_satellite_in_view_for_longest_is_held_until_it_sets(sky: Sky) -> None:
    all_links = plan_of(sky, "all")
    plan = plan_of(sky, "longest")
    assert plan.n_contacts < plan_of(sky, "highest").n_contacts
    sets = 0
    for station in (sky.n_satellites, sky.n_satellites + 1):
        for contact in plan.contacts_of(station):
            view = all_links.open_contact(station, contact.peer, contact.begin)
            assert view is not None and view.begin <= contact.begin
            at_hold_end = contact.finish % HOLD_NS == 0
            assert contact.finish == view.finish or at_hold_end
            sets += contact.finish == view.finish < plan.end
        assert len({c.peer for c in plan.contacts_of(station)}) > 5
    assert sets > 10


def test_no_station_holds_more_links_than_antennas(sky: Sky) -> None:
    for ground in ("highest", "longest"):
        plan = plan_of(sky, ground, 2)
        for at in np.unique(plan.begin).tolist():
            held = [b for _, b in plan.open_at(at) if b >= sky.n_satellites]
            assert all(held.count(station) <= 2 for station in set(held))


def test_windows_agree_on_the_links_held(sky: Sky) -> None:
    for ground in ("highest", "longest"):
        policy = replace(policy_for(sky), ground=ground, antennas=2)
        whole = build_plan(sky, policy, T0, T0 + HOUR)
        part = build_plan(sky, policy, T0 + 17 * MINUTE + 3, T0 + 40 * MINUTE)
        for at in range(part.start, part.end, 7 * SLOT_NS // 3):
            assert part.open_at(at) == whole.open_at(at)
