"""A greedy scheduler that keeps the links of both ends of a transfer as busy as it can.

Whenever a path ends or an end gains a link, it fills the free capacity in three steps:

1. It adds shortest paths from the source to the target over links with spare capacity.
2. If the target still has a free link, it adds paths from the satellites that store data.
3. If the source still has a free link, it uploads to the satellite at that link, which stores the
   data.

Uploads are speculative: `legs` leaves out those that no later path collected. Data therefore never
gets stranded, and the schedule meets the bound of `EndCapacity` unless the network between the ends
is the bottleneck.
"""

import math
from collections import defaultdict, deque
from collections.abc import Sequence
from dataclasses import dataclass, replace

from meshd.orbits.contacts.plan import Contact
from protocols.types import SECOND, Instant
from sim.research.transfer.links import EndContacts, Link, TimedPath, TransferLinks, links_along

ROUNDING = 1e-9
"""Relative difference below which two rates or amounts of data count as equal."""


@dataclass(frozen=True, slots=True)
class Leg:
    """A flow of constant rate along one path in the period [begin, finish).

    It starts at the transfer's source or at a satellite that stores data, and ends at the target or
    at such a satellite.
    """

    begin: Instant
    finish: Instant
    rate_bps: float
    sites: tuple[int, ...]

    @property
    def bits(self) -> float:
        return self.rate_bps * (self.finish - self.begin) / SECOND


