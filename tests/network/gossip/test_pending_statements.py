"""Tests of the limits on statements that are rejected, awaiting a certificate, or saved to disk."""

import pytest

from meshd.core import Note, Persist
from meshd.core.roster import StatementEntry, decode_entry
from meshd.network.gossip import pending_statements
from meshd.network.gossip import saved_statements as saving
from meshd.network.gossip.pending_statements import REFUSED_NS, PendingStatement, PendingStatements
from meshd.network.gossip.saved_statements import SAVED_ROW, SavedStatements
from meshd.orbits.sky.element_schedule import orbit_of
from meshd.orbits.sky.elements import Elements
from protocols.record import Body, LinkState, Presence, Statement, sign
from protocols.types import HOUR, NodeId
from sim.engine.identity import modelled_signer

T0 = 1_000 * HOUR
"""Mission time at which each test starts."""

VIA = NodeId("via")
"""Id of the neighbour that relays the statements."""


def entry(author: NodeId, body: Body, sequence: int = 1) -> StatementEntry:
    return decode_entry(sign(Statement(author, sequence, T0, HOUR, body), modelled_signer(author)))


def nodes(count: int) -> list[NodeId]:
    return [NodeId(f"n{number}") for number in range(count)]


def test_statements_that_wait_for_their_authors_are_bounded(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(pending_statements, "WAITING_MAX", 3)
    pending = PendingStatements()
    for node in nodes(5):
        statement = PendingStatement(VIA, entry(node, LinkState((), ())), 8)
        assert pending.refuse("unknown-author", statement, T0) == []
    assert len(pending) == 3
    assert [len(pending.of(node)) for node in nodes(5)] == [0, 0, 1, 1, 1]
    assert len(pending) == 0


def test_refused_statements_are_remembered_for_a_while(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pending_statements, "REFUSED_MAX", 2)
    pending = PendingStatements()
    entries = [entry(node, Presence("", "", ()), 5) for node in nodes(3)]
    for refused in entries:
        (note,) = pending.refuse("not-trusted", PendingStatement(VIA, refused, 8), T0)
        assert isinstance(note, Note) and note.code == "not-trusted"
    tags = [refused.tag for refused in entries]
    assert [pending.has(tag, 5, T0) for tag in tags] == [False, True, True]
    assert not pending.has(tags[2], 6, T0)  # a newer version may be valid
    assert not pending.has(tags[2], 4, T0)  # and so may an older one
    assert not pending.has(tags[2], 5, T0 + REFUSED_NS)


def test_the_latest_neighbours_are_saved(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(saving, "NEIGHBOURS_MAX", 2)
    saved = SavedStatements(VIA)
    rows = dict[str, bytes]()
    for node in nodes(4):
        statement = entry(node, Presence(node, "", (f"/at/{node}",)))
        assert saved.keep(statement, neighbour=False) == []
        for row in saved.keep(statement, neighbour=True):
            assert isinstance(row, Persist)
            if row.value is None:
                del rows[row.key]
            else:
                rows[row.key] = row.value
    authors = [entry.statement.author for _, entry in SAVED_ROW.read(rows.items())]
    assert authors == ["n2", "n3"]
    restarted = SavedStatements(VIA)  # restored rows count towards the limit
    restarted.restore(tuple(rows.items()), T0 + 24 * HOUR)
    changes = restarted.keep(entry(NodeId("n4"), Presence("", "", ())), neighbour=True)
    assert [row.value is None for row in changes if isinstance(row, Persist)] == [False, True]


def test_elements_that_have_expired_leave_the_disk() -> None:
    moved = Elements("sat", 7, T0, 53.0, 0.0, 1e-4, 0.0, 0.0, 15.2)
    (row,) = SavedStatements(VIA).keep(entry(VIA, orbit_of(moved, T0)), neighbour=False)
    assert isinstance(row, Persist) and row.value is not None
    rows = ((row.key, row.value),)
    assert SavedStatements(VIA).restore(rows, T0)[1] == []
    assert SavedStatements(VIA).restore(rows, T0 + 2 * HOUR)[1] == [Persist(row.key, None)]
