"""The experiment with drones on a small lattice, and the calls that it relies on."""

import math

import pytest

from protocols.errors import InputError, NotFound
from sim import Simulation
from tests.experiments.expectations import unmet_with

pytestmark = pytest.mark.long

RING = "D:550:0:200/1/0"
"""A ring over the equator, whose satellites are 200 km apart along the ground."""


def test_a_drone_loses_no_frame_to_a_handover_or_to_the_loss_of_its_satellite() -> None:
    changes = {
        "constellation": RING,
        "stations": '["drone=0,36.4,3000"]',
        "duration": "20s",
        "parameters.small_km": "110",
        "parameters.large_km": "120",
        "parameters.loss_s": "14",
    }
    assert unmet_with("odc-drones", changes) == ()


def test_the_distance_of_dormant_neighbours_is_the_chord_of_their_ring() -> None:
    lazy = {"link": {"isl": "lattice"}, "node": {"whole": "reached"}}
    with Simulation({"constellation": RING, "duration": "9s", **lazy}) as mesh:
        chord_km = 2 * (6_378 + 550) * math.sin(math.pi / 200)
        assert mesh.distance_km("s-1-1", "s-1-2", at_s=9) == pytest.approx(chord_km, rel=0.002)
        with pytest.raises(InputError, match="from 0 to 9"):
            mesh.distance_km("s-1-1", "s-1-2", at_s=10)
        with pytest.raises(NotFound):
            mesh.distance_km("s-1-1", "nobody")


def test_a_distance_needs_orbits_and_a_radius_needs_a_place() -> None:
    pair = {"members": ["a", "b"], "cables": [{"between": ["a", "b"]}], "duration": "1s"}
    with Simulation(pair) as mesh:
        with pytest.raises(InputError, match="needs orbits"):
            mesh.distance_km("a", "b")
        with pytest.raises(InputError, match="add `over`"):
            mesh.do("serve-model", source="a", radius_km=100)
