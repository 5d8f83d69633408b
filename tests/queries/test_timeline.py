"""Tests of path timelines, against Hypatia's results, dense sampling and random plans."""

import json
import random
from itertools import pairwise
from typing import NamedTuple

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from meshd.orbits.contacts import (
    ContactPlan,
    LinkPolicy,
    build_plan,
    plan_from_contacts,
    policy_for,
)
from meshd.orbits.contacts.plan import ContactColumns, PlanHeader, assemble
from meshd.orbits.contacts.trajectory import make_trajectory
from meshd.orbits.sky import find_city, parse_time, sky_from_preset
from meshd.orbits.sky.hypatia_presets import HYPATIA_EPOCH
from meshd.queries.timeline import Timeline, timeline_of
from meshd.routing.shortest_path import DELAY, ENERGY, HOPS, Objective, snapshot_route
from protocols.errors import InputError
from protocols.types import HOUR, MICROSECOND, MILLISECOND, MINUTE, SECOND, Instant
from tests import outside_data

T0 = parse_time("2026-06-28T12:00:00Z")
"""Start of the contact plans that do not come from Hypatia."""

STEP = SECOND // 10
"""Hypatia's sampling interval, 100 ms."""


class Golden(NamedTuple):
    """Hypatia's result for one pair of cities, over 200 s in steps of 100 ms."""

    constellation: str
    source: str
    target: str
    rtt_ms: tuple[float, float, float]
    """Minimum, maximum and mean round-trip time."""
    paths: dict[float, str]
    """Each path, keyed by the time in seconds at which it begins. "" means no path."""


GOLDEN = (
    Golden(
        "kuiper_630",
        "Manila",
        "Dalian",
        (25.2297, 48.1650, 40.1435),
        {
            0.0: "1173-184-183-217-1241",
            18.0: "1173-218-217-1241",
            27.6: "1173-648-649-650-616-1241",
            74.3: "1173-218-217-216-250-1241",
            125.9: "1173-647-648-649-650-616-1241",
            128.7: "1173-647-648-649-615-1241",
        },
    ),
    Golden(
        "kuiper_630",
        "Rio de Janeiro",
        "Saint Petersburg",
        (95.7386, 136.6222, 112.2752),
        {
            0.0: "1174-236-237-204-205-206-207-208-209-210-211-212-178-144-1229",
            3.2: "1174-236-237-204-205-206-207-208-209-210-211-177-1229",
            32.9: "1174-269-270-271-238-239-240-241-242-243-244-245-211-177-1229",
            125.8: "1174-268-269-270-271-238-239-240-241-242-243-244-245-211-177-1229",
            139.5: "1174-268-269-270-271-238-239-240-241-242-243-244-245-211-177-143-144-1229",
            146.6: "1174-235-236-237-204-205-206-207-208-209-210-211-177-143-144-1229",
            155.4: "",
            165.1: "1174-235-236-237-204-205-206-207-208-209-210-211-177-143-1229",
            166.8: "1174-268-269-270-271-238-239-240-241-242-243-244-245-211-177-143-1229",
            178.8: "1174-268-269-270-271-238-239-240-241-242-243-244-210-176-1229",
        },
    ),
    Golden(
        "kuiper_630",
        "Istanbul",
        "Nairobi",
        (46.9109, 69.5404, 60.0308),
        {
            0.0: "1170-1101-1067-1033-1034-1035-1036-1037-1252",
            10.5: "1170-1100-1066-1032-1033-1034-1035-1036-1037-1252",
            20.1: "1170-310-344-378-412-411-410-409-408-1252",
            28.8: "1170-1100-1066-1032-1033-1034-1035-1036-1252",
            122.5: "1170-309-343-377-411-410-409-408-1252",
            137.3: "1170-1100-1066-1032-1033-1034-1035-1036-1252",
            145.2: "1170-1100-1066-1067-1068-1069-1252",
            183.0: "1170-1099-1065-1066-1067-1068-1069-1252",
        },
    ),
    # Hypatia's README: 117 ms at 46.8 s, 85 ms at 139.9 s; both are instants of a change.
    Golden(
        "starlink_550",
        "Paris",
        "Luanda",
        (85.2814, 117.2568, 103.3829),
        {
            0.0: "1608-1437-1415-1393-1371-1349-1327-1305-1306-1307-1308-1309-1650",
            43.6: "1608-1459-1437-1415-1393-1371-1349-1327-1305-1306-1307-1308-1309-1650",
            46.8: "1608-1459-1437-1415-1393-1371-1349-1327-1305-1283-1284-1285-1286-1287-1650",
            61.2: "1608-1415-1393-1371-1349-1327-1305-1283-1284-1285-1286-1287-1650",
            139.9: "1608-1415-1393-1371-1349-1327-1305-1306-1307-1308-1650",
            167.5: "1608-1436-1414-1392-1370-1348-1326-1304-1305-1306-1307-1308-1650",
        },
    ),
)
"""Hypatia's results for four pairs of cities."""