class TransferScheduler:
    """Builds the schedule of one transfer, from its start forwards."""

    def __init__(self, links: TransferLinks, bits: float, paths: int, start: Instant) -> None:
        self.now = start
        """The time up to which the schedule is complete."""
        self.delivered_bits = 0.0
        self._links = links
        self._bits = bits
        self._paths = paths
        self._deliveries: list[Leg] = []
        self._active: list[tuple[Leg, TimedPath]] = []
        self._spare_bps: dict[Link, float] = {}
        """The capacity that is left on each link of an active delivery."""
        self._uploads: dict[int, list[Leg]] = defaultdict(list)
        self._stored_bits: dict[int, float] = defaultdict(float)
        """The data at each satellite that no delivery has claimed yet."""

    @property
    def is_done(self) -> bool:
        return self.delivered_bits >= self._bits * (1 - ROUNDING)

    def run(self, contacts: EndContacts, end: Instant, work_max_us: float) -> None:
        """Extend the schedule to `end`, unless the transfer ends or the work runs out before."""
        source = _EndLinks(self._links.source, contacts[0])
        target = _EndLinks(self._links.target, contacts[1])
        while self.now < end and not self.is_done and self._links.work_us < work_max_us:
            self._links.work_us += 200
            source.advance(self.now)
            target.advance(self.now)
            self._retire()
            changes = [end] if self._add_deliveries(source, target) else [end, self._retry_at()]
            uploads = self._free_contacts(source)
            uploads = [contact for contact in uploads if contact.peer != target.site]
            uploads = uploads[: self._paths - self._leaving()]
            changes += [each.finish for each in uploads]
            changes += [leg.finish for leg, _ in self._active]
            if self._leaving() + len(uploads) < self._paths:
                changes.append(source.next_begin(end))
            if len(self._active) < self._paths:
                changes.append(target.next_begin(end))
            self._advance(min(changes), uploads)

    def legs(self) -> list[Leg]:
        """Return the schedule up to `now` in order of time, with only the uploads that it needs."""
        legs = [replace(leg, finish=min(leg.finish, self.now)) for leg in self._deliveries]
        needed: dict[int, float] = defaultdict(float)
        for leg in legs:
            needed[leg.sites[0]] += leg.bits
        for satellite, uploads in self._uploads.items():
            left = needed[satellite]
            for upload in uploads:
                if left <= ROUNDING * needed[satellite]:
                    break
                enough = upload.begin + math.ceil(left / upload.rate_bps * SECOND)
                legs.append(replace(upload, finish=min(upload.finish, enough)))
                left -= upload.bits
        return sorted(legs, key=lambda leg: (leg.begin, leg.sites))

    def _retry_at(self) -> Instant:
        return self._links.retry_at(self.now)

    def _leaving(self) -> int:
        """Return the number of active deliveries that start at the source."""
        return sum(leg.sites[0] == self._links.source for leg, _ in self._active)

    def _retire(self) -> None:
        """Drop the deliveries that have ended, and give their capacity back."""
        active = [(leg, path) for leg, path in self._active if leg.finish > self.now]
        if len(active) < len(self._active):
            self._active = []
            self._spare_bps = {}
            for leg, path in active:
                self._reserve(leg, path)

    def _reserve(self, leg: Leg, path: TimedPath) -> None:
        self._active.append((leg, path))
        for link, rate_bps in zip(links_along(path.sites), path.rates_bps, strict=True):
            spare_bps = self._spare_bps.get(link, rate_bps) - leg.rate_bps
            self._spare_bps[link] = spare_bps if spare_bps > ROUNDING * rate_bps else 0.0

    def _free_contacts(self, end: _EndLinks) -> list[Contact]:
        """Return an end's open contacts that have capacity left, with that capacity as the rate.

        The fastest come first, and among those the ones that last longest.
        """
        free = []
        for contact in end.open:
            link = (min(end.site, contact.peer), max(end.site, contact.peer))
            spare_bps = self._spare_bps.get(link, contact.rate_bps)
            if spare_bps > 0:
                free.append(Contact(contact.peer, contact.begin, contact.finish, spare_bps))
        self._links.work_us += len(end.open)
        return sorted(free, key=lambda contact: (-contact.rate_bps, -contact.finish, contact.peer))

    def _add_deliveries(self, source: _EndLinks, target: _EndLinks) -> bool:
        """Add paths to the target while it has free links. Return False if a search failed."""
        while len(self._active) < self._paths and self._free_contacts(target):
            stored = self._stored_bits
            sources = sorted(stored, key=stored.__getitem__, reverse=True)
            if self._free_contacts(source):
                sources.insert(0, source.site)
            if not sources:
                break
            full = [link for link, spare_bps in self._spare_bps.items() if not spare_bps]
            path = self._links.find(sources, self.now, full)
            if path is None:
                return False
            self._deliver_over(path)
        return True

    def _deliver_over(self, path: TimedPath) -> None:
        """Start a delivery at the highest rate that a path has left."""
        rates = zip(links_along(path.sites), path.rates_bps, strict=True)
        rate_bps = min(self._spare_bps.get(link, rate_bps) for link, rate_bps in rates)
        leg = Leg(self.now, path.until, rate_bps, path.sites)
        if (stored := self._stored_bits.pop(path.sites[0], None)) is not None:
            if stored > leg.bits:
                self._stored_bits[path.sites[0]] = stored - leg.bits
            else:
                leg = replace(leg, finish=self.now + int(stored / rate_bps * SECOND))
        if leg.finish > leg.begin:
            self._deliveries.append(leg)
            self._reserve(leg, path)

    def _advance(self, until: Instant, uploads: Sequence[Contact]) -> None:
        """Let all flows run until an instant, or until the transfer ends if that is earlier."""
        rate_bps = sum(leg.rate_bps for leg, _ in self._active)
        if rate_bps:
            left_ns = (self._bits - self.delivered_bits) / rate_bps * SECOND
            until = min(until, self.now + math.ceil(left_ns))
        self.delivered_bits += rate_bps * (until - self.now) / SECOND
        for contact in uploads:
            leg = Leg(self.now, until, contact.rate_bps, (self._links.source, contact.peer))
            self._stored_bits[contact.peer] += leg.bits
            earlier = self._uploads[contact.peer]
            if earlier and (earlier[-1].finish, earlier[-1].rate_bps) == (leg.begin, leg.rate_bps):
                leg = replace(leg, begin=earlier.pop().begin)
            earlier.append(leg)
        self.now = until


class _EndLinks:
    """Follows which contacts of one end are open as time advances."""

    def __init__(self, site: int, contacts: Sequence[Contact]) -> None:
        self.site = site
        self.open: list[Contact] = []
        self._coming = deque(contacts)

    def advance(self, now: Instant) -> None:
        while self._coming and self._coming[0].begin <= now:
            self.open.append(self._coming.popleft())
        self.open = [contact for contact in self.open if contact.finish > now]

    def next_begin(self, otherwise: Instant) -> Instant:
        """Return when the next contact begins, or `otherwise` if none does."""
        return self._coming[0].begin if self._coming else otherwise
