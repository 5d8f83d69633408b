"""The transmission medium under all three drivers: when a frame arrives, if it does.

`Medium` knows the channel between two ends at an instant, by the contact plan or a cable, and sends
frames over it one behind the other. `Partitions` block pairs of ends; an `Impairment` makes the
links of an end lose, repeat, delay or corrupt frames, as netem does.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from math import log
from typing import Literal, NamedTuple, TypeAlias

from meshd.contacts.plan import ContactPlan
from protocols.frame import LENGTH_BYTES
from protocols.types import MILLISECOND, SECOND, Duration, Instant, LinkId
from sim.engine.random_streams import random_bits, random_fraction

OUTBOX_BYTES_MAX = 8_388_608
"""The most that waits to leave in one direction of a link, as in meshd/adapters."""

CABLE_RATE_BPS = 10e9

RATE_SHARE_MIN = 1e-6
"""The least that an impairment leaves of a link's rate: slow, not still."""

BURST_NS = SECOND
LATE_NS = 50 * MILLISECOND
"""The most by which a frame falls behind when it is reordered."""

KEPT_MAX = 8
"""Frames kept of each direction of a link, to be replayed."""

_CHANCE_MIN = 2.0**-53


class Medium:
    """Knows the channel between two ends at an instant, and when a frame arrives."""

    def __init__(
        self, seed: int, plan: ContactPlan | None, loss: float, *, resends: bool = False
    ) -> None:
        self._seed = seed
        self._plan = plan
        self._loss = loss
        self._resends = resends
        """Whether a link sends a lost frame again by itself, so that a loss is a delay."""
        self.dropped_share = 0.0 if resends else loss
        """Of frames: those that never arrive."""
        self._sites: dict[int, int] = {}
        self._cables: dict[tuple[int, int], LinkChannel] = {}
        self.partitions = Partitions()
        self.impairments: dict[int, Impairment] = {}
        """By the end whose links they affect."""
        self.bytes_carried = 0
        """On all links, in both directions, lost frames included."""

    def set_site(self, end: int, site: int) -> None:
        """Place an end at a site of the plan."""
        self._sites[end] = site

    def add_cable(self, a: int, b: int, delay_ns: Duration) -> None:
        """Join two ends by a cable, which is used while the plan has no contact between them."""
        self._cables[min(a, b), max(a, b)] = LinkChannel(lambda at: delay_ns, CABLE_RATE_BPS)

    def is_connected(self, a: int, b: int) -> bool:
        """Whether no partition blocks two ends in either direction."""
        return not self.partitions.any or self.partitions.is_connected(a, b)

    def impairment_on(self, link: Link, side: int) -> Impairment | None:
        """The impairment of one direction of a link: its sender's, or else its receiver's."""
        if not self.impairments:
            return None
        return self.impairments.get(link.ends[side]) or self.impairments.get(link.ends[1 - side])

    def channel_between(self, a: int, b: int, at: Instant) -> LinkChannel | None:
        """The channel that a new link between two ends would use at an instant."""
        if not self.is_connected(a, b):
            return None
        plan = self._plan
        site_a = self._sites.get(a)
        site_b = self._sites.get(b)
        if plan is not None and site_a is not None and site_b is not None:
            contact = plan.open_contact(site_a, site_b, at)
            if contact is not None:
                return LinkChannel(
                    _light_time(plan, site_a, site_b), contact.rate_bps, contact.finish
                )
        return self._cables.get((min(a, b), max(a, b)))

    def transmit(self, link: Link, side: int, size: int, now: Instant) -> Transmission | DropReason:
        """Send a frame from one side of a link, behind those sent before."""
        transmitter = link.transmitters[side]
        channel = link.channel
        transmitter.frames += 1
        depart = transmitter.free_at if transmitter.free_at > now else now
        rate = channel.rate_bps
        room = OUTBOX_BYTES_MAX
        impairment = self.impairment_on(link, side)
        if impairment is not None:
            rate *= max(impairment.rate, RATE_SHARE_MIN)
            room = impairment.outbox_bytes or room
        if (depart - now) * rate / (8 * SECOND) + transmitter.waiting_bytes + size > room:
            return "outbox-full"
        if not channel.open_at(depart):
            return "contact-ended"
        self.bytes_carried += size + LENGTH_BYTES
        transmitter.free_at = depart + round((size + LENGTH_BYTES) * 8 * SECOND / rate)
        transmitter.taken_bytes += size + LENGTH_BYTES
        if self.partitions.any and not self.partitions.is_open(
            link.ends[side], link.ends[1 - side]
        ):
            return "cut"
        if impairment is not None and impairment.drops(
            (self._seed, link.id, side, transmitter.frames), now
        ):
            return "lost"
        losses = self._losses(link.id, side, transmitter.frames) if self._loss else 0
        if losses and not self._resends:
            return "lost"
        # Light time falls by at most 5e-5 s/s, but is rounded: a frame never passes another.
        arrive = transmitter.free_at + (1 + 2 * losses) * channel.light_time(depart)
        # Those that have waited for a lost one are handed over one by one.
        earliest = transmitter.last_arrival + bool(self._loss and self._resends)
        transmitter.last_arrival = arrive = max(arrive, earliest)
        return Transmission(depart, arrive)

    def _losses(self, link: LinkId, side: int, frame: int) -> int:
        """How often in a row a frame is lost. One draw: below loss^n it is lost n times."""
        chance = random_fraction(self._seed, "loss", link, side, frame)
        if chance >= self._loss:
            return 0
        return max(1, int(log(max(chance, _CHANCE_MIN), self._loss))) if self._resends else 1


