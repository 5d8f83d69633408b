"""Tests that two copies of an operator's folder sign and revoke without harming each other."""

import shutil
from pathlib import Path

import pytest

from meshd.cli.revoke_certificates import _warn_of_old_nodes
from meshd.core.trust.revoked_certificates import KnownRevocations, RevokedSerial
from meshd.host.adapters.certificate_authority import CertificateAuthority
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
    acme.revoke("a")
    assert acme.revoke("a").statements == copy.revoke("a").statements


def test_an_entry_of_an_old_list_gets_a_statement_of_its_own(acme: CertificateAuthority) -> None:
    own = certify(acme, "a")
    known = KnownRevocations(frozenset({RevokedSerial(2), RevokedSerial(3, 77)}), sequence=40)
    signed = acme.revoke("a", known)
    assert [read(each).body for each in signed.statements] == [own, CertificateRevocation(None, 2)]


def test_the_operator_is_warned_of_a_node_that_is_too_old(acme, capsys) -> None:
    certify(acme, "a")
    old = {"node": "b", "name": "bob", "state": "alive", "features": []}
    _warn_of_old_nodes(acme.revoke("a"), [old])
    assert "may still admit a revoked node; upgrade bob" in capsys.readouterr().err


def test_a_node_also_loses_the_certificate_that_a_copy_has_signed(
    acme: CertificateAuthority,
) -> None:
    first = certify(acme, "a")
    second = certify(copy_of(acme), "a")
    signed = acme.revoke("a", shown=[second, CertificateRevocation("b", 5)])
    assert [read(each).body for each in signed.statements] == [first, second]


def test_a_serial_number_that_two_nodes_have_is_refused(acme: CertificateAuthority) -> None:
    serial = certify(acme, "a").serial
    with pytest.raises(InputError, match="give an id: a, b"):
        acme.revoke(str(serial), shown=[CertificateRevocation("b", serial)])
    assert not CertificateAuthority.open(acme.folder).book.certificates[0].revoked
