"""The warning about satellites that `highest` and `longest` starve, wherever it is shown."""

from dataclasses import replace
from pathlib import Path

import pytest

from meshd.host.offline import OfflineSource, offline_links
from meshd.orbits.contacts import LinkPolicy, build_plan
from meshd.orbits.contacts.starvation import describe_starvation
from protocols.types import MINUTE
from sim.scenario.topology import build_topology
from tests.orbits.contacts.polar_trains import FAIR, T0, sky_with, train
from tests.sim.modes.drawn_traffic import scenario_with

TRAIN = "+".join(f"D/10h30:525:sso:1/1/0:{number / 2}" for number in range(6))
"""Six satellites that fly 8 s apart."""

LONGEST = replace(FAIR, ground="longest")
"""A policy that gives nearly all of a train's pass to one satellite."""


def warning(policy: LinkPolicy, count: int = 4) -> str:
    """Describe one pass of 480 s, in which s3 leads and the others follow 8 s apart."""
    sky = sky_with(train("s", count, 0.5, 15.1, 30.0))
    return describe_starvation(build_plan(sky, policy, T0, T0 + 30 * MINUTE), policy)


def test_the_satellites_that_longest_passes_over_are_named() -> None:
    """The first slot finds s3 and s2 in view, and the antenna stays on s2, which sets later."""
    assert warning(LONGEST).startswith(
        "the ground policy longest starves s0, s1, s3: until 2026-06-28T12:30:00"
    )


@pytest.mark.parametrize(
    "policy",
    [
        FAIR,
        replace(FAIR, ground="all"),
        replace(LONGEST, antennas=4),
        replace(LONGEST, isl="nearest", isl_range_min_km=0.0),
    ],
)
def test_nobody_starves_with_turns_enough_antennas_or_lasers(policy: LinkPolicy) -> None:
    assert warning(policy) == ""


def test_a_train_with_lasers_starves_as_a_whole_behind_a_higher_satellite() -> None:
    policy = replace(LONGEST, isl="nearest", isl_range_min_km=0.0, isl_range_max_km=1000.0)
    sky = sky_with([*train("s", 2, 0.5, 15.1, 30.0), *train("high", 1, 0.0, 2.0, 80.0)])
    plan = build_plan(sky, policy, T0, T0 + 30 * MINUTE)
    assert "starves s0, s1: " in describe_starvation(plan, policy)


@pytest.mark.long
@pytest.mark.parametrize(("ground", "count"), [("highest", 1), ("longest", 1), ("fair", 0)])
def test_offline_links_and_scenarios_suggest_fair(ground: str, count: int, tmp_path: Path) -> None:
    start = "2026-01-01T21:00:00Z"
    station = "Svalbard=78.2,15.4"
    link = {"isl": "none", "ground": ground, "min_elevation_deg": 10.0}
    source = OfflineSource(TRAIN, link=[f"{key}={value}" for key, value in link.items()])
    offline = offline_links([station], source, start, "4h")["warnings"]
    keys = {"constellation": TRAIN, "stations": [station], "epoch": start, "duration": "4h"}
    simulated = build_topology(scenario_with(keys | {"link": link}), tmp_path).warnings
    assert len(offline) == len(simulated) == count
    assert all("s3-1-1" in line and "--link ground=fair" in line for line in offline)
    assert all("s3-1-1" in line and 'ground = "fair"' in line for line in simulated)
