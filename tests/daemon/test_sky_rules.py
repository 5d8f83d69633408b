"""Tests that daemons agree on the instant at which they switch to a version of the sky rules."""

from __future__ import annotations

from pathlib import Path

import pytest
from msgspec.structs import replace

import sim
from meshd.daemon.planner import plan_source_of
from meshd.daemon.sky_rules import agreed_since, describe_rules, features_with, restore_since
from meshd.host.config import Config
from protocols.types import SECOND

KNOWS = ("sky-rules.2",)
"""The features of a member that supports sky rules 2 but has published no switchover time."""


@pytest.mark.parametrize(
    ("own_s", "others", "agreed_s"),
    [
        (0, [], 0),
        (0, [KNOWS, ()], None),
        (600, [()], None),
        (None, [KNOWS], 1_800),
        (None, [(*KNOWS, "sky-rules.2@0")], 0),
        (0, [(*KNOWS, "sky-rules.2@1200")], 1_200),
        (1_800, [(*KNOWS, "sky-rules.2@1200"), (*KNOWS, "sky-rules.2@0")], 1_200),
        (0, [(*KNOWS, "sky-rules.2@soon", "sky-rules.2@" + "9" * 30)], 0),
    ],
)
def test_the_earliest_published_instant_counts(
    own_s: int | None, others: list, agreed_s: int | None
) -> None:
    assert agreed_since(own_s and own_s * SECOND, others, 700 * SECOND) == (
        agreed_s and agreed_s * SECOND
    )


def test_rules_3_wait_for_nodes_of_the_last_release_and_those_told_to_stay() -> None:
    own = plan_source_of(Config(constellation="suncatcher"), both_rules=True)
    pinned = plan_source_of(Config(constellation="suncatcher", link=("rules=2",)), both_rules=True)
    assert own is not None and pinned is not None
    for features in (KNOWS, features_with(pinned, ())):
        assert agreed_since(0, [features], 0, 2) == 0
        own.updates.rules_since[3] = agreed_since(0, [features], 0, 3)
        assert own.at(0).ids == pinned.ids
        assert describe_rules(own, 0) == "rules 2, because some member does not support rules 3"
    since = own.updates.rules_since[3] = agreed_since(None, [features_with(own, ())], 0, 3)
    assert since == own.next_change(0) == agreed_since(0, [features_with(own, ())], since, 3)
    assert (own.at(since - 1).ids, own.at(since).ids) == (pinned.ids, own.ids)


def test_rules_4_wait_for_nodes_of_0_4_0_and_those_told_to_stay(tmp_path: Path) -> None:
    lines = (Path(sim.__file__).parent / "experiments/oneweb-2025-09-23.tle").read_text()
    (tmp_path / "sky.tle").write_text("\n".join(lines.splitlines()[:30]))
    catalog = (str(tmp_path / "sky.tle"),)
    own = plan_source_of(Config(catalog=catalog), both_rules=True)
    pinned = plan_source_of(Config(catalog=catalog, link=("rules=3",)), both_rules=True)
    assert own is not None and pinned is not None and own.ids != pinned.ids
    for features in ((*KNOWS, "jobs.3", "v4"), features_with(pinned, ())):
        own.updates.rules_since[4] = agreed_since(0, [features], 0, 4)
        assert own.at(0).ids == pinned.ids
        assert describe_rules(own, 0) == "rules 3, because some member does not support rules 4"
    since = own.updates.rules_since[4] = agreed_since(None, [features_with(own, ())], 0, 4)
    assert since == own.next_change(0) == agreed_since(0, [features_with(own, ())], since, 4)
    assert (own.at(since - 1).ids, own.at(since).ids) == (pinned.ids, own.ids)


def test_a_preset_needs_no_switchover_to_rules_4_or_5() -> None:
    own = plan_source_of(Config(constellation="suncatcher"), both_rules=True)
    assert own is not None and not {4, 5} & set(own.switchovers)
    assert not {"sky-rules.3.only", "sky-rules.4.only"} & set(features_with(own, ()))


def test_a_home_of_0_4_0_stays_on_rules_3_until_a_switchover_is_agreed() -> None:
    home = Path(__file__).parents[1] / "released/0.4.0/home"
    assert restore_since(home) == {2: 0, 3: 0, 4: None, 5: None}


@pytest.mark.parametrize("kind", ["preset", "booked", "catalogue"])
def test_rules_5_wait_for_nodes_of_0_6_0_and_those_told_to_stay(kind: str, tmp_path: Path) -> None:
    config = Config(constellation="D:1000:53:12/1/0", link=("acquisition=40s",))
    file = tmp_path / "file"
    if kind == "booked":
        row = "Oslo,s-1-1,2026-01-01T12:00:00Z,2026-01-01T12:05:00Z"
        file.write_text(f"station,satellite,start,end\n{row}\n")
        link = (*config.link, "ground_range_max_km=20000")
        config = replace(config, stations=("Oslo",), bookings=(str(file),), link=link)
    elif kind == "catalogue":
        lines = (Path(sim.__file__).parent / "experiments/oneweb-2025-09-23.tle").read_text()
        file.write_text("\n".join(lines.splitlines()[:30]))
        config = Config(catalog=(str(file),))
    own = plan_source_of(config, both_rules=True)
    pinned = plan_source_of(replace(config, link=(*config.link, "rules=4")), both_rules=True)
    assert own is not None and pinned is not None and own.ids != pinned.ids
    for features in ((*KNOWS, "jobs.3", "v4", "v5", "v6"), features_with(pinned, ())):
        own.updates.rules_since[5] = agreed_since(0, [features], 0, 5)
        assert own.at(0).ids == pinned.ids
        assert describe_rules(own, 0) == "rules 4, because some member does not support rules 5"
    since = own.updates.rules_since[5] = agreed_since(None, [features_with(own, ())], 0, 5)
    assert since == own.next_change(0) == agreed_since(0, [features_with(own, ())], since, 5)
    assert (own.at(since - 1).ids, own.at(since).ids) == (pinned.ids, own.ids)
