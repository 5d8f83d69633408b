"""A study near the reference time of many similar shells is warned that their planes coincide."""

import pytest

from meshd.orbits.sky import WALKER_EPOCH, shells_of
from meshd.orbits.sky.presets import stacking_warnings
from meshd.orbits.sky.sources import sky_from_constellation
from meshd.orbits.sky.timescale import DAY
from sim import Simulation


@pytest.mark.parametrize("name", ["iridium", "starlink-gen1", "starcloud", "suncatcher"])
def test_few_shells_and_rings_that_stay_together_get_no_warning(name: str) -> None:
    assert not stacking_warnings(shells_of(name), WALKER_EPOCH)


def test_polar_shells_that_never_drift_apart_get_no_warning() -> None:
    code = "+".join(f"D:{km}:90:12/3/1" for km in range(600, 680, 10))
    assert not stacking_warnings(shells_of(code), WALKER_EPOCH)


@pytest.mark.long
def test_queries_are_warned_on_both_sides_of_the_reference_time() -> None:
    loaded = sky_from_constellation("spacex-odc")
    warned = [day for day in (-90, -30, 0, 30, 90) if loaded.warnings(WALKER_EPOCH + day * DAY)]
    assert warned == [-30, 0, 30]


@pytest.mark.long
def test_the_epoch_that_the_warning_advises_leaves_no_empty_lanes() -> None:
    scenario = {"constellation": "spacex-odc", "duration": "1s"}
    with Simulation(scenario) as mesh:
        (warning,) = mesh.warnings
    with Simulation({**scenario, "epoch": warning.split()[-2]}) as mesh:
        assert not mesh.warnings
        assert all(len(mesh.satellites_over(f"0,{east}", 100)) >= 10 for east in range(30, 42, 2))
