"""The link layer: connections between hosts, from the handshake to the last frame.

`LinkLayer` executes OpenLink, SendFrame and CloseLink, and notifies both ends when a link is up or
down. With a `heartbeat_ns` nodes notice silent links themselves. A thousand nodes that ask each
other once a second are most of a simulation's events, and learn nothing until something is wrong:
so in large worlds they do not ask, and this file computes what would have come of it
(meshd/forwarding/failure_detector.py): the same conclusion, after the same time, and as often by
mere loss.
"""

from __future__ import annotations

import heapq
from dataclasses import dataclass
from math import log, log1p

import protocols
from meshd.core import CloseLink, FrameReceived, LinkDown, LinkFailed, LinkUp, OpenLink, SendFrame
from meshd.forwarding.dialing import light_allowance_ns
from meshd.forwarding.failure_detector import HEARTBEAT_NS, HEARTBEATS
from protocols.errors import ProtocolError
from protocols.forward import Accepted, Packet
from protocols.priority import Priority
from protocols.types import HOUR, SECOND, Duration, Instant, LinkId, PacketId
from sim.engine.host import EventBacklog, Host
from sim.engine.medium import Link, LinkChannel, Medium, QueuedFrame, Transmission, Transmitter
from sim.engine.random_streams import random_fraction
from sim.engine.simulator import Simulator

DIAL_TIMEOUT_NS = 10 * SECOND
"""As in meshd/adapters: within the 15 s that a node waits for an answer."""

HANDSHAKE_LIGHT_TIMES = 15
"""Light times until the dialled end has a link; the dialler has it one later. Of the 16, two are
TCP, ten Noise and yamux with what agrees on them, four the stream and its protocol: what libp2p
takes under the full driver (tests/parity)."""

SILENCE_NS = 5 * SECOND
"""How long a connection takes to break where nothing passes; nodes that listen notice earlier."""

FORESEEN_NS = 24 * HOUR
"""False silences later than this are left out."""


