"""Prefer the satellites with the shortest round trip, for a model with a radius around a point.

A radius bounds only the distance along the ground. Inside it, the satellite that stays longest
tends to be the highest, and may be several laser links away. So the choice is narrowed to low
satellites to which the point has a direct link, if there are any.
"""

from collections.abc import Mapping
from dataclasses import dataclass

import numpy as np
from msgspec.structs import replace

from meshd.cluster.cluster import Cluster
from meshd.orbits.sky.stations import EARTH_MEAN_RADIUS_KM
from meshd.routing.router import Router
from meshd.scheduler.placement.succession import PassFinder, Place
from protocols.types import Instant, NodeId

ALTITUDE_TOLERANCE = 1.1
"""Ratio to the lowest candidate's altitude up to which a satellite counts as equally low."""

STAY_SHARE = 0.5
"""Share of the longest stay that a lower satellite must offer, which bounds the extra handovers."""

LOOKUPS_PER_REPLICA = 4
"""Number of satellites that are looked up for each replica, since some may take no work."""


@dataclass(frozen=True, slots=True)
class Proximity:
    """Ranks the satellites inside the radius of one place, as they are predicted at `now`."""

    router: Router
    cluster: Cluster
    finder: PassFinder
    place: Place
    now: Instant

    def shortlist(self, stays: Mapping[NodeId, Instant], at: Instant) -> dict[NodeId, Instant]:
        """Return the stays of the nodes that should serve from `at`, or none if none is linked.

        Args:
            stays: The time at which each candidate leaves the radius.
        """
        site_of = self.cluster.directory.satellite
        by_site = {site: stays[node] for node in stays if (site := site_of(node)) is not None}
        lowest = self._lowest(self._linked(by_site, at), at)
        return {node: until for node, until in stays.items() if site_of(node) in lowest}

    def best_sites(self, count: int, at: Instant) -> list[int]:
        """Return the sites to look up, best first, for `count` replicas that move at `at`."""
        assert self.place.region is not None
        in_view = self.finder.survey(self._view, at)
        inside = self.cluster.geometry.sites_inside([self.place.region], in_view, [at])
        passes = self.finder.site_passes(self.place, inside, self.now)
        stays = {site: end for site in passes for begin, end in passes[site] if begin <= at < end}
        stays = self._linked(stays, at)
        ranked: list[int] = []
        while stays and len(ranked) < count * LOOKUPS_PER_REPLICA:
            ranked.append(min(self._lowest(stays, at), key=lambda site: (-stays[site], site)))
            del stays[ranked[-1]]
        return ranked

    @property
    def _view(self) -> Place:
        """The place without its radius, whose passes are the times of direct links."""
        return replace(self.place, has_radius=False)

    def _linked(self, stays: Mapping[int, Instant], at: Instant) -> dict[int, Instant]:
        """Return the stays that have a direct link to the place from `at` to their end."""
        links = self.finder.site_passes(self._view, stays, self.now) if stays else {}
        return {
            site: until
            for site, until in stays.items()
            if any(begin <= at and until <= finish for begin, finish in links.get(site, ()))
        }

    def _lowest(self, stays: Mapping[int, Instant], at: Instant) -> list[int]:
        """Return the lowest of the satellites that stay long enough after `at`."""
        if not stays:
            return []
        enough_ns = STAY_SHARE * (max(stays.values()) - at)
        sites = np.array([site for site, until in stays.items() if until - at >= enough_ns])
        positions = self.cluster.geometry.positions_km(sites, np.full(sites.size, at, np.int64))
        altitudes_km = np.linalg.norm(positions, axis=1) - EARTH_MEAN_RADIUS_KM
        return list(sites[altitudes_km <= ALTITUDE_TOLERANCE * altitudes_km.min()].tolist())
