"""The model of the physical medium, which decides whether and when each frame arrives.

All three drivers use it. An "end" is the index of a host. `Medium` finds the channel between two
ends at a given time, from the contact plan or a cable, and serialises frames onto it in order.
`Partitions` blocks traffic between ends. An `Impairment` makes a link, or all of an end, lose,
duplicate, delay or corrupt frames, like Linux's netem.
"""

from bisect import bisect_right
from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from functools import partial
from math import inf, log
from typing import Literal, NamedTuple, TypeAlias

import msgspec

from meshd.base.send_queue import SendQueue
from meshd.orbits.contacts.access_profile import AccessLink, AccessState
from meshd.orbits.contacts.plan import GIVEN_RATE_BPS, Contact, ContactPlan
from protocols.frame import LENGTH_BYTES
from protocols.transfer_budget import DEFAULT_BUDGET
from protocols.types import MILLISECOND, SECOND, Duration, Instant, LinkId
from sim.engine.frame_tally import FrameTally
from sim.engine.random_streams import random_bits, random_fraction

CABLE_RATE_BPS = GIVEN_RATE_BPS
"""Default data rate of a simulated cable, in bits per second."""

CABLE_RATES_BPS = (CABLE_RATE_BPS, CABLE_RATE_BPS)
"""Default data rates of a simulated cable in its two directions."""

RATE_SHARE_MIN = 1e-6
"""Smallest fraction of its data rate that an impaired link keeps, so that it never stalls."""

BURST_NS = SECOND
"""Duration of a loss burst, during which all frames are dropped."""

LATE_NS = 50 * MILLISECOND
"""Maximum extra delay of a reordered frame, or of the second copy of a duplicated frame."""

KEPT_MAX = 8
"""Number of recent frames kept in each direction of a link for the replay fault."""

_SAMPLE_MIN = 2.0**-53
"""Lower bound applied to a uniform random sample, so that its logarithm is finite."""

ImpairmentTarget: TypeAlias = int | frozenset[int]
"""The subject of an impairment: an end with all its links, or the two ends of a single link."""


