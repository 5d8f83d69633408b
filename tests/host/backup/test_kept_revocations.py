"""Tests that a restore keeps the revocations of the home, or says why it cannot."""

import shutil

import pytest
import trio
from msgspec import msgpack

from meshd.core.roster import decode_entry
from meshd.host.adapters.identity import load_or_create
from meshd.host.adapters.lost_store import set_store_aside
from meshd.host.backup.row_damage import check_store
from meshd.network.gossip.saved_statements import SAVED_ROW, listed_rows
from protocols.certificate import CertificateRevocation, Revocations, TokenRevocation
from protocols.record import Body, LinkState, Statement, sign
from protocols.types import HOUR
from tests.host.backup.used_home import UsedHome

TOKEN = TokenRevocation("0123456789abcdef", HOUR)
"""The revocation that most of these tests make after the backup."""


def save(home: UsedHome, body: Body, sequence: int = 1) -> tuple[str, bytes]:
    """Store an operator's statement as gossip does, and return its row."""
    record = sign(Statement("operator", sequence, 0, HOUR, body), lambda data: bytes(64))
    row = (f"{SAVED_ROW.prefix}{decode_entry(record).tag}", msgpack.encode(record))
    trio.run(home.store.commit, [row])
    return row


def test_every_kind_of_revocation_survives_and_no_other_statement(home: UsedHome) -> None:
    home.back_up()
    rows = list(listed_rows("operator", Revocations((9,))))
    trio.run(home.store.commit, rows)
    rows += [save(home, body) for body in (TOKEN, CertificateRevocation("b", 7), Revocations((7,)))]
    other = save(home, LinkState((), ()))
    assert not home.restore(home.path).revocation_doubt
    assert {*rows, other} - set(home.store.load()) == {other}


@pytest.mark.parametrize("sequence", [1, 3])
def test_the_later_list_wins_and_the_entries_of_both_stay(home: UsedHome, sequence: int) -> None:
    backed_up = save(home, Revocations((1,)), 2)
    home.back_up()
    current = save(home, Revocations((2,)), sequence)
    home.restore(home.path)
    winner = current if sequence > 2 else backed_up
    assert {winner, *listed_rows("operator", Revocations((1, 2)))} <= set(home.store.load())


def test_a_revocation_in_the_log_of_a_crashed_daemon_survives(home: UsedHome) -> None:
    home.back_up()
    row = save(home, TOKEN)
    shutil.copytree(home.path, home.new)
    assert not home.restore(home.new).revocation_doubt
    assert row in check_store(home.new / "store.db").usable


@pytest.mark.parametrize(
    ("fault", "doubt"),
    [
        ("new store", "missing"),
        ("interrupted restore", "missing"),
        ("damaged row", "damaged rows"),
        ("other key", "another node"),
        ("garbage", "unreadable"),
    ],
)
def test_a_doubtful_home_is_reported_and_gives_what_it_has(home: UsedHome, fault, doubt) -> None:
    home.back_up()
    row = save(home, TOKEN)
    home.close()
    path = home.store.path
    match fault:
        case "new store":
            set_store_aside(home.path)
        case "interrupted restore":
            (home.path / "before-restore-1").mkdir()
            path.rename(home.path / "before-restore-1/store.db")
        case "damaged row":
            path.write_bytes(path.read_bytes().replace(b"blob/", b"bloc/"))
        case "other key":
            (home.path / "identity.key").unlink()
            load_or_create(home.path / "identity.key")
        case "garbage":
            path.write_bytes(b"x" * 8192)
    assert doubt in home.restore(home.path).revocation_doubt
    assert (row in home.store.load()) is (fault != "garbage")
