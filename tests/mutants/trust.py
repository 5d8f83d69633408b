"""Planted bugs in a node's checks of certificates and permissions."""

from meshd.core.trust import certificates, trust
from meshd.core.trust.trust import Trust
from protocols.certificate import Revocations
from protocols.errors import ProtocolError
from protocols.record import Orbit, Presence
from tests.mutants.registry import mutant
from tests.mutants.seed_kinds import EXPIRED_CERTIFICATES, REVOCATIONS


@mutant(
    "a certificate that has expired is valid", trust, "invalid_reason", among=EXPIRED_CERTIFICATES
)
def expiry_not_checked(original):
    return lambda certificate, now, revoked: original(certificate, 0, revoked)


@mutant("a neighbour's certificate is not checked", Trust, "check_neighbour")
def neighbours_not_certified(original):
    return lambda self, node, sealed, now: None


@mutant("elements of any author move a satellite", Trust, "_check_orbit")
def foreign_elements_accepted(original):
    def check(self, author, orbit, now):
        try:
            original(self, author, orbit, now)
        except ProtocolError as refused:
            if refused.code != "not-entitled":
                raise

    return check


@mutant("impossible elements are accepted", trust, "check_elements")
def impossible_elements_accepted(original):
    return lambda elements: elements


@mutant("a certificate of another node is accepted", certificates, "decode_certificate")
def certificate_of_another(original):
    def unseal(sealed):
        certificate = original(sealed)
        return type(certificate)(
            _Any(certificate.node),
            certificate.operator,
            certificate.roles,
            certificate.site,
            certificate.not_before,
            certificate.not_after,
            certificate.serial,
        )

    return unseal


class _Any(str):
    """A string that compares equal to every value, which defeats a check of a node's id."""

    def __eq__(self, other):
        return True

    def __ne__(self, other):
        return False

    __hash__ = str.__hash__


@mutant("a presence needs no certificate", Trust, "_check")
def presences_not_certified(original):
    def check(self, statement, now):
        if not isinstance(statement.body, Presence):
            original(self, statement, now)

    return check


@mutant("any author revokes certificates", Trust, "_check")
def any_author_revokes(original):
    def check(self, statement, now):
        if not isinstance(statement.body, Revocations):
            original(self, statement, now)

    return check


@mutant(
    "a revocation list replaces all earlier revocations", Trust, "_on_revoked", among=REVOCATIONS
)
def list_undoes_revocations(original):
    def on_revoked(self, operator, body, now):
        if isinstance(body, Revocations):
            self._revoked.pop(operator, None)
        return original(self, operator, body, now)

    return on_revoked


@mutant("elements are not checked", Trust, "_check")
def elements_not_checked(original):
    def check(self, statement, now):
        if not isinstance(statement.body, Orbit):
            original(self, statement, now)

    return check
