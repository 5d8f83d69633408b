"""Question: how much battery energy is saved by placing work on satellites that are in sunlight?

Method: 40 satellites in 5 planes and three cities run at an equinox, when a third of the satellites
are in the Earth's shadow. Each has the power system and radiator described in the filings for
orbital data centres (`odc`: 100 kW of computing, and a battery that can supply it for two minutes).
Every 30 s for 3 minutes, a city submits 12 shards of 20 s. The run is then repeated in an identical
mesh whose placement ignores sunlight, although its nodes still keep their batteries above the
minimum charge (the floor).

Expectation: both meshes complete all jobs, and their median job times differ by at most a second.
Sunlight-aware placement uses less than a quarter as much battery energy, and no battery falls below
its floor.
"""

from unittest.mock import patch

from meshd.scheduler.power import run_cost
from meshd.scheduler.power.solar_supply import SolarSupply
from protocols.cid import cid_of
from protocols.receipt import read_receipt
from protocols.types import SECOND
from sim.scenario.actions import Submit
from sim.scenario.workload import job_files, modelled_job
from sim.world import World

CITIES = ["London", "Tokyo", "New York"]
"""The cities that submit jobs, in turn."""

JOBS = 6
"""Number of jobs submitted to each of the two meshes."""

EVERY_S = 30
"""Seconds between job submissions."""

SCENARIO = {
    "constellation": "D:1400:53:40/5/1",
    "stations": CITIES,
    "epoch": "2026-03-20T12:00:00Z",
    "duration": "270s",
    "sample_every": "10s",
    "node": {"craft": "odc", "roster": "all"},
    "expect": {
        "jobs_done": 2 * JOBS,
        "battery_share_max": 0.25,
        "median_later_s_max": 1.0,
        "charge_above_floor_least_min": 0.0,
    },
}
"""The scenario that the experiment runs in, with the bounds expected of its metrics."""


def experiment(world: World) -> dict[str, float]:
    blind = World(world.seed, world.plan, world.now, world.options)
    for host in world.hosts.values():
        blind.add(host.name, host.config.site, host.config.work, host.speed)
    blind.start()
    seeing = _work(world)
    with patch.multiple(run_cost, DARK=0.0, EMPTY=0.0):
        unseeing = _work(blind)
    return {
        "jobs_done": seeing["done"] + unseeing["done"],
        "battery_wh_seeing": seeing["battery_wh"],
        "battery_wh_blind": unseeing["battery_wh"],
        "battery_share": seeing["battery_wh"] / max(1e-9, unseeing["battery_wh"]),
        "median_later_s": seeing["median_s"] - unseeing["median_s"],
        "median_s": seeing["median_s"],
        "charge_above_floor_least": min(seeing["least"], unseeing["least"]),
    }


def _work(world: World) -> dict[str, float]:
    """Run the jobs in one mesh, and return its measurements.

    Returns:
        The number of jobs that ended ("done"), their median duration ("median_s"), the battery
            energy that they used ("battery_wh"), and the lowest margin above a battery's floor
            ("least").
    """
    names = []
    least = 1.0
    for number in range(JOBS + 3):
        if number < JOBS:
            submit = Submit(source=CITIES[number % 3], sink="London", shards=12, estimate_s=20.0)
            inputs, model = job_files(world.seed, submit, number)
            sink = world.host(submit.sink).id
            spec = modelled_job(submit, sink, [cid_of(data) for data in inputs], cid_of(model))
            names.append(world.submit(submit.source, spec, [*inputs, model]))
        for _ in range(EVERY_S // 10):
            world.run_for(10 * SECOND)
            least = min(least, _above_floor(world))
    views = [view for name in names if (view := world.job(name)) is not None]
    took = sorted(view.row.ended_at - view.row.submitted_at for view in views if view.row.ended_at)
    signed = [shard.row.receipt for view in views for shard in view.shards]
    joules = sum(read_receipt(receipt).battery_j or 0.0 for receipt in signed if receipt)
    return {
        "done": len(took),
        "median_s": took[len(took) // 2] / SECOND,
        "battery_wh": joules / 3_600,
        "least": least,
    }


def _above_floor(world: World) -> float:
    """Return the lowest charge above the floor on any node, as a fraction of its battery."""
    found = []
    for name in world.hosts:
        supply = world.node(name).scheduler.runner.supply
        if isinstance(supply, SolarSupply):
            charge = supply.view(world.now).charge_j / supply.craft.battery_j
            found.append(charge - supply.craft.floor)
    return min(found)
