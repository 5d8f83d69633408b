"""The link layer of a lattice in which most satellites are dormant: alive, but without a node.

A whole node must see ordinary links to its dormant neighbours. If their handshakes, heartbeats or
gossip woke those neighbours, the whole fleet would wake up, one satellite after the other. This
layer therefore answers handshakes and heartbeats for a dormant satellite, and drops the gossip that
is sent to it.
"""

import msgspec

import protocols
from meshd.core import Event, FrameReceived, LinkUp, SendFrame
from protocols.errors import ProtocolError
from protocols.gossip import Ask, Digest, Have, Listing, Records
from protocols.link import FEATURES, VERSION, Heartbeat, Hello
from protocols.types import Duration, Instant, LinkId
from sim.engine.host import Host
from sim.engine.links import SILENCE_NS, LinkLayer
from sim.engine.medium import Link, Medium
from sim.engine.simulator import Simulator

_GOSSIP_TAGS = tuple(
    msgspec.msgpack.encode(message.__struct_config__.tag)
    for message in (Ask, Digest, Have, Listing, Records)
)
"""The encoded tags of the gossip messages, which follow the first byte of their frames."""


class DormantLinks(LinkLayer):
    """A link layer that stands in for the dormant end of a link."""

    plan_ids = ("", "")
    """The constellation digest and the link policy code that every hello carries."""

    def __init__(self, simulator: Simulator, medium: Medium, heartbeat_ns: Duration) -> None:
        super().__init__(simulator, medium, heartbeat_ns)
        self.tally.omit("signalling", "heartbeat")  # Dormant satellites send none to each other.

    def peer_of(self, host: Host, link: Link) -> Host:
        """Return the host at the other end of a link."""
        return self._host_at(link, 1 - link.side(host.index))

    def send(self, host: Host, effect: SendFrame) -> None:
        link = host.links.get(effect.link)
        is_unheard = link is not None and self.peer_of(host, link).is_dormant
        if not (is_unheard and effect.frame.startswith(_GOSSIP_TAGS, 1)):
            super().send(host, effect)

    def establish(self, host: Host, other: Host) -> None:
        """Create a link without a handshake or any event, if the medium has a channel for it."""
        dialler, listener = (host, other) if host.id < other.id else (other, host)
        channel = self._medium.channel_between(dialler.index, listener.index, self._simulator.now)
        if channel is not None:
            ends = dialler.index, listener.index
            link = Link(LinkId(len(self.all_links) + 1), ends, channel, self._simulator.now)
            self.all_links.append(link)
            self._attach(host, link)
            self._attach(other, link)

    def adopt(
        self, host: Host, link: Link, local_time: Instant, light_ns: Duration
    ) -> tuple[Event, Event]:
        """Hand a link to a node that has just woken, and return the events that make it ready."""
        other = self.peer_of(host, link)
        if link.channel.finish is not None:
            self._down_at(host, link, "contact-ended", link.channel.finish + SILENCE_NS)
        sent_at = other.local_time(self._simulator.now) - light_ns
        hello = self._hello(other, sent_at, local_time - 2 * light_ns)
        up = LinkUp(link.id, other.id, link.ends[0] == host.index, other.address)
        return up, FrameReceived(link.id, hello)

    def release(self, host: Host) -> None:
        """Forget a dormant host's links to other dormant hosts, and those that have ended."""
        for link in list(host.links.values()):
            other = self.peer_of(host, link)
            if other.is_dormant:
                self._detach(other, link.id)
            if other.is_dormant or not link.channel.open_at(self._simulator.now):
                self._detach(host, link.id)

    def answer(self, host: Host, event: Event) -> None:
        """Answer a new link, a hello or a heartbeat as a dormant host's node would."""
        now = host.local_time(self._simulator.now)
        if isinstance(event, LinkUp):
            self.send(host, SendFrame(event.link, self._hello(host, now, 0)))
        if not isinstance(event, FrameReceived):
            return
        try:
            message = protocols.LINK.decode(event.frame)
        except ProtocolError:
            return
        if isinstance(message, Hello) and not message.answers:
            self.send(host, SendFrame(event.link, self._hello(host, now, message.sent_at)))
        elif isinstance(message, Heartbeat) and not message.answers:
            reply = protocols.LINK.encode(Heartbeat(now, message.sent_at))
            self.send(host, SendFrame(event.link, reply))

    def _hello(self, host: Host, sent_at: Instant, answers: Instant) -> bytes:
        hello = Hello(
            version=VERSION,
            node=host.id,
            name=host.name,
            sky=self.plan_ids[0],
            policy=self.plan_ids[1],
            standing=False,
            sent_at=sent_at,
            answers=answers,
            certificate=host.config.trust.certificate,
            features=FEATURES + host.config.budget.features,
        )
        return protocols.LINK.encode(hello)
