"""The simulated operator who drains, renews and revokes nodes under the `heap` driver."""

from collections.abc import Callable
from dataclasses import replace
from typing import Any

from meshd.core import BootstrapAddressChanged, RecordsLoaded
from meshd.core.trust.policy import TrustPolicy
from meshd.core.trust.revoked_certificates import (
    NOTHING_KNOWN,
    KnownRevocations,
    RevokedSerial,
    certificate_statements,
    entries_of,
    list_of,
)
from meshd.orbits.sky import parse_duration
from protocols.bounds import REVOKED_MAX
from protocols.certificate import (
    CertificateOffer,
    CertificateRevocation,
    Revocations,
    SignedCertificate,
    decode_certificate,
)
from protocols.record import Record, Statement, sign
from protocols.types import HOUR, NodeId
from sim.drivers.operator_requests import post_requests
from sim.engine.host import Host
from sim.scenario.actions import Bootstrap, Drain, Readmit, Renew, Revoke, Undrain
from sim.scenario.errors import ScenarioError
from sim.scenario.node_selection import as_names
from sim.world import World

REVOCATIONS_TTL_NS = 24_000 * HOUR
"""Lifetime of a simulated list of revoked certificates, which no simulation reaches."""

SPARE = CertificateRevocation(NodeId("spare"), 1 << 39)
"""The certificate that a stale copy of an operator's folder revokes. No simulated node has it."""


