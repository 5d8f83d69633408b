"""The invariant that a node's certificate is replaced only by a stored renewal, and for good."""

from __future__ import annotations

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
        if used == before or _grant(before) != _grant(configured):
            return
        self._used[host.name] = used
        self.reached["a node's certificate was renewed"] += 1
        is_signed = self.verifier(used.operator, DOMAIN + sealed.certificate, sealed.signature)
        is_same = is_signed and _grant(used) == _grant(before)
        require(is_same, "a renewal grants the same as the first certificate", host.name)
        require(used.not_after > before.not_after, "a renewal is never undone", host.name)
        require(_stored_end(host) >= used.not_after, "a renewal is stored before use", host.name)

    def on_disk_lost(self, host: Host, loss: DiskLoss) -> None:
        self._used.pop(host.name, None)


def _grant(certificate: Certificate) -> tuple[object, ...]:
    c = certificate
    return c.node, c.operator, c.roles, c.site, c.serial


def _stored_end(host: Host) -> int:
    """Return the end of the certificate on a host's disk, or 0 if there is none."""
    row = host.rows.get(CERTIFICATE_ROW.prefix)
    return decode_certificate(CERTIFICATE_ROW.decode(row)).not_after if row else 0
