"""Divides the satellites of a lattice into zones, segments and districts, by arithmetic alone.

Each of the three is a range of consecutive site numbers:

- A **segment** is a ring, or an equal part of a long ring. One roll call passes along it.
- A **zone** is an equal part of a segment. Load is summed by zone.
- A **district** is a shell, or a part of a large shell. Three of its satellites are its
  aggregators, which receive the roll calls of all its segments.

Every number here decides where nodes send their reports, so all nodes of a mesh must agree on it.
"""

import hashlib
from bisect import bisect_right
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import lru_cache
from itertools import pairwise

from meshd.orbits.sky.walker import Shell
from protocols.types import HOUR, SECOND, Instant

ROUND_NS = 30 * SECOND
"""Interval between the roll calls of a segment."""

SEGMENT_SATELLITES_MAX = 385
"""Maximum number of satellites in a segment. The longest ring of `spacex-odc` has 15 segments."""

ZONE_SATELLITES_MAX = 43
"""Maximum number of satellites in a zone, so that the longest segment has nine zones."""

DISTRICT_SATELLITES = 12_000
"""Number of satellites above which a shell is divided into several districts."""

AGGREGATORS = 3
"""Number of satellites that keep the zone summaries of one district."""

TERM_NS = HOUR
"""Time for which the same satellites are a district's aggregators."""


@dataclass(frozen=True, slots=True, eq=False)
class ZoneLayout:
    """The zones, segments and districts of a constellation. Nodes and threads may share one."""

    segment_starts: tuple[int, ...]
    """The first site of each segment, followed by the number of satellites."""
    district_starts: tuple[int, ...]
    """The first site of each district, followed by the number of satellites."""
    working_districts: tuple[int, ...]
    """The districts whose satellites may run jobs, which are all but those of relays."""

    @property
    def n_satellites(self) -> int:
        return self.district_starts[-1]

    @property
    def n_districts(self) -> int:
        return len(self.district_starts) - 1

    def district_of(self, satellite: int) -> int:
        return bisect_right(self.district_starts, satellite) - 1

    def runs_jobs(self, site: int) -> bool:
        """Return whether a site is a satellite that may run jobs, and so no station or relay."""
        return self.district_of(site) in self.working_districts

    def district(self, number: int) -> range:
        """Return the sites of a district."""
        return range(self.district_starts[number], self.district_starts[number + 1])

    def segment_of(self, satellite: int) -> range:
        """Return the sites of the segment that contains a satellite."""
        after = bisect_right(self.segment_starts, satellite)
        return range(self.segment_starts[after - 1], self.segment_starts[after])

    def zone_of(self, satellite: int) -> range:
        """Return the sites of the zone that contains a satellite."""
        return next(zone for zone in _zones(self.segment_of(satellite)) if satellite in zone)

    def zones_in(self, district: int) -> Iterator[range]:
        """Yield the sites of each zone of a district, in order."""
        sites = self.district(district)
        first = bisect_right(self.segment_starts, sites.start) - 1
        last = bisect_right(self.segment_starts, sites.stop)
        for start, stop in pairwise(self.segment_starts[first:last]):
            yield from _zones(range(start, stop))

    def aggregators(self, district: int, at: Instant) -> tuple[int, ...]:
        """Return the sites of a district's aggregators, which hashing chooses for each term.

        They are spread evenly over the district, so that a local outage rarely hits two. Their
        terms are staggered, so that at most one of them is new and still knows nothing.
        """
        sites = self.district(district)
        chosen = []
        for rank, part in enumerate(_divide(sites, min(AGGREGATORS, len(sites)))):
            term = (at + rank * TERM_NS // AGGREGATORS) // TERM_NS
            digest = hashlib.sha256(f"{district}/{rank}/{term}".encode()).digest()
            chosen.append(part[int.from_bytes(digest[:8]) % len(part)])
        return tuple(chosen)


@lru_cache(4)
def layout_of(shells: Sequence[Shell]) -> ZoneLayout:
    """Return the layout of a tuple of shells, such as `Lattice.shells`."""
    segments: list[int] = []
    districts: list[int] = []
    working: list[int] = []
    first = 0
    for shell in shells:
        rings = _divide(range(first, first + shell.total), shell.planes)
        count = -(-shell.slots // SEGMENT_SATELLITES_MAX)
        starts = [segment.start for ring in rings for segment in _divide(ring, count)]
        for part in _divide(range(len(starts)), -(-shell.total // DISTRICT_SATELLITES)):
            if not shell.relay:
                working.append(len(districts))
            districts.append(starts[part.start])
        segments += starts
        first += shell.total
    return ZoneLayout((*segments, first), (*districts, first), tuple(working))


def _zones(segment: range) -> list[range]:
    return _divide(segment, -(-len(segment) // ZONE_SATELLITES_MAX))


def _divide(whole: range, count: int) -> list[range]:
    """Divide a range into `count` consecutive ranges whose lengths differ by at most one."""
    return [whole[len(whole) * n // count : len(whole) * (n + 1) // count] for n in range(count)]
