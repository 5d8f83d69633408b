"""Within a radius, a model is served by a low satellite to which its place has a direct link."""

import pytest

from sim import Simulation

pytestmark = [pytest.mark.long, pytest.mark.extended]

SCENARIO = {
    "constellation": "spacex-odc",
    "epoch": "2026-07-01T12:00:00Z",
    "stations": ["London", "drone=-1.3,36.8,3000"],
    "duration": "12s",
    "invariants": False,
}
"""A drone over Nairobi, and a station that has to look up the satellites there."""


@pytest.mark.parametrize("controller", ["drone", "London"])
def test_a_smaller_radius_gives_a_shorter_round_trip(controller: str) -> None:
    radii = {"small": {"radius_km": 200}, "large": {"radius_km": 700}, "none": {}}
    with Simulation(SCENARIO, trace=False) as mesh:
        for name, keys in radii.items():
            mesh.do("serve-model", source=controller, name=name, over=["drone"], **keys)
            mesh.do("infer", source="drone", model=name, count=2, rate_hz=1, at=10)
        mesh.run_for(12)
        frames = {each.model: each for each in mesh.requests()}
        assert all(each.node and not each.code for each in frames.values())
        trips_ms = {name: (e.ended_at - e.sent_at) / 1e6 - 10 for name, e in frames.items()}
        # Light needs 3.9 ms to a satellite 550 km high and 200 km aside, and back.
        assert trips_ms["small"] < 4 < trips_ms["large"] < trips_ms["none"]
