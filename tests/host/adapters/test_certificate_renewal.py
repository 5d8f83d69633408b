"""Tests of renewals in the operator's folder and in a node's certificate file."""

from pathlib import Path

import pytest

from meshd.core.trust.policy import TrustPolicy
from meshd.host.adapters import certificate_authority
from meshd.host.adapters.certificate_authority import CertificateAuthority
from meshd.host.adapters.trust_files import (
    certificate_text,
    read_certificate,
    renew_certificate_file,
)
from protocols.certificate import Certificate, decode_certificate
from protocols.errors import MeshError
from protocols.record import read
from protocols.types import HOUR, NodeId

NODE = NodeId("node")
"""The id of the node that is certified."""


@pytest.fixture
def acme(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> CertificateAuthority:
    samples = iter((1, 1, 2, 3))  # A serial number that is taken is sampled again.
    monkeypatch.setattr(certificate_authority.secrets, "choice", lambda _: next(samples))
    authority = CertificateAuthority.init(tmp_path / "acme", "acme", ())
    sealed, _ = authority.certify(NODE, "ONE-1", ("elements",), 0, HOUR)
    (tmp_path / "node.cert").write_text(certificate_text(sealed))
    return authority


def test_a_renewal_keeps_the_serial_and_ends_with_its_revocation(
    acme: CertificateAuthority,
) -> None:
    (sealed,) = acme.renew({1: 9 * HOUR}, HOUR)
    issued_at = acme.book.certificates[0].issued_at
    assert issued_at
    expected = Certificate(NODE, acme.id, ("elements",), "ONE-1", HOUR, 10 * HOUR, 1, issued_at)
    assert decode_certificate(sealed) == expected
    acme.renew({1: HOUR}, HOUR)
    again = CertificateAuthority.open(acme.folder)
    assert [issued.not_after for issued in again.book.certificates] == [10 * HOUR]
    assert [read(each).body.serial for each in again.revoke("1").statements] == [1]
    with pytest.raises(MeshError, match="is revoked"):
        again.renew({1: 20 * HOUR}, HOUR)


def test_only_the_file_of_the_renewed_certificate_is_replaced(
    acme: CertificateAuthority, tmp_path: Path
) -> None:
    file = tmp_path / "node.cert"
    link = tmp_path / "link.cert"
    link.symlink_to(file)
    (sealed,) = acme.renew({1: 9 * HOUR}, 0)
    renew_certificate_file(link, sealed, TrustPolicy())
    assert link.is_symlink() and read_certificate(file) == sealed
    other, _ = acme.certify(NODE, "ONE-1", ("elements",), 0, 2 * HOUR)
    file.write_text(certificate_text(other))
    renew_certificate_file(file, sealed, TrustPolicy())
    assert read_certificate(file) == other
