"""Tests of placement constraints, checked against orbits and the data that nodes publish."""

from collections import Counter

import numpy as np
import pytest
from msgspec.structs import replace

from meshd.cluster.cluster import Cluster
from meshd.core import PlanLoaded, StatementAccepted
from meshd.orbits.contacts import ContactPlan, build_plan, plan_from_contacts, policy_for
from meshd.orbits.contacts.coverage import region_centre
from meshd.orbits.sky import parse_time, sky_from_preset
from meshd.orbits.sky.stations import GroundStation
from meshd.orbits.sky.sun import sun_direction
from meshd.routing.plan_router import PlanRouter
from meshd.routing.router import Router
from meshd.scheduler.placement.candidates import Candidate, table_of
from meshd.scheduler.placement.constraints import PlacementConstraints
from meshd.scheduler.placement.earliest_finish import from_beacons
from meshd.scheduler.placement.request import PlacementRequest
from protocols.features import NODE_FEATURES
from protocols.jobspec import JobSpec, PlacementSpec, RegionSpec, ShardSpec
from protocols.record import Presence
from protocols.types import MINUTE, SECOND, JobId, NodeId
from tests.core.trust.trust_policies import Authority

NOON = parse_time("2026-03-20T12:00:00Z")
"""The start of the contact plan, on the day of an equinox."""

LONDON = RegionSpec(51.5, -0.1, 1_500.0)
"""The region within 1,500 km of London."""

ONE = NodeId("one")
"""The operator of the nodes at even sites."""

TWO = NodeId("two")
"""The operator of the nodes at odd sites."""


@pytest.fixture(scope="module")
def plan() -> ContactPlan:
    sky = sky_from_preset("iridium", [GroundStation("London", 51.5, -0.1)])
    return build_plan(sky, policy_for(sky), NOON, NOON + 40 * MINUTE)


def router_of(plan: ContactPlan) -> Router:
    """Return a router with a node at every site. Odd sites have operator TWO and a GPU."""
    router = PlanRouter(Cluster(NodeId("n0")))
    router.handle(PlanLoaded(plan), NOON)
    for site, name in enumerate(plan.names):
        node = NodeId(f"n{site}")
        odd = site % 2 == 1
        certificate = Authority(TWO if odd else ONE).certify(node)
        presence = Presence(
            name,
            name,
            (),
            None,
            certificate,
            ("gpu", "warm") if odd else ("warm",),
            features=NODE_FEATURES,
        )
        router.handle(StatementAccepted(node, presence, NOON), NOON)
    return router


def request_for(
    placement: PlacementSpec, shards: int = 1, estimate_s: float = 1.0
) -> PlacementRequest:
    spec = JobSpec("name", "command", (ShardSpec(),) * shards, estimate_s=estimate_s)
    spec = replace(spec, placement=placement)
    return PlacementRequest(JobId("j"), spec, spec, tuple(range(shards)), ONE)


def all_candidates(plan: ContactPlan) -> list[Candidate]:
    return [Candidate(NodeId(f"n{site}"), 1, 0, 1.0, site, 0) for site in range(plan.n_sites)]


def allowed(plan: ContactPlan, request: PlacementRequest, now: int = NOON) -> set[int]:
    candidates = all_candidates(plan)
    refused = PlacementConstraints(router_of(plan).cluster).reasons(request, candidates, now)
    assert all(refused.values())
    return {site for site in range(plan.n_sites) if NodeId(f"n{site}") not in refused}


def test_without_constraints_every_node_is_allowed(plan: ContactPlan) -> None:
    assert len(allowed(plan, request_for(PlacementSpec()))) == 67


@pytest.mark.parametrize(
    ("placement", "expected"),
    [
        (PlacementSpec(labels=("warm", "gpu")), {site for site in range(67) if site % 2}),
        (PlacementSpec(operator=ONE), {site for site in range(67) if site % 2 == 0}),
        (PlacementSpec(nodes=(NodeId("n3"), NodeId("n8"))), {3, 8}),
        (PlacementSpec(nodes=(NodeId("n3"), NodeId("n8")), labels=("gpu",)), {3}),
    ],
)
def test_constraints_on_labels_operator_and_nodes(
    plan: ContactPlan, placement: PlacementSpec, expected: set[int]
) -> None:
    assert allowed(plan, request_for(placement)) == expected


@pytest.mark.long
def test_over_a_region_for_the_whole_run(plan: ContactPlan) -> None:
    """The reference is the angle between satellite and city at every second of the run."""
    assert plan.trajectory is not None
    seen = Counter[int]()
    for begin in range(NOON, NOON + 20 * MINUTE, 2 * MINUTE):
        run = np.arange(begin, begin + 120 * SECOND, SECOND)
        over = np.full(plan.n_sites, True)
        for at in run:
            positions = plan.trajectory.positions_km(int(at))
            up = positions / np.linalg.norm(positions, axis=1)[:, None]
            cosine = up @ region_centre(LONDON, np.array([at]))[0]
            over &= np.arccos(np.minimum(1.0, cosine)) * 6_371.0088 <= 1_500.0
        sites = allowed(plan, request_for(PlacementSpec(region=LONDON), estimate_s=119.0), begin)
        assert sites == set(np.flatnonzero(over).tolist())
        seen[len(sites)] += 1
    assert len(seen) > 1  # satellites enter and leave


