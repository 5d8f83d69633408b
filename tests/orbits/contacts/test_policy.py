"""Tests of link policies: the default for each constellation, and settings that override it."""

from typing import Any

import networkx as nx
import pytest

from meshd.daemon.planner import plan_source_of
from meshd.host.config import Config
from meshd.orbits.contacts import build_plan, policy_for, policy_with, rules_of
from meshd.orbits.sky import WALKER_EPOCH, parse_time, sky_from_preset
from protocols.errors import InputError
from protocols.types import HOUR, MINUTE, SECOND


def test_empty_rules_leave_the_default_policy() -> None:
    sky = sky_from_preset("iridium")
    assert policy_with(sky, {"isl": None, "terminals": None}) == policy_for(sky)
    assert policy_with(sky, {"min_elevation_deg": 0.0}).min_elevation_deg == 0.0


@pytest.mark.long
def test_a_stated_elevation_replaces_the_limit_of_length() -> None:
    """Hypatia limits ground links only by range, but an explicit minimum elevation
    overrides that.
    """
    sky = sky_from_preset("hypatia:kuiper_630")
    epoch = parse_time("2000-01-01T00:00:00Z")
    plain, strict = (
        build_plan(sky, policy_with(sky, rules), epoch, epoch + SECOND).n_contacts
        for rules in ({}, {"min_elevation_deg": 60.0})
    )
    assert strict < plain


@pytest.mark.parametrize(
    ("rules", "message"),
    [
        ({"isl": "best"}, "plus-grid, fitted, nearest"),
        ({"ground": "some"}, "all, highest, longest"),
        ({"lasers": 3}, "no 'lasers'"),
        ({"terminals": 0}, "1 to 8 terminals"),
        ({"antennas": 65}, "64 antennas"),
        ({"acquisition_ns": -1}, "acquisition"),
        ({"tick_ns": 7}, "multiple of 30 s"),
        ({"isl": "nearest", "tick_ns": 49 * HOUR}, "at most 48h"),
        ({"slew_max_deg_s": float("nan")}, "not finite"),
    ],
)
def test_invalid_rules_are_refused(rules: dict[str, Any], message: str) -> None:
    with pytest.raises(InputError, match=message):
        policy_with(sky_from_preset("iridium"), rules)


def test_a_daemon_uses_the_policy_of_its_configuration() -> None:
    config = Config(
        constellation="iridium",
        isl="nearest",
        terminals=3,
        ground="highest",
        antennas=2,
        min_elevation_deg=0.0,
    )
    source = plan_source_of(config)
    assert source is not None
    policy = source.policy
    assert (policy.isl, policy.terminals, policy.ground, policy.antennas) == (
        "nearest",
        3,
        "highest",
        2,
    )
    assert policy.min_elevation_deg == 0.0
    plain = plan_source_of(Config(constellation="iridium"))
    assert plain is not None and plain.policy == policy_for(plain.sky)


@pytest.mark.long
def test_several_shells_become_one_mesh_and_a_single_shell_keeps_its_grid() -> None:
    sky = sky_from_preset("kuiper")
    start = parse_time("2026-06-28T12:10:00Z")
    plan = build_plan(sky, policy_for(sky), start, start + MINUTE)
    assert policy_for(sky).isl == "fitted"
    graph = nx.Graph(plan.open_at(start))
    assert len(max(nx.connected_components(graph), key=len)) == sky.n_satellites
    assert policy_for(sky_from_preset("starlink-1")).isl == "plus-grid"
    assert policy_for(sky_from_preset("odc-1m")).isl == "lattice"


def test_only_a_grid_limits_the_latitude_of_links_across_planes() -> None:
    sky = sky_from_preset("iridium")
    assert policy_for(sky).cross_plane_latitude_max_deg == 70.0
    assert policy_with(sky, {"isl": "fitted"}).cross_plane_latitude_max_deg is None
    rules = {"isl": "fitted", "cross_plane_latitude_max_deg": 60.0}
    assert policy_with(sky, rules).cross_plane_latitude_max_deg == 60.0


def test_rules_are_parsed_from_text() -> None:
    assert rules_of(["acquisition=15s", "isl = fitted", "terminals=3", "age_margin=true"]) == {
        "acquisition_ns": 15 * SECOND,
        "isl": "fitted",
        "terminals": 3,
        "age_margin": True,
    }
    source = plan_source_of(Config(constellation="iridium", link=("acquisition=15s",), terminals=3))
    assert source is not None
    assert (source.policy.acquisition_ns, source.policy.terminals) == (15 * SECOND, 3)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("terminal=3", "did you mean terminals"),
        ("terminals=many", "terminals=many"),
        ("isl", "isl"),
    ],
)
def test_an_invalid_rule_is_named(text: str, message: str) -> None:
    with pytest.raises(InputError, match=message) as refused:
        rules_of([text])
    assert refused.value.code == "bad-policy"


@pytest.mark.long
def test_a_cluster_of_satellites_is_connected():
    """A cluster of 81 satellites within a kilometre is linked despite the usual minimum range."""
    sky = sky_from_preset("suncatcher")
    plan = build_plan(sky, policy_for(sky), WALKER_EPOCH, WALKER_EPOCH + HOUR)
    for at in range(plan.start, plan.end, 5 * MINUTE):
        graph = plan.snapshot(at)
        assert nx.is_connected(graph)
        assert max(degree for _, degree in graph.degree) <= 4
        assert max(delay for _, _, delay in graph.edges.data("delay_ns")) < 7_000  # 2 km
