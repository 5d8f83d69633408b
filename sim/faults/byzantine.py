"""Byzantine faults: the false messages ("lies") that a compromised node sends its neighbours.

They include forged, stale and contradictory gossip records, invalid certificates, and packets with
a spoofed source. Each lie is built by a method that returns the message for one neighbour; its
`number` argument is that neighbour's index.
"""

from collections.abc import Callable

import protocols
from meshd.core import SendFrame
from meshd.network.membership.membership import PRESENCE_TTL_NS
from meshd.orbits.sky.element_schedule import TICK_NS, orbit_of
from meshd.orbits.sky.elements import Elements
from protocols import LinkMessage
from protocols.certificate import Revocations, SignedCertificate
from protocols.cipher import encrypt_packet
from protocols.forward import Hop, Packet, authentic
from protocols.gossip import Records
from protocols.letter import INBOX, Letter
from protocols.link import VERSION, Hello
from protocols.record import Body, LinkState, Presence, Record, StandingLink, Statement, sign
from protocols.tag import tag_of
from protocols.types import HOUR, SECOND, NodeId, PacketId
from sim.engine.host import Host
from sim.engine.identity import CertificateAuthorities, modelled_signer, node_id
from sim.engine.links import LinkLayer
from sim.engine.random_streams import random_stream
from sim.engine.simulator import Simulator

STRANGER = "stranger"
"""The name of an invented node that no operator has certified."""

SEQUENCE_LEAD = 50
"""Amount by which a false record's sequence number exceeds the author's latest real one.

If the record is accepted, the author has to continue numbering from there.
"""

UNREACHED_SEQUENCE = 1_000_000
"""A sequence number higher than any real one, used for records that must be rejected.

If this number shows up in any node's state, a rejected record has left a trace.
"""