class LinkLayer:
    """Executes OpenLink, SendFrame and CloseLink, and notifies both ends of a link."""

    def __init__(self, simulator: Simulator, medium: Medium, heartbeat_ns: Duration) -> None:
        self._simulator = simulator
        self._medium = medium
        self._heartbeat_ns = heartbeat_ns
        self.all_links: list[Link] = []
        """All links that were ever up, in the order of their handshakes."""

    # --- opening --------------------------------------------------------------------------------

    def open(self, host: Host, effect: OpenLink) -> None:
        """The dialled end is up after HANDSHAKE_LIGHT_TIMES, the dialler's one light time later."""
        simulator = self._simulator
        other = simulator.host_of(effect.node)
        now = simulator.now
        channel = (
            None if other is None else self._medium.channel_between(host.index, other.index, now)
        )
        timeout = now + DIAL_TIMEOUT_NS
        if other is None or channel is None:
            self._fail(host, effect, timeout)
            return
        accepted = now + HANDSHAKE_LIGHT_TIMES * channel.light_time(now)
        timeout += light_allowance_ns(channel.light_time(now))
        dial = DialAttempt(host, host.incarnation, other, channel, effect, timeout)
        simulator.schedule(accepted, self._on_dial_accepted, (dial,))

    def _on_dial_accepted(self, dial: DialAttempt) -> None:
        """The other end takes the link; its last message is under way to the dialler."""
        simulator = self._simulator
        host = dial.host
        other = dial.other
        channel = dial.channel
        if host.incarnation != dial.life:
            return
        if other.node is None or not self._passes(dial):
            self._fail(host, dial.effect, max(dial.timeout, simulator.now))
            return
        link = Link(LinkId(len(self.all_links) + 1), (host.index, other.index), channel)
        self.all_links.append(link)
        other.links[link.id] = link
        if channel.finish is not None:
            self._down_at(other, link, "contact-ended", channel.finish + SILENCE_NS)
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
        if host.incarnation != dial.life:
            self._down_at(
                other, link, "peer-closed", simulator.now + link.channel.light_time(simulator.now)
            )
            return
        if not self._passes(dial):
            self._fail(host, dial.effect, max(dial.timeout, simulator.now))
            return
        host.links[link.id] = link
        if link.channel.finish is not None:
            self._down_at(host, link, "contact-ended", link.channel.finish + SILENCE_NS)
        simulator.deliver(host, LinkUp(link.id, other.id, True, other.address))

    def _passes(self, dial: DialAttempt) -> bool:
        connected = self._medium.is_connected(dial.host.index, dial.other.index)
        return connected and dial.channel.open_at(self._simulator.now)

    def _fail(self, host: Host, effect: OpenLink, at: Instant) -> None:
        self._simulator.post(host, LinkFailed(effect.node, "dial-timeout", "no answer"), at)

    # --- frames ---------------------------------------------------------------------------------

    def send(self, host: Host, effect: SendFrame) -> None:
        link = host.links.get(effect.link)
        if link is None:
            return  # closed meanwhile
        transmitter = link.transmitters[link.side(host.index)]
        if effect.priority and (transmitter.waiting or transmitter.free_at > self._simulator.now):
            self._enqueue(host, link, transmitter, effect)
        else:
            self._transmit(
                host, link, QueuedFrame(effect.priority, 0, effect.frame, self._simulator.now)
            )

    def _transmit(self, host: Host, link: Link, sent: QueuedFrame) -> None:
        side = link.side(host.index)
        frame = sent.frame
        transmission = self._medium.transmit(link, side, len(frame), self._simulator.now)
        if isinstance(transmission, Transmission):
            if sent.priority == Priority.INTERACTIVE:
                sending_ns = link.transmitters[side].free_at - transmission.depart
                self._simulator.recorder.on_packet_sent(
                    frame, transmission.depart - sent.since, sending_ns
                )
            self._schedule_arrival(link, side, frame, transmission)
        elif transmission == "outbox-full":
            self.close(host, CloseLink(link.id, transmission))

    def _enqueue(self, host: Host, link: Link, transmitter: Transmitter, effect: SendFrame) -> None:
        """Let a frame wait until the transmitter is free: a more urgent one may come meanwhile."""
        if transmitter.waiting is None:
            transmitter.waiting = []
        if not transmitter.waiting:
            self._simulator.schedule(
                transmitter.free_at, self._on_transmitter_free, (host, host.incarnation, link)
            )
        heapq.heappush(
            transmitter.waiting,
            QueuedFrame(effect.priority, transmitter.frames, effect.frame, self._simulator.now),
        )
        transmitter.frames += 1
        transmitter.waiting_bytes += len(effect.frame)

    def _on_transmitter_free(self, host: Host, life: int, link: Link) -> None:
        """The first frame that waits leaves, if the transmitter is free as expected."""
        transmitter = link.transmitters[link.side(host.index)]
        if host.incarnation != life or link.id not in host.links or not transmitter.waiting:
            return
        if transmitter.free_at <= self._simulator.now:
            self._dequeue(host, link, transmitter.waiting, transmitter)
        if transmitter.waiting:
            self._simulator.schedule(
                transmitter.free_at, self._on_transmitter_free, (host, life, link)
            )

    def _dequeue(
        self, host: Host, link: Link, waiting: list[QueuedFrame], transmitter: Transmitter
    ) -> None:
        first = heapq.heappop(waiting)
        transmitter.waiting_bytes -= len(first.frame)
        overtook = any(other.number < first.number for other in waiting)
        self._simulator.sometimes("a frame was overtaken by a more urgent one", overtook)
        self._transmit(host, link, first)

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
        if link.id not in host.links:
            return  # closed at this end, or the node has died
        simulator = self._simulator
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
        """A black hole drops a packet that it accepts."""
        simulator = self._simulator
        simulator.sometimes("a black hole swallowed a packet")
        simulator.recorder.swallowed.add(packet)
        if simulator.checker:
            simulator.checker.on_packet_swallowed(packet)

    def _on_corrupt_frame(
        self, host: Host, link: Link, frame: bytes, transmission: Transmission
    ) -> None:
        """Noise would detect the change and end the link. Bytes that are no message reach the node
        first, which must cope with them.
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
        """This end is down at once; the other hears behind the last frame, or notices silence."""
        if host.backlog is not None:
            host.backlog.drop_frames_of(effect.link)
        link = host.links.pop(effect.link, None)
        if link is None:
            return
        transmitter = link.transmitters[link.side(host.index)]
        while transmitter.waiting:  # frames sent before may still leave
            self._dequeue(host, link, transmitter.waiting, transmitter)
        self._simulator.post(host, LinkDown(link.id, effect.code))
        self._close_other_end(host, link)

    def host_died(self, host: Host) -> None:
        """A node has died: the other ends notice by its kernel, or by silence."""
        for link in host.links.values():
            self._close_other_end(host, link)

    def reachability_changed(self) -> None:
        """The medium was cut somewhere: links across the cut end when their silence is noticed."""
        simulator = self._simulator
        for host in simulator.hosts.values():
            for link in host.links.values():
                if not self._medium.is_connected(*link.ends):
                    at = self._silence_noticed_at(host, link)
                    simulator.schedule(at, self._on_silence, (host, host.incarnation, link))

    def _silence_noticed_at(self, host: Host, link: Link) -> Instant:
        """When an end gives up a link over which nothing passes from now on. A node that sends
        heartbeats may notice earlier.
        """
        now = self._simulator.now
        if self._heartbeat_ns:
            return now + SILENCE_NS
        return max(now, silence_detected_at(link, link.side(host.index), now))

    def host_paused(self, host: Host) -> None:
        """A node stands still: its neighbours notice, unless it goes on before."""
        if self._heartbeat_ns:
            return
        for link in host.links.values():
            other = self._host_at(link, 1 - link.side(host.index))
            at = self._silence_noticed_at(other, link)
            self._simulator.schedule(
                at, self._on_pause_noticed, (other, other.incarnation, link, host.backlog)
            )

    def _on_pause_noticed(
        self, host: Host, life: int, link: Link, backlog: EventBacklog | None
    ) -> None:
        paused = self._host_at(link, 1 - link.side(host.index)).backlog is backlog
        if paused and host.incarnation == life and link.id in host.links:
            self._close_other_end(host, link)
            self._on_link_down(host, life, link, "silent")

    def _schedule_false_silence(self, host: Host, link: Link) -> None:
        """Where frames are lost, all answers to one silence may be, however rarely."""
        loss = self._medium.dropped_share
        after = false_silence_after(self._simulator.seed, link, loss)
        if after is not None:
            self._simulator.schedule(
                self._simulator.now + after, self._on_false_silence, (host, host.incarnation, link)
            )

    def _on_false_silence(self, host: Host, life: int, link: Link) -> None:
        if host.incarnation == life and link.id in host.links:
            self._close_other_end(host, link)
            self._on_link_down(host, life, link, "silent")

    def _on_silence(self, host: Host, life: int, link: Link) -> None:
        if host.incarnation == life and not self._medium.is_connected(*link.ends):
            self._on_link_down(host, life, link, "silent")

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

    def _on_link_down(self, host: Host, life: int, link: Link, code: str) -> None:
        if host.incarnation == life and host.links.pop(link.id, None) is not None:
            self._simulator.deliver(host, LinkDown(link.id, code))

    def _host_at(self, link: Link, side: int) -> Host:
        return self._simulator.hosts_by_index[link.ends[side]]


@dataclass(frozen=True, slots=True)
class DialAttempt:
    """One attempt at a link, by this life of a host."""

    host: Host
    life: int
    other: Host
    channel: LinkChannel
    effect: OpenLink
    timeout: Instant


def silence_detected_at(link: Link, side: int, now: Instant) -> Instant:
    """When the end on this side closes a link over which nothing has been sent to it since `now`.

    Where nothing else is sent, it gets one answer in each heartbeat and round trip.
    """
    light = link.channel.light_time(now)
    last = link.transmitters[1 - side].last_arrival
    patience = 2 * (HEARTBEAT_NS + light)
    since = max(0, now + light - last)
    return last + since - since % (HEARTBEAT_NS + 2 * light) + patience


def false_silence_after(seed: int, link: Link, loss: float) -> Duration | None:
    """How long until all heartbeats of one silence are lost, at either end; None for never.

    A heartbeat fails if it or its answer is lost. The dialler sends one in every period, the other
    end only where those were not heard, so the dialler's count.
    """
    failing = 1 - (1 - loss) ** 2
    chance = random_fraction(seed, "silence", link.id)
    if failing == 0.0 or log(failing) * HEARTBEATS < -40:
        return None
    beats = log(1 - chance) / log1p(-(failing**HEARTBEATS)) if failing < 1 else 1.0
    return round(beats * HEARTBEAT_NS) if beats * HEARTBEAT_NS < FORESEEN_NS else None


def transit_packet(host: Host, frame: bytes) -> Packet | None:
    """The packet of a frame that a black hole drops: any that is for another."""
    try:
        message = protocols.LINK.decode(frame)
    except ProtocolError:
        return None
    if isinstance(message, Packet) and message.destination != host.id:
        return message
    return None


def acceptance_of(packet: Packet) -> bytes:
    return protocols.LINK.encode(Accepted(packet.id, len(packet.hops)))
