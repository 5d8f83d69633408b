"""One test for each of Raft's safety rules about terms, votes and PreVote.

Sections are those of the extended paper (Ongaro and Ousterhout 2014), or of Ongaro's dissertation
where it is named. Rules without a section are meshd's own (docs/design/replication.md).
"""

import pytest

from meshd.scheduler.replication.state import StateVersion
from protocols.guard import AppendReply, RequestVote, VoteReply
from protocols.types import MINUTE, SECOND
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

# --- terms ----------------------------------------------------------------------------------------


def test_an_append_of_an_older_term_is_refused() -> None:
    """Section 5.1. The reply tells the deposed leader of the newer term."""
    a = Member(term=3, voice="c")
    output = a.receive("b", append(2, 6))
    assert sent(output, AppendReply) == [acknowledgement(HELD, term=3, settled=5)]


def test_a_follower_saves_the_term_of_an_append() -> None:
    """Figure 2, `currentTerm`. This holds even if the follower cannot store the state."""
    a = Member()
    a.receive("c", append(3, 7, base=6))
    assert (a.stored_state.term, a.stored_state.held) == (3, HELD)


def test_a_leader_steps_down_for_an_append_of_a_newer_term() -> None:
    """Section 5.1."""
    a = leader()
    a.receive("b", append(3, 6))
    assert not a.raft.is_leader


def test_a_leader_steps_down_for_a_reply_of_a_newer_term() -> None:
    """Section 5.1. The reply would otherwise complete a quorum."""
    a = leader(settled=4)
    a.receive("b", acknowledgement(HELD, term=3))
    assert not a.raft.is_leader and not a.raft.is_committed


def test_a_deposed_leader_does_not_lead_after_a_restart() -> None:
    """Figure 2, `currentTerm`."""
    a = leader()
    a.receive("b", acknowledgement(HELD, term=3))
    a.restart()
    assert not a.raft.is_leader and a.raft.hard_state.term == 3


def test_a_leader_takes_no_state_of_its_own_term() -> None:
    """Figure 3, Leader Append-Only."""
    a = leader()
    a.receive("b", append(2, 6, {"other": b""}))
    assert a.raft.is_leader and a.stored_rows == ROWS


def test_a_leader_that_votes_steps_down() -> None:
    """Section 5.1."""
    a = leader()
    assert a.grants("b", 3) and not a.raft.is_leader


# --- a voter --------------------------------------------------------------------------------------


def test_a_member_votes_for_one_candidate_in_a_term() -> None:
    """Section 5.2. That candidate may ask again, since the reply can be lost."""
    a = Member()
    assert [a.grants(name, 3) for name in "cbc"] == [True, False, True]


def test_a_candidate_of_an_older_term_gets_no_vote() -> None:
    """Section 5.1."""
    assert not Member(term=4, voice="c").grants("c", 3)


def test_a_voter_saves_its_vote() -> None:
    """Figure 2, `votedFor`."""
    a = Member()
    assert a.grants("c", 3)
    assert (a.stored_state.term, a.stored_state.voice) == (3, "c")


@pytest.mark.parametrize(("version", "granted"), [(4, False), (5, True), (6, True)])
def test_a_candidate_with_an_older_version_gets_no_vote(version: int, granted: bool) -> None:
    """Section 5.4.1."""
    assert Member().grants("c", 4, held=(2, version)) == granted


@pytest.mark.parametrize(("held", "granted"), [((1, 9), False), ((3, 1), True)])
def test_states_compare_by_term_before_version(held: tuple[int, int], granted: bool) -> None:
    """Section 5.4.1."""
    assert Member().grants("c", 4, held) == granted


# --- a candidate ----------------------------------------------------------------------------------


def test_a_candidate_saves_its_term_and_its_own_vote() -> None:
    """Section 5.2, and figure 2."""
    a = candidate()
    a.restart()
    assert a.raft.hard_state.term == 3 and not a.grants("c", 3)


def test_a_candidate_needs_the_votes_of_a_majority() -> None:
    """Section 5.2. A vote that arrives twice counts once."""
    a = candidate("bc", members=nodes("abcde"))
    a.receive("b", vote(3))
    a.receive("b", vote(3))
    assert not a.raft.is_leader
    a.receive("c", vote(3))
    assert a.raft.is_leader


def test_a_refusal_is_no_vote() -> None:
    """Section 5.2."""
    a = candidate()
    a.receive("b", vote(3, granted=False))
    assert not a.raft.is_leader


def test_a_vote_of_another_term_does_not_count() -> None:
    """Section 5.2."""
    a = candidate()
    a.receive("b", vote(2))
    assert not a.raft.is_leader


def test_the_vote_of_a_node_outside_the_group_does_not_count() -> None:
    """Section 5.2."""
    a = candidate()
    a.receive("d", vote(3))
    assert not a.raft.is_leader


def test_a_candidate_follows_the_winner_of_its_term() -> None:
    """Section 5.2. With its own vote left on disk, it would resume that term as a second leader."""
    a = candidate()
    a.receive("c", append(3, 6))
    a.restart()
    assert not a.raft.is_leader and a.raft.hard_state.voice == "c"


def test_a_candidate_that_votes_in_a_newer_term_gives_up() -> None:
    """Section 5.1."""
    a = candidate()
    assert a.grants("c", 4)
    a.receive("b", vote(3))
    assert not a.raft.is_leader


