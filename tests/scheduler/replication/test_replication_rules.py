"""One test for each of Raft's safety rules about storing and committing states.

A state (term, version) takes the place of a log up to an entry (term, index). Sections are those of
the extended paper (Ongaro and Ousterhout 2014). Rules without a section are meshd's own
(docs/design/replication.md).
"""

import pytest

from meshd.scheduler.replication.state import END_KEY, NO_STATE, StateVersion
from protocols.bounds import ROW_BYTES_MAX
from protocols.guard import NOBODY, AppendReply, AppendRows, RequestVote, Row
from tests.scheduler.replication.raft_member import (
    HELD,
    JOB,
    ROWS,
    Member,
    acknowledged,
    acknowledgement,
    append,
    candidate,
    leader,
    nodes,
    sent,
    vote,
    wiped,
)

RESULT = {"result": b"1"}
"""A row that no member has at the start of a test."""

# --- a follower stores a state --------------------------------------------------------------------


def test_a_follower_saves_the_state_that_it_acknowledges() -> None:
    """Figure 2, persistent state."""
    a = Member()
    assert acknowledged(a.receive("b", append(2, 6, RESULT, base=5))) == [(2, 6)]
    assert (a.stored_state.held, a.stored_rows) == ((2, 6), ROWS | RESULT)


def test_a_delta_against_a_missing_version_is_refused() -> None:
    """Section 5.3, the consistency check."""
    output = Member().receive("b", append(2, 7, RESULT, base=6))
    assert sent(output, AppendReply) == [acknowledgement(HELD, settled=5, behind=True)]


def test_a_delta_against_the_same_version_of_another_term_is_refused() -> None:
    """Section 5.3, the consistency check."""
    output = Member().receive("c", append(3, 6, RESULT, base=5))
    assert sent(output, AppendReply) == [acknowledgement(HELD, term=3, settled=5, behind=True)]


def test_a_late_append_does_not_replace_a_newer_state() -> None:
    """Figure 2: only a conflict removes entries."""
    a = Member(ROWS | RESULT)
    assert acknowledged(a.receive("b", append(2, 4))) == [HELD]
    assert a.stored_rows == ROWS | RESULT


def test_a_snapshot_removes_the_rows_that_the_leader_lacks() -> None:
    """Section 5.3."""
    a = Member(ROWS | RESULT, settled=4)
    a.receive("c", append(3, 5))
    assert a.raft.rows == a.stored_rows == ROWS


def test_a_state_is_acknowledged_only_with_all_of_its_parts() -> None:
    """Figure 13, `done`."""
    a = Member()
    assert acknowledged(a.receive("b", append(2, 6, RESULT, part=1, parts=2))) == [HELD]
    assert acknowledged(a.receive("b", append(2, 6, ROWS, part=0, parts=2))) == [(2, 6)]


def test_parts_of_two_states_make_no_state() -> None:
    """Figure 3, Log Matching."""
    a = Member()
    a.receive("b", append(2, 6, ROWS, part=0, parts=2))
    assert acknowledged(a.receive("b", append(2, 7, RESULT, part=1, parts=2))) == [HELD]


def test_a_state_with_an_invalid_row_is_neither_stored_nor_acknowledged() -> None:
    a = Member(check=lambda held, new: {"result": "unreadable"})
    output = a.receive("b", append(2, 6, RESULT, base=5))
    assert output.messages == [] and a.stored_rows == ROWS


# --- a leader writes a state ----------------------------------------------------------------------


def test_a_leader_saves_the_state_that_it_sends() -> None:
    """Figure 2, persistent state. A restarted leader would otherwise use the version twice."""
    a = leader()
    assert {message.version for message in sent(a.propose(RESULT), AppendRows)} == {6}
    assert (a.stored_state.held, a.stored_rows) == ((2, 6), ROWS | RESULT)


def test_a_stored_row_keeps_its_value() -> None:
    """Figure 3, Leader Append-Only."""
    a = leader()
    a.propose({"spec": b"another"})
    assert a.stored_rows == ROWS


