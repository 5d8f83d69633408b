"""Tests of the replaceable rows of a Raft group, and of the blobs that they name."""

import pytest

from meshd.scheduler.replication.leader import PROBES_MAX
from meshd.scheduler.replication.register import REGISTER_KEY
from meshd.scheduler.replication.state import END_KEY, RaftOutput
from meshd.scheduler.services.guarded.record import row_faults
from protocols.guard import AppendRows
from protocols.types import SECOND
from tests.scheduler.replication.raft_member import (
    HELD,
    ROWS,
    SEALED_KEY,
    Member,
    acknowledged,
    acknowledgement,
    append,
    blob_named,
    candidate,
    leader,
    register_row,
    sent,
    vote,
)

ONE = register_row("one")
TWO = register_row("two")
THREE = register_row("three")
PART = register_row("part", SEALED_KEY)
LARGE = ONE | dict.fromkeys("xyz", bytes(60_000))


def end_fetch(member: Member, name: str, *, is_stored: bool = True) -> RaftOutput:
    if is_stored:
        member.blobs.add(blob_named(name))
    deferred = member.raft.register.end_fetch(blob_named(name))
    return member.receive(deferred.source, deferred.append) if deferred else RaftOutput()


def committed(member: Member) -> dict[str, bytes]:
    value = member.raft.register.committed
    return {} if value is None else {REGISTER_KEY: value}


def test_the_last_proposal_wins_and_only_a_committed_value_is_read():
    a = leader()
    for row in (ONE, TWO, THREE):
        a.propose(row)
    assert committed(a) == {}
    a.acknowledged_by("b")
    assert (committed(a), a.stored_rows) == (ONE, ROWS | THREE)
    a.acknowledged_by("b")
    assert committed(a) == THREE


def test_a_delta_has_the_register_that_was_replaced_after_other_rows():
    a = leader()
    for rows in (ONE, {"x": b"", "y": b"", "z": b""}):
        a.propose(rows)
        a.acknowledged_by("bc")
    (delta,) = sent(a.propose(TWO), AppendRows, "b")
    assert {row.key: row.value for row in delta.rows} == TWO


def test_a_state_in_parts_is_stored_and_acknowledged_only_with_its_blob():
    a = Member()
    a.receive("b", append(2, 6, ONE, parts=2))
    assert acknowledged(a.receive("b", append(2, 6, ROWS, part=1, parts=2))) == [HELD]
    assert acknowledged(end_fetch(a, "other")) == [] and a.stored_rows == ROWS
    assert acknowledged(end_fetch(a, "one")) == [(2, 6)]
    assert a.stored_rows == ROWS | ONE


def test_a_slow_follower_finishes_its_fetch_although_newer_states_arrive():
    a = Member()
    a.receive("b", append(2, 6, ONE, base=5))
    a.receive("b", append(2, 7, TWO, base=5))
    assert acknowledged(end_fetch(a, "one")) == [(2, 6)]


def test_a_vote_drops_the_deferred_state_of_the_old_leader():
    a = Member()
    a.receive("b", append(2, 6, ONE, base=5))
    assert a.grants("c", 3)
    a.receive("c", append(3, 6, ROWS | TWO))
    assert acknowledged(end_fetch(a, "one")) == []
    assert acknowledged(end_fetch(a, "two")) == [(3, 6)]


def test_a_follower_that_cannot_fetch_ignores_its_leader_until_a_retry_succeeds():
    a = Member()
    a.receive("b", append(2, 6, ONE, base=5))
    end_fetch(a, "one", is_stored=False)
    election_at = a.raft.election_at
    a.now += SECOND
    assert a.receive("b", append(2, 6, ONE, base=5)).messages == []
    assert a.raft.election_at == election_at
    assert acknowledged(end_fetch(a, "one")) == [(2, 6)]
    assert a.raft.election_at > election_at


@pytest.mark.parametrize(("term", "known"), [(2, ONE), (3, {})])
def test_only_the_leader_that_wrote_a_value_can_report_it_committed(term, known):
    a = Member(ROWS | ONE, settled=4)
    a.receive("b", append(term, 7, ROWS | TWO, settled=6))
    assert committed(a) == known


@pytest.mark.parametrize(("settled", "known"), [(5, ONE), (4, {})])
def test_a_restart_takes_no_uncommitted_value_for_committed(settled, known):
    assert committed(Member(ROWS | ONE, settled=settled)) == known


def test_the_register_is_final_after_the_end():
    a = leader(rows=ROWS | ONE | {END_KEY: b""})
    assert a.propose(TWO).rows == {}


@pytest.mark.parametrize("value", [b"", b"\x91\x01", b"\x91\xa1\xff"])
def test_an_unreadable_register_is_refused(value):
    a = Member({"service": b""}, row_faults)
    output = a.receive("b", append(2, 6, {REGISTER_KEY: value}, base=5))
    assert (list(output.refused), output.rows, output.messages) == ([REGISTER_KEY], {}, [])


def test_a_further_row_is_sent_only_when_it_is_replaced():
    a = leader()
    a.acknowledged_by("b")
    for rows in (ONE | PART, TWO, THREE | register_row("next", SEALED_KEY)):
        (delta,) = sent(a.propose(rows), AppendRows, "b")
        assert {row.key: row.value for row in delta.rows} == rows
        a.acknowledged_by("b")


@pytest.mark.parametrize(("first", "second"), [("one", "part"), ("part", "one")])
def test_a_state_waits_for_all_of_its_blobs(first, second):
    a = Member()
    a.receive("b", append(2, 6, ONE | PART, base=5))
    assert acknowledged(end_fetch(a, first)) == [] and a.stored_rows == ROWS
    assert a.raft.register.awaited == [blob_named(second)]
    assert acknowledged(end_fetch(a, second)) == [(2, 6)]


def test_a_new_leader_sends_a_large_register_only_to_a_follower_that_lacks_it():
    a = candidate(rows=LARGE)
    follower = Member(LARGE)
    (probe,) = sent(a.receive("b", vote(3)), AppendRows, "b")
    ((_, reply),) = follower.receive("c", probe).messages
    (delta,) = sent(a.receive("b", reply), AppendRows)
    assert probe.rows == delta.rows == () and a.receive("b", reply).messages == []
    assert acknowledged(follower.receive("c", delta)) == [(3, 6)] and follower.stored_rows == LARGE
    snapshot = sent(a.receive("c", acknowledgement((2, 4))), AppendRows)
    assert {row.key: row.value for part in snapshot for row in part.rows} == LARGE


@pytest.mark.parametrize("base", [(1, 5), (2, 4), (2, 6)])
def test_a_delta_across_terms_needs_exactly_its_base(base):
    delta = append(3, 7, {}, base_term=base[0], base=base[1])
    ((_, reply),) = Member().receive("c", delta).messages
    assert reply.behind and (reply.held_term, reply.held_version) == HELD


def test_a_silent_follower_gets_probes_and_only_seldom_a_large_register():
    a = leader(rows=LARGE)
    expected = 2 * ([False] * PROBES_MAX + [True])
    assert [bool(sent(a.time_out(), AppendRows, "b")[0].rows) for _ in expected] == expected