def test_a_candidate_does_not_lead_after_a_restart() -> None:
    """Section 5.2. Only a node that has written a state in its term resumes that term."""
    a = candidate()
    a.restart()
    assert not a.raft.is_leader


def test_a_follower_does_not_lead_after_a_restart() -> None:
    """Section 5.2."""
    assert not Member(term=2, held=StateVersion(2, 5), voice="b").raft.is_leader


def test_a_member_without_the_files_is_not_elected() -> None:
    a = Member()
    a.raft.on_blobs_lost()
    a.time_out()
    a.receive("b", vote(3, trial=True))
    a.receive("b", vote(3))
    assert not a.raft.is_leader


# --- PreVote --------------------------------------------------------------------------------------


def test_an_election_begins_without_a_new_term() -> None:
    """Dissertation, section 9.6."""
    a = Member()
    assert sent(a.time_out(), RequestVote) == [RequestVote(JOB, 3, *HELD, trial=True)] * 2
    assert a.raft.hard_state.term == 2


def test_a_pre_vote_changes_neither_term_nor_vote() -> None:
    """Dissertation, section 9.6."""
    a = Member()
    a.now += MINUTE
    output = a.receive("c", RequestVote(JOB, 3, *HELD, trial=True))
    assert sent(output, VoteReply) == [vote(3, trial=True)]
    assert (a.raft.hard_state.term, a.raft.hard_state.voice) == (2, "b")


def test_a_presumed_leader_that_asks_for_votes_is_no_leader() -> None:
    """Its requests would otherwise excuse its silence for ever, and nobody could be elected."""
    a = Member()
    request = RequestVote(JOB, 3, *HELD, trial=True)
    assert [reply.granted for reply in sent(a.receive("c", request), VoteReply)] == [False]
    assert [reply.granted for reply in sent(a.receive("b", request), VoteReply)] == [True]


def test_a_late_pre_vote_is_no_vote() -> None:
    """Dissertation, section 9.6. A member may grant its pre-vote to several candidates."""
    a = candidate()
    a.receive("c", vote(3, trial=True))
    assert not a.raft.is_leader


def test_the_pre_votes_are_not_carried_into_the_vote() -> None:
    """Dissertation, section 9.6."""
    a = candidate("bc", members=nodes("abcde"))
    a.receive("d", vote(3))
    assert not a.raft.is_leader


def test_a_heartbeat_ends_a_pre_vote() -> None:
    """Dissertation, section 9.6."""
    a = Member()
    a.time_out()
    a.receive("b", append(*HELD))
    a.receive("c", vote(3, trial=True))
    assert a.raft.hard_state.term == 2


@pytest.mark.parametrize("trial", [True, False])
def test_a_follower_that_hears_its_leader_refuses_a_candidate(trial: bool) -> None:
    """Section 6, the last paragraph."""
    output = Member().receive("c", RequestVote(JOB, 3, *HELD, trial))
    assert sent(output, VoteReply) == [VoteReply(JOB, 3, 2, trial, granted=False)]


@pytest.mark.parametrize("trial", [True, False])
def test_a_leader_that_hears_a_quorum_refuses_a_candidate(trial: bool) -> None:
    """Dissertation, section 4.2.3."""
    output = leader().receive("c", RequestVote(JOB, 3, *HELD, trial))
    assert sent(output, VoteReply) == [VoteReply(JOB, 3, 2, trial, granted=False)]


# --- predicted gaps -------------------------------------------------------------------------------


def test_a_predicted_gap_causes_no_election() -> None:
    a = Member()
    a.raft.gaps = gap_waits(gap_ns=lambda node, at: 10 * MINUTE - at)
    assert a.time_out().messages == [] and not a.raft.is_candidate


@pytest.mark.parametrize(("gap_s", "grace_end_s"), [(15, 160), (600, 760)])
def test_only_a_long_gap_renews_a_silent_leaders_grace(gap_s: int, grace_end_s: int) -> None:
    """The leader is overdue at 100 s, and a gap begins just as its minute of grace ends."""
    (node,) = nodes("b")
    gaps = gap_waits(gap_ns=lambda node, at: gap_s * SECOND, grace_ns=lambda node, at: MINUTE)
    assert gaps.grace_end(node, 100 * SECOND) == 160 * SECOND
    gaps.recent_gap_end(node, 6 * SECOND, 160 * SECOND)
    assert gaps.grace_end(node, 700 * SECOND) == grace_end_s * SECOND


def test_a_predicted_gap_causes_no_retransmission() -> None:
    a = leader()
    a.raft.gaps = gap_waits(gap_ns=lambda node, at: 10 * MINUTE - at)
    assert [len(a.time_out().messages) for _ in range(3)] == [2, 0, 0]


# --- timeouts -------------------------------------------------------------------------------------


def test_the_vote_has_its_own_timeout_which_grows_while_elections_fail() -> None:
    """A candidate that always gives up too soon would keep its voters from standing, for ever."""
    a = Member()
    waits_s = []
    for term in range(3, 10):
        a.time_out()
        a.now += SECOND // 2
        a.receive("b", vote(term, trial=True))
        waits_s.append((a.raft.election_at - a.now) / SECOND)
    assert waits_s == [1, 2, 3, 4, 5, 6, 6]
