"""Whole nodes know the battery of an idle neighbour from one beacon, whatever goes wrong.

Node b starts at dusk with 85% of its 20 kWh. Its bus takes 3 kW x 0.6 h / 0.95 = 9.5% until dawn,
which leaves 5% above the floor. It then gains 1% in 7 s, so its power is ample 70 s after dawn.
"""

from dataclasses import replace
from pathlib import Path

import pytest

from meshd.core import DrainChanged, PlanLoaded, ReplicaLoadChanged
from meshd.orbits.contacts import plan_from_contacts
from meshd.scheduler.jobs.holder.admission import WorkPolicy
from meshd.scheduler.power.spacecraft import SPACECRAFT, InitialConditions
from protocols.cid import cid_of
from protocols.record import Beacon, Statement
from protocols.types import HOUR, MILLISECOND, MINUTE, SECOND
from sim.drivers.heap.discrete_event import build_world
from sim.scenario.actions import Skew, Submit
from sim.scenario.topology import build_topology
from sim.scenario.workload import job_files, modelled_job
from sim.world import World
from sim.world_options import WorldOptions
from tests.sim.modes.drawn_traffic import scenario_with

DAWN = 36 * MINUTE
"""The end of the night with which each run begins."""

CRAFT = replace(SPACECRAFT["odc"], lamp_period_ns=95 * MINUTE, lamp_night_ns=DAWN)
"""The spacecraft of the tests, under a lamp with the periods of a low orbit."""

EITHER_ROSTER = pytest.mark.parametrize("roster", ["neighbours", "all"])


def policy(charge: float) -> WorkPolicy:
    return WorkPolicy(1, craft=replace(CRAFT, start=InitialConditions(0, charge)))


def line(roster="neighbours", charge=0.85, first_contact=0, **options) -> World:
    """Return the nodes a, b and c in a line, not yet started. Node a has no slots."""
    rows = [(0, 1, first_contact, 3 * HOUR), (1, 2, 0, 3 * HOUR)]
    plan = plan_from_contacts(("satellite",) * 3, rows, MILLISECOND, (0, 3 * HOUR), list("abc"))
    world = World(1, plan, physics=WorldOptions(roster=roster, **options))
    world.add("a", "a", WorkPolicy(0))
    world.add("b", "b", policy(charge))
    world.add("c", "c", policy(1.0))
    return world


def started(world: World, at: int = MINUTE) -> World:
    world.start()
    run_to(world, at)
    return world


def run_to(world: World, at: int) -> None:
    world.run_for(at - world.now)


def seen(world: World, reader: str = "a") -> Beacon:
    """Return the load of b as status pages and placement see it on another node."""
    now = world.hosts[reader].local_time(world.now)
    return world.node(reader).scheduler.loads.view(now)[world.hosts["b"].id][0]


def latest(world: World, reader: str = "a", author: str = "b") -> Statement:
    """Return the beacon of one node that another holds in gossip."""
    held = world.node(reader).gossip.view()
    (found,) = (s for s in held if s.author == world.hosts[author].id and type(s.body) is Beacon)
    return found


@EITHER_ROSTER
def test_one_beacon_lasts_through_the_night_and_the_recharge(roster) -> None:
    world = started(line(roster))
    first = latest(world)
    for at, charges in ((DAWN - SECOND, [5]), (DAWN + 45 * SECOND, [10, 11]), (38 * MINUTE, [15])):
        run_to(world, at)
        assert seen(world).power.charge in charges
        candidate = world.node("a").scheduler.loads.candidates("onnx", world.hosts["a"].id, at)[0]
        assert candidate.power.charge in charges
        assert latest(world) == first
    run_to(world, HOUR)
    assert seen(world) == world.hosts["b"].config.work.idle
    assert world.node("b").scheduler.next_deadline() is None


@pytest.mark.long
def test_placement_avoids_a_silent_node_whose_battery_cannot_carry_a_shard() -> None:
    world = started(line(charge=0.8), 20 * MINUTE)
    assert latest(world).issued_at < MINUTE
    assert world.node("a").scheduler.loads.lacks_power(world.hosts["b"].id, world.now)
    submit = Submit(source="a", sink="a", shards=2, estimate_s=20.0)
    inputs, model = job_files(1, submit, 0)
    spec = modelled_job(submit, world.hosts["a"].id, list(map(cid_of, inputs)), cid_of(model))
    job = world.submit("a", spec, [*inputs, model])
    world.run_for(45 * SECOND)
    assert world.job(job).row.ended_at
    assert world.node("b").scheduler.runner.supply.totals(world.now).energy_j == 0


@EITHER_ROSTER
def test_a_node_that_restarts_gets_the_forecast_from_its_neighbour(roster) -> None:
    world = started(line(roster), 10 * MINUTE)
    world.kill("a")
    world.run_for(SECOND)
    world.restart("a")
    world.run_for(MINUTE)
    assert seen(world).power.charge == 5 and latest(world).issued_at < MINUTE


