"""Simulated nodes that join, return or go dark: they take queued work and keep planned gaps."""

from dataclasses import replace

import pytest

from meshd.core import BootstrapAddressChanged, DrainChanged, Draining
from meshd.network.forwarding import bootstrap
from meshd.network.forwarding.planned_gaps import JOINED_ROW
from meshd.orbits.contacts import plan_from_contacts
from meshd.scheduler.jobs.holder.admission import WorkPolicy
from meshd.scheduler.power.spacecraft import spacecraft_named
from protocols.jobspec import JobSpec, PlacementSpec, ShardSpec
from protocols.types import SECOND
from sim.world import World
from sim.world_options import WorldOptions
from tests.sim.lattice_worlds import SHELL, lattice_and_plan
from tests.sim.sample_worlds import IDLE, LIGHT, START, WORKER, cabled, submit

# --- work stealing --------------------------------------------------------------------------------


def running_at(world: World, name: str) -> int:
    return world.node(name).scheduler.runner.schedule.running


def with_backlog(work: WorkPolicy, first: WorkPolicy = WORKER) -> World:
    """Return a world in which a has minutes of queued work, and b has not started."""
    world = World(1, start=START)
    world.add("a", work=first)
    world.add("b", work=work)
    world.start("a")
    world.run_for(SECOND)
    submit(world, "a", "a", 30, 20.0)
    world.run_for(2 * SECOND)
    return world


@pytest.mark.parametrize("slots", [1, 6])
def test_a_late_joiner_fills_all_its_slots(slots: int) -> None:
    world = with_backlog(WorkPolicy(slots))
    world.start("b")
    world.connect("b", "a")
    world.run_for(3 * SECOND)
    assert running_at(world, "b") == slots


def test_a_late_joiner_relieves_a_node_that_runs_only_its_own_jobs() -> None:
    world = with_backlog(WORKER, first=WorkPolicy(1, remote=False))
    world.start("b")
    world.connect("b", "a")
    world.run_for(3 * SECOND)
    assert running_at(world, "b") == 1


def test_a_restarted_node_takes_queued_work() -> None:
    world = cabled("ab")
    world.run_for(SECOND)
    world.kill("b")
    world.run_for(4 * SECOND)
    submit(world, "a", "a", 10, 20.0)
    world.run_for(4 * SECOND)
    world.restart("b")
    world.run_for(15 * SECOND)
    assert running_at(world, "b") == 1


def test_an_undrained_node_takes_back_the_shards_that_it_returned() -> None:
    """The job names its nodes, and all shards that would gain by moving were b's before."""
    world = cabled("ab")
    world.run_for(SECOND)
    nodes = PlacementSpec(nodes=(world.host("a").id, world.host("b").id))
    world.submit("a", JobSpec("job", "onnx", (ShardSpec(),) * 2, estimate_s=60.0, placement=nodes))
    world.run_for(2 * SECOND)
    world.inject(world.host("b"), DrainChanged(drained=True))
    world.inject(world.host("b"), Draining(world.now))
    world.run_for(5 * SECOND)
    assert running_at(world, "b") == 0
    world.inject(world.host("b"), DrainChanged(drained=False))
    world.run_for(3 * SECOND)
    assert running_at(world, "b") == 1


@pytest.mark.long
def test_a_node_takes_queued_work_once_the_sun_has_charged_its_battery() -> None:
    bench = spacecraft_named("bench")
    assert bench is not None
    craft = replace(bench, lamp_period_ns=120 * SECOND, lamp_night_ns=80 * SECOND)
    world = with_backlog(WorkPolicy(1, craft=craft))
    world.start("b")
    world.connect("b", "a")
    world.run_for(3 * SECOND)
    power = world.node("b").scheduler.runner.current_load(world.now).power
    assert power is not None and power.begins_at > world.now + 10 * SECOND
    world.run_until(power.begins_at - SECOND)
    assert not world.node("b").scheduler.runner.held
    world.run_for(13 * SECOND)
    assert world.node("b").scheduler.runner.held


@pytest.mark.long
def test_a_mesh_without_queues_sets_no_timer_for_stealing() -> None:
    world = cabled("ab", "bc")
    world.run_for(SECOND)
    submit(world, "a", "a", 9, 1.0)
    world.run_for(10 * SECOND)
    assert [world.node(name).scheduler.stealing.next_deadline() for name in "abc"] == [None] * 3


# --- gaps -----------------------------------------------------------------------------------------


def station_under(*passes: tuple[str, int, int]) -> World:
    """Return a station that knows only its seed, and sees (satellite, from s, to s).

    The satellites are linked to each other, and "vacant" runs no daemon. As on a real network,
    the seed can be dialled at any time.
    """
    names = ["station", "seed", "near", "next", "vacant"]
    end = START + 1_000 * SECOND
    rows = [(0, names.index(n), START + a * SECOND, START + b * SECOND) for n, a, b in passes]
    rows += [(1, 2, START, end), (2, 3, START, end)]
    plan = plan_from_contacts(["ground", *["satellite"] * 4], rows, LIGHT, (START, end), names)
    world = World(1, plan, physics=WorldOptions(roster="none"))
    for name in names[:-1]:
        world.add(name, name, IDLE)
    world.start()
    seed = world.host("seed")
    for name in ("station", "near", "next"):
        world.medium.add_cable(world.host(name).index, seed.index, LIGHT)
        world.inject(world.host(name), BootstrapAddressChanged(seed.id, seed.address))
    return world


