"""Finds satellites beyond a node's neighbourhood in a lattice, from its zones and its geometry.

The zone summaries say where slots are free, the orbits say who is over a region, and the liveness
bitmap says who is alive. A site that they suggest becomes the host of a child job, or is looked up
with a ping. The reply carries the node's presence, which makes it a candidate like any neighbour.
"""

from bisect import bisect_left
from collections.abc import Callable, Collection, Hashable, Iterable, Sequence
from functools import lru_cache
from random import Random
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from meshd.base.waits import Backoff
from meshd.cluster.cluster import Cluster
from meshd.core import PayloadOffered, ZonesWanted
from meshd.routing.peer_lookups import LOOKUP_LIFETIME_NS, LOOKUP_PORT
from meshd.routing.router import Router
from meshd.scheduler.placement.constraints import regions_of
from meshd.scheduler.zones.directory import ZoneDirectory
from meshd.scheduler.zones.layout import ZoneLayout
from protocols.forward import PacketIds, site_address
from protocols.jobspec import PlacementSpec, RegionSpec
from protocols.packet_labels import PacketLabel
from protocols.types import MINUTE, SECOND, Instant, NodeId

SAMPLED_DISTRICTS = 4
"""Number of districts from which a coordinator samples zones. They have about a thousand."""

SURVEYED_SITES = 2_048
"""Number of satellites, spread evenly over the fleet, whose positions one survey computes."""

SURVEYS_MAX = 8
"""Maximum number of surveys in one search for the satellites over a small region."""

LOOKUPS_MAX = 8
"""Maximum number of sites that one search looks up."""

CRAWLED_MAX = 24
"""Maximum number of known satellites whose peers one search considers. Each takes 0.3 ms."""

SEARCH_BACKOFF = Backoff(SECOND, 32 * SECOND)
"""Interval between two searches for the same purpose. It grows while nobody answers."""


SEARCH_MEMORY_NS = MINUTE
"""Time for which a search is remembered, and a site that has not answered is asked last."""


class _Search(NamedTuple):
    """The latest search for one purpose."""

    at: Instant
    retries: int
    """Number of searches directly before it that nobody answered."""
    sites: list[int]
    """The sites that were looked up."""


