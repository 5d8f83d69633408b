"""Tests that no state of a small Raft group is unsafe, and that the search finds planted bugs."""

import pytest

from tests.scheduler.replication.raft_bugs import BUGS
from tests.scheduler.replication.raft_model import RaftModel
from tests.scheduler.replication.raft_searches import SMALL

pytestmark = pytest.mark.long

SITUATIONS = {
    "wipe": {"admission"},
    "late": {"admission"},
    "parts": {"parts", "end"},
    "promotion": {"learner", "admission"},
    "learner": {"learner"},
    "joint": {"joint"},
    "register": {"replacement", "starved"},
    "sealed": {"reused slot"},
    "inherited": {"parts"},
    "handover": {"handover"},
    "sleep": {"sleep"},
}
"""What each search must reach besides a takeover, so that its bounds do not make it trivial."""

FOUND_BY = {
    "old_rule": ("wipe", "learner"),
    "stale_candidate_wins": ("wipe", "sleep"),
    "late_reply_admits": ("late",),
    "two_votes_in_a_term": ("restart",),
    "vote_is_not_stored": ("restart",),
    "old_members_are_ignored": ("joint",),
    "first_part_is_enough": ("parts",),
    "blob_is_not_awaited": ("register",),
    "uncommitted_register_is_read": ("register",),
    "replacement_is_not_sent": ("register",),
    "reused_slot_is_not_sent": ("sealed",),
    "first_blob_is_enough": ("sealed",),
    "any_state_counts_as_inherited": ("inherited",),
}
"""The searches that must find each bug. For the other bugs it is the search `wipe`."""


@pytest.mark.parametrize("name", SMALL)
def test_no_state_has_two_leaders_of_a_term_or_loses_a_committed_row(name):
    model = RaftModel(SMALL[name])
    result = model.search()
    assert result.breach is None, str(result)
    assert model.situations() >= {"takeover", *SITUATIONS.get(name, ())}


@pytest.mark.parametrize(
    ("bug", "name"), [(bug, name) for bug in BUGS for name in FOUND_BY.get(bug, ("wipe",))]
)
def test_the_search_finds_a_planted_bug(bug, name):
    with BUGS[bug]():
        result = RaftModel(SMALL[name]).search()
    assert result.breach and result.path
