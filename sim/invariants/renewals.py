"""The invariant that a node's certificate is replaced only by a later one that is stored."""

from meshd.core import Note, Started
from meshd.core.trust.trust import CERTIFICATE_ROW
from protocols.certificate import DOMAIN, Certificate, decode_certificate
from sim.engine.disk_loss import DiskLoss
from sim.engine.host import Host
from sim.invariants.invariant import Invariant, Step, require


class CertificateRenewals(Invariant):
    """Checks each change of the certificate that a node presents, also across a restart."""

    triggers = (Started, Note)

    def __post_init__(self) -> None:
        self._used: dict[str, Certificate] = {}
        """The last renewal that each host has used, by the host's name."""

    def after_event(self, host: Host, step: Step) -> None:
        if host.node is None or (sealed := host.node.trust.policy.certificate) is None:
            return
        assert host.config.trust.certificate is not None
        if sealed == host.config.trust.certificate and host.name not in self._used:
            return
        configured = decode_certificate(host.config.trust.certificate)
        before = self._used.get(host.name, configured)
        used = decode_certificate(sealed)
        is_reconfigured = _grant(before) != _grant(configured) and not _is_later(before, configured)
        if used == before or is_reconfigured:
            return
        self._used[host.name] = used
        self.reached["a node's certificate was renewed"] += 1
        is_signed = self.verifier(used.operator, DOMAIN + sealed.certificate, sealed.signature)
        is_own = host.node.trust.policy.is_same_operator(used.operator, before.operator)
        is_own &= is_signed and used.node == host.id
        require(is_own, "only a node's own operator replaces its certificate", host.name)
        is_same = _grant(used) == _grant(before) or _is_later(used, before)
        require(is_same, "only a later certificate grants something else", host.name)
        require(_order(used) > _order(before), "a renewal is never undone", host.name)
        require(_stored_order(host) >= _order(used), "a renewal is stored before use", host.name)

    def on_disk_lost(self, host: Host, loss: DiskLoss) -> None:
        self._used.pop(host.name, None)


def _grant(certificate: Certificate) -> tuple[object, ...]:
    c = certificate
    return c.node, c.operator, c.roles, c.site, c.serial


def _is_later(one: Certificate, other: Certificate) -> bool:
    return (one.issued_at or 0) > (other.issued_at or 0)


def _order(certificate: Certificate) -> tuple[int, int]:
    return certificate.issued_at or 0, certificate.not_after


def _stored_order(host: Host) -> tuple[int, int]:
    """Return the time of issue and the end of the certificate on a host's disk, or zeros."""
    row = host.rows.get(CERTIFICATE_ROW.prefix)
    return _order(decode_certificate(CERTIFICATE_ROW.decode(row))) if row else (0, 0)
