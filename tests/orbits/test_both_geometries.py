"""One table over a contact plan and a lattice, with a row for each capability.

Positions are compared with the propagator of the sky, and all else with brute force on those.
"""

from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from functools import cache

import numpy as np
import pytest

from meshd.daemon.handlers.power import own_supply, sunlight_at
from meshd.orbits.contacts.coverage import region_margin
from meshd.orbits.geometry import SURVEYED_MAX, LatticeGeometry, PlanGeometry
from meshd.orbits.sky.regions import find_region
from meshd.scheduler.jobs.holder.admission import WorkPolicy
from meshd.scheduler.placement.replicas import choose_replicas
from meshd.scheduler.power.radiation import ANOMALY, ANOMALY_STRENGTH, upset_rate_factor
from meshd.scheduler.power.spacecraft import InitialConditions, spacecraft_named
from protocols.cid import cid_of
from protocols.jobspec import JobSpec, PlacementSpec, RegionSpec, ShardSpec
from protocols.types import HOUR, MINUTE, SECOND, Instant
from sim.world import World
from tests.orbits.both_geometries import (
    END,
    LONDON,
    SATELLITES,
    SLOTS,
    START,
    both_geometries,
    geometry_of,
    policy_of,
    sky,
    world_of,
)
from tests.orbits.lattice.whole_graph import lattice_of

INSTANTS = np.arange(START, END, 7 * SECOND)
SUNLIT = find_region("sunlit")
ODC = WorkPolicy(1, craft=spacecraft_named("odc"))
NAMES = sky().names


@cache
def inside(region: RegionSpec) -> np.ndarray:
    """Return whether each site is in a region at each of `INSTANTS`, as (instants, sites)."""
    return region_margin(region, sky().states_at(INSTANTS)[0], INSTANTS[:, None]) >= 0