@pytest.fixture(scope="module")
def hypatia() -> dict[str, ContactPlan]:
    plans = {}
    for name in ("kuiper_630", "starlink_550"):
        sky = sky_from_preset(f"hypatia:{name}")
        window = HYPATIA_EPOCH, HYPATIA_EPOCH + 200 * SECOND
        plans[name] = build_plan(sky, policy_for(sky), *window)
    return plans


def hypatia_timeline(plans: dict[str, ContactPlan], golden: Golden) -> Timeline:
    from meshd.orbits.sky.places import place_in

    plan = plans[golden.constellation]
    sky = sky_from_preset(f"hypatia:{golden.constellation}")
    a, b = (place_in(sky, name) for name in (golden.source, golden.target))
    assert isinstance(a, int) and isinstance(b, int)
    return timeline_of(plan, (a, b), (plan.start, plan.end)).on_grid(STEP)


@pytest.mark.long
@pytest.mark.parametrize("golden", GOLDEN, ids=lambda g: f"{g.source}-{g.target}")
def test_paths_change_in_the_same_tenth_of_a_second_as_hypatias(
    hypatia: dict[str, ContactPlan], golden: Golden
) -> None:
    timeline = hypatia_timeline(hypatia, golden)
    paths = {
        (interval.begin - timeline.start) / SECOND: "-".join(map(str, interval.path))
        for interval in timeline.intervals
    }
    assert paths == golden.paths
    rtts = [
        2 * light_ns(timeline.plan, timeline.at(t).path, t) / MILLISECOND
        for t in range(timeline.start, timeline.end, STEP)
        if timeline.at(t).path
    ]
    assert (min(rtts), max(rtts), sum(rtts) / len(rtts)) == pytest.approx(golden.rtt_ms, abs=1e-3)


@outside_data.needs(
    "reference/networkx_path_1173_to_1241.txt", "reference/networkx_rtt_1173_to_1241.txt"
)
def test_manila_dalian_against_hypatias_own_files(hypatia: dict[str, ContactPlan]) -> None:
    folder = outside_data.path("reference")
    timeline = hypatia_timeline(hypatia, GOLDEN[0])
    lines = (folder / "networkx_path_1173_to_1241.txt").read_text().split()
    paths = [line.split(",") for line in lines]
    assert [
        f"{s.begin - timeline.start},{'-'.join(map(str, s.path))}" for s in timeline.intervals
    ] == [",".join(row) for row in paths]
    for line in (folder / "networkx_rtt_1173_to_1241.txt").read_text().split():
        after, rtt_ns = line.split(",")
        at = timeline.start + int(after)
        assert (
            abs(2 * light_ns(timeline.plan, timeline.at(at).path, at) - float(rtt_ns)) < MICROSECOND
        )


@outside_data.needs("reference/city_pairs.json")
def test_the_committed_numbers_are_the_shared_ones() -> None:
    pairs = json.loads(outside_data.path("reference/city_pairs.json").read_text())
    for golden, pair in zip(GOLDEN, pairs, strict=True):
        paths = {at: "" if path == "Unreachable" else path for at, path in pair["paths"]}
        assert golden.paths == paths
        assert golden.rtt_ms == tuple(pair[f"rtt_{which}_ms"] for which in ("min", "max", "mean"))


# --- against samples ------------------------------------------------------------------------------


def light_ns(plan: ContactPlan, path: tuple[int, ...], at: Instant) -> int:
    return sum(plan.light_time_ns(a, b, at) for a, b in pairwise(path))


def cost_ns(plan: ContactPlan, path: tuple[int, ...], at: Instant, objective: Objective) -> int:
    return sum(objective.whole_cost(plan.light_time_ns(a, b, at)) for a, b in pairwise(path))


def check_instant(timeline: Timeline, at: Instant) -> None:
    """Check that the timeline's path at an instant is open and that no other is shorter."""
    plan = timeline.plan
    path = timeline.at(at).path
    best = snapshot_route(plan, timeline.source, timeline.target, at, timeline.objective)
    assert (best is None) == (not path), at
    if best is None or best.path == path:
        return
    assert all(plan.open_contact(a, b, at) for a, b in pairwise(path)), at
    # The path may differ from the router's only within its rounding: a nanosecond a link.
    path_cost, best_cost = (cost_ns(plan, p, at, timeline.objective) for p in (path, best.path))
    # Energy is quadratic in range, which multiplies that error by up to 20 at 20,000 km.
    rounding = 20 if timeline.objective is ENERGY else 1
    assert abs(path_cost - best_cost) <= rounding * (len(path) + len(best.path)), (
        at,
        path,
        best.path,
    )


