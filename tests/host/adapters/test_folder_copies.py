"""Tests that two copies of an operator's folder sign and revoke without harming each other."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from meshd.cli.revoke_certificates import _warn_of_earlier_releases
from meshd.core.trust.revoked_certificates import KnownRevocations, RevokedSerial, entries_of
from meshd.host.adapters.certificate_authority import CertificateAuthority
from protocols.bounds import RECORD_BYTES_MAX, REVOKED_MAX
from protocols.certificate import CertificateRevocation
from protocols.errors import InputError
from protocols.record import read
from protocols.types import HOUR, NodeId


@pytest.fixture
def acme(tmp_path: Path) -> CertificateAuthority:
    return CertificateAuthority.init(tmp_path / "acme", "acme", ())


def copy_of(acme: CertificateAuthority) -> CertificateAuthority:
    return CertificateAuthority.open(shutil.copytree(acme.folder, acme.folder.with_name("copy")))


def certify(authority: CertificateAuthority, node: str) -> CertificateRevocation:
    return authority.certify(NodeId(node), "", (), 0, HOUR)[1].revocation


def test_copies_issue_different_serials_and_the_same_revocations(
    acme: CertificateAuthority,
) -> None:
    certify(acme, "a")
    copy = copy_of(acme)
    assert certify(acme, "b").serial != certify(copy, "c").serial
    acme.revoke("a", 0)
    assert acme.revoke("a", 0).statements == copy.revoke("a", 9 * HOUR).statements


def test_the_list_is_merged_with_the_meshs_and_numbered_above_it(
    acme: CertificateAuthority,
) -> None:
    own = certify(acme, "a")
    known = KnownRevocations(frozenset({RevokedSerial(2), RevokedSerial(3, 77)}), sequence=40)
    signed = acme.revoke("a", 0, known)
    assert read(signed.listed).sequence == 41
    assert set(entries_of(read(signed.listed).body)) == {*known.entries, *entries_of(own)}
    assert [read(each).body for each in signed.statements] == [own, CertificateRevocation(None, 2)]


def test_a_full_list_fits_into_a_record_and_has_the_new_entry(acme: CertificateAuthority) -> None:
    own = certify(acme, "a")
    entries = frozenset(RevokedSerial((1 << 32) + each, 1 << 31) for each in range(REVOKED_MAX))
    listed = acme.revoke("a", 0, KnownRevocations(entries)).listed
    assert len(listed.statement) <= RECORD_BYTES_MAX
    assert own.serial in read(listed).body.serials


@pytest.mark.parametrize("count", [REVOKED_MAX - 1, REVOKED_MAX])
def test_the_operator_is_warned_if_an_old_node_gets_an_incomplete_list(
    acme: CertificateAuthority, count: int, capsys: pytest.CaptureFixture[str]
) -> None:
    certify(acme, "a")
    known = KnownRevocations(frozenset(RevokedSerial(each, 77) for each in range(2, count + 2)))
    old = {"node": "b", "name": "bob", "state": "alive", "features": []}
    _warn_of_earlier_releases(acme.revoke("a", 0, known), [old])
    assert ("is full and omits 1 of" in capsys.readouterr().err) == (count == REVOKED_MAX)


def test_a_node_also_loses_the_certificate_that_a_copy_has_signed(
    acme: CertificateAuthority,
) -> None:
    first = certify(acme, "a")
    second = certify(copy_of(acme), "a")
    signed = acme.revoke("a", 0, shown=[second, CertificateRevocation("b", 5)])
    assert [read(each).body for each in signed.statements] == [first, second]


def test_a_serial_number_that_two_nodes_have_is_refused(acme: CertificateAuthority) -> None:
    serial = certify(acme, "a").serial
    with pytest.raises(InputError, match="give an id: a, b"):
        acme.revoke(str(serial), 0, shown=[CertificateRevocation("b", serial)])
    assert not CertificateAuthority.open(acme.folder).book.certificates[0].revoked
