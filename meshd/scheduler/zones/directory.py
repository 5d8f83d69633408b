"""A node's cache of zone summaries, which it fills on demand by asking aggregators."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass
from itertools import groupby
from random import Random
from typing import TypeAlias

from meshd.core import Effect
from meshd.scheduler.placement.messenger import Messenger
from meshd.scheduler.zones.aggregator import TALLY_TTL_NS, is_within
from meshd.scheduler.zones.layout import ROUND_NS, ZoneLayout
from protocols.forward import site_address
from protocols.types import SECOND, Instant
from protocols.zones import Tallies, TalliesWanted, Tally, ZoneMessage

ANSWER_NS = 2 * SECOND
"""Time that an aggregator has to answer before the district's next aggregator is asked."""

SAMPLED_DISTRICTS = 4
"""Number of districts from which a coordinator samples zones. They have about a thousand."""

FILTERED_SITES = 2_048
"""Number of satellites, spread over all known zones, that one sample tests with a filter."""

SiteFilter: TypeAlias = Callable[[list[int]], list[int]]
"""A function that returns those of some sites that are suitable, such as those over a region."""


@dataclass(frozen=True, slots=True)
class ZoneSummary:
    """The load of one zone, summed over the satellites that answered its latest roll call."""

    sites: range
    alive: int
    slots: int
    free: int
    queued: int
    as_of: Instant
    """A time since which all of the figures have been measured."""


class ZoneDirectory:
    """Fetches and caches the tallies of districts, and samples satellites by free capacity."""

    def __init__(
        self, layout: ZoneLayout, messenger: Messenger[ZoneMessage], rng: Random, pace: int = 1
    ) -> None:
        self.layout = layout
        self._messenger = messenger
        self._rng = rng
        self._pace = pace
        self._answers: dict[int, tuple[Tallies, Instant]] = {}
        """The latest answer from each district, with the time of its arrival."""
        self._asked: dict[int, tuple[int, Instant]] = {}
        """The number of unanswered requests to each district, and the time of the latest."""

    def summaries(self, district: int, now: Instant) -> list[ZoneSummary] | None:
        """Return the summaries of a district's zones that have live satellites.

        The result is None if no aggregator of the district has answered recently.
        """
        if district not in self.known(now):
            return None
        answer, at = self._answers[district]
        return summaries_of(self.layout, answer.tallies, at - answer.age_ns)

    def fetch(self, districts: Iterable[int], now: Instant) -> list[Effect]:
        """Ask an aggregator of each district whose answer is more than a round old.

        Calling this again retries with the next aggregator. After all have been silent, the
        district is left alone for a round.
        """
        effects: list[Effect] = []
        for district in districts:
            if district in self._answers and now < self._answers[district][1] + self._round_ns:
                continue
            sites = self.layout.aggregators(district, now)
            tries, at = self._asked.get(district, (0, now))
            pause_ns = ANSWER_NS * self._pace if tries % len(sites) else self._round_ns
            if not tries or now >= at + pause_ns:
                self._asked[district] = tries + 1, now
                address = site_address(sites[tries % len(sites)])
                effects.append(self._messenger.send(address, TalliesWanted(), now))
        return effects

    def on_tallies(self, site: int, answer: Tallies, now: Instant) -> None:
        """Keep the answer of the satellite at a site, if its district has been asked."""
        district = self.layout.district_of(site)
        tallies = answer.tallies
        if district in self._asked and tallies:  # a new aggregator has none, so ask another
            del self._asked[district]
            valid = (tally for tally in tallies if is_within(self.layout, district, tally))
            ordered = tuple(sorted(valid, key=lambda tally: tally.first))
            self._answers[district] = Tallies(ordered, answer.age_ns), now

    def choose_districts(self) -> list[int]:
        """Return a random sample of the districts whose satellites run jobs."""
        working = self.layout.working_districts
        return self._rng.sample(working, min(SAMPLED_DISTRICTS, len(working)))

    def sample(
        self, count: int, avoid: Collection[int], now: Instant, only: SiteFilter | None = None
    ) -> list[int]:
        """Return the sites of up to `count` live satellites, each in a different zone.

        A zone is chosen with a probability proportional to its free slots less its queue. Zones
        that contain one of the sites in `avoid` are left out. With `only`, so are those in which
        that filter accepts none of a random sample of satellites.
        """
        satellites = self.layout.n_satellites
        taken = {self.layout.zone_of(site).start for site in avoid if site < satellites}
        tallies = [tally for each in self.known(now) for tally in self._answers[each][0].tallies]
        spare = [tally for tally in tallies if tally.free > tally.queued]
        suitable: dict[int, list[int]] = {}
        if only is not None:
            suitable = self._suitable(spare, only)
            spare = [tally for tally in spare if suitable[tally.first]]
        # Sorting by exponential variates gives a weighted sample without replacement.
        spare.sort(key=lambda tally: self._rng.expovariate(tally.free - tally.queued))
        chosen: list[int] = []
        for tally in spare:
            if len(chosen) == count:
                break
            if (zone := self.layout.zone_of(tally.first).start) not in taken:
                taken.add(zone)
                sites = suitable.get(tally.first) or _sites_of(tally)
                chosen.append(sites[self._rng.randrange(len(sites))])
        return chosen

    def _suitable(self, tallies: list[Tally], only: SiteFilter) -> dict[int, list[int]]:
        """Return the sampled satellites of each tally that pass a filter, by its first site."""
        share = max(1, FILTERED_SITES // max(1, len(tallies)))
        tried = {
            tally.first: self._rng.sample(_sites_of(tally), min(share, tally.satellites))
            for tally in tallies
        }
        passed = set(only([site for sites in tried.values() for site in sites]))
        return {first: [s for s in sites if s in passed] for first, sites in tried.items()}

    @property
    def _round_ns(self) -> int:
        return ROUND_NS * self._pace

    def known(self, now: Instant) -> list[int]:
        """Return the districts whose summaries are cached and have not expired."""
        ttl_ns = TALLY_TTL_NS * self._pace
        return sorted(each for each, (_, at) in self._answers.items() if now < at + ttl_ns)


def _sites_of(tally: Tally) -> range:
    return range(tally.first, tally.first + tally.satellites)


def summaries_of(layout: ZoneLayout, tallies: Iterable[Tally], as_of: Instant) -> list[ZoneSummary]:
    """Sum some tallies, which are in the order of their sites, by zone."""
    summaries = []
    for zone, group in groupby(tallies, lambda tally: layout.zone_of(tally.first)):
        columns = zip(*((t.satellites, t.slots, t.free, t.queued) for t in group), strict=True)
        alive, slots, free, queued = map(sum, columns)
        summaries.append(ZoneSummary(zone, alive, slots, free, queued, as_of))
    return summaries
