"""Timelines, regions and topology metrics of a lattice, against simpler ways to compute them."""

import numpy as np
import pytest

from meshd.orbits.contacts import policy_with
from meshd.orbits.contacts.plan import plan_from_contacts
from meshd.orbits.contacts.topology_metrics import topology_metrics
from meshd.orbits.lattice import PathFinder
from meshd.orbits.lattice.explain import why_link_ended
from meshd.orbits.lattice.metrics import lattice_metrics
from meshd.orbits.sky import parse_time
from meshd.orbits.sky.timescale import DAY
from meshd.queries.lattice_predictor import LatticePredictor, check_lattice_query
from meshd.queries.query import RouteQuery
from meshd.queries.region import RegionQuery, region_coverage
from protocols.errors import InputError, MeshError
from protocols.types import HOUR, MILLISECOND, MINUTE, SECOND
from tests.orbits.lattice.whole_graph import START, lattice_of


@pytest.mark.long
@pytest.mark.parametrize("step", [pytest.param(None, marks=pytest.mark.long), "700ms", "20s"])
def test_a_timeline_has_the_best_path_of_each_step(step: str | None) -> None:
    finder = PathFinder(lattice_of("kuiper"))
    ends = finder.lattice.index_of("Nairobi"), 7
    window = START + 300 * MILLISECOND, START + 60 * SECOND
    found = LatticePredictor(finder.lattice).timeline(
        ends, window, RouteQuery(timeline="1m", step=step)
    )
    assert len(found.shown.intervals) > 1
    assert (found.shown.start, found.shown.end) == window
    for at in range(*window, 20 * SECOND if step == "20s" else 4_900 * MILLISECOND):
        assert found.shown.at(at).path == finder.find(*ends, at).sites
    first, *later = found.answer["changes"]
    assert first["rtt_ms"] == pytest.approx(2e-6 * finder.find(*ends, window[0]).delay_ns)
    assert all(change["why"] for change in later)


@pytest.mark.long
def test_a_stable_path_is_whole_and_nearly_as_short_as_the_best() -> None:
    lattice = lattice_of("kuiper")
    ends = lattice.index_of("Nairobi"), lattice.index_of("Lima")
    query = RouteQuery(timeline="5m", by="stable", stay_percent=5)
    answer, shown, best = LatticePredictor(lattice).timeline(
        ends, (START, START + 5 * MINUTE), query
    )
    assert answer["against_best"]["changes"] < answer["against_best"]["changes_best"]
    for kept in shown.intervals:
        assert lattice.path_until(kept.path, kept.begin, kept.finish) == kept.finish
        last = np.array([kept.finish - SECOND])
        assert shown.light_ns(kept.path, last) <= 1.05 * shown.light_ns(best.at(last[0]).path, last)


def test_an_explanation_names_the_link_that_ends_the_path() -> None:
    finder = PathFinder(lattice_of("kuiper"))
    ends = finder.lattice.index_of("Nairobi"), finder.lattice.index_of("Lima")
    answer = (
        LatticePredictor(finder.lattice)
        .route(ends, (START, START + HOUR), RouteQuery(explain=True))
        .answer
    )
    explained = answer["explain"]
    assert explained["ends"]["finish"] == answer["valid_until"]
    assert len(explained["contacts"]) == answer["hops"]
    assert explained["next_best"]["names"] != answer["path"]
    assert sum(leg["light_ms"] for leg in answer["legs"]) == pytest.approx(answer["one_way_ms"])


@pytest.mark.long
def test_a_laser_link_ends_by_drift_only_between_two_shells() -> None:
    lattice = lattice_of("odc-10k", ())
    reasons = set()
    for site in range(0, lattice.n_satellites, 251):
        for contact in lattice.contacts_of(site, START, START + HOUR):
            if contact.finish < START + HOUR:
                why = why_link_ended(lattice, site, contact.peer, contact.finish)
                shells = {lattice.address_of(end).shell for end in (site, contact.peer)}
                assert "drifted" not in why or len(shells) == 2
                reasons.add(why.split()[1])
    assert "orbits" in reasons and len(reasons) > 1