@EITHER_ROSTER
def test_a_node_that_restarts_with_ample_power_withdraws_its_forecast(roster) -> None:
    world = started(line(roster, check_invariants=False))  # They allow no change of battery.
    world.kill("b")
    host = world.hosts["b"]
    host.config = replace(host.config, work=policy(1.0))
    world.run_for(SECOND)
    world.restart("b")
    world.run_for(MINUTE)
    assert seen(world).power.charge == 15


def test_a_forecast_is_known_at_the_first_contact_after_a_long_gap() -> None:
    world = started(line("all", first_contact=30 * MINUTE), 30 * MINUTE + 2 * SECOND)
    assert seen(world).power.charge == 5 and latest(world).issued_at < MINUTE


def test_a_busy_node_without_links_signs_no_beacon_until_its_next_contact() -> None:
    rows = [(0, 1, 5 * MINUTE + 3 * SECOND, HOUR)]
    plan = plan_from_contacts(("ground", "satellite"), rows, MILLISECOND, (0, HOUR), list("ab"))
    world = World(1, plan, physics=WorldOptions(roster="all"))
    world.add("a", "a", WorkPolicy(0))
    world.add("b", "b", WorkPolicy(1))
    started(world)
    gossip = world.node("b").gossip
    before = gossip.view()
    world.inject(world.hosts["b"], ReplicaLoadChanged(1.0))
    run_to(world, 5 * MINUTE)
    assert gossip.view() == before
    assert seen(world, "b").running == 1
    world.run_for(6 * SECOND)  # The next periodic beacon is not due yet.
    assert seen(world).running == 1


def test_a_beacon_that_replaced_a_forecast_reaches_a_node_that_was_cut_off() -> None:
    """The forecast would otherwise outlive its replacement, and be spread again."""
    world = started(line())
    forecast = latest(world)
    world.partition(["a"])
    world.inject(world.hosts["b"], DrainChanged(drained=True))
    world.run_for(5 * MINUTE)
    newer = latest(world, "c")
    assert newer.issued_at + newer.ttl_ns >= forecast.issued_at + forecast.ttl_ns
    world.heal()
    world.run_for(2 * MINUTE)
    assert seen(world).slots == 0 and latest(world).body.forecast is None


@pytest.mark.parametrize("by", ["50s", "-50s"])
def test_a_forecast_is_read_by_the_clock_of_its_author(by: str) -> None:
    world = started(line(), 30 * MINUTE)
    world.injector.table[Skew](Skew(nodes=("a",), by=by))
    world.run_for(3 * MINUTE)
    run_to(world, DAWN + 45 * SECOND)
    assert seen(world).power.charge in (10, 11)


def in_orbit(**keys) -> World:
    """Return two neighbouring satellites whose batteries take hours to recharge from 72%."""
    craft = {"array_w": 30, "bus_w": 1, "work_w": 20, "battery_wh": 1_000}
    craft |= {"radiator_m2": 0.1, "heat_capacity_j_k": 1e4}
    scenario = scenario_with(
        {
            "constellation": "D:1200:55:168/12/1",
            "subset": {"satellites": ["s-7-1", "s-7-2"]},
            "epoch": "2026-03-20T12:00:00Z",  # At an equinox this plane has eclipses.
            "duration": "30m",
            "node": {"craft": craft, "start_charge": 0.72},
            **keys,
        }
    )
    return build_world(scenario, build_topology(scenario, Path()), 1)


@pytest.mark.long
def test_a_forecast_in_a_lattice_is_renewed_before_gossip_forgets_it() -> None:
    world = in_orbit(link={"isl": "lattice"})
    sequences = set()
    for _ in range(25):
        world.run_for(MINUTE)
        beacon = latest(world, "s-7-1", "s-7-2")
        assert world.now <= beacon.body.forecast[-1].at < beacon.issued_at + beacon.ttl_ns
        sequences.add(beacon.sequence)
    assert len(sequences) <= 6


@pytest.mark.long
def test_a_new_contact_plan_with_other_sunlight_brings_a_new_forecast() -> None:
    world = in_orbit(invariants=False)
    world.run_for(10 * MINUTE)
    before = latest(world, "s-7-1", "s-7-2")
    plan = world.plan
    without_orbits = replace(plan, trajectory=None, cache={})
    world.inject(world.hosts["s-7-2"], PlanLoaded(without_orbits))
    world.run_for(SECOND)
    after = latest(world, "s-7-1", "s-7-2")
    assert before.body.forecast and after.body.forecast[0].at == plan.start + 10 * MINUTE


@pytest.mark.long
def test_an_idle_node_with_a_roster_reports_the_reserve_that_its_orbit_leaves() -> None:
    # The next eclipse lasts 22.6 minutes, and takes 560 W x 0.376 h / 0.95 = 222 Wh of 1,000.
    craft = {"array_w": 2_000, "bus_w": 560, "work_w": 20, "battery_wh": 1_000}
    craft |= {"radiator_m2": 2, "heat_capacity_j_k": 1e4}
    world = in_orbit(node={"craft": craft, "roster": "all"})
    world.run_for(MINUTE)
    assert latest(world, "s-7-1", "s-7-2").body.power.charge == 7
