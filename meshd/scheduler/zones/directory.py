"""A node's cache of zone summaries, which it fills on demand by asking aggregators."""

from collections.abc import Iterable
from dataclasses import dataclass
from itertools import groupby

from meshd.base.waits import REAL_TIME, Pace
from meshd.core import Effect
from meshd.scheduler.placement.messenger import Messenger
from meshd.scheduler.zones.aggregator import TALLY_TTL_NS, is_within
from meshd.scheduler.zones.layout import ROUND_NS, ZoneLayout
from protocols.forward import site_address
from protocols.types import SECOND, Instant
from protocols.zones import Tallies, TalliesWanted, Tally, ZoneMessage

ANSWER_NS = 2 * SECOND
"""Time that an aggregator has to answer before the district's next aggregator is asked."""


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
    """Fetches and caches the tallies of districts."""

    def __init__(
        self, layout: ZoneLayout, messenger: Messenger[ZoneMessage], pace: Pace = REAL_TIME
    ) -> None:
        self.layout = layout
        self._messenger = messenger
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
            pause_ns = self._pace.stretch(ANSWER_NS) if tries % len(sites) else self._round_ns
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

    def tallies(self, now: Instant) -> list[Tally]:
        """Return the tallies of all districts whose summaries are cached."""
        return [tally for each in self.known(now) for tally in self._answers[each][0].tallies]

    @property
    def _round_ns(self) -> int:
        return self._pace.stretch(ROUND_NS)

    def known(self, now: Instant) -> list[int]:
        """Return the districts whose summaries are cached and have not expired."""
        ttl_ns = self._pace.stretch(TALLY_TTL_NS)
        return sorted(each for each, (_, at) in self._answers.items() if now < at + ttl_ns)


def summaries_of(layout: ZoneLayout, tallies: Iterable[Tally], as_of: Instant) -> list[ZoneSummary]:
    """Sum some tallies, which are in the order of their sites, by zone."""
    summaries = []
    for zone, group in groupby(tallies, lambda tally: layout.zone_of(tally.first)):
        columns = zip(*((t.satellites, t.slots, t.free, t.queued) for t in group), strict=True)
        alive, slots, free, queued = map(sum, columns)
        summaries.append(ZoneSummary(zone, alive, slots, free, queued, as_of))
    return summaries
