"""The simulated operator who replaces, merges and retires keys under the `heap` driver."""

from collections.abc import Callable, Iterable
from typing import Any

from meshd.core import RecordsLoaded, RenewalWanted
from meshd.core.trust.certificates import reissued
from meshd.core.trust.operator_keys import consent_to, sign_retirement, sign_succession
from protocols.certificate import Certificate, CertificateOffer, decode_certificate
from protocols.record import Record, kind_of
from protocols.tag import tag_of
from protocols.types import NodeId
from sim.drivers.heap.mesh_operator import latest_certificate, load_offer
from sim.engine.host import Host
from sim.scenario.actions import MergeOperators, Recertify, ReplaceKey, RetireKeys
from sim.scenario.errors import ScenarioError
from sim.world import World


class KeyOperator:
    """Performs the actions `replace-key`, `merge-operators`, `recertify` and `retire-keys`.

    Each acts for the operator of the node `from`, and like its command needs that node to run.
    """

    def __init__(self, world: World) -> None:
        self._world = world
        self.table: dict[type, Callable[[Any], None]] = {
            ReplaceKey: self._replace,
            MergeOperators: self._merge,
            Recertify: lambda action: self._recertify(self._station(action.source)),
            RetireKeys: self._retire,
        }
        """The handler of each action type that the operator can perform."""

    def _replace(self, action: ReplaceKey) -> None:
        station = self._station(action.source)
        self._succeed(station, self._world.authorities.new_key())
        self._recertify(station)

    def _merge(self, action: MergeOperators) -> None:
        station = self._station(action.source)
        successor = self._key_of(self._world.host(action.destination))
        if successor != self._key_of(station):
            self._succeed(station, successor)

    def _succeed(self, station: Host, new: NodeId) -> None:
        authorities = self._world.authorities
        old = self._key_of(station)
        consent = consent_to(old, new, authorities.signer(new))
        self._publish(station, [sign_succession(old, consent, authorities.signer(old))])

    def _recertify(self, station: Host, *, is_retiring: bool = False) -> None:
        world = self._world
        authorities = world.authorities
        key = self._key_of(station)
        self._publish(station, ())
        for host in self._unconfirmed(station):
            sealed = authorities.seal(reissued(self._latest(host), key))
            authorities.latest[host.id] = sealed
            world.inject(station, RenewalWanted(sealed))
            if is_retiring or authorities.keys.retired:
                offer = CertificateOffer(host.id, sealed)
                number = station.running.gossip.sequence(tag_of(key, kind_of(offer))) + 1
                load_offer(world, station, offer, number)

    def _retire(self, action: RetireKeys) -> None:
        station = self._station(action.source)
        if names := [host.name for host in self._unconfirmed(station)]:
            if not action.force:
                message = f"no new certificate is confirmed by {', '.join(names)}"
                raise ScenarioError(f"{message}: wait for their contacts, or set `force`")
            self._recertify(station, is_retiring=True)
        authorities = self._world.authorities
        key = self._key_of(station)
        entries = station.running.gossip.tables().statements.all()
        in_force = [*(entry.record for entry in entries), *authorities.keys.statements]
        for former in authorities.keys.in_use(key):
            if former != key:
                signed = sign_retirement(key, former, in_force, authorities.signer(key))
                self._publish(station, signed)

    def _publish(self, station: Host, records: Iterable[Record]) -> None:
        """Record new statements in the operator's folder, and load all of them at a station."""
        authorities = self._world.authorities
        authorities.record(records)
        self._world.inject(station, RecordsLoaded(tuple(authorities.keys.statements)))

    def _unconfirmed(self, station: Host) -> list[Host]:
        """Return the operator's nodes that a station does not know to have its present key."""
        world = self._world
        key = self._key_of(station)
        node = station.running

        def is_confirmed(host: Host) -> bool:
            held = node.renewals.held.get(host.id)
            delivered = held.certificate if held and held.row.is_delivered else None
            known = (node.trust.certificates.get(host.id), delivered)
            return any(each is not None and each.operator == key for each in known)

        hosts = (host for host in world.hosts.values() if host.name not in world.revoked)
        return [host for host in hosts if self._key_of(host) == key and not is_confirmed(host)]

    def _latest(self, host: Host) -> Certificate:
        return decode_certificate(latest_certificate(self._world, host))

    def _key_of(self, host: Host) -> NodeId:
        return self._world.authorities.present_key(self._latest(host).operator)

    def _station(self, name: str) -> Host:
        host = self._world.host(name)
        if host.node is None:
            raise ScenarioError(f"{name} is not running, so it cannot act for its operator")
        return host