def links_during(world: World, begin_s: int, end_s: int, name: str = "station") -> set[str]:
    """Run to `end_s`, and return the links that a node has from `begin_s` on, once a second."""
    assert world.plan is not None
    seen = set()
    for second in range(begin_s, end_s):
        world.run_until(world.plan.start + second * SECOND)
        for link in world.node(name).neighbours.view():
            kind = "standing" if link.standing else "planned"
            seen |= {f"{kind} {world.name_of(link.node)}"} if link.ready else set()
    return seen


@pytest.mark.long
def test_a_node_that_has_joined_stays_dark_between_its_contacts() -> None:
    world = station_under(("near", 20, 60), ("vacant", 70, 150), ("next", 200, 240))
    assert links_during(world, 5, 20) == {"standing seed"}
    assert links_during(world, 35, 60) == {"planned near"}
    assert links_during(world, 63, 200) == set()
    assert links_during(world, 200, 240) == {"planned next"}


@pytest.mark.long
def test_a_seed_that_is_the_only_neighbour_sets_like_any_satellite() -> None:
    """The link to the seed always works, so it lasts from 180 s before to 180 s after a pass."""
    world = station_under(("seed", 20, 60), ("seed", 600, 640))
    assert links_during(world, 40, 240) == {"planned seed"}
    assert links_during(world, 241, 420) == set()
    assert links_during(world, 421, 640) == {"planned seed"}


@pytest.mark.long
@pytest.mark.parametrize("satellite", ["seed", "near"])
def test_a_first_contact_of_a_few_seconds_is_followed_by_a_gap(satellite: str) -> None:
    assert links_during(station_under((satellite, 20, 24)), 25, 100) == set()


@pytest.mark.long
@pytest.mark.parametrize("has_seed", [True, False])
def test_a_restart_during_a_gap_does_not_bridge_it(has_seed: bool) -> None:
    world = station_under(("near", 20, 60), ("vacant", 70, 150), ("near", 200, 240))
    world.run_for(65 * SECOND)
    if not has_seed:  # The station still knows the seed as a former neighbour.
        world.inject(
            world.host("station"), BootstrapAddressChanged(world.host("seed").id, "", False)
        )
        world.run_for(SECOND)
    world.kill("station")
    if not has_seed:
        del world.host("station").rows[JOINED_ROW.prefix]
    world.restart("station")
    assert links_during(world, 67, 200) == set()
    assert links_during(world, 210, 240) == {"planned near"}


@pytest.mark.long
def test_a_contact_that_brings_no_link_leads_to_the_seed_until_the_next_gap() -> None:
    """After its restart, the station remembers only that a daemon runs at that site."""
    world = station_under(("near", 20, 60), ("next", 100, 160))
    world.run_for(65 * SECOND)
    world.kill("station")
    world.kill("next")
    world.restart("station")
    assert links_during(world, 66, 114) == set()
    assert links_during(world, 120, 160) == {"standing seed"}
    assert links_during(world, 161, 260) == set()


@pytest.mark.long
def test_a_pass_is_not_bridged_until_it_is_later_than_is_tolerated() -> None:
    """The pass begins at 100 s. It may be 180 s late, and a dial then gets 15 s."""
    world = station_under(("near", 20, 60), ("next", 100, 400))
    world.run_for(65 * SECOND)
    world.kill("next")
    assert links_during(world, 66, 294) == set()
    assert links_during(world, 300, 400) == {"standing seed"}
    assert links_during(world, 401, 420) == set()


@pytest.mark.long
def test_adding_an_address_during_a_gap_dials_it() -> None:
    world = station_under(("near", 20, 60))
    world.run_for(70 * SECOND)
    seed = world.host("seed")
    world.inject(world.host("station"), BootstrapAddressChanged(seed.id, seed.address))
    assert links_during(world, 71, 75) == {"standing seed"}


@pytest.mark.long
def test_a_node_joins_anew_after_the_longest_gap(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bootstrap, "GAP_MAX_NS", 100 * SECOND)
    world = station_under(("near", 20, 60))
    assert links_during(world, 63, 160) == set()
    assert links_during(world, 185, 200) == {"standing seed"}


# --- gaps in a lattice ----------------------------------------------------------------------------


def london_under(offsets: range) -> tuple[World, int]:
    """Return a lattice with London and a row of satellites, and the second of its last link.

    The row is counted from a satellite that London sees at the start, which is also the seed.
    """
    spec, plan = lattice_and_plan(SHELL)
    lattice = spec.lattice
    passes = plan.contacts_of(plan.index_of("London"))
    seen = min((c for c in passes if c.begin <= plan.start), key=lambda c: (c.finish, c.peer))
    plane, slot = divmod(seen.peer, lattice.sky.shells[0].slots)
    names = [lattice.name_of(lattice.site_at(0, plane, slot + offset)) for offset in offsets]
    world = World(1, plan, physics=WorldOptions(lattice=spec))
    for name in ("London", *names):
        world.add(name, name, IDLE)
    world.start()
    seed = world.host(names[0])
    world.medium.add_cable(world.host("London").index, seed.index, LIGHT)
    world.inject(world.host("London"), BootstrapAddressChanged(seed.id, seed.address))
    return world, (seen.finish - plan.start) // SECOND


@pytest.mark.long
def test_vacant_sites_of_a_lattice_are_gaps_also_after_a_restart() -> None:
    world, set_s = london_under(range(2))
    assert links_during(world, set_s + 2, set_s + 60, "London") == set()
    assert world.node("London").router.planned_peers(world.now).sites
    world.kill("London")
    world.restart("London")
    assert links_during(world, set_s + 61, set_s + 150, "London") == set()


@pytest.mark.long
def test_any_site_may_be_occupied_if_a_lattice_extends_beyond_the_neighbourhood() -> None:
    world, set_s = london_under(range(6))
    (link,) = links_during(world, set_s + 2, set_s + 60, "London")
    assert link.startswith("standing")