def test_a_proposed_row_keeps_its_value() -> None:
    """Figure 3, Leader Append-Only."""
    a = leader(settled=4)
    a.propose(RESULT)
    a.propose({"result": b"2"})
    a.acknowledged_by("b")
    assert a.stored_rows == ROWS | RESULT


def test_no_state_follows_the_end_of_the_job() -> None:
    a = leader(rows=ROWS | {END_KEY: b""})
    a.propose(RESULT)
    assert a.raft.hard_state.held == HELD


def test_a_delta_has_every_row_that_the_follower_lacks() -> None:
    """Section 5.3, `nextIndex`."""
    a = leader()
    for key in ("first", "second"):
        a.propose({key: b""})
        a.acknowledged_by("b")
    a.receive("c", acknowledgement(HELD))
    (delta,) = sent(a.receive("c", RequestVote(JOB, 3, *HELD, trial=True)), AppendRows)
    assert (delta.base, [row.key for row in delta.rows]) == (5, ["first", "second"])


def test_a_follower_with_a_state_of_another_term_is_sent_a_snapshot() -> None:
    """Section 5.3. The same version number means other rows in another term."""
    a = leader()
    (snapshot,) = sent(a.receive("b", acknowledgement((1, 5), term=2)), AppendRows, to="b")
    assert (snapshot.base, snapshot.rows) == (0, (Row("spec", b"job"),))


def test_a_leader_that_is_behind_a_follower_steps_down() -> None:
    """Its disk is an old copy, so it would use a version twice."""
    a = leader()
    a.receive("b", acknowledgement((2, 6)))
    assert not a.raft.is_leader


# --- commitment -----------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("members", "holders", "is_committed"),
    [("abc", "b", True), ("abcd", "b", False), ("abcde", "bb", False), ("abcde", "bc", True)],
)
def test_a_commit_needs_more_than_half_of_the_members(
    members: str, holders: str, is_committed: bool
) -> None:
    """Section 5.3."""
    a = leader(members=nodes(members), settled=4)
    a.acknowledged_by(holders)
    assert a.raft.is_committed == is_committed


def test_the_acknowledgement_of_an_older_version_commits_nothing() -> None:
    """Section 5.3, `matchIndex`."""
    a = leader(settled=4)
    a.receive("b", acknowledgement((2, 4)))
    assert not a.raft.is_committed


def test_the_acknowledgement_of_an_older_term_commits_nothing() -> None:
    """Section 5.4.2."""
    a = leader(settled=4)
    a.receive("b", acknowledgement((1, 5), term=2))
    assert not a.raft.is_committed


def test_a_new_leader_commits_inherited_rows_only_in_its_own_term() -> None:
    """Section 5.4.2, figure 8."""
    a = candidate(settled=4)
    a.receive("b", vote(3))
    a.receive("b", acknowledgement(HELD, term=3))
    assert a.stored_state.held == (3, 6) and not a.raft.is_committed
    a.acknowledged_by("b")
    assert a.raft.is_committed


def test_a_new_leader_acts_only_after_a_commit_in_its_term() -> None:
    """Section 8. Until then it cannot know which of its rows are committed."""
    a = candidate()
    a.receive("b", vote(3))
    assert a.raft.is_leader and not a.raft.has_committed_in_term


def test_a_row_is_reported_only_once_it_is_committed() -> None:
    """Figure 3, State Machine Safety."""
    a = leader()
    a.propose(RESULT)
    assert a.raft.committed_rows(known=ROWS) == {}
    a.acknowledged_by("b")
    assert a.raft.committed_rows(known=ROWS) == RESULT


def test_a_follower_takes_a_commit_only_for_the_state_that_it_holds() -> None:
    """Figure 2, `leaderCommit`. Version 5 of term 3 is not its own version 5."""
    a = Member(settled=4)
    a.receive("c", append(3, 6, RESULT, base=5, settled=5))
    assert not a.raft.is_committed


def test_only_a_committed_end_is_passed_on_as_final() -> None:
    """Figure 3, State Machine Safety."""
    request = RequestVote(JOB, 3, 2, 4, trial=True)
    rows = ROWS | {END_KEY: b""}
    assert sent(Member(rows, settled=4).receive("c", request), AppendRows) == []
    assert sent(Member(rows).receive("c", request), AppendRows) == [
        append(3, 5, dict(sorted(rows.items())), settled=5, admits=NOBODY)
    ]