class Medium:
    """The simulated physical network, which provides channels between hosts and times frames.

    Args:
        seed: Determines which frames are lost.
        plan: The contact plan, or None if hosts are connected by cables only.
        loss: The probability that a transmission of a frame is lost.
        resends: Whether links retransmit lost frames, so that each loss costs a round trip.
        truth: The contacts that really happen, between the sites of `plan`. By default they are
            those of `plan`.
    """

    def __init__(
        self,
        seed: int,
        plan: ContactPlan | None,
        loss: float,
        *,
        resends: bool = False,
        truth: ContactPlan | None = None,
    ) -> None:
        self._seed = seed
        self._plan = truth or plan
        self._believed = plan if truth is not None else None
        """The nodes' plan, if links follow another one."""
        self.beliefs: dict[int, ContactPlan] = {}
        """The plan of each host that has one of its own, whose sites may have other indices."""
        self._loss = loss
        self._resends = resends
        """Whether links retransmit lost frames themselves, which turns a loss into a delay."""
        self.dropped_share = 0.0 if resends else loss
        """The fraction of frames that random loss drops for good; 0 if links retransmit."""
        self._sites: dict[int, int] = {}
        self._cables: dict[tuple[int, int], LinkChannel] = {}
        self.partitions = Partitions()
        self.impairments: dict[ImpairmentTarget, Impairment] = {}
        """The active link impairments, by the host or the link that they affect."""
        self.dishes: dict[int, AccessLink] = {}
        """The access link of each host that is a user terminal. It affects all the host's links."""
        self.bytes_carried = 0
        """Total bytes transmitted on all links in both directions, including lost frames."""
        self.tally = FrameTally()
        """The same traffic by its purpose. A link layer adds the frames that it transmits."""
        self.changed_links: set[LinkId] = set()
        """The links that have sent, come up or gone down since the last sample of the traffic."""

    def set_site(self, end: int, site: int) -> None:
        """Place a host at a site (satellite or ground station) of the contact plan."""
        self._sites[end] = site

    def set_plan(self, plan: ContactPlan) -> None:
        """Follow other contacts from now on, between sites that include the present ones."""
        assert self._plan is not None
        names = self._plan.names
        self._sites = {end: plan.index_of(names[site]) for end, site in self._sites.items()}
        self._plan = plan
        self._believed = None

    def add_cable(
        self, a: int, b: int, delay_ns: Duration, rates_bps: tuple[float, float] = CABLE_RATES_BPS
    ) -> None:
        """Connect two hosts by a cable, which is used whenever they have no planned contact.

        Args:
            rates_bps: The data rates from `a` to `b` and from `b` to `a`.
        """
        for ends, (there_bps, back_bps) in (((a, b), rates_bps), ((b, a), rates_bps[::-1])):
            self._cables[ends] = LinkChannel(lambda at: delay_ns, there_bps, back_bps=back_bps)

    def is_connected(self, a: int, b: int) -> bool:
        """Return whether partitions allow traffic in both directions between two hosts."""
        return not self.partitions.any or self.partitions.is_connected(a, b)

    def impairment_on(self, link: Link, side: int) -> Impairment | None:
        """Return the impairment of frames sent from `side`, if there is one."""
        if not self.impairments:
            return None
        return impairment_between(self.impairments, link.ends[side], link.ends[1 - side])

    def channel_between(self, a: int, b: int, at: Instant) -> LinkChannel | None:
        """Return the channel that a new link between two hosts would use, or None if
        there is none.
        """
        if not self.is_connected(a, b):
            return None
        plan = self._plan
        site_a = self._sites.get(a)
        site_b = self._sites.get(b)
        if plan is not None and site_a is not None and site_b is not None:
            contact = plan.open_contact(site_a, site_b, at)
            if contact is not None:
                channel = _channel_of(plan, site_a, contact)
                if (own := self.beliefs.get(a)) is None:
                    return _as_expected(channel, self._believed, site_a, site_b, at)
                site, peer = (own.site_of(plan.names[each]) for each in (site_a, site_b))
                return _as_expected(channel, own, site, peer, at)
        return self._cables.get((a, b))

    def contact_end(self, a: int, b: int, at: Instant) -> Instant | None:
        """Return the end of the contact that two hosts have at an instant, or None without one."""
        assert self._plan is not None
        contact = self._plan.open_contact(self._sites[a], self._sites[b], at)
        return contact and _channel_of(self._plan, self._sites[a], contact).finish

    def transmit(self, link: Link, side: int, size: int, now: Instant) -> Transmission | DropReason:
        """Transmit a frame of `size` bytes from one side of a link, after all earlier frames.

        Returns:
            The frame's departure and arrival times, or the reason why it will not arrive.
        """
        transmitter = link.transmitters[side]
        channel = link.channel
        transmitter.frames += 1
        depart = transmitter.free_at if transmitter.free_at > now else now
        rate = channel.rate_at(depart, side)
        room = transmitter.outbox_bytes
        share = 1.0
        impairment = self.impairment_on(link, side)
        if impairment is not None:
            share = impairment.share_of(rate)
            rate *= share
            room = impairment.outbox_bytes or room
        if (depart - now) * rate / (8 * SECOND) + transmitter.waiting_bytes + size > room:
            return "outbox-full"
        if not channel.open_at(depart):
            return "contact-ended"
        self.changed_links.add(link.id)
        self.bytes_carried += size + LENGTH_BYTES
        transmitter.free_at = depart + round((size + LENGTH_BYTES) * 8 * SECOND / rate)
        transmitter.taken_bytes += size + LENGTH_BYTES
        transmitter.rate_share = share
        transmitter.forgone_bytes += (size + LENGTH_BYTES) * (1 / share - 1)
        if self.partitions.any and not self.partitions.is_open(
            link.ends[side], link.ends[1 - side]
        ):
            return "cut"
        if impairment is not None and impairment.drops(
            (self._seed, link.id, side, transmitter.frames), now
        ):
            return "lost"
        return self._propagate(link, side, depart)

    def count_flow(self, link: Link, side: int, size: int, now: Instant) -> None:
        """Count `size` bytes that flows have sent from one side of a link until now."""
        transmitter = link.transmitters[side]
        self.changed_links.add(link.id)
        self.bytes_carried += size
        self.tally.add_flow(size)
        transmitter.taken_bytes += size
        transmitter.free_at = max(transmitter.free_at, now)

    def _propagate(self, link: Link, side: int, depart: Instant) -> Transmission | DropReason:
        """Return the timing of the frame that `side` has just transmitted, unless it is lost."""
        transmitter = link.transmitters[side]
        losses = self._losses(link.id, side, transmitter.frames) if self._loss else 0
        if losses and not self._resends:
            return "lost"
        light_ns = link.channel.light_time(depart)
        arrive = transmitter.free_at + (1 + 2 * losses) * light_ns
        for state in self.access_states(link.ends, depart) if self.dishes else ():
            if self._resends:
                arrive += state.stream_delay_ns(light_ns, 0.5)
                continue
            sample = random_fraction(self._seed, "access", link.id, side, transmitter.frames)
            if state.outage_ns or sample < state.one_way_loss:
                return "lost"
            arrive += state.delay_ns // 2
        # Light time shrinks by at most 5e-5 s/s, but rounding could still reorder two frames.
        # Clamping the arrival to the previous one prevents that. Frames held up behind a
        # retransmission or a longer access delay are delivered 1 ns apart.
        earliest = transmitter.last_arrival + bool((self._loss and self._resends) or self.dishes)
        transmitter.last_arrival = arrive = max(arrive, earliest)
        return Transmission(depart, arrive)

    def access_states(self, ends: tuple[int, int], at: Instant) -> list[AccessState]:
        """Return the state of the access link of each of two hosts that is a user terminal."""
        return [self.dishes[end].state_at(at) for end in ends if end in self.dishes]

    def _losses(self, link: LinkId, side: int, frame: int) -> int:
        """Return how many consecutive transmissions of a frame are lost.

        A single random sample decides: the frame is lost at least n times if the sample is below
        `loss ** n`. Without retransmission the result is at most 1.
        """
        sample = random_fraction(self._seed, "loss", link, side, frame)
        if sample >= self._loss:
            return 0
        return max(1, int(log(max(sample, _SAMPLE_MIN), self._loss))) if self._resends else 1