def check_changes(timeline: Timeline) -> None:
    """Check both sides of each change: the best path before it is not the best after it."""
    for before, after in pairwise(timeline.intervals):
        at = after.begin
        assert before.finish == at and before.path != after.path
        check_instant(timeline, at)
        check_instant(timeline, at - 1)


SKIES = {
    "iridium": ("iridium", "London", "Sydney", HOUR, None),
    "starlink": ("starlink-1", "New York", "London", 10 * MINUTE, None),
    "polar": ("oneweb", "Oslo", "Tokyo", 20 * MINUTE, None),
    "honest": ("honest:telesat_1015", "Paris", "Lagos", 20 * MINUTE, None),
    "nearest": ("kuiper-3", "Singapore", "Lagos", 12 * MINUTE, LinkPolicy(isl="nearest")),
}
"""The cases for dense sampling, each as (preset, source, target, length, link policy)."""


def sky_timeline(name: str, objective: Objective = DELAY) -> Timeline:
    preset, source, target, length, policy = SKIES[name]
    sky = sky_from_preset(preset, [find_city(source), find_city(target)])
    plan = build_plan(sky, policy or policy_for(sky), T0, T0 + length)
    ends = plan.index_of(source), plan.index_of(target)
    return timeline_of(plan, ends, (T0, T0 + length), objective)


@pytest.mark.long
@pytest.mark.extended
@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=[pytest.mark.long] * (name != "iridium")) for name in SKIES]
)
@pytest.mark.parametrize("objective", [DELAY, HOPS, ENERGY], ids=lambda o: o.name)
def test_against_dense_sampling(name: str, objective: Objective) -> None:
    timeline = sky_timeline(name, objective)
    assert (timeline.start, timeline.end) == (T0, T0 + SKIES[name][3])
    assert len(timeline.intervals) > 3
    check_changes(timeline)
    rng = random.Random(name)
    for _ in range(250):
        check_instant(timeline, rng.randrange(timeline.start, timeline.end))
    first = rng.randrange(timeline.start, timeline.end - MINUTE)
    for at in range(first, first + MINUTE, STEP):
        check_instant(timeline, at)


@pytest.mark.long
def test_changes_are_those_of_bisection() -> None:
    timeline = sky_timeline("starlink")
    ends = timeline.source, timeline.target
    for before, after in pairwise(timeline.intervals):
        low = after.begin - 50 * MILLISECOND
        high = after.begin + 50 * MILLISECOND
        if low <= before.begin or after.finish <= high:
            continue  # another change is close by
        while high - low > 1:
            middle = (low + high) // 2
            route = snapshot_route(timeline.plan, *ends, middle)
            low, high = (middle, high) if route and route.path == before.path else (low, middle)
        slope_ns = abs(
            light_ns(timeline.plan, before.path, high + SECOND)
            - light_ns(timeline.plan, after.path, high + SECOND)
        )
        # The router sums whole nanoseconds, which limits the precision of a crossing, or 1 ms.
        rounding = len(before.path) + len(after.path)
        assert abs(high - after.begin) < MILLISECOND + SECOND * rounding // max(slope_ns, 1)


CODES = ("D:550:53:24/4/1", "S:780:86.4:66/6/2", "D:1200:40:20/5/2")
"""Small constellations whose satellites get random contacts."""