@pytest.mark.long
def test_in_sunlight_for_the_whole_run(plan: ContactPlan) -> None:
    assert plan.trajectory is not None
    lit = np.full(66, True)
    for at in range(NOON, NOON + 10 * MINUTE, SECOND):
        sun = sun_direction(np.array([at]))[0]
        positions = plan.trajectory.positions_km(at)[:66]
        aside = np.linalg.norm(np.cross(positions, sun), axis=1)
        lit &= (positions @ sun > 0) | (aside > 6_378.137)
    sites = allowed(plan, request_for(PlacementSpec(sunlit=True), estimate_s=599.0))
    assert sites - {66} == set(np.flatnonzero(lit).tolist())
    assert 20 < len(sites) < 60


def test_the_heaviest_shard_must_stay_in_sunlight_too(plan: ContactPlan) -> None:
    short, long = (request_for(PlacementSpec(sunlit=True), estimate_s=s) for s in (6.0, 600.0))
    heavy = PlacementRequest(
        *(short.job, short.spec, short.work, (0,), ONE), own={0: ShardSpec(weight=100.0)}
    )
    assert allowed(plan, heavy) == allowed(plan, long) < allowed(plan, short)


def test_a_reason_states_when_a_satellite_enters_and_leaves_the_region(plan: ContactPlan) -> None:
    candidates = all_candidates(plan)
    conditions = PlacementConstraints(router_of(plan).cluster)
    request = request_for(PlacementSpec(region=LONDON), estimate_s=900.0)
    reasons = set(conditions.reasons(request, candidates, NOON).values())
    assert "it is not over the region" in reasons
    assert any(why.startswith("it is not over the region before 2026-03-20T12:") for why in reasons)
    assert any(why.startswith("it is over the region only until 2026") for why in reasons)


def test_without_orbits_no_node_is_over_a_region() -> None:
    plan = plan_from_contacts(("satellite",) * 2, [(0, 1, NOON, NOON + MINUTE)], 5)
    reasons = PlacementConstraints(router_of(plan).cluster).reasons(
        request_for(PlacementSpec(sunlit=True)), all_candidates(plan), NOON
    )
    assert list(reasons.values()) == ["its position is unknown: no orbits are loaded"] * 2


@pytest.mark.parametrize(("spread", "groups"), [("planes", 7), ("operators", 2)])
@pytest.mark.parametrize("shards", [2, 7, 20])
def test_spread_shards_use_as_many_groups_as_there_are(
    plan: ContactPlan, spread: str, groups: int, shards: int
) -> None:
    """Iridium has six planes, and London is a group of its own."""
    request = request_for(PlacementSpec(spread=spread), shards)  # type: ignore[arg-type]
    placed: dict[int, NodeId] = {}
    for group, candidates in PlacementConstraints(router_of(plan).cluster).eligible_groups(
        request, all_candidates(plan), NOON
    ):
        places = from_beacons(table := table_of(candidates), len(group))
        for shard in group:
            row = places.assign(SECOND, places.ends_ns(SECOND))
            assert row is not None
            placed[shard] = table.nodes[row]
    assert sorted(placed) == list(range(shards))
    sites = [int(node[1:]) for node in placed.values()]
    used = Counter(site // 11 if spread == "planes" else site % 2 for site in sites)
    assert len(used) == min(groups, shards)
    assert max(used.values()) - min(used.values()) <= 1


def test_a_shard_placed_again_avoids_the_planes_of_the_others(plan: ContactPlan) -> None:
    request = request_for(PlacementSpec(spread="planes"))
    occupied = tuple(NodeId(f"n{site}") for site in (0, 11, 22, 33, 55, 66))
    next_request = PlacementRequest(
        request.job, request.spec, request.work, (4,), ONE, {}, occupied
    )
    ((shards, candidates),) = PlacementConstraints(router_of(plan).cluster).eligible_groups(
        next_request, all_candidates(plan), NOON
    )
    assert shards == (4,)
    assert {candidate.node for candidate in candidates} == {NodeId(f"n{s}") for s in range(44, 55)}
    declined = {4: tuple(candidate.node for candidate in candidates)}
    next_request = PlacementRequest(
        request.job, request.spec, request.work, (4,), ONE, declined, occupied
    )
    ((_, others),) = PlacementConstraints(router_of(plan).cluster).eligible_groups(
        next_request, all_candidates(plan), NOON
    )
    assert not {candidate.node for candidate in others} & set(declined[4])
