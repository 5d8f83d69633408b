"""Pure functions that sign node certificates and check their authenticity and validity."""

from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress

import msgspec
from msgspec.structs import replace

from meshd.core.trust.operator_keys import RETIRED
from meshd.core.trust.policy import TrustPolicy
from meshd.core.trust.revoked_certificates import RevokedSerial, is_covered
from protocols.appended import shortened
from protocols.bounds import NANOSECONDS_MAX
from protocols.certificate import DOMAIN, Certificate, SignedCertificate, decode_certificate
from protocols.errors import ProtocolError
from protocols.record import Signer, Verifier
from protocols.types import HOUR, Duration, Instant, NodeId

CERTIFICATE_ERRORS = (
    "no-certificate",
    "bad-certificate",
    "certificate-mismatch",
    "not-trusted",
    "not-allowed",
    "certificate-not-yet",
    "certificate-expired",
    "certificate-revoked",
    RETIRED,
)
"""The error codes with which the trust check can refuse a node as a neighbour."""

DUE_NS = 30 * 24 * HOUR
"""Time before its expiry from which a certificate is due for renewal, unless it is short-lived."""

Revoked = Mapping[NodeId, Collection[RevokedSerial]]
"""A map from each operator to the certificates that it has revoked."""


def seal(certificate: Certificate, signer: Signer) -> SignedCertificate:
    """Encode a certificate and sign it with `signer`, which must hold the operator's key."""
    data = msgspec.msgpack.encode(shortened(certificate))
    return SignedCertificate(data, signer(DOMAIN + data))


def verify_certificate(
    sealed: SignedCertificate | None, node: NodeId, policy: TrustPolicy, verifier: Verifier
) -> Certificate:
    """Verify that a trusted operator signed a certificate for `node`, and return it decoded.

    The validity period and revocations are not checked here; see `invalid_reason`.

    Raises:
        ProtocolError: "no-certificate" if `sealed` is None, "bad-certificate" if it is malformed or
            its signature is wrong, "certificate-mismatch" if it is for another node, or
            "not-trusted" if the policy does not trust its operator.
    """
    if sealed is None:
        message = f"{node} shows no certificate, but this daemon requires one"
        raise ProtocolError("no-certificate", message)
    certificate = decode_certificate(sealed)
    if certificate.node != node:
        message = f"{node} shows the certificate of {certificate.node}"
        raise ProtocolError("certificate-mismatch", message)
    if not policy.trusts(certificate.operator):
        message = f"{node} is certified by {certificate.operator}, which is not trusted here"
        raise ProtocolError("not-trusted", message)
    if not verifier(certificate.operator, DOMAIN + sealed.certificate, sealed.signature):
        message = f"{certificate.operator} did not sign the certificate of {node}"
        raise ProtocolError("bad-certificate", message)
    return certificate


def invalid_reason(certificate: Certificate, now: Instant, revoked: Revoked) -> str:
    """Return an error code if a certificate is revoked, not yet valid or expired, or else ""."""
    if is_covered(revoked.get(certificate.operator, ()), certificate.node, certificate.serial):
        return "certificate-revoked"
    if now < certificate.not_before:
        return "certificate-not-yet"
    return "certificate-expired" if now >= certificate.not_after else ""


def due_at(certificate: Certificate) -> Instant:
    """Return the time from which a certificate is due for renewal.

    That is 30 days before it expires, or the start of the last third of a shorter lifetime.
    """
    lifetime_ns = certificate.not_after - certificate.not_before
    return certificate.not_after - min(DUE_NS, lifetime_ns // 3)


def renewed(certificate: Certificate, begin: Instant, lifetime_ns: Duration) -> Certificate:
    """Return the renewal of a certificate, which differs only in its validity period.

    It keeps the serial number, so one revocation covers a certificate and all of its renewals, even
    those that the author of the revocation has never seen. It also keeps the time of issue, so it
    cannot bring back a site or role that a later certificate has taken away.
    """
    return msgspec.structs.replace(certificate, not_before=begin, not_after=begin + lifetime_ns)


def reissued(certificate: Certificate, key: NodeId) -> Certificate:
    """Return the same certificate from another key of its operator, which supersedes it.

    Its time of issue is only one nanosecond later, so it cannot undo a later change of its site or
    roles. It keeps the serial number, so one revocation covers both.
    """
    issued_at = min((certificate.issued_at or 0) + 1, NANOSECONDS_MAX)
    return msgspec.structs.replace(certificate, operator=key, issued_at=issued_at)


def latest_certificates(
    own: Iterable[Certificate],
    shown: Iterable[SignedCertificate],
    policy: TrustPolicy,
    verifier: Verifier,
) -> dict[NodeId, Certificate]:
    """Return each node's latest certificate, among an operator's own and authentic shown ones."""
    known = list(own)
    for sealed in shown:
        with suppress(ProtocolError):
            node = decode_certificate(sealed).node
            known.append(verify_certificate(sealed, node, policy, verifier))
    known.sort(key=lambda each: each.issued_at or 0)
    latest: dict[NodeId, Certificate] = {}
    for each in known:
        before = latest.get(each.node)
        if before is None or not renews(before, replace(each, operator=before.operator)):
            latest[each.node] = each
    return latest


def is_same_grant(one: Certificate, other: Certificate) -> bool:
    """Return whether two certificates differ at most in their validity periods."""
    return renewed(one, 0, 0) == renewed(other, 0, 0)


def renews(newer: Certificate, older: Certificate) -> bool:
    """Return whether `newer` grants the same as `older`, and expires later."""
    return newer.not_after > older.not_after and is_same_grant(newer, older)


def supersedes(newer: Certificate, older: Certificate, policy: TrustPolicy) -> bool:
    """Return whether a node that has the certificate `older` may replace it with `newer`.

    It may if `newer` is a renewal, or if the same operator has issued it later for the same key.
    A certificate without a time of issue counts as the oldest. The order has no cycles, so no
    replay can undo a replacement. The caller must verify `newer` and check that it is valid.
    """
    if newer.node != older.node or not policy.is_same_operator(newer.operator, older.operator):
        return False
    return (newer.issued_at or 0) > (older.issued_at or 0) or renews(newer, older)
