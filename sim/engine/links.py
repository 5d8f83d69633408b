"""The simulated link layer, which opens and closes connections and carries their frames.

`LinkLayer` executes the effects `OpenLink`, `SendFrame` and `CloseLink`, and notifies both ends
when a link goes up or down.

If `heartbeat_ns` is not 0, nodes send heartbeats and detect silent links themselves. With a
thousand nodes, heartbeats would make up most of a simulation's events while revealing nothing until
a link fails. Large simulations therefore turn them off, and this module models the failure detector
(meshd/network/forwarding/failure_detector.py) instead. The model reaches the same verdict after the
same delay, and has the same rate of false positives under frame loss.
"""

from dataclasses import dataclass, replace
from math import log, log1p

import protocols
from meshd.base.send_queue import SendQueue
from meshd.core import CloseLink, FrameReceived, LinkDown, LinkFailed, LinkUp, OpenLink, SendFrame
from meshd.network.forwarding.dialing import light_allowance_ns
from meshd.network.forwarding.failure_detector import HEARTBEAT_NS, HEARTBEATS
from protocols.errors import ProtocolError
from protocols.forward import Accepted, Packet
from protocols.frame import LENGTH_BYTES
from protocols.priority import Priority
from protocols.types import HOUR, SECOND, Duration, Instant, LinkId, NodeId, PacketId
from sim.engine.frame_tally import FrameKind, kind_of
from sim.engine.host import EventBacklog, Host
from sim.engine.medium import (
    DropReason,
    Link,
    LinkChannel,
    Medium,
    QueuedFrame,
    Transmission,
    Transmitter,
)
from sim.engine.random_streams import random_fraction
from sim.engine.simulator import Simulator

DIAL_TIMEOUT_NS = 10 * SECOND
"""Time after which an unanswered dial fails, the same as in meshd/host/adapters.

It is shorter than the 15 s for which a node waits for the result of a dial.
"""

HANDSHAKE_LIGHT_TIMES = 15
"""Duration of a connection handshake at the listener, in one-way light times.

The dialler's end is up one light time later. Of these 16 light times, TCP takes two, Noise and
yamux with their negotiation take ten, and opening the stream and negotiating its protocol take
four. This matches libp2p under the full driver (see tests/parity).
"""

SILENCE_NS = 5 * SECOND
"""Time after which a connection breaks if no data gets through.

A node's failure detector usually notices the silence earlier.
"""

FALSE_SILENCE_HORIZON_NS = 24 * HOUR
"""Modelled false positives of the failure detector are not scheduled further ahead than this."""