def _light_time(plan: ContactPlan, a: int, b: int) -> LightTime:
    low = min(a, b)
    high = max(a, b)
    light_time_ns = plan.light_time_ns

    def light_time(at: Instant) -> Duration:
        return light_time_ns(low, high, at)

    return light_time


LightTime: TypeAlias = Callable[[Instant], Duration]


@dataclass(frozen=True, slots=True)
class LinkChannel:
    """A planned contact, until `finish`, or a cable, without end.

    `light_time` is that of one direction, by the instant of departure.
    """

    light_time: LightTime
    rate_bps: float
    finish: Instant | None = None

    def open_at(self, at: Instant) -> bool:
        return self.finish is None or at < self.finish


class QueuedFrame(NamedTuple):
    """A frame that waits for the transmitter, in the order of leaving."""

    priority: int
    number: int
    frame: bytes
    since: Instant


@dataclass(slots=True)
class Transmitter:
    """One direction of a link, seen from the end that sends on it."""

    free_at: Instant = 0
    """When all frames that were taken will have left."""
    last_arrival: Instant = 0
    frames: int = 0
    taken_bytes: int = 0
    """Of frames that were taken to be sent, lost or not; the last of them may still wait."""
    waiting: list[QueuedFrame] | None = None
    """A heap of frames that are not CONTROL and came while the transmitter was busy. More urgent
    ones overtake them; frames that were taken leave in order."""
    waiting_bytes: int = 0


@dataclass(slots=True)
class Link:
    """One connection. `ends` are indices of hosts; the first has dialled."""

    id: LinkId
    ends: tuple[int, int]
    channel: LinkChannel
    transmitters: tuple[Transmitter, Transmitter] = field(
        default_factory=lambda: (Transmitter(), Transmitter())
    )

    def side(self, end: int) -> int:
        return 0 if self.ends[0] == end else 1

    def sent_bytes(self, side: int, now: Instant) -> float:
        """What has left in one direction by now."""
        way = self.transmitters[side]
        waiting = max(0, way.free_at - now) * self.channel.rate_bps / (8 * SECOND)
        return max(0.0, way.taken_bytes - waiting)


class Transmission(NamedTuple):
    """A frame's first bit leaves at `depart`; its last arrives at `arrive`."""

    depart: Instant
    arrive: Instant


DropReason: TypeAlias = Literal["outbox-full", "contact-ended", "lost", "cut"]