class MeshOperator:
    """Performs the timeline actions of an operator, such as `drain`, `renew` and `revoke`."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._drained: set[str] = set()
        self._revoked: dict[NodeId, list[CertificateRevocation]] = {}
        """The certificates that each certificate authority has revoked, by its id."""
        self._reissued: dict[str, list[SignedCertificate]] = {}
        """The certificates that `readmit` has issued, in order, by the name of their host."""
        self._sequence = 0
        """The sequence number of the latest revocation list or offer."""
        self.table: dict[type, Callable[[Any], None]] = {
            Bootstrap: self._bootstrap,
            Drain: self._drain,
            Undrain: self._undrain,
            Renew: self._renew,
            Readmit: self._readmit,
            Revoke: self._revoke,
        }
        """The handler of each action type that the operator can perform."""

    def recover(self) -> None:
        """End all drains, and publish the revocations again in case a fault has lost them."""
        self._undrain(Undrain(nodes=tuple(sorted(self._drained))))
        if self._revoked:
            self._world.call_after(0, self._publish)

    def _bootstrap(self, action: Bootstrap) -> None:
        world = self._world
        seed = world.host(action.destination)
        for host in map(world.host, as_names(action.nodes)):
            for address in (seed.address, f"{seed.address}/second") if host is not seed else ():
                world.inject(host, BootstrapAddressChanged(seed.id, address))

    def _drain(self, action: Drain) -> None:
        self._drained.update(as_names(action.nodes))
        post_requests(self._world, action)

    def _undrain(self, action: Undrain) -> None:
        self._drained.difference_update(as_names(action.nodes))
        post_requests(self._world, action)

    def _renew(self, action: Renew) -> None:
        world = self._world
        lifetime_ns = parse_duration(action.lifetime)
        for host in map(world.host, as_names(action.nodes)):
            renewal = world.authorities.renewal(self._latest(host), world.now, lifetime_ns)
            world.authorities.latest[host.id] = renewal.certificate
            world.inject(world.host(action.source), renewal)

    def _readmit(self, action: Readmit) -> None:
        world = self._world
        lifetime_ns = parse_duration(action.lifetime)
        for host in map(world.host, as_names(action.nodes)):
            wanted = world.authorities.reissue(self._latest(host), world.now, lifetime_ns)
            self._reissued.setdefault(host.name, []).append(wanted.certificate)
            world.authorities.latest[host.id] = wanted.certificate
            if host.name in world.revoked:
                world.revoked.remove(host.name)
                world.readmitted.add(host.name)
            self._sequence += 1
            station = world.host(action.source)
            world.inject(station, wanted)
            load_offer(
                world, station, CertificateOffer(host.id, wanted.certificate), self._sequence
            )

    def _latest(self, host: Host) -> TrustPolicy:
        """Return a host's trust policy with the latest certificate that was issued for it."""
        return replace(host.config.trust, certificate=latest_certificate(self._world, host))

    def _revoke(self, action: Revoke) -> None:
        world = self._world
        for host in map(world.host, as_names(action.nodes)):
            certificate = decode_certificate(_first_certificate(host))
            if host.name not in world.revoked:
                world.revoked.add(host.name)
                later = map(decode_certificate, self._reissued.get(host.name, ()))
                for each in (certificate, *later):
                    revocation = CertificateRevocation(each.node, each.serial)
                    self._revoked.setdefault(each.operator, []).append(revocation)
            if action.stale_after:
                delay_ns = parse_duration(action.stale_after)
                world.call_after(delay_ns, self._publish_stale, certificate.operator)
        self._publish(action.source)

    def _publish(self, source: str = "") -> None:
        """Load all revocations at a node or the first trusted one, with those that it knows."""
        if source and self._world.host(source).node is None:
            raise ScenarioError(f"{source} is down, so no revocation can be loaded there")
        for host in [self._world.host(source)] if source else self._trusted_hosts()[:1]:
            records: list[Record] = []
            for first, own in self._revoked.items():
                authority = self._world.authorities.present_key(first)
                records += self._sign(authority, own, host.running.gossip.revocations(authority))
            self._world.inject(host, RecordsLoaded(tuple(records)))

    def _publish_stale(self, authority: NodeId) -> None:
        """Revoke from a copy of the folder that knows no other revocation, and whose list wins.

        That happens at a node which is out of contact.
        """
        for host in self._trusted_hosts()[-1:]:
            self._world.inject(host, RecordsLoaded(self._sign(authority, [SPARE], NOTHING_KNOWN)))

    def _trusted_hosts(self) -> list[Host]:
        running = (host for host in self._world.hosts.values() if host.node is not None)
        return [host for host in running if host.name not in self._world.revoked]

    def _sign(
        self, authority: NodeId, own: list[CertificateRevocation], known: KnownRevocations
    ) -> tuple[Record, ...]:
        world = self._world
        self._sequence = max(self._sequence, known.sequence) + 1
        body = merged_list(own, known)
        listed = Statement(authority, self._sequence, world.now, REVOCATIONS_TTL_NS, body)
        statements = [*certificate_statements(authority, own, known), listed]
        return tuple(sign(each, world.authorities.signer(authority)) for each in statements)


def _first_certificate(host: Host) -> SignedCertificate:
    if host.config.trust.certificate is None:
        raise ScenarioError("only certified nodes have an operator: set node.operators")
    return host.config.trust.certificate


def latest_certificate(world: World, host: Host) -> SignedCertificate:
    """Return the last certificate that was issued for a host, or raise `ScenarioError`."""
    return world.authorities.latest.get(host.id, _first_certificate(host))


def load_offer(world: World, station: Host, offer: CertificateOffer, sequence: int) -> None:
    """Sign an offer with the key of its certificate, and load it at a station."""
    key = decode_certificate(offer.certificate).operator
    statement = Statement(key, sequence, world.now, REVOCATIONS_TTL_NS, offer)
    world.inject(station, RecordsLoaded((sign(statement, world.authorities.signer(key)),)))


def merged_list(own: list[CertificateRevocation], known: KnownRevocations) -> Revocations:
    """Return a list like those of release 0.10.0, which nodes still store and must merge."""

    def widest(entry: RevokedSerial) -> RevokedSerial:
        unnamed = RevokedSerial(entry.serial)
        return unnamed if unnamed in known.entries else entry

    first = [widest(entry) for body in own for entry in entries_of(body)]
    others = sorted(set(map(widest, known.entries)))
    return list_of(list(dict.fromkeys([*first, *others]))[:REVOKED_MAX])