def ring_into_the_night() -> list[int]:
    """Return four neighbours in a ring: two that stay in sunlight, and two that stay in shadow."""
    lit = inside(SUNLIT)[:10]
    rings = ([site + slot for slot in range(4)] for site in range(SATELLITES - 3))
    whole = (ring for ring in rings if ring[0] // SLOTS == ring[3] // SLOTS)
    return next(ring for ring in whole if lit[:, ring[:2]].all() and not lit[:, ring[2:]].any())


def holders(world: World, at: int, shards: int, placement: PlacementSpec) -> list[int]:
    """Run a job from the node at a site, and return the site at which each shard has run."""
    inputs = [b"%d" % number for number in range(shards)]
    specs = tuple(ShardSpec(cid_of(data)) for data in inputs)
    spec = JobSpec("test", "onnx", specs, estimate_s=1.0, placement=placement)
    job = world.submit(NAMES[at], spec, inputs)
    world.run_for(10 * SECOND)
    view = world.job(job)
    assert view is not None and view.row.status.value == "completed"
    return [sky().index_of(world.name_of(shard.row.holder)) for shard in view.shards]


def covers(spans: Sequence[tuple[Instant, Instant]]) -> list[bool]:
    return [any(begin <= at < finish for begin, finish in spans) for at in INSTANTS.tolist()]


@both_geometries
def test_a_site_has_a_name_a_kind_and_a_plane(isl: str) -> None:
    geometry = geometry_of(isl)
    assert geometry.site_of("London") == geometry.index_of("london") == LONDON
    assert geometry.site_of("london") is geometry.site_of("") is None
    assert [geometry.is_ground(site) for site in (0, LONDON, None)] == [False, True, False]
    assert [geometry.is_satellite(site) for site in (0, LONDON, None)] == [True, False, False]
    planes = [geometry.plane_of(site) for site in (*range(SATELLITES), LONDON, None)]
    assert planes == [*(site - site % SLOTS for site in range(SATELLITES)), None, None]


@both_geometries
def test_positions_are_those_of_the_propagator(isl: str) -> None:
    sites = np.arange(LONDON + 1)
    at = START + 77 * SECOND
    positions = geometry_of(isl).positions_km(sites, np.full(sites.size, at))
    assert np.abs(positions - sky().states(at)[0]).max() < 1e-3


@both_geometries
def test_the_peers_of_a_site_are_its_open_contacts(isl: str) -> None:
    geometry = geometry_of(isl)
    contacts = geometry.contacts_of(LONDON, START, END)
    for at in INSTANTS[::20].tolist():
        open_now = {contact.peer for contact in contacts if contact.begin <= at < contact.finish}
        assert set(geometry.peers_of(LONDON, at)) == open_now
    assert contacts


@both_geometries
def test_a_site_is_dark_exactly_while_it_is_in_the_shadow(isl: str) -> None:
    lights = [geometry_of(isl).sunlight(site) for site in range(LONDON + 1)]
    shares = [[light.share(at) for light in lights] for at in INSTANTS.tolist()]
    assert (np.array(shares) == inside(SUNLIT)).all() and not inside(SUNLIT).all()


@pytest.mark.long
@both_geometries
@pytest.mark.parametrize("place", ["London", "europe", "sunlit"])
def test_passes_and_stays_agree_with_brute_force(isl: str, place: str) -> None:
    geometry = geometry_of(isl)
    region = find_region(place)
    truth = inside(region)[:, :SATELLITES]
    times = geometry.passes(region, START, END)
    found = [covers(times.by_site.get(site, ())) for site in range(SATELLITES)]
    assert (truth == np.array(found).T).all()
    over = geometry.sites_inside([region], list(range(SATELLITES)), [START])
    assert over == np.flatnonzero(truth[0]).tolist() != []
    some = geometry.passes(region, START, END, sites=over[-2:])
    for site in over[-2:]:
        assert covers(some.by_site[site]) == found[site]
        leaves_at = min(END, times.until(site, START))
        assert -SECOND < leaves_at - geometry.stays_until(site, [region], START, END) <= 2 * SECOND
    assert geometry.stays_until(int(truth[0].argmin()), [region], START, END) == START


@both_geometries
def test_a_station_links_only_to_satellites_in_view_of_its_place(isl: str) -> None:
    geometry = geometry_of(isl)
    in_view = geometry.passes(find_region("London"), START, END, policy=policy_of(isl))
    for contact in geometry.contacts_of(LONDON, START, END):
        assert in_view.until(contact.peer, (contact.begin + contact.finish) // 2)
    assert 0 < len(in_view.by_site) < SATELLITES // 4


@pytest.mark.long
@both_geometries
def test_the_upset_rate_depends_on_the_position(isl: str) -> None:
    rates = [upset_rate_factor(geometry_of(isl), site, START) for site in range(LONDON + 1)]
    in_anomaly = np.any([inside(circle)[0, :SATELLITES] for circle in ANOMALY], axis=0)
    assert rates == [*np.where(in_anomaly, ANOMALY_STRENGTH, 1.0), 0.0] and in_anomaly.any()


@pytest.mark.long
@both_geometries
def test_a_battery_drains_at_night_and_other_nodes_know_of_it(isl: str) -> None:
    ring = ring_into_the_night()
    craft = replace(ODC.craft, start=InitialConditions(START, charge=0.9))  # It is full at dusk.
    world = world_of(isl, ring, replace(ODC, craft=craft))
    world.run_for(30 * SECOND)
    nodes = [world.node(NAMES[site]) for site in ring]
    before = [own_supply(node, world.now) for node in nodes]
    world.kill(NAMES[ring[3]])
    world.restart(NAMES[ring[3]])
    world.run_for(20 * SECOND)
    after = [own_supply(world.node(NAMES[site]), world.now) for site in ring]
    assert [power.sunlit for power in after] == [True, True, False, False]
    assert after[0].charge > before[0].charge and after[2].charge < before[2].charge
    seen = [sunlight_at(nodes[0], node.config.node, world.now) for node in nodes]
    assert seen == [(power.sunlit, power.light_changes_at) for power in after]


@pytest.mark.long
@both_geometries
def test_placement_knows_which_candidates_run_on_their_batteries(isl: str) -> None:
    ring = ring_into_the_night()
    world = world_of(isl, ring, WorkPolicy(1, craft=spacecraft_named("bench")))
    world.run_for(20 * SECOND)
    node = world.node(NAMES[ring[0]])
    candidates = node.scheduler.loads.candidates("onnx", node.config.node, world.now)
    dark = {world.name_of(each.node) for each in candidates if not each.light.share(world.now)}
    assert dark == {NAMES[site] for site in ring[2:]}


@pytest.mark.long
@both_geometries
def test_a_job_that_needs_sunlight_avoids_the_night(isl: str) -> None:
    ring = ring_into_the_night()
    assert set(holders(world_of(isl, ring), ring[3], 4, PlacementSpec(sunlit=True))) == {*ring[:2]}


GRID = [plane * SLOTS + slot for plane in range(3) for slot in range(3)]


@pytest.mark.long
@both_geometries
def test_shards_spread_over_orbital_planes(isl: str) -> None:
    sites = holders(world_of(isl, GRID), 1, 3, PlacementSpec(spread="planes"))
    assert Counter(site // SLOTS for site in sites) == {0: 1, 1: 1, 2: 1}


@pytest.mark.long
@both_geometries
def test_guardians_are_in_other_planes_and_not_on_the_ground(isl: str) -> None:
    above = geometry_of(isl).peers_of(LONDON, START + 5 * SECOND)[0]
    near = geometry_of(isl).peers_of(above, START + 5 * SECOND)
    world = world_of(isl, {above, *near})
    node = world.node(NAMES[above])
    ends_at = world.now + SECOND
    me = node.config.node
    ranked = choose_replicas(
        node.router, node.router.cluster, node.scheduler.loads, me, (), ends_at, world.now
    )
    sites = [sky().index_of(world.name_of(each)) for each in ranked]
    assert [site // SLOTS == above // SLOTS for site in sites[:4]] == [False, False, True, True]
    assert sites[4:] == [LONDON]


def test_a_node_without_a_constellation_has_a_geometry_without_sites() -> None:
    geometry = PlanGeometry()
    assert not geometry.has_orbits and geometry.site_of("London") is None
    assert geometry.sunlight(None).share(START) == upset_rate_factor(geometry, None, START) == 1
    assert geometry.stays_until(None, [SUNLIT], START, END) == START


def test_the_sunlight_of_a_lattice_has_no_horizon() -> None:
    light = geometry_of("lattice").sunlight(0)
    changes = [START]
    while changes[-1] < START + 24 * HOUR:
        changes.append(light.next_change(changes[-1]))
    shares = [light.share(at) for at in changes]
    assert len(changes) > 24 and all(np.diff(shares))


@pytest.mark.long
@pytest.mark.parametrize("place", ["London", "europe"])
def test_the_survey_of_a_million_satellites_is_bounded_and_finds_some(place: str) -> None:
    geometry = LatticeGeometry(lattice_of("spacex-odc"))
    times = geometry.passes(find_region(place), START, START + 5 * MINUTE)
    over = [site for site in times.by_site if times.until(site, START)]
    assert 10 < len(over) < len(times.by_site) <= SURVEYED_MAX
    assert geometry.sites_inside([find_region(place)], over, [START]) == over