# --- a member that has lost its record ------------------------------------------------------------


def test_a_member_without_a_record_does_not_vote() -> None:
    assert not wiped().grants("b", 3)


def test_a_proof_of_absence_does_not_erase_what_a_member_acknowledged() -> None:
    a = Member({}, held=NO_STATE, settled=0, members=(), dropped=HELD)
    a.raft.vouch(a.stored_state.ends_at)
    assert not a.grants("c", 3, held=(2, 4))


def test_a_member_that_has_lost_its_record_asks_for_admission() -> None:
    a = wiped()
    for absent in (None, nodes("a")):
        (reply,) = sent(a.receive("b", append(*HELD, absent=absent)), AppendReply)
        assert reply.applicant is not None and not a.grants("c", 3)


def test_a_lost_member_is_readmitted_only_after_a_newer_commit_without_it() -> None:
    a = leader()
    a.receive("c", acknowledgement(NO_STATE, term=2))
    assert (a.raft.hard_state.held, a.raft.hard_state.absent) == (StateVersion(2, 6), None)
    output = a.acknowledged_by("b")
    assert [message.absent for message in sent(output, AppendRows, to="c")] == [("c",)]


def test_an_old_member_that_has_lost_its_record_acknowledges_no_joint_state() -> None:
    """Without the request for admission, it would count towards the majority of the old members."""
    joint = append(*HELD, before=nodes("abc"), members=nodes("bde"))
    (reply,) = sent(wiped().receive("b", joint), AppendReply)
    assert reply.applicant is not None


def test_a_provisional_copy_gives_no_vote_until_its_incarnation_is_quoted() -> None:
    a = wiped()
    a.receive("b", append(*HELD, admits=NOBODY))
    a.restart(incarnation=2)
    a.receive("b", append(*HELD, admits=1))
    assert a.stored_rows == ROWS and not a.grants("c", 3)
    a.receive("b", append(*HELD, admits=2))
    a.restart()
    assert a.grants("c", 3)


def test_a_restarted_leader_whose_group_had_formed_admits_no_wiped_majority() -> None:
    a = leader(absent=nodes("bc"))
    a.acknowledged_by("bc")
    a.time_out()
    a.restart()
    for name in "bcbcbc":
        a.receive(name, acknowledgement(a.raft.hard_state.held, applicant=7))
    assert {message.admits for message in sent(a.time_out(), AppendRows)} == {NOBODY}


# --- a leader restarts while a large state is in flight -------------------------------------------


def large_rows(keys: str) -> dict[str, bytes]:
    """Return rows of which two fit in a message."""
    return dict.fromkeys(keys, bytes(ROW_BYTES_MAX - 100))


def rows_after(follower: Member, parts: list[AppendRows]) -> list[str]:
    """Hand the parts to a follower, which must acknowledge their state, and return its keys."""
    outputs = [follower.receive("b", part) for part in parts]
    assert acknowledged(outputs[-1]) == [(2, 6)]
    return sorted(follower.stored_rows)


def test_parts_of_a_snapshot_from_before_and_after_a_restart_make_the_same_state() -> None:
    """Figure 3, Log Matching. A restart changes the order of the leader's rows."""
    a = leader()
    before = sent(a.propose(large_rows("wyxz")), AppendRows, to="c")
    a.restart()
    after = sent(a.time_out(), AppendRows, to="c")
    assert rows_after(Member(), [before[0], *after[1:]]) == sorted(a.stored_rows)


def test_parts_of_a_delta_from_before_a_restart_complete_no_later_message() -> None:
    """Figure 3, Log Matching. A restarted leader does not know which rows the delta had."""
    a = leader(rows=large_rows("e"))
    a.acknowledged_by("c")
    before = sent(a.propose(large_rows("wxy")), AppendRows, to="c")
    a.restart()
    after = sent(a.receive("c", acknowledgement(HELD)), AppendRows, to="c")
    follower = Member(large_rows("e"))
    assert rows_after(follower, [before[1], *after]) == sorted(a.stored_rows)
