"""A satellite that decays during a run is named, because it silently loses all of its links."""

import json

import pytest

from sim import Simulation

ORBIT = {"EPOCH": "2026-01-01T00:00:00", "INCLINATION": 51.6, "ECCENTRICITY": 0.0005}
ANGLES = {"RA_OF_ASC_NODE": 10, "ARG_OF_PERICENTER": 0, "MEAN_ANOMALY": 0}
LASTING = {"OBJECT_NAME": "lasting", "NORAD_CAT_ID": 1, "MEAN_MOTION": 15.05, "BSTAR": 0}
FALLING = {"OBJECT_NAME": "falling", "NORAD_CAT_ID": 2, "MEAN_MOTION": 16.3, "BSTAR": 0.05}


@pytest.mark.parametrize(("duration", "count"), [("10m", 0), ("12h", 1)])
def test_only_a_decay_within_the_run_gets_a_warning(duration, count, tmp_path):
    catalog = tmp_path / "fleet.json"
    catalog.write_text(json.dumps([ORBIT | ANGLES | each for each in (LASTING, FALLING)]))
    scenario = {"catalog": str(catalog), "epoch": "2026-01-01T00:00:00Z", "duration": duration}
    with Simulation(scenario | {"link": {"isl": "none"}}) as mesh:
        warnings = [line for line in mesh.finish().warnings if "lose their position" in line]
    assert len(warnings) == count
    assert all(
        "1 of 2 satellites" in line and "falling by 2026-01-01T" in line for line in warnings
    )