class Scout:
    """Suggests far satellites for some work, and looks them up. It never changes its node.

    Args:
        use: The label that keeps this scout's packet ids distinct from those of others.
        zones: The node's zone summaries, or None if the node knows all others and needs no scout.
        instance: A few characters that tell apart several scouts with the same label.
    """

    def __init__(
        self,
        me: NodeId,
        use: PacketLabel,
        router: Router,
        cluster: Cluster,
        zones: ZoneDirectory | None,
        rng: Random,
        instance: str = "",
    ) -> None:
        self._ids = PacketIds(me, use, instance=instance)
        self._router = router
        self._cluster = cluster
        self._zones = zones
        self._rng = rng
        self._searches: dict[Hashable, _Search] = {}
        self._asked_at: dict[int, Instant] = {}
        self._likely: tuple[Instant, list[int]] = (0, [])
        """The latest result of `_likely_sites` and its time, because one search needs it twice."""

    # --- lookups ----------------------------------------------------------------------------------

    def search(
        self, placement: PlacementSpec, now: Instant, begin: Instant, end: Instant
    ) -> list[PayloadOffered | ZonesWanted]:
        """Look up some unknown nodes that suit a placement at `begin` and at `end`, if that is due.

        Call this whenever no known node will do. Those that answer are members a round trip later.
        """
        if placement.nodes:
            sites = map(self._cluster.directory.site, placement.nodes)
            return [*self.look_up(lambda: (s for s in sites if s is not None), now, placement)]
        if self._zones is None or self._retries_if_due(placement, now) is None:
            return []
        regions = regions_of(placement)
        layout = self._zones.layout
        likely = [s for s in self._likely_sites(now) if layout.runs_jobs(s)]
        inside = self._cluster.geometry.sites_inside(regions, likely, (begin, end))
        inside += self.survey(regions, (begin, end))
        unknown = sorted({site for site in inside if self._is_worth_asking(site, now)})
        spare = self.sample(LOOKUPS_MAX, (), now, unknown)
        wanted = [*spare, *self._rng.sample(unknown, len(unknown))]
        lookups = self.look_up(lambda: wanted, now, placement)
        if len(spare) == LOOKUPS_MAX or not lookups:
            return [*lookups]
        return [*lookups, ZonesWanted(tuple(self.choose_districts(unknown)))]

    def look_up(
        self, wanted: Callable[[], Iterable[int]], now: Instant, purpose: Hashable = None
    ) -> list[PayloadOffered]:
        """Ping the first few of some sites whose nodes are unknown, if a search is due.

        Half of the pings go to sites that are likely to have a daemon, so that a search also crawls
        along a mesh in which most sites are vacant. Pings that are left over retry the sites that
        have not answered, because a lookup may have been lost.

        Args:
            wanted: Returns the sites, best first. It is called only if a search is due.
            purpose: Any value. Searches for different purposes do not delay each other.
        """
        if self._zones is None or (retries := self._retries_if_due(purpose, now)) is None:
            return []
        oldest = now - self._cluster.pace.stretch(SEARCH_MEMORY_NS)
        self._searches = {key: each for key, each in self._searches.items() if each.at > oldest}
        self._asked_at = {site: at for site, at in self._asked_at.items() if at > oldest}
        sites = list(wanted())
        unknown = [site for site in sites if self._is_worth_asking(site, now)]
        silent = [
            s for s in sites if s in self._asked_at and not self._cluster.directory.node_at(s)
        ]
        likely = set(self._likely_sites(now) if unknown else ())
        first = [site for site in unknown if site in likely][: LOOKUPS_MAX // 2]
        sites = list(dict.fromkeys([*first, *unknown, *silent]))[:LOOKUPS_MAX]
        self._searches[purpose] = _Search(now, retries, sites)
        self._asked_at |= dict.fromkeys(sites, now)
        return self.ping(sites, now)

    def ping(self, sites: Iterable[int], now: Instant) -> list[PayloadOffered]:
        """Return a lookup for each of some sites, which also brings them this node's presence."""
        lifetime_ns = self._cluster.pace.stretch(LOOKUP_LIFETIME_NS)
        return [
            PayloadOffered(self._ids.next(now), site_address(site), LOOKUP_PORT, b"", lifetime_ns)
            for site in sites
        ]

    def _retries_if_due(self, purpose: Hashable, now: Instant) -> int | None:
        """Return the number of unanswered searches in a row, or None if the next is not yet due."""
        last = self._searches.get(purpose)
        if last is None:
            return 0
        is_futile = last.sites and not any(map(self._cluster.directory.node_at, last.sites))
        retries = last.retries + 1 if is_futile else 0
        due_at = last.at + self._cluster.pace.stretch(SEARCH_BACKOFF.delay_ns(retries))
        return retries if now >= due_at else None

    def _is_worth_asking(self, site: int, now: Instant) -> bool:
        """Return whether a site's node is unknown, is not known to be dead, and was not asked."""
        bits = (self._router.liveness or b"")[site // 8 : site // 8 + 1]
        is_dead = self._cluster.geometry.is_satellite(site) and bits and not bits[0] >> site % 8 & 1
        asked_at = self._asked_at.get(site)
        memory_ns = self._cluster.pace.stretch(SEARCH_MEMORY_NS)
        is_asked = asked_at is not None and now < asked_at + memory_ns
        return not (is_dead or is_asked or self._cluster.directory.node_at(site))

    def _likely_sites(self, now: Instant) -> list[int]:
        """Return the sites to which a sample of the known satellites have links."""
        if self._likely[0] != now:
            directory = self._cluster.directory
            satellites = map(directory.satellite, directory.members)
            known = sorted(site for site in satellites if site is not None)
            sites = self._rng.sample(known, min(CRAWLED_MAX, len(known)))
            peers_of = self._cluster.geometry.peers_of
            self._likely = now, [peer for site in sites for peer in peers_of(site, now)]
        return self._likely[1]

    # --- suggestions ------------------------------------------------------------------------------

    def survey(
        self,
        regions: Sequence[RegionSpec],
        instants: Sequence[Instant],
        districts: Sequence[int] = (),
    ) -> list[int]:
        """Return a sorted sample of the live satellites that run jobs and are in some regions.

        Each survey tests every n-th satellite of `districts`, or else of the fleet, from a random
        one on.
        """
        assert self._zones is not None
        working = _working_sites(self._zones.layout, self._router.liveness)
        if districts:
            spans = map(self._zones.layout.district, districts)
            bounds = working.searchsorted([(each.start, each.stop) for each in spans])
            working = np.concatenate([working[first:end] for first, end in bounds])
        stride = -(-working.size // SURVEYED_SITES)
        inside: list[int] = []
        for first in self._rng.sample(range(stride), min(stride, SURVEYS_MAX)):
            if len(inside) < LOOKUPS_MAX:
                sites = working[first::stride].tolist()
                inside += self._cluster.geometry.sites_inside(regions, sites, instants)
        return sorted(inside)

    def choose_districts(
        self, among: Sequence[int] | None = None, count: int = SAMPLED_DISTRICTS
    ) -> list[int]:
        """Return a random sample of the districts of some sites, or of all that run jobs."""
        assert self._zones is not None
        layout = self._zones.layout
        districts = sorted({*map(layout.district_of, among)}) if among else layout.working_districts
        return self._rng.sample(districts, min(count, len(districts)))

    def sample(
        self, count: int, avoid: Collection[int], now: Instant, among: Sequence[int] | None = None
    ) -> list[int]:
        """Return the sites of up to `count` live satellites, each in a different zone.

        A zone is chosen with a probability proportional to its free slots less its queue.

        Args:
            avoid: Sites whose zones are left out.
            among: The only sites that may be chosen, in ascending order, or None for any.
        """
        assert self._zones is not None
        layout = self._zones.layout
        taken = {layout.zone_of(site).start for site in avoid if site < layout.n_satellites}
        among = range(layout.n_satellites) if among is None else among
        spare = [tally for tally in self._zones.tallies(now) if tally.free > tally.queued]
        # Sorting by exponential variates gives a weighted sample without replacement.
        spare.sort(key=lambda tally: self._rng.expovariate(tally.free - tally.queued))
        chosen: list[int] = []
        for tally in spare:
            if len(chosen) == count:
                break
            end = tally.first + tally.satellites
            sites = among[bisect_left(among, tally.first) : bisect_left(among, end)]
            if sites and (zone := layout.zone_of(tally.first).start) not in taken:
                taken.add(zone)
                chosen.append(self._rng.choice(sites))
        return chosen


@lru_cache(2)
def _working_sites(layout: ZoneLayout, liveness: bytes | None) -> NDArray[np.int32]:
    """Return the sites of the satellites that run jobs, unless a liveness bitmap has them dead."""
    is_working = np.zeros(layout.n_satellites, np.bool_)
    for sites in map(layout.district, layout.working_districts):
        is_working[sites.start : sites.stop] = True
    if liveness is not None:
        bits = np.frombuffer(liveness, np.uint8)
        is_working &= np.unpackbits(bits, count=is_working.size, bitorder="little").view(np.bool_)
    return np.flatnonzero(is_working).astype(np.int32)
