"""Tests that daemons agree on the instant at which they switch to a version of the sky rules."""

from __future__ import annotations

import pytest

from meshd.daemon.planner import plan_source_of
from meshd.daemon.sky_rules import agreed_since, describe_rules, features_with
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
