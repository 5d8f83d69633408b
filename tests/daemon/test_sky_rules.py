"""Tests that daemons agree on the instant at which they switch to version 2 of the sky rules."""

from __future__ import annotations

import pytest

from meshd.daemon.sky_rules import agreed_since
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