@st.composite
def moving_plans(draw: st.DrawFn) -> ContactPlan:
    """Generate plans of moving satellites whose contacts begin and end at random times."""
    sky = sky_from_preset(draw(st.sampled_from(CODES)), [find_city("Quito"), find_city("Nairobi")])
    length = 2 * MINUTE
    start = T0 + draw(st.integers(0, 90)) * MINUTE
    trajectory = make_trajectory(sky, start, start + length)
    rng = random.Random(draw(st.integers(0, 2**32)))
    ground = range(sky.n_satellites, sky.n_sites)
    rows = set()
    for a in range(sky.n_satellites):
        for b in (
            *rng.sample(range(sky.n_satellites), 3),
            *(g for g in ground if rng.random() < 0.4),
        ):
            at = rng.randrange(-length // 2, length)
            while at < length and rng.random() < 0.8:
                until = at + rng.randrange(1, length)
                if a != b and until > 0:
                    low = min(a, b)
                    high = max(a, b)
                    rows.add((low, high, start + max(0, at), start + min(length, until)))
                at = until + rng.choice([0, rng.randrange(length)])
    distinct = {(a, b): (a, b, s, f) for a, b, s, f in sorted(rows)}
    table = np.array(sorted(distinct.values()), dtype=np.int64).reshape(-1, 4)
    columns = ContactColumns(*table.T, np.full(len(table), 1e9))
    header = PlanHeader("given", "given", "given", sky.names, sky.kinds, start, start + length)
    return assemble(header, columns, trajectory, trajectory.light_time_ns)


@pytest.mark.long
@pytest.mark.extended
@settings(max_examples=60)
@given(moving_plans(), st.sampled_from([DELAY, HOPS, ENERGY]), st.integers(0, 2**32))
@pytest.mark.parametrize("pruned_from", [0, 10**9], ids=["pruned", "whole"])
def test_random_contacts_between_moving_satellites(
    pruned_from: int, plan: ContactPlan, objective: Objective, seed: int
) -> None:
    rng = random.Random(seed)
    ends = rng.sample(range(plan.n_sites), 2)
    if rng.random() < 0.5:
        ends = [plan.n_sites - 2, plan.n_sites - 1]
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("meshd.queries.timeline._PRUNED_FROM", pruned_from)
        timeline = timeline_of(plan, (ends[0], ends[1]), (plan.start, plan.end), objective)
    check_changes(timeline)
    edges = [int(edge) for column in (plan.begin, plan.finish) for edge in column]
    instants = [rng.randrange(plan.start, plan.end) for _ in range(30)]
    instants += [
        edge + shift for edge in rng.sample(edges, min(30, len(edges))) for shift in (-1, 0)
    ]
    for at in instants:
        if plan.start <= at < plan.end:
            check_instant(timeline, at)


@st.composite
def still_plans(draw: st.DrawFn) -> ContactPlan:
    contact = st.tuples(
        st.integers(0, 6), st.integers(0, 6), st.integers(0, 90), st.integers(1, 40)
    )
    rows = draw(st.lists(contact, max_size=25))
    contacts = [(a, b, at, at + length) for a, b, at, length in rows if a != b]
    kinds = ("satellite",) * 5 + ("ground",) * 2

    def light_time_ns(a: int, b: int, at: Instant) -> int:
        return 1 + (a * b + a + b) % 7

    return plan_from_contacts(kinds, contacts, light_time_ns, (0, 130))


@pytest.mark.long
@settings(max_examples=100)
@given(still_plans())
def test_without_motion_paths_change_at_contacts_only(plan: ContactPlan) -> None:
    timeline = timeline_of(plan, (0, 6), (0, 130))
    for at in range(130):
        route = snapshot_route(plan, 0, 6, at)
        assert timeline.at(at).path == (route.path if route else ())
    assert all(a.path != b.path for a, b in pairwise(timeline.intervals))


def test_a_grid_shows_the_path_at_each_step() -> None:
    contacts = [(0, 1, 0, 100), (0, 2, 33, 38), (1, 2, 71, 100), (0, 2, 71, 75)]
    plan = plan_from_contacts(("satellite",) * 3, contacts, 5, (0, 100))
    timeline = timeline_of(plan, (0, 2), (0, 100))
    assert [(s.begin, s.path) for s in timeline.intervals] == [
        (0, ()),
        (33, (0, 2)),
        (38, ()),
        (71, (0, 2)),
        (75, (0, 1, 2)),
    ]
    assert [(s.begin, s.finish, s.path) for s in timeline.on_grid(20).intervals] == [
        (0, 80, ()),
        (80, 100, (0, 1, 2)),
    ]


def test_spans_outside_the_plan_are_refused() -> None:
    plan = plan_from_contacts(("satellite",) * 2, [(0, 1, 0, 100)], 5)
    for span in ((-1, 50), (0, 101), (50, 50)):
        with pytest.raises(InputError):
            timeline_of(plan, (0, 1), span)
    assert [s.path for s in timeline_of(plan, (1, 1), (0, 100)).intervals] == [(1,)]


@pytest.mark.long
@pytest.mark.parametrize("objective", [DELAY, HOPS, ENERGY], ids=lambda o: o.name)
def test_pruning_the_graph_changes_no_path(
    objective: Objective, monkeypatch: pytest.MonkeyPatch
) -> None:
    whole = sky_timeline("polar", objective).intervals
    monkeypatch.setattr("meshd.queries.timeline._PRUNED_FROM", 0)
    pruned = sky_timeline("polar", objective).intervals
    assert [each.path for each in pruned] == [each.path for each in whole]
    assert all(abs(a.begin - b.begin) <= MICROSECOND for a, b in zip(pruned, whole, strict=True))
