"""One test for each of Raft's safety rules about changes of membership.

Sections are those of the extended paper (Ongaro and Ousterhout 2014), or of Ongaro's dissertation
where it is named. Rules without a section are meshd's own (docs/design/replication.md).
"""

import pytest

from protocols.guard import MemberRemoved, RequestVote
from protocols.types import SECOND
from tests.scheduler.replication.raft_member import (
    HELD,
    JOB,
    ROWS,
    Member,
    acknowledgement,
    append,
    candidate,
    gap_waits,
    leader,
    nodes,
    sent,
    vote,
)

JOINT = {"before": nodes("abc"), "members": nodes("ade"), "settled": 4}
"""An uncommitted state of joint consensus, in which `d` and `e` replace `b` and `c`."""

# --- joint consensus ------------------------------------------------------------------------------


def test_a_change_begins_with_the_old_and_the_new_members() -> None:
    """Section 6."""
    a = leader()
    a.change_members("ade")
    assert (a.stored_state.before, a.stored_state.members) == (nodes("abc"), nodes("ade"))


def test_a_joint_commit_needs_a_majority_of_the_old_members() -> None:
    """Section 6."""
    a = leader(**JOINT)
    a.acknowledged_by("de")
    assert a.raft.hard_state.settled == 4


def test_a_joint_commit_needs_a_majority_of_the_new_members() -> None:
    """Section 6."""
    a = leader(**JOINT)
    a.acknowledged_by("bc")
    assert a.raft.hard_state.settled == 4


@pytest.mark.parametrize(("voters", "wins"), [("bc", False), ("de", False), ("bd", True)])
def test_a_joint_election_needs_both_majorities(voters: str, wins: bool) -> None:
    """Section 6."""
    a = candidate("bd", **JOINT)
    for voter in voters:
        a.receive(voter, vote(3))
    assert a.raft.is_leader == wins


def test_the_old_members_count_until_the_joint_state_is_committed() -> None:
    """Section 6."""
    a = leader(**JOINT)
    a.propose({"result": b""})
    assert a.stored_state.before == nodes("abc")
    a.acknowledged_by("bd")
    assert a.stored_state.before == ()


def test_a_second_change_waits_for_the_first() -> None:
    """Dissertation, section 4.1."""
    a = leader(**JOINT)
    a.change_members("afg")
    a.acknowledged_by("bd")
    assert (a.stored_state.before, a.stored_state.members) == ((), nodes("ade"))


def test_a_new_leader_commits_an_inherited_joint_state_before_it_goes_on() -> None:
    """Sections 5.4.2 and 6."""
    a = candidate("bd", **JOINT)
    for voter in "bd":
        a.receive(voter, vote(3))
    assert (a.stored_state.held, a.stored_state.before) == ((3, 6), nodes("abc"))


def test_a_follower_uses_a_membership_before_it_is_committed() -> None:
    """Section 6."""
    a = Member()
    a.receive("b", append(2, 6, **JOINT))
    assert a.stored_state.voters == nodes("adebc")


def test_a_leader_outside_the_new_members_does_not_count_itself() -> None:
    """Section 6."""
    a = leader(members=nodes("bcd"), settled=4)
    a.acknowledged_by("b")
    assert not a.raft.is_committed


# --- learners -------------------------------------------------------------------------------------


def test_the_acknowledgement_of_a_learner_commits_nothing() -> None:
    """Section 6, non-voting members."""
    a = leader(settled=4)
    a.raft.set_learners(nodes("de"), a.now)
    a.acknowledged_by("de")
    assert not a.raft.is_committed


def test_a_learner_starts_no_election() -> None:
    """Section 6, non-voting members."""
    assert Member(members=nodes("bcd")).time_out().messages == []


def test_an_abandoned_learner_gives_up_between_two_gaps() -> None:
    a = Member(members=nodes("bcd"), voice="b")
    due = a.raft.next_deadline()
    gap_ns = 10 * SECOND
    period_ns = 40 * SECOND
    a.raft.gaps = gap_waits(gap_ns=lambda node, at: max(0, gap_ns - (at - due) % period_ns))
    a.time_out()
    assert a.raft.rows
    a.time_out()
    assert not a.raft.rows


def test_a_learner_has_caught_up_only_with_the_files() -> None:
    """Dissertation, section 4.2.1."""
    a = leader()
    a.raft.set_learners(nodes("de"), a.now)
    a.receive("d", acknowledgement(HELD, whole=False))
    a.receive("e", acknowledgement(HELD))
    assert a.raft.caught_up_learners(a.now) == ("e",)


# --- removed members ------------------------------------------------------------------------------


def test_old_members_are_dismissed_only_once_the_new_members_have_committed() -> None:
    """Section 6."""
    a = leader(**JOINT)
    assert sent(a.acknowledged_by("bd"), MemberRemoved) == []
    assert [node for node, _ in a.acknowledged_by("d").messages] == ["b", "c"]


@pytest.mark.parametrize(("settled", "is_dismissed"), [(4, False), (5, True)])
def test_a_voter_dismisses_a_candidate_only_by_a_committed_state(
    settled: int, is_dismissed: bool
) -> None:
    """Section 6."""
    output = Member(settled=settled).receive("d", RequestVote(JOB, 3, 2, 4, trial=True))
    assert bool(sent(output, MemberRemoved)) == is_dismissed


def test_a_dismissal_by_an_older_state_is_ignored() -> None:
    a = Member()
    a.receive("b", MemberRemoved(JOB, 2, 4))
    assert a.stored_rows == ROWS


def test_a_leader_ignores_a_dismissal() -> None:
    """Figure 3, Leader Append-Only."""
    a = leader()
    a.receive("b", MemberRemoved(JOB, *HELD))
    assert a.stored_rows == ROWS


def dismissed() -> Member:
    """Return a member that has voted for `c` in term 3, has been dismissed, and has restarted."""
    a = Member(term=3, voice="c")
    a.receive("b", MemberRemoved(JOB, *HELD))
    a.restart()
    assert a.stored_rows == {}
    return a


@pytest.mark.parametrize(("version", "granted"), [(4, False), (5, True)])
def test_a_dismissed_member_votes_by_the_state_that_it_deleted(version: int, granted: bool) -> None:
    """Section 5.4.1."""
    assert dismissed().grants("b", 4, held=(2, version)) == granted


def test_a_dismissed_member_keeps_its_term_and_vote() -> None:
    """Figure 2, persistent state."""
    assert not dismissed().grants("b", 3)


def test_an_older_state_does_not_make_a_member_forget_the_one_that_it_deleted() -> None:
    """Section 5.4.1."""
    a = Member()
    a.receive("b", MemberRemoved(JOB, *HELD))
    a.receive("b", append(2, 4))
    assert a.stored_state.held == (2, 4) and not a.grants("c", 3, held=(2, 4))


def test_a_member_that_holds_less_than_it_acknowledged_is_not_elected() -> None:
    """Section 5.4.1, applied to the candidate's own vote."""
    a = Member(dropped=(2, 6))
    a.time_out()
    a.receive("b", vote(3, trial=True))
    a.receive("b", vote(3))
    assert not a.raft.is_leader