class LinkLayer:
    """Executes the nodes' link effects, and notifies both ends when a link goes up or down."""

    def __init__(self, simulator: Simulator, medium: Medium, heartbeat_ns: Duration) -> None:
        self._simulator = simulator
        self._medium = medium
        self._heartbeat_ns = heartbeat_ns
        self.all_links: list[Link] = []
        """Every link that has ever been up, in the order in which the handshakes completed."""
        self.replacements: dict[NodeId, Host] = {}
        """The host that now answers at the address of each node that has been replaced."""
        self.tally = medium.tally
        if not heartbeat_ns:
            self.tally.omit("heartbeat")

    def _attach(self, host: Host, link: Link) -> None:
        """Bring up a host's end of a link, without telling its node."""
        host.links[link.id] = link
        link.transmitters[link.side(host.index)].outbox_bytes = host.config.budget.outbox_bytes
        self._medium.changed_links.add(link.id)

    def _detach(self, host: Host, link: LinkId) -> Link | None:
        """Take down a host's end of a link and return the link, or None if that end is not up."""
        if link in host.links:
            self._medium.changed_links.add(link)
        return host.links.pop(link, None)

    # --- opening --------------------------------------------------------------------------------

    def open(self, host: Host, effect: OpenLink) -> None:
        """Start dialling a node, and schedule either the link's establishment or a timeout.

        The listener's end is up after `HANDSHAKE_LIGHT_TIMES`, and the dialler's end one light time
        later.
        """
        simulator = self._simulator
        other = self.replacements.get(effect.node) or simulator.host_of(effect.node)
        now = simulator.now
        channel = (
            None if other is None else self._medium.channel_between(host.index, other.index, now)
        )
        timeout = now + DIAL_TIMEOUT_NS
        if other is None or channel is None:
            self._fail(host, effect, timeout)
            return
        light_ns = channel.light_time(now)
        accepted = now + HANDSHAKE_LIGHT_TIMES * light_ns
        timeout += light_allowance_ns(light_ns)
        dial = DialAttempt(host, host.incarnation, other, channel, effect, timeout)
        simulator.schedule(accepted, self._on_dial_accepted, (dial,))

    def _on_dial_accepted(self, dial: DialAttempt) -> None:
        """Bring up the listener's end of a link, and send the last handshake message."""
        simulator = self._simulator
        host = dial.host
        other = dial.other
        channel = dial.channel
        if host.incarnation != dial.incarnation:
            return
        if (other.node is None and not other.is_dormant) or not self._passes(dial):
            self._fail(host, dial.effect, max(dial.timeout, simulator.now))
            return
        if other.id != dial.effect.node:
            why = "a different node answered at that address"
            failed = LinkFailed(dial.effect.node, "id-mismatch", why, (other.id, other.address))
            simulator.post(host, failed, simulator.now + channel.light_time(simulator.now))
            return
        link = Link(
            LinkId(len(self.all_links) + 1), (host.index, other.index), channel, simulator.now
        )
        self.all_links.append(link)
        self._attach(other, link)
        self._schedule_end(other, link)
        if self._medium.dropped_share and not self._heartbeat_ns:
            self._schedule_false_silence(other, link)
        simulator.schedule(
            simulator.now + channel.light_time(simulator.now), self._on_dial_answered, (dial, link)
        )
        simulator.deliver(other, LinkUp(link.id, host.id, False, host.address))

    def _on_dial_answered(self, dial: DialAttempt, link: Link) -> None:
        simulator = self._simulator
        host = dial.host
        other = dial.other
        if host.incarnation != dial.incarnation:
            self._down_at(
                other, link, "peer-closed", simulator.now + link.channel.light_time(simulator.now)
            )
            return
        if not self._passes(dial):
            self._fail(host, dial.effect, max(dial.timeout, simulator.now))
            return
        self._attach(host, link)
        self._schedule_end(host, link)
        simulator.deliver(host, LinkUp(link.id, other.id, True, other.address))

    def _schedule_end(self, host: Host, link: Link) -> None:
        """Schedule the end of a link's contact. One that the nodes do not expect is like a cut."""
        finish = link.channel.finish
        if finish is not None and link.channel.expected_finish in (None, finish):
            self._down_at(host, link, "contact-ended", finish + SILENCE_NS)
        elif finish is not None:
            self._simulator.schedule(finish, self._on_unforeseen_end, (host, link))

    def _on_unforeseen_end(self, host: Host, link: Link) -> None:
        if link.id in host.links:
            self._down_at(host, link, "silent", self._silence_noticed_at(host, link))

    def contacts_changed(self) -> None:
        """End the open links earlier whose contacts the medium has just shortened."""
        now = self._simulator.now
        links = {
            link.id: link for host in self._simulator.hosts_by_index for link in host.links.values()
        }
        for link in links.values():
            finish = self._medium.contact_end(*link.ends, now)
            if finish is not None and link.channel.open_at(finish):
                link.channel = replace(link.channel, finish=finish)
                for host in self.hosts_at(link):
                    self._simulator.schedule(finish, self._on_unforeseen_end, (host, link))

    def _passes(self, dial: DialAttempt) -> bool:
        connected = self._medium.is_connected(dial.host.index, dial.other.index)
        return connected and dial.channel.open_at(self._simulator.now)

    def _fail(self, host: Host, effect: OpenLink, at: Instant) -> None:
        self._simulator.post(host, LinkFailed(effect.node, "dial-timeout", "no answer"), at)

    # --- frames ---------------------------------------------------------------------------------

    def send(self, host: Host, effect: SendFrame) -> None:
        """Transmit a frame, or queue it by priority if the link is busy.

        Control frames bypass the priority queue. Frames for a closed link are dropped.
        """
        link = host.links.get(effect.link)
        if link is None:
            return  # the link has been closed in the meantime
        side = link.side(host.index)
        transmitter = link.transmitters[side]
        now = self._simulator.now
        if effect.priority and (transmitter.waiting or transmitter.free_at > now):
            self._enqueue(host, link, transmitter, effect)
        else:
            self._transmit(link, side, effect.frame, effect.priority, now)

    def _transmit(self, link: Link, side: int, frame: bytes, priority: int, since: Instant) -> None:
        """Put a frame on a link. `since` is the time at which the node sent it."""
        transmission = self._carry(link, side, len(frame), kind_of(frame, priority))
        if isinstance(transmission, Transmission):
            if priority == Priority.INTERACTIVE:
                sending_ns = link.transmitters[side].free_at - transmission.depart
                receiver = self._host_at(link, 1 - side).id
                self._simulator.recorder.on_packet_sent(
                    frame, receiver, transmission.depart - since, sending_ns
                )
            self._schedule_arrival(link, side, frame, transmission)
        elif transmission == "outbox-full":
            self.close(self._host_at(link, side), CloseLink(link.id, transmission))
        elif transmission != "contact-ended" and frame.startswith(b"\xa7records", 1):
            self._host_at(link, side).has_lost_gossip = True

    def _carry(
        self, link: Link, side: int, size: int, kind: FrameKind
    ) -> Transmission | DropReason:
        """Pass a frame to the medium now, and count it unless the link could not take it."""
        result = self._medium.transmit(link, side, size, self._simulator.now)
        if isinstance(result, Transmission) or result in ("lost", "cut"):
            self.tally.add(kind, size + LENGTH_BYTES)
        return result

    def _enqueue(self, host: Host, link: Link, transmitter: Transmitter, effect: SendFrame) -> None:
        """Queue a frame until the transmitter is free, so that more urgent frames can
        overtake it.
        """
        if transmitter.waiting is None:
            transmitter.waiting = SendQueue()
        if not transmitter.waiting:
            self._simulator.schedule(
                transmitter.free_at, self._on_transmitter_free, (host, host.incarnation, link)
            )
        queued = QueuedFrame(effect.priority, effect.frame, self._simulator.now)
        transmitter.waiting.put(queued, len(effect.frame), effect.priority)
        transmitter.frames += 1
        transmitter.queued_frames += 1
        transmitter.waiting_bytes += len(effect.frame)

    def _on_transmitter_free(self, host: Host, incarnation: int, link: Link) -> None:
        """Transmit the next queued frame, unless the transmitter has become busy again."""
        transmitter = link.transmitters[link.side(host.index)]
        if host.incarnation != incarnation or link.id not in host.links or not transmitter.waiting:
            return
        if transmitter.free_at <= self._simulator.now:
            self._dequeue(host, link, transmitter.waiting, transmitter)
        if transmitter.waiting:
            self._simulator.schedule(
                transmitter.free_at, self._on_transmitter_free, (host, incarnation, link)
            )

    def _dequeue(
        self, host: Host, link: Link, waiting: SendQueue[QueuedFrame], transmitter: Transmitter
    ) -> None:
        first = waiting.take()
        transmitter.waiting_bytes -= len(first.frame)
        overtook = first.priority == Priority.INTERACTIVE and waiting.has_waiting(Priority.BULK)
        self._simulator.sometimes("a frame was overtaken by a more urgent one", overtook)
        self._transmit(link, link.side(host.index), first.frame, first.priority, first.since)

    def _schedule_arrival(
        self, link: Link, side: int, frame: bytes, transmission: Transmission
    ) -> None:
        simulator = self._simulator
        other = self._host_at(link, 1 - side)
        if simulator.checker:
            simulator.checker.on_frame_sent(link, side, len(frame), transmission)
        impairment = self._medium.impairment_on(link, side)
        if impairment is None:
            simulator.schedule(
                transmission.arrive, self._on_frame, (other, link, frame, transmission)
            )
            return
        key = (simulator.seed, link.id, side, link.transmitters[side].frames)
        for copy in impairment.deliveries(key, transmission.arrive, frame):
            receive = self._on_corrupt_frame if copy.corrupted else self._on_frame
            delayed = Transmission(transmission.depart, copy.arrive)
            simulator.schedule(copy.arrive, receive, (other, link, copy.frame, delayed))

    def _on_frame(self, host: Host, link: Link, frame: bytes, transmission: Transmission) -> None:
        simulator = self._simulator
        if link.id not in host.links:  # this end has closed the link, or the node has crashed
            side = link.side(host.index)
            if link.transmitters[side].last_arrival > simulator.now + SILENCE_NS:
                # TCP answers with a reset, which does not wait for the frames that are left.
                reset_at = simulator.now + link.channel.light_time(simulator.now)
                self._down_at(self._host_at(link, 1 - side), link, "peer-closed", reset_at)
            return
        if simulator.checker:
            simulator.checker.on_frame_arrived(link.channel, transmission)
        if host.is_black_hole:
            packet = transit_packet(host, frame)
            if packet is not None:
                self._swallow(packet.id)
                self.send(host, SendFrame(link.id, acceptance_of(packet)))
                return
        simulator.deliver(host, FrameReceived(link.id, frame))

    def _swallow(self, packet: PacketId) -> None:
        """Record that a black-hole node has acknowledged a packet and dropped it."""
        simulator = self._simulator
        simulator.sometimes("a black hole swallowed a packet")
        simulator.recorder.on_packet_swallowed(packet, simulator.now)
        if simulator.checker:
            simulator.checker.on_packet_swallowed(packet)

    def _on_corrupt_frame(
        self, host: Host, link: Link, frame: bytes, transmission: Transmission
    ) -> None:
        """Close a link on which a corrupted frame has arrived, as Noise would.

        If the frame no longer decodes, it is first delivered to the node, to test that the node
        copes with malformed input.
        """
        if link.id not in host.links:
            return
        self._simulator.sometimes("a frame was mangled and its link ended")
        try:
            protocols.LINK.decode(frame)
        except ProtocolError:
            self._simulator.deliver(host, FrameReceived(link.id, frame))
        self.close(host, CloseLink(link.id, "corrupt-frame"))

    # --- closing --------------------------------------------------------------------------------

    def close(self, host: Host, effect: CloseLink) -> None:
        """Close this end of a link immediately.

        The other end is notified after the last frame has arrived. If it is unreachable, it times
        out instead.
        """
        if host.backlog is not None:
            host.backlog.drop_frames_of(effect.link)
        link = self._detach(host, effect.link)
        if link is None:
            return
        transmitter = link.transmitters[link.side(host.index)]
        while transmitter.waiting:  # flush the frames that were queued before the close
            self._dequeue(host, link, transmitter.waiting, transmitter)
        self._simulator.post(host, LinkDown(link.id, effect.code))
        self._close_other_end(host, link)

    def host_died(self, host: Host) -> None:
        """Close the remote ends of a crashed host's links.

        A reachable peer sees the connection closed by the host's kernel; an unreachable one times
        out.
        """
        self._medium.changed_links.update(host.links)
        for link in host.links.values():
            self._close_other_end(host, link)

    def reachability_changed(self) -> None:
        """Schedule a timeout for every link that crosses a partition. Call this after a new cut."""
        simulator = self._simulator
        for host in simulator.hosts.values():
            for link in host.links.values():
                if not self._medium.is_connected(*link.ends):
                    at = self._silence_noticed_at(host, link)
                    simulator.schedule(at, self._on_silence, (host, host.incarnation, link))

    def _silence_noticed_at(self, host: Host, link: Link) -> Instant:
        """Return when a host will time out a link that carries nothing from now on.

        A node that sends real heartbeats may close the link earlier.
        """
        now = self._simulator.now
        if self._heartbeat_ns:
            return now + SILENCE_NS
        return max(now, silence_detected_at(link, link.side(host.index), now))

    def host_paused(self, host: Host) -> None:
        """Schedule the neighbours of a paused node to time out their links, unless it resumes
        first.

        This does nothing if the nodes send real heartbeats.
        """
        if self._heartbeat_ns:
            return
        for link in host.links.values():
            other = self._host_at(link, 1 - link.side(host.index))
            at = self._silence_noticed_at(other, link)
            self._simulator.schedule(
                at, self._on_pause_noticed, (other, other.incarnation, link, host.backlog)
            )

    def _on_pause_noticed(
        self, host: Host, incarnation: int, link: Link, backlog: EventBacklog | None
    ) -> None:
        if self._host_at(link, 1 - link.side(host.index)).backlog is backlog:
            self._close_as_silent(host, incarnation, link)

    def _schedule_false_silence(self, host: Host, link: Link) -> None:
        """Schedule the time at which a healthy but lossy link is wrongly declared silent,
        if ever.
        """
        loss = self._medium.dropped_share
        after = false_silence_after(self._simulator.seed, link, loss)
        if after is not None:
            self._simulator.schedule(
                self._simulator.now + after, self._close_as_silent, (host, host.incarnation, link)
            )

    def _close_as_silent(self, host: Host, incarnation: int, link: Link) -> None:
        if host.incarnation == incarnation and link.id in host.links:
            self._close_other_end(host, link)
            self._on_link_down(host, incarnation, link, "silent")

    def _on_silence(self, host: Host, incarnation: int, link: Link) -> None:
        """Time a link out. Its other end follows, even if the partition heals in between."""
        if not self._medium.is_connected(*link.ends):
            self._close_as_silent(host, incarnation, link)

    def _close_other_end(self, host: Host, link: Link) -> None:
        now = self._simulator.now
        side = link.side(host.index)
        other = self._host_at(link, 1 - side)
        transmitter = link.transmitters[side]
        if link.channel.open_at(now) and self._medium.is_connected(*link.ends):
            heard = max(now + link.channel.light_time(now), transmitter.last_arrival)
            self._down_at(other, link, "peer-closed", heard)
        else:
            self._down_at(other, link, "silent", now + SILENCE_NS)

    def _down_at(self, host: Host, link: Link, code: str, at: Instant) -> None:
        self._simulator.schedule(at, self._on_link_down, (host, host.incarnation, link, code))

    def _on_link_down(self, host: Host, incarnation: int, link: Link, code: str) -> None:
        if host.incarnation == incarnation and self._detach(host, link.id) is not None:
            self._simulator.deliver(host, LinkDown(link.id, code))

    def hosts_at(self, link: Link) -> tuple[Host, Host]:
        """Return the hosts at the two ends of a link."""
        return self._host_at(link, 0), self._host_at(link, 1)

    def _host_at(self, link: Link, side: int) -> Host:
        return self._simulator.hosts_by_index[link.ends[side]]


