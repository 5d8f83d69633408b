"""Tests of the replaceable row of a Raft group, and of the blob that it names."""

from __future__ import annotations

import pytest

from meshd.scheduler.jobs.guarded.record import row_faults
from meshd.scheduler.replication.register import REGISTER_KEY
from meshd.scheduler.replication.state import END_KEY, RaftOutput
from protocols.guard import AppendRows
from protocols.types import SECOND
from tests.scheduler.replication.raft_member import (
    HELD,
    ROWS,
    Member,
    acknowledged,
    append,
    blob_named,
    leader,
    register_row,
    sent,
)

ONE = register_row("one")
TWO = register_row("two")
THREE = register_row("three")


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