class Partitions:
    """The pairs of ends between which nothing passes now. Directions are (from, to)."""

    def __init__(self) -> None:
        self._apart: frozenset[int] = frozenset()
        self._one_way = False
        self._out: frozenset[int] = frozenset()
        self._cuts: dict[tuple[int, int], None] = {}
        self.any = False

    def isolate_group(self, ends: frozenset[int], *, one_way: bool = False) -> None:
        """Between these ends and the others nothing passes; `one_way`: nothing from these."""
        self._apart = ends
        self._one_way = one_way
        self._update()

    def isolate_each(self, ends: frozenset[int]) -> None:
        """Nothing passes to or from any of these ends."""
        self._out = ends
        self._update()

    def cut(self, a: int, b: int, *, one_way: bool = False) -> None:
        """Nothing passes from `a` to `b`, nor back unless `one_way`."""
        self._cuts[a, b] = None
        if not one_way:
            self._cuts[b, a] = None
        self._update()

    def mend(self, a: int, b: int) -> None:
        self._cuts.pop((a, b), None)
        self._cuts.pop((b, a), None)
        self._update()

    def clear(self) -> None:
        self._apart = self._out = frozenset()
        self._cuts.clear()
        self._update()

    def is_open(self, source: int, to: int) -> bool:
        """Whether frames pass from one end to the other."""
        inside = source in self._apart
        outside = to in self._apart
        parted = inside != outside and (inside or not self._one_way)
        out = source in self._out or to in self._out
        return not parted and not out and (source, to) not in self._cuts

    def is_connected(self, a: int, b: int) -> bool:
        """Whether frames pass both ways, as a link needs."""
        return self.is_open(a, b) and self.is_open(b, a)

    def _update(self) -> None:
        self.any = bool(self._apart or self._out or self._cuts)


class FrameDelivery(NamedTuple):
    """What arrives of a frame, and when; `corrupted`: not the bytes that were sent."""

    arrive: Instant
    frame: bytes
    corrupted: bool = False


@dataclass(slots=True)
class Impairment:
    """What is wrong with the links of one end; shares are of frames."""

    loss: float = 0.0
    burst: float = 0.0
    duplicate: float = 0.0
    reorder: float = 0.0
    corrupt: float = 0.0
    replay: float = 0.0
    delay_ns: Duration = 0
    rate: float = 1.0
    outbox_bytes: int = 0
    silent_until: Instant = 0
    kept: dict[tuple[int, int], deque[bytes]] = field(default_factory=dict)

    def drops(self, key: tuple[int, ...], now: Instant) -> bool:
        """Whether this frame is lost; `key` names it: (seed, link, side, number)."""
        if now < self.silent_until:
            return True
        if self.burst and self._draw("burst", key) < self.burst:
            self.silent_until = now + BURST_NS
            return True
        return self.loss > 0 and self._draw("lose", key) < self.loss

    def deliveries(
        self, key: tuple[int, ...], arrive: Instant, frame: bytes
    ) -> list[FrameDelivery]:
        """What arrives in place of one intact frame."""
        arrive += self.delay_ns
        if self.reorder and self._draw("reorder", key) < self.reorder:
            arrive += round(LATE_NS * self._draw("late", key))
        if self.corrupt and self._draw("corrupt", key) < self.corrupt:
            changed = corrupted(frame, random_bits(key[0], "mangle", *key[1:]))
            return [FrameDelivery(arrive, changed, True)]
        deliveries = [FrameDelivery(arrive, frame)]
        if self.duplicate and self._draw("duplicate", key) < self.duplicate:
            again = arrive + round(LATE_NS * self._draw("again", key))
            deliveries.append(FrameDelivery(again, frame))
        if self.replay:
            old = self.kept.setdefault((key[1], key[2]), deque(maxlen=KEPT_MAX))
            if old and self._draw("replay", key) < self.replay:
                chosen = random_bits(key[0], "old", *key[1:]) % len(old)
                deliveries.append(FrameDelivery(arrive, old[chosen]))
            old.append(frame)
        return deliveries

    @staticmethod
    def _draw(what: str, key: tuple[int, ...]) -> float:
        return random_fraction(key[0], what, *key[1:])


def corrupted(frame: bytes, chance: int) -> bytes:
    """The frame with one bit changed, or cut short."""
    if not frame or chance % 4 == 0:
        return frame[: chance // 4 % max(1, len(frame))]
    changed = bytearray(frame)
    changed[chance // 32 % len(frame)] ^= 1 << (chance // 4 % 8)
    return bytes(changed)