@dataclass(frozen=True, slots=True)
class DialAttempt:
    """A connection attempt in progress, valid only for the incarnation of the host that dialled."""

    host: Host
    incarnation: int
    other: Host
    channel: LinkChannel
    effect: OpenLink
    timeout: Instant


def silence_detected_at(link: Link, side: int, now: Instant) -> Instant:
    """Return when the failure detector at `side` would close a link that goes silent at `now`.

    The model assumes that an idle link carries one heartbeat reply per heartbeat interval plus
    round trip, and counts the timeout from the last reply or frame received.
    """
    light = link.channel.light_time(now)
    last = link.transmitters[1 - side].last_arrival
    timeout_ns = 2 * (HEARTBEAT_NS + light)
    since = max(0, now + light - last)
    return last + since - since % (HEARTBEAT_NS + 2 * light) + timeout_ns


def false_silence_after(seed: int, link: Link, loss: float) -> Duration | None:
    """Sample the time until frame loss alone makes the failure detector close a healthy link.

    That happens when all heartbeats of one silent period fail. A heartbeat fails if it or its reply
    is lost, each with probability `loss`. Only the dialler's heartbeats are modelled: the dialler
    sends one in every period, and the other end only when those do not arrive.

    Returns:
        The delay, or None if the probability is negligible or the delay exceeds
            `FALSE_SILENCE_HORIZON_NS`.
    """
    failing = 1 - (1 - loss) ** 2
    sample = random_fraction(seed, "silence", link.id)
    if failing == 0.0 or log(failing) * HEARTBEATS < -40:
        return None
    beats = log(1 - sample) / log1p(-(failing**HEARTBEATS)) if failing < 1 else 1.0
    return round(beats * HEARTBEAT_NS) if beats * HEARTBEAT_NS < FALSE_SILENCE_HORIZON_NS else None


def transit_packet(host: Host, frame: bytes) -> Packet | None:
    """Return the packet in a frame if it is addressed to another node, and otherwise None."""
    try:
        message = protocols.LINK.decode(frame)
    except ProtocolError:
        return None
    if isinstance(message, Packet) and message.destination != host.id:
        return message
    return None


def acceptance_of(packet: Packet) -> bytes:
    """Return the encoded frame that acknowledges a packet."""
    return protocols.LINK.encode(Accepted(packet.id, len(packet.hops)))