def impairment_between[Fault](
    faults: Mapping[ImpairmentTarget, Fault], sender: int, receiver: int
) -> Fault | None:
    """Return the impairment of a frame: its link's, else its sender's, else its receiver's."""
    return faults.get(frozenset((sender, receiver))) or faults.get(sender) or faults.get(receiver)


def _as_expected(
    channel: LinkChannel, plan: ContactPlan | None, site: int | None, peer: int | None, at: Instant
) -> LinkChannel:
    """Return a true channel with the end that the dialler's plan gives a link that opens `at`."""
    if plan is None:
        return channel
    if site is not None and peer is not None:
        for contact in plan.contacts_between(site, peer).ending_after(at):
            return replace(channel, expected_finish=_channel_of(plan, site, contact).finish)
    return replace(channel, expected_finish=at)


def _channel_of(plan: ContactPlan, site: int, contact: Contact) -> LinkChannel:
    """Return the channel of a contact, which lasts through those that only change its rate."""
    last = contact
    first = rates = _rates_of(plan, site, contact)
    later_rates = []
    for each in plan.contacts_between(site, contact.peer).ending_after(contact.finish):
        if each.begin > last.finish:
            break
        if each.begin == last.finish and _rates_of(plan, site, each) != rates:
            rates = _rates_of(plan, site, each)
            later_rates.append((each.begin, rates))
            last = each
    light_time = _light_time(plan, site, contact.peer)
    return LinkChannel(light_time, first[0], last.finish, tuple(later_rates), first[1])


def _rates_of(plan: ContactPlan, site: int, contact: Contact) -> tuple[float, float]:
    """Return the data rates of a site's contact: to its peer, and back."""
    back = None if plan.is_symmetric else plan.open_contact(contact.peer, site, contact.begin)
    return contact.rate_bps, (back or contact).rate_bps


def _light_time(plan: ContactPlan, a: int, b: int) -> LightTime:
    return partial(plan.light_time_ns, min(a, b), max(a, b))


LightTime: TypeAlias = Callable[[Instant], Duration]
"""A function that returns a channel's one-way propagation delay for a given departure time."""


@dataclass(frozen=True, slots=True)
class LinkChannel:
    """The physical channel under a link: either a planned contact or a cable."""

    light_time: LightTime
    """Returns the one-way propagation delay for a given departure time."""
    rate_bps: float
    finish: Instant | None = None
    """The time at which the contact ends, or None for a cable."""
    later_rates: tuple[tuple[Instant, tuple[float, float]], ...] = ()
    """The times at which the rates change, in order, each with the new rate of each side."""
    back_bps: float | None = None
    """The rate from the listener to the dialler, or None if both directions have the same."""
    expected_finish: Instant | None = None
    """The end of the contact in the nodes' plan, if the channel follows another plan."""

    def rate_at(self, at: Instant, side: int = 0) -> float:
        """Return the rate at which the dialler (side 0) or the listener sends, in bit/s."""
        if changes := self.later_rates and bisect_right(self.later_rates, (at, (inf, inf))):
            return self.later_rates[changes - 1][1][side]
        return self.back_bps if side and self.back_bps else self.rate_bps

    def open_at(self, at: Instant) -> bool:
        return self.finish is None or at < self.finish

    def is_expected_at(self, at: Instant) -> bool:
        """Return whether the contact is still open according to the nodes' plan."""
        return self.open_at(at) if self.expected_finish is None else at < self.expected_finish


