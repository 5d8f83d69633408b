"""The liveness bitmap, which nodes keep in step by anti-entropy, one district's page at a time."""

from collections.abc import Iterable, Sequence

import numpy as np

from meshd.scheduler.zones.layout import ROUND_NS, ZoneLayout
from protocols.types import SECOND, Instant
from protocols.zones import DISTRICTS_MAX, LivenessPage, Tally

ANSWER_RUNS_MAX = 8_192
"""Number of run lengths, about 10 kB, from which an answer takes no further page.

It bounds a node's traffic whatever the size of the fleet. The other pages follow in later rounds.
"""

CLOCK_ERROR_NS = 2 * ROUND_NS
"""Largest difference between two nodes' clocks for which their zone messages are accepted."""


class LivenessMap:
    """The newest known page of each district. A district without a page counts as all alive."""

    def __init__(self, layout: ZoneLayout) -> None:
        self._layout = layout
        self.pages: dict[int, LivenessPage] = {}

    def versions(self) -> tuple[int, ...]:
        known = range(max(self.pages, default=-1) + 1)
        return tuple(self.pages[each].version if each in self.pages else 0 for each in known)

    def newer_than(self, versions: Sequence[int]) -> tuple[LivenessPage, ...]:
        """Return as many newer pages as fit in one answer, the most outdated first."""
        theirs = dict(enumerate(versions))
        chosen = []
        runs = 0
        for district in sorted(self.pages, key=lambda each: (theirs.get(each, 0), each)):
            page = self.pages[district]
            if page.version > theirs.get(district, 0) and runs < ANSWER_RUNS_MAX:
                chosen.append(page)
                runs += len(page.runs)
        return tuple(chosen)

    def merge(self, pages: Iterable[LivenessPage], now: Instant) -> bool:
        """Keep the pages that are newer and fit their district. Return whether there were any."""
        has_changed = False
        for page in pages:
            known = self.pages.get(page.district)
            if (
                page.district < self._layout.n_districts
                and sum(page.runs) == len(self._layout.district(page.district))
                and (known.version if known else 0) < page.version
                and page.version * SECOND <= now + CLOCK_ERROR_NS
            ):
                self.pages[page.district] = page
                has_changed = True
        return has_changed

    def publish(self, district: int, tallies: Iterable[Tally], now: Instant) -> bool:
        """Make a district's page list exactly the satellites of some sorted tallies as alive.

        Returns:
            Whether this has changed the page.
        """
        sites = self._layout.district(district)
        runs = _runs_of(sites, tallies)
        known = self.pages.get(district)
        if district >= DISTRICTS_MAX or runs == (known.runs if known else (len(sites),)):
            return False
        return self.merge([LivenessPage(district, now // SECOND, runs)], now)

    def bitmap(self) -> bytes:
        """Return one bit for each satellite, in the format of `LivenessHinted`."""
        alive = np.ones(self._layout.n_satellites, np.bool_)
        for page in self.pages.values():
            sites = self._layout.district(page.district)
            is_live_run = np.arange(len(page.runs)) % 2 == 0
            alive[sites.start : sites.stop] = is_live_run.repeat(page.runs)
        return np.packbits(alive, bitorder="little").tobytes()


def oldest_versions(ours: Sequence[int], theirs: Sequence[int]) -> tuple[int, ...]:
    """Return the older version of each page in two lists of versions."""
    return tuple(map(min, zip(ours, theirs, strict=False)))


def _runs_of(sites: range, tallies: Iterable[Tally]) -> tuple[int, ...]:
    runs = [0]
    reached = sites.start
    for tally in tallies:
        if tally.first > reached:
            runs += [tally.first - reached, 0]
        runs[-1] += tally.satellites
        reached = tally.first + tally.satellites
    return tuple(runs) if reached == sites.stop else (*runs, sites.stop - reached)
