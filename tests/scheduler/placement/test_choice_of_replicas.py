"""The lazy choice of guardians, compared with a reference that ranks the whole fleet."""

import cProfile
import random
from collections import Counter
from collections.abc import Callable, Collection
from itertools import combinations

import pytest

from meshd.client import Job
from meshd.cluster.tolerances import STEADY
from meshd.orbits.contacts import plan_from_contacts
from meshd.routing.route_rates import RouteRates
from meshd.routing.router import Router
from meshd.scheduler.jobs.guardian.replicator import JobReplicator
from meshd.scheduler.jobs.holder.admission import WorkPolicy
from meshd.scheduler.placement import replicas
from meshd.scheduler.placement.constraints import plane_of
from meshd.scheduler.placement.node_loads import LoadTable
from meshd.scheduler.placement.replicas import RANK_STEP_NS, REPLICA_RATE_MIN_BPS, choose_replicas
from meshd.scheduler.services.guarded.recruitment import Recruitment
from protocols.forward import site_address
from protocols.types import HOUR, MILLISECOND, MINUTE, SECOND, Instant, NodeId
from sim import Simulation
from sim.world import World
from tests.orbits.both_geometries import LONDON, SLOTS, both_geometries, sky, world_of


def full_ranking(
    router: Router,
    loads: LoadTable,
    me: NodeId,
    taken: Collection[NodeId],
    ends_at: Instant,
    now: Instant,
) -> list[NodeId]:
    """Rank the nodes as `choose_replicas` should, by assessing and sorting all of them."""
    delays = router.delays_from(me, now)
    rates = RouteRates(me, router)
    near = [
        node
        for node, (beacon, _) in loads.view(now).items()
        if node not in taken and node != me and beacon.kinds
        if node in delays and not STEADY.is_gap(delays[node])
        if node not in router.cluster.directory.suspects
        and not router.cluster.directory.is_too_old(node)
        if rates.slowest_bps(node, now) >= REPLICA_RATE_MIN_BPS
    ]
    later = [router.peek_delays_from(me, at) for at in replicas._sample_times(router, ends_at, now)]
    ranked = []
    for node in near:
        if any(node not in table or STEADY.is_gap(table[node]) for table in later):
            continue
        worst_ns = max(delays[node], *(table[node] for table in later))
        is_ground = router.cluster.geometry.is_ground(router.cluster.directory.site(node))
        ranked.append((worst_ns // RANK_STEP_NS, is_ground, delays[node], node))
    in_plane = Counter(plane_of(router.cluster, node) for node in (me, *taken))
    spread = []
    for gap, is_ground, trip_ns, node in sorted(ranked):
        plane = plane_of(router.cluster, node)
        spread.append((gap, is_ground, in_plane[plane], trip_ns, node))
        in_plane[plane] += 1
    return [node for *_, node in sorted(spread)]


def compare_rankings(world: World, names: list[str], rng: random.Random) -> set[NodeId]:
    """Assert that both rankings agree at some nodes, and return all nodes that they include."""
    ids = [world.host(name).id for name in names]
    included = set()
    for name in names:
        node = world.node(name)
        taken = rng.sample(ids, rng.randrange(3))
        ends_at = world.now + rng.choice((0, 9 * SECOND, MINUTE, HOUR))
        query = (node.router, node.scheduler.loads, node.config.node, taken, ends_at, world.now)
        expected = full_ranking(*query)
        assert list(choose_replicas(node.router, node.cluster, *query[1:])) == expected
        included.update(expected)
    return included


def compare_under_faults(world: World, names: list[str], rng: random.Random) -> None:
    """Compare the rankings before a crash, while it is suspected, and after a partition."""
    assert compare_rankings(world, names, rng)
    victim, *alive = rng.sample(names, len(names))
    world.kill(victim)
    for _ in range(3):
        world.run_for(4 * SECOND)
        compare_rankings(world, alive, rng)
    world.partition(alive[:3])
    world.run_for(8 * SECOND)
    compare_rankings(world, alive, rng)


def random_fleet(rng: random.Random) -> World:
    """Start three planes and two stations, whose links have gaps, low rates and equal delays."""
    names = [f"p-{plane}-{slot}" for plane in (1, 2, 3) for slot in (1, 2, 3)] + ["Lagos", "Oslo"]
    contacts = []
    rates_bps = []
    for a, b in rng.sample(list(combinations(range(len(names)), 2)), 14):
        gap_at = rng.randrange(4, 30) * SECOND
        gap_ns = rng.choice((0, 0, 5, 15, 25, 600)) * SECOND
        spans = [(0, gap_at), (gap_at + gap_ns, HOUR)] if gap_ns else [(0, HOUR)]
        contacts += [(a, b, *span) for span in spans]
        rates_bps += [(1e9, rng.choice((1e9,) * 9 + (24e3,)))] * len(spans)
    plan = plan_from_contacts(
        ("satellite",) * 9 + ("ground",) * 2,
        contacts,
        lambda a, b, at: (1 + (a + b) % 3) * MILLISECOND,
        names=names,
        rates_bps=rates_bps,
    )
    world = World(1, plan)
    for name in names:
        world.add(name, name, WorkPolicy(rng.choice((0, 1, 1, 1, 1, 1))))
    world.start()
    world.run_for(3 * SECOND)
    return world


@pytest.mark.long
@pytest.mark.parametrize("seed", range(4))
def test_the_choice_equals_the_full_ranking_under_gaps_and_faults(seed: int) -> None:
    rng = random.Random(seed)
    world = random_fleet(rng)
    compare_under_faults(world, list(world.plan.names), rng)


@pytest.mark.long
@both_geometries
def test_the_choice_equals_the_full_ranking_in_a_constellation_with_faults(isl: str) -> None:
    sites = [LONDON, *(plane * SLOTS + slot for plane in range(4) for slot in range(3))]
    names = [sky().names[site] for site in sites]
    compare_under_faults(world_of(isl, sites), names, random.Random(1))


@pytest.mark.long
def test_a_node_whose_delay_a_lattice_only_estimates_is_ranked_too() -> None:
    world = world_of("lattice", range(3))
    names = list(sky().names[:3])
    far = site_address(5 * SLOTS)
    loads = world.node(names[0]).scheduler.loads
    loads.on_beacon(far, loads.beacon_of(world.host(names[1]).id, world.now), world.now)
    assert far in compare_rankings(world, names, random.Random(1))


def calls_of_choices(constellation: str, monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Return the function calls with which a job and a service choose their guardians."""
    profiles = [cProfile.Profile(), cProfile.Profile()]

    def profiled(method: Callable, profile: cProfile.Profile) -> Callable:
        return lambda *arguments, **keywords: profile.runcall(method, *arguments, **keywords)

    scenario = {"constellation": constellation, "duration": "10s", "invariants": False}
    with Simulation(scenario, trace=False, allow_commands=True) as mesh:
        mesh.run_for(3)
        mesh.submit("s-1-1", "s-1-1", shards=1, estimate_s=1)  # It fills the caches of the plan.
        mesh.run_for(2)
        with monkeypatch.context() as patch:
            methods = (JobReplicator, "_candidates"), (Recruitment, "candidates")
            for (owner, name), profile in zip(methods, profiles, strict=True):
                patch.setattr(owner, name, profiled(getattr(owner, name), profile))
            mesh.submit("s-1-1", "s-1-1", shards=1, estimate_s=1)
            mesh.client("s-1-1").start_service("idle", Job(command=["true"]), guardians=3)
    return [sum(entry.callcount for entry in profile.getstats()) for profile in profiles]


@pytest.mark.long
def test_choosing_guardians_takes_no_more_calls_in_a_larger_fleet(monkeypatch) -> None:
    small = calls_of_choices("D:1200:53:120/12/1", monkeypatch)
    large = calls_of_choices("D:1200:53:360/24/1", monkeypatch)
    for small_calls, large_calls in zip(small, large, strict=True):
        assert 0 < large_calls < 1.5 * small_calls


@pytest.mark.long
def test_a_submission_takes_few_calls_for_each_further_satellite() -> None:
    """Admission still visits every node. Both fleets have more than `NEAREST_MAX` candidates."""

    def calls_of_submission(constellation: str) -> int:
        scenario = {"constellation": constellation, "duration": "10s", "invariants": False}
        with Simulation(scenario, trace=False) as mesh:
            mesh.run_for(3)
            for profile in cProfile.Profile(), cProfile.Profile():  # The first fills caches.
                with profile:
                    mesh.submit("s-1-1", "s-1-1", shards=1, estimate_s=1)
                    mesh.run_for("1ms")
                mesh.run_for(2)
        return sum(entry.callcount for entry in profile.getstats())

    small = calls_of_submission("D:1200:53:180/12/1")
    large = calls_of_submission("D:1200:53:360/24/1")
    assert (large - small) / 180 < 14