class QueuedFrame(NamedTuple):
    """A frame that waits for a busy transmitter."""

    priority: int
    frame: bytes
    since: Instant


@dataclass(slots=True)
class Transmitter:
    """The sender's state for one direction of a link."""

    free_at: Instant = 0
    """The time at which the last bit of all frames accepted so far will have been sent."""
    last_arrival: Instant = 0
    frames: int = 0
    queued_frames: int = 0
    """The frames that `frames` has counted once more, when they joined `waiting`."""
    taken_bytes: int = 0
    """Total bytes accepted for transmission, including lost frames and those not yet sent."""
    waiting: SendQueue[QueuedFrame] | None = None
    """The non-control frames that were sent while the transmitter was busy.

    More urgent frames can overtake the frames in this queue. Once the transmitter has accepted a
    frame, it is sent in order. None until the first frame is queued.
    """
    waiting_bytes: int = 0
    rate_share: float = 1.0
    """The fraction of the link's rate that a fault left for the latest frame."""
    forgone_bytes: float = 0.0
    """Bytes that the full rate would have sent in addition while a fault slowed frames down."""
    outbox_bytes: int = DEFAULT_BUDGET.outbox_bytes
    """The capacity of the send queue, which follows from the sender's transfer budget."""


@dataclass(slots=True)
class Link:
    """A simulated connection between two hosts."""

    id: LinkId
    ends: tuple[int, int]
    """The indices of the two hosts: first the dialler (side 0), then the listener (side 1)."""
    channel: LinkChannel
    up_at: Instant = 0
    """The time from which the link could carry frames."""
    transmitters: tuple[Transmitter, Transmitter] = field(
        default_factory=lambda: (Transmitter(), Transmitter())
    )

    def side(self, end: int) -> int:
        """Return 0 if the host with index `end` dialled this link, and otherwise 1."""
        return 0 if self.ends[0] == end else 1

    def sent_bytes(self, side: int, now: Instant) -> float:
        """Return the number of bytes that have left `side` by `now`, without those still queued."""
        transmitter = self.transmitters[side]
        waiting = self._backlog_bytes(side, now) * transmitter.rate_share
        return max(0.0, transmitter.taken_bytes - waiting)

    def busy_bytes(self, side: int, now: Instant) -> float:
        """Return the time for which `side` has transmitted by `now`, in bytes at the full rate."""
        transmitter = self.transmitters[side]
        taken = transmitter.taken_bytes + transmitter.forgone_bytes
        return max(0.0, taken - self._backlog_bytes(side, now))

    def _backlog_bytes(self, side: int, now: Instant) -> float:
        backlog_ns = max(0, self.transmitters[side].free_at - now)
        return backlog_ns * self.channel.rate_at(now, side) / (8 * SECOND)


class Transmission(msgspec.Struct, frozen=True, gc=False):
    """The timing of one frame: its first bit leaves at `depart`, its last bit arrives at
    `arrive`.
    """

    depart: Instant
    arrive: Instant


DropReason: TypeAlias = Literal["outbox-full", "contact-ended", "lost", "cut"]


class Partitions:
    """The network partitions in force, which block frames between hosts in one or both
    directions.
    """

    def __init__(self) -> None:
        self._groups: set[tuple[frozenset[int], bool]] = set()
        """The hosts on one side of each partition, and whether it blocks only what they send."""
        self._out: frozenset[int] = frozenset()
        self._cuts: dict[tuple[int, int], None] = {}
        self.any = False
        """Whether any partition, outage or cut is in force."""

    def isolate_group(self, ends: frozenset[int], *, one_way: bool = False) -> None:
        """Block traffic between a group of hosts and all others, besides any other partition.

        With `one_way`, only frames that leave the group are blocked.
        """
        self._groups.add((ends, one_way))
        self._update()

    def rejoin_group(self, ends: frozenset[int], *, one_way: bool = False) -> None:
        """End the partition that `isolate_group` has made with the same arguments."""
        self._groups.discard((ends, one_way))
        self._update()

    def isolate_each(self, ends: frozenset[int]) -> None:
        """Block all traffic to and from each of these hosts, replacing any previous set."""
        self._out = ends
        self._update()

    def cut(self, a: int, b: int, *, one_way: bool = False) -> None:
        """Block frames from host `a` to host `b`, and in the reverse direction unless `one_way`."""
        self._cuts[a, b] = None
        if not one_way:
            self._cuts[b, a] = None
        self._update()

    def mend(self, a: int, b: int) -> None:
        """Remove the cut between two hosts, in both directions."""
        self._cuts.pop((a, b), None)
        self._cuts.pop((b, a), None)
        self._update()

    def clear(self) -> None:
        self._groups.clear()
        self._out = frozenset()
        self._cuts.clear()
        self._update()

    def is_open(self, source: int, to: int) -> bool:
        """Return whether frames can pass from host `source` to host `to`."""
        for group, one_way in self._groups:
            inside = source in group
            if inside != (to in group) and (inside or not one_way):
                return False
        out = source in self._out or to in self._out
        return not out and (source, to) not in self._cuts

    def is_connected(self, a: int, b: int) -> bool:
        """Return whether frames can pass in both directions, which a link requires."""
        return self.is_open(a, b) and self.is_open(b, a)

    def _update(self) -> None:
        self.any = bool(self._groups or self._out or self._cuts)


