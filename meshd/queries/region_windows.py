"""Finds the first pass over a region that is long enough for some work, beyond the contact plan."""

from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

import numpy as np

from meshd.cluster.outages import first_unblocked
from meshd.orbits.contacts.coverage import CoverageInterval, intervals_above_zero, region_margin
from meshd.orbits.contacts.trajectory import STEP_NS, make_trajectory, trajectory_of
from meshd.orbits.sky.sky import Sky
from meshd.orbits.sky.timescale import FloatArray, IntArray
from protocols.jobspec import RegionSpec
from protocols.types import HOUR, MINUTE, Duration, Instant

SEARCH_NS_MAX = 48 * HOUR
"""Maximum period that is searched for a pass."""

STATES_MAX = 6_000_000
"""Maximum number of satellite positions in one search, which shortens it for a large fleet."""

_CHUNKS = 8
"""Number of parts into which a search is divided, so that it can end early and fits in memory."""

_FIRST_CHUNK_NS = 5 * MINUTE
"""Length of the first part of a search, which is short because it usually has the answer."""


class Need(NamedTuple):
    """The demands that a piece of work makes on one site."""

    run_ns: Duration
    """The time for which the site must stay inside."""
    ready_at: Instant = 0
    """The time before which the site cannot start."""
    blocked: tuple[tuple[Instant, Instant], ...] = ()
    """The intervals in which planned outages keep the work from starting, in order."""

    def first_start(self, at: Instant) -> Instant:
        """Return the first time from `at` on at which the site can start the work."""
        return first_unblocked(self.blocked, max(at, self.ready_at))


class Window(NamedTuple):
    """The result of a search for a pass."""

    start: Instant | None
    """The earliest time at which the work could start, or None if no pass is long enough."""
    site: int | None
    """The site that could start then."""
    longest_ns: Duration
    """The length of the longest pass that was seen, or 0 if there was none."""
    searched_until: Instant
    meets_outage: bool = False
    """Whether the work could start earlier if no outage were planned."""


def first_window(
    sky: Sky, regions: Sequence[RegionSpec], needs: Mapping[int, Need], now: Instant
) -> Window:
    """Return the first time at which one of the sites in `needs` is in all regions for long enough.

    A site that is still inside at the end of the search, and has been for half of it, is taken to
    stay there. That is so for a ground station or a geostationary satellite.
    """
    end = now + min(SEARCH_NS_MAX, max(1, STATES_MAX // sky.n_sites) * STEP_NS)
    best: tuple[Instant, int] | None = None
    longest_ns = 0
    unhindered: list[Instant] = []
    for passes, until in _passes_so_far(sky, regions, sorted(needs), (now, end)) if needs else ():
        undecided = end
        for begin, finish, site in passes:
            need = needs[site]
            ready = max(begin, need.ready_at)
            start = need.first_start(begin)
            longest_ns = max(longest_ns, finish - begin)
            stays = finish == end and 2 * (finish - begin) >= end - now
            if start > ready and (stays or finish - ready >= max(1, need.run_ns)):
                unhindered.append(ready)
            if stays or finish - start >= max(1, need.run_ns):
                best = min(best or (start, site), (start, site))
            elif finish == until:
                undecided = min(undecided, start)
        if best is not None and best[0] <= undecided:
            break
    start_at, first_site = best or (None, None)
    meets_outage = any(start_at is None or at < start_at for at in unhindered)
    return Window(start_at, first_site, longest_ns, end, meets_outage)


def _passes_so_far(
    sky: Sky, regions: Sequence[RegionSpec], sites: list[int], span: tuple[Instant, Instant]
) -> Iterator[tuple[list[CoverageInterval], Instant]]:
    """Yield the passes in each part of a span, with the end of that part.

    A pass that continues from the part before keeps its beginning.
    """

    def margin(positions: FloatArray, instants: IntArray) -> FloatArray:
        return np.asarray(np.min([region_margin(r, positions, instants) for r in regions], axis=0))

    chunk_ns = max(STEP_NS, (span[1] - span[0]) // _CHUNKS)
    low = span[0]
    open_since: dict[int, Instant] = {}
    while low < span[1]:
        length_ns = min(chunk_ns, max(_FIRST_CHUNK_NS, 3 * (low - span[0])))
        high = min(span[1], low + length_ns)
        whole = make_trajectory(sky, low, high)
        trajectory = trajectory_of(whole.start, STEP_NS, whole.states_of(np.array(sites)))
        columns = (column.tolist() for column in intervals_above_zero(trajectory, margin))
        passes = []
        for row, begin, finish in zip(*columns, strict=True):
            if begin < high and finish > low:
                since = open_since.get(sites[row], low) if begin <= low else begin
                passes.append(CoverageInterval(since, min(finish, high), sites[row]))
        open_since = {site: begin for begin, finish, site in passes if finish == high}
        yield passes, high
        low = high