@pytest.mark.long
def test_a_station_without_satellites_is_told_when_it_gets_one() -> None:
    lattice = lattice_of("D:725:98.3:5565/1/0")
    london = lattice.index_of("London")
    with pytest.raises(MeshError, match="dark until") as refusal:
        LatticePredictor(lattice).route((london, 0), (START + 2 * HOUR, START + DAY), RouteQuery())
    dawn = parse_time(refusal.value.message.rpartition(" ")[2])
    assert lattice.peers_of(london, dawn) and not lattice.peers_of(london, dawn - 1)


@pytest.mark.parametrize("radius_km", [150, 2_000])
def test_passes_over_a_region_are_those_of_the_whole_trajectory(radius_km: float) -> None:
    lattice = lattice_of("kuiper-3", ())
    query = RegionQuery("Nairobi", radius_km, speed_km_h=900, heading_deg=70, span="10m")
    ours = region_coverage(lattice.sky, lattice.policy, query, START)
    exact = region_coverage(lattice.sky, policy_with(lattice.sky, {}), query, START)
    assert exact["next"]
    for key in ("now", "next"):
        stays = {row["satellite"]: row for row in ours[key]}
        assert sorted(stays) == sorted(row["satellite"] for row in exact[key])
        for row in exact[key]:
            own = stays[row["satellite"]]
            assert own["stays_s"] == pytest.approx(row["stays_s"], abs=1)
            assert [own[end] is None for end in ("begin", "finish")] == [
                row[end] is None for end in ("begin", "finish")
            ]
    for own, row in zip(ours["nearest"], exact["nearest"], strict=True):
        assert own == pytest.approx(row, abs=0.05)


@pytest.mark.long
def test_topology_metrics_of_a_small_lattice_are_those_of_its_contacts() -> None:
    lattice = lattice_of("iridium", ())
    span = START, START + 20 * MINUTE
    measured = lattice_metrics(lattice, *span, lambda share: None)
    assert measured.followed == 66
    contacts = [
        (site, contact.peer, contact.begin, contact.finish)
        for site in range(66)
        for contact in lattice.contacts_of(site, *span)
        if site < contact.peer
    ]
    plan = plan_from_contacts(lattice.sky.kinds, contacts, MILLISECOND, span)
    assert measured.metrics == pytest.approx(topology_metrics(plan, 66))


@pytest.mark.parametrize(
    ("query", "reason"),
    [
        (RouteQuery(k=2), "--paths needs a contact plan"),
        (RouteQuery(size="1GB"), "--size needs a contact plan"),
        (RouteQuery(by="energy"), "--by energy needs a contact plan"),
        (RouteQuery(by="cost"), "cost"),
        (RouteQuery(timeline="1m", by="stable", stay_percent=-1), "--stay"),
        (RouteQuery(timeline="1m", step="0s"), "longer than 0"),
        (RouteQuery(timeline="1d"), "use --step 4s"),
    ],
)
def test_a_query_that_a_lattice_cannot_answer_is_refused(query: RouteQuery, reason: str) -> None:
    with pytest.raises(InputError, match=reason):
        check_lattice_query(query)
    check_lattice_query(RouteQuery(timeline="1d", step="4s"))


@pytest.mark.long
def test_lists_that_would_be_too_long_are_refused() -> None:
    lattice = lattice_of("spacex-odc")
    with pytest.raises(InputError, match="try --for"):
        LatticePredictor(lattice).links(lattice.index_of("Nairobi"), START, START + 31 * DAY)
    with pytest.raises(InputError, match="at most 1d"):
        lattice_metrics(lattice, START, START + 2 * DAY, lambda share: None)
    for query, reason in (
        (RegionQuery("Nairobi", 20_000), "smaller --radius-km"),
        (RegionQuery("Nairobi", 2_500, span="6h"), "try --for"),
        (RegionQuery("Nairobi", 1, span="7h"), "at most 6h"),
    ):
        with pytest.raises(InputError, match=reason):
            region_coverage(lattice.sky, lattice.policy, query, START)
