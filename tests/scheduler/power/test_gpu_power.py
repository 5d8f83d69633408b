"""Tests that a satellite's supply charges a run for its slots and for its share of the GPUs."""

from dataclasses import replace

import pytest

from meshd.orbits.sunlight import ALWAYS_SUNLIT, SimulatedSun, Sunlight
from meshd.scheduler.power.solar_supply import SolarSupply
from meshd.scheduler.power.spacecraft import SPACECRAFT, InitialConditions
from meshd.scheduler.power.spacecraft_table import SpacecraftTable
from protocols.gpus import GpuDemand
from protocols.types import MINUTE, SECOND

CRAFT = replace(SPACECRAFT["odc"], gpu_w=96e3)
"""A spacecraft whose four slots draw 1 kW each, and whose GPUs draw 96 kW together."""


def supply(light: Sunlight = ALWAYS_SUNLIT) -> SolarSupply:
    return SolarSupply(replace(CRAFT, start=InitialConditions(0, 0.9)), 4, lambda: light)


@pytest.mark.parametrize(
    ("demand", "share"),
    [
        (GpuDemand(), 0),
        (GpuDemand(1), 1 / 2),
        (GpuDemand(2), 1),
        (GpuDemand(1, 4_000), 1 / 4),
        (GpuDemand(1, 10_000), 1 / 8),
    ],
)
def test_a_run_is_charged_for_its_slots_and_its_share_of_the_gpus(
    demand: GpuDemand, share: float
) -> None:
    solar = supply()
    assert solar.begin("run", 10 * SECOND, 0, 2, demand.share_of((40_000, 8_000))) == 1
    usage = solar.end("run", 10 * SECOND)
    assert usage and usage.energy_j == pytest.approx(10 * (2e3 + share * 96e3))


def test_a_gpu_waits_for_the_sun_while_a_slot_runs_on_the_battery() -> None:
    solar = supply(SimulatedSun(95 * MINUTE, 36 * MINUTE))
    assert solar.begin("gpu", 5 * MINUTE, 0, gpu_share=1) is None
    assert solar.shortage == "low-charge"
    assert (solar.earliest(5 * MINUTE, 0, gpu_share=1) or 0) >= 36 * MINUTE
    assert solar.begin("cpu", 5 * MINUTE, 0) == 1


def test_the_gpu_of_a_replica_draws_power_for_as_long_as_the_replica_computes() -> None:
    solar = supply()
    solar.set_replica_load(0.5, 0, gpu_share=0.25)
    solar.at(10 * SECOND)
    assert solar.used_j == pytest.approx(10 * (CRAFT.bus_w + 0.5 * (1e3 + 24e3)))


def test_the_gpus_cannot_draw_all_of_the_computers_power() -> None:
    with pytest.raises(ValueError, match="is a part of"):
        SpacecraftTable.from_spacecraft(replace(CRAFT, gpu_w=CRAFT.work_w))