class FrameDelivery(NamedTuple):
    """One copy of a frame as it arrives over an impaired link; `corrupted` if its bytes changed."""

    arrive: Instant
    frame: bytes
    corrupted: bool = False


@dataclass(slots=True)
class Impairment:
    """Faults applied to one link or to all links of one host, in the manner of Linux's netem.

    `loss`, `burst`, `duplicate`, `reorder`, `corrupt` and `replay` are probabilities per frame.
    """

    loss: float = 0.0
    burst: float = 0.0
    duplicate: float = 0.0
    reorder: float = 0.0
    corrupt: float = 0.0
    replay: float = 0.0
    delay_ns: Duration = 0
    rate: float = 1.0
    """The fraction of the link's data rate that remains."""
    rate_bps_max: float = inf
    outbox_bytes: int = 0
    """The capacity of each send queue, or 0 for the default."""
    silent_until: Instant = 0
    """The time at which the current loss burst ends."""
    kept: dict[tuple[int, int], deque[bytes]] = field(default_factory=dict)
    """Recent frames that may be replayed, by link id and sending side."""

    def share_of(self, rate_bps: float) -> float:
        """Return the fraction that remains of a link's data rate."""
        return min(max(self.rate, RATE_SHARE_MIN), self.rate_bps_max / rate_bps)

    def drops(self, key: tuple[int, ...], now: Instant) -> bool:
        """Decide whether a frame is lost, which may start a loss burst.

        Args:
            key: Identifies the frame for random sampling: (seed, link id, side, frame number).
            now: The time at which the frame is sent.
        """
        if now < self.silent_until:
            return True
        if self.burst and self._sample("burst", key) < self.burst:
            self.silent_until = now + BURST_NS
            return True
        return self.loss > 0 and self._sample("lose", key) < self.loss

    def deliveries(
        self, key: tuple[int, ...], arrive: Instant, frame: bytes
    ) -> list[FrameDelivery]:
        """Return what the receiver gets for one frame: delayed, corrupted or with extra copies."""
        arrive += self.delay_ns
        if self.reorder and self._sample("reorder", key) < self.reorder:
            arrive += round(LATE_NS * self._sample("late", key))
        if self.corrupt and self._sample("corrupt", key) < self.corrupt:
            changed = corrupted(frame, random_bits(key[0], "mangle", *key[1:]))
            return [FrameDelivery(arrive, changed, True)]
        deliveries = [FrameDelivery(arrive, frame)]
        if self.duplicate and self._sample("duplicate", key) < self.duplicate:
            duplicate_at = arrive + round(LATE_NS * self._sample("again", key))
            deliveries.append(FrameDelivery(duplicate_at, frame))
        if self.replay:
            old = self.kept.setdefault((key[1], key[2]), deque(maxlen=KEPT_MAX))
            if old and self._sample("replay", key) < self.replay:
                chosen = random_bits(key[0], "old", *key[1:]) % len(old)
                deliveries.append(FrameDelivery(arrive, old[chosen]))
            old.append(frame)
        return deliveries

    @staticmethod
    def _sample(what: str, key: tuple[int, ...]) -> float:
        return random_fraction(key[0], what, *key[1:])


def corrupted(frame: bytes, sample: int) -> bytes:
    """Return the frame truncated or with one bit flipped, as chosen by the random `sample`."""
    if not frame or sample % 4 == 0:
        return frame[: sample // 4 % max(1, len(frame))]
    changed = bytearray(frame)
    changed[sample // 32 % len(frame)] ^= 1 << (sample // 4 % 8)
    return bytes(changed)