class Liar:
    """Makes simulated nodes send Byzantine messages, selected by their names in scenario files."""

    def __init__(
        self, simulator: Simulator, links: LinkLayer, authorities: CertificateAuthorities
    ) -> None:
        self._simulator = simulator
        self._links = links
        self._authorities = authorities
        self._lies: dict[str, Callable[[Host, int], LinkMessage]] = {
            "forged": self._forged,
            "stale": self._stale,
            "future": self._future,
            "equivocal": self._equivocal,
            "poisoned": self._poisoned,
            "two-tongued": self._two_tongued,
            "impostor": self._impostor,
            "expired hello": self._expired_hello,
            "uncertified": self._uncertified,
            "borrowed": self._borrowed,
            "expired": self._expired,
            "moved": self._moved,
            "impossible": self._impossible,
            "revoking": self._revoking,
        }

    def send(self, host: Host, lie: str) -> None:
        """Send the named lie to every neighbour that has completed its handshake with the host.

        This does nothing if the host's node is down.
        """
        if host.node is None:
            return
        for number, neighbour in enumerate(host.node.neighbours.view()):
            if neighbour.ready:
                frame = protocols.LINK.encode(self._lies[lie](host, number))
                self._links.send(host, SendFrame(neighbour.link, frame))

    # --- lies that are possible in any mesh -----------------------------------------------------

    def _forged(self, host: Host, number: int) -> Records:
        """Build a record in the name of another node, but signed with the liar's own key."""
        victim = self._victim(host)
        body = Presence(victim.name, "", ("/sim/nowhere",))
        return Records((self._record(victim.id, UNREACHED_SEQUENCE, body, by=host),))

    def _stale(self, host: Host, number: int) -> Records:
        """Build a correctly signed but long outdated record of another node, as in a
        replay attack.
        """
        victim = self._victim(host)
        issued_at = self._simulator.now - 60 * SECOND
        statement = Statement(victim.id, 1, issued_at, PRESENCE_TTL_NS, LinkState((), ()))
        return Records((sign(statement, victim.sign),))

    def _future(self, host: Host, number: int) -> Records:
        """Build a record of the liar that is dated an hour in the future."""
        issued_at = self._simulator.now + HOUR
        sequence = _last_sequence(host) + SEQUENCE_LEAD
        statement = Statement(host.id, sequence, issued_at, PRESENCE_TTL_NS, host.presence)
        return Records((sign(statement, host.sign),))

    def _equivocal(self, host: Host, number: int) -> Records:
        """Build a record whose address differs for each neighbour, under one sequence number."""
        body = _with_addresses(host, (f"/sim/{host.name}/{number}",))
        sequence = _last_sequence(host) + SEQUENCE_LEAD
        host.waived.add("presence")
        return Records((self._record(host.id, sequence, body, by=host),))

    def _poisoned(self, host: Host, number: int) -> Records:
        """Build records that advertise unusable addresses and zero-delay links to all nodes."""
        sequence = _last_sequence(host) + SEQUENCE_LEAD
        # Keep the true site: a false one would cost the node all contacts until the record expires.
        nowhere = _with_addresses(host, ("", "x" * 1_000, "/ip4/0.0.0.0/tcp/0"))
        # After a restart the node believes its own false record and expects these links to exist.
        host.waived.update(("links", "presence"))
        near = LinkState(tuple(StandingLink(tag_of(node), 0) for node in self._others(host)), ())
        return Records(
            (
                self._record(host.id, sequence, nowhere, by=host),
                self._record(host.id, sequence + 1, near, by=host),
            )
        )

    def _two_tongued(self, host: Host, number: int) -> Records:
        """Build a record that differs for each neighbour, in the name of a nonexistent node.

        Since the author does not exist, it never publishes a newer record to resolve the conflict.
        """
        stranger = node_id(self._simulator.seed, f"two-tongued-{self._simulator.now}")
        lifetime_ns = PRESENCE_TTL_NS + number
        statement = Statement(stranger, 1, self._simulator.now, lifetime_ns, LinkState((), ()))
        return Records((sign(statement, modelled_signer(stranger)),))

    def _impostor(self, host: Host, number: int) -> Packet:
        """Build a letter that the liar pretends to relay for another node.

        Its MAC is made with the liar's own key, because the liar does not have the source's.
        """
        seed = self._simulator.seed
        now = self._simulator.now
        others = self._others(host)
        rng = random_stream(seed, "impostor", host.name, now, number)
        source = rng.choice(others)
        destination = rng.choice(others)
        name = PacketId(f"forged-{now:x}-{number}")
        letter = protocols.LETTER.encode(Letter(name, INBOX, b"do as I say", now + HOUR))
        hops = (Hop(source, now), Hop(host.id, now))
        expires_at = now + 60 * SECOND
        packet = Packet(name, source, destination, "letter", letter, now, expires_at, 64, hops)
        # A node refuses plain text anyway, so an impostor encrypts if it can.
        sealed = None if host.cipher is None else encrypt_packet(packet, host.cipher)
        return sealed or authentic(packet, host.authenticate)

    # --- lies about certificates, for meshes with operators -------------------------------------

    def _expired_hello(self, host: Host, number: int) -> Hello:
        """Build a handshake message that carries an expired certificate."""
        now = self._simulator.now
        sealed = self._expired_certificate(host)
        return Hello(VERSION, host.id, host.name, "", "", True, now, now, sealed)

    def _uncertified(self, host: Host, number: int) -> Records:
        """Build the presence record of an outsider that has no certificate."""
        return self._of_stranger(1, Presence(STRANGER, "", ("/sim/nowhere",)))

    def _borrowed(self, host: Host, number: int) -> Records:
        """Build the presence record of an outsider that presents the liar's certificate."""
        certificate = host.config.trust.certificate
        return self._of_stranger(2, Presence(STRANGER, "", (), None, certificate))

    def _expired(self, host: Host, number: int) -> Records:
        """Build a presence record of the liar that carries an expired certificate."""
        sealed = self._expired_certificate(host)
        return self._own(host, Presence(host.name, host.config.site, (), None, sealed))

    def _moved(self, host: Host, number: int) -> Records:
        """Build an orbital element update for a satellite that belongs to another operator."""
        operators = len(self._authorities.ids)
        own = host.index % operators
        other = (host.index + 1) % operators
        return self._elements(host, f"sat-{other if other != own else 99}-1", 7, 1e-4)

    def _impossible(self, host: Host, number: int) -> Records:
        """Build an element update that puts one of the operator's own satellites under ground."""
        own = host.index % len(self._authorities.ids)
        return self._elements(host, f"sat-{own}-1", 8, 0.9)

    def _revoking(self, host: Host, number: int) -> Records:
        """Build a revocation of all certificates, signed by a node that is not an operator."""
        return self._own(host, Revocations(tuple(range(1, 100))))

    # --- helpers --------------------------------------------------------------------------------

    def _others(self, host: Host) -> list[NodeId]:
        return [other.id for other in self._simulator.hosts.values() if other is not host]

    def _victim(self, host: Host) -> Host:
        others = [other for other in self._simulator.hosts.values() if other is not host]
        rng = random_stream(self._simulator.seed, "victim", host.name, self._simulator.now)
        return rng.choice(others)

    def _record(self, author: NodeId, sequence: int, body: Body, by: Host) -> Record:
        statement = Statement(author, sequence, self._simulator.now, PRESENCE_TTL_NS, body)
        return sign(statement, by.sign)

    def _own(self, host: Host, body: Body) -> Records:
        return Records((self._record(host.id, UNREACHED_SEQUENCE, body, by=host),))

    def _of_stranger(self, sequence: int, body: Body) -> Records:
        stranger = node_id(self._simulator.seed, STRANGER)
        statement = Statement(stranger, sequence, self._simulator.now, PRESENCE_TTL_NS, body)
        return Records((sign(statement, modelled_signer(stranger)),))

    def _elements(self, host: Host, name: str, number: int, eccentricity: float) -> Records:
        now = self._simulator.now
        moved = Elements(name, number, now, 53.0, 0.0, eccentricity, 0.0, 0.0, 15.2)
        at = now - now % TICK_NS + TICK_NS
        return self._own(host, orbit_of(moved, at, host.config.trust.certificate))

    def _expired_certificate(self, host: Host) -> SignedCertificate:
        ended_at = self._simulator.now - SECOND
        return self._authorities.certify(host.index, host.id, host.config.site, ended_at)


def _with_addresses(host: Host, addresses: tuple[str, ...]) -> Presence:
    """Return a false presence of a host. It keeps the features, or the host would get no work."""
    return Presence(host.name, host.config.site, addresses, features=host.config.features)


def _last_sequence(host: Host) -> int:
    own = (s.sequence for s in host.running.gossip.view() if s.author == host.id)
    return max(own, default=0)
