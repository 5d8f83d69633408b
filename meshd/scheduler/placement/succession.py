"""Finds the satellites that pass over a place, and chooses the one that serves it next.

Services and served models both follow a place in this way. The satellite that stays longest
serves, and its successor is prepared `AHEAD_NS` before it leaves. Only the nodes that this node
knows can be chosen, so `PassFinder` also names the sites that are worth looking up.
"""

from collections.abc import Collection, Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import TypeAlias

import msgspec

from meshd.cluster.cluster import Cluster
from meshd.cluster.directory import LatticeDirectory
from meshd.orbits.contacts.coverage import Span
from meshd.orbits.contacts.link_policy import LinkPolicy
from meshd.orbits.geometry import Geometry
from protocols.jobspec import RegionSpec
from protocols.types import MINUTE, SECOND, Instant, NodeId

AHEAD_NS = MINUTE
"""Lead time with which a successor is prepared before the serving satellite leaves the place."""

SEARCH_NS = 20 * SECOND
"""Real time by which the search for unknown satellites precedes that lead time."""

WINDOW_STEP_NS = 5 * MINUTE
"""Interval at which the period of the computed passes moves on. It is constant in between."""

WINDOW_NS = 20 * MINUTE
"""Length of that period, to which the lead time of a search is added."""

FORESIGHT_NS = WINDOW_NS - WINDOW_STEP_NS
"""Time beyond that lead time for which passes are always known."""

RANKED_MAX = 128
"""Number of surveyed satellites whose whole passes are compared in one search for a successor."""

SitePasses: TypeAlias = Mapping[int, Sequence[Span]]
"""The time spans (rise, set) during which each site is over a place."""


class Place(msgspec.Struct, frozen=True):
    """A location at which a model should be available: a point on the ground, or a client node."""

    name: str
    region: RegionSpec | None = None
    """The point, with its radius and course, or None if the place is not given by coordinates."""
    has_radius: bool = False
    """Whether a satellite must be inside the region's radius, not merely visible from its
    centre.
    """
    node: NodeId | None = None
    """The client node whose location this place follows, or None for a configured place."""


@dataclass(frozen=True, slots=True)
class PlacePasses:
    """The passes of some nodes over a place."""

    passes: Mapping[NodeId, Sequence[Span]]
    """The time spans (rise, set) during which each satellite is over the place."""

    def pass_at(self, node: NodeId | None, at: Instant) -> Span | None:
        """Return the node's pass that includes time `at`, or None if it is not overhead then."""
        spans = () if node is None else self.passes.get(node, ())
        return next((span for span in spans if span[0] <= at < span[1]), None)

    def stays(self, at: Instant) -> dict[NodeId, Instant]:
        """Return the satellites that are over the place at time `at`, each with the time
        it sets.
        """
        return {node: span[1] for node in self.passes if (span := self.pass_at(node, at))}

    def next_to_rise(self, at: Instant, taken: Container[NodeId]) -> tuple[Instant, NodeId] | None:
        """Return the rise time and id of the first satellite not in `taken` to rise after `at`."""
        free = ((node, spans) for node, spans in self.passes.items() if node not in taken)
        rises = ((begin, node) for node, spans in free for begin, _ in spans if begin > at)
        return min(rises, default=None)

    def leaves_at(self, node: NodeId | None, now: Instant) -> Instant:
        """Return when a node's current pass ends, or `now` if it is not overhead."""
        span = self.pass_at(node, now)
        return now if span is None else span[1]


def longest_stay(stays: Mapping[NodeId, Instant], taken: Container[NodeId] = ()) -> NodeId | None:
    """Return the available node that stays over a place longest, or None if there is none.

    Args:
        stays: The time at which each node that is over the place leaves it.
        taken: Nodes that must not be chosen.
    """
    free = (node for node in stays if node not in taken)
    return min(free, key=lambda node: (-stays[node], node), default=None)


class PassFinder:
    """Computes the passes of satellites over places, from a router's geometry.

    Args:
        policy: The link policy, which is needed only for a place without a radius.
    """

    def __init__(self, cluster: Cluster, policy: LinkPolicy | None = None) -> None:
        self._cluster = cluster
        self._policy = policy
        self._lead_ns = AHEAD_NS + cluster.pace.stretch(SEARCH_NS)
        self._contacts: dict[int, SitePasses] = {}
        """The contacts of each station that has been asked about."""
        self._contacts_of: tuple[Geometry, Span] | None = None
        """The geometry and the period for which those were computed."""
        self._claimed: dict[Place, tuple[set[int], dict[int, Sequence[Span]]]] = {}
        """The sites of a lattice that have been examined for each place, and their passes."""
        self._claimed_in: Span | None = None
        """The period for which they were examined."""

    def passes(self, place: Place, now: Instant) -> PlacePasses:
        """Return the current and the coming passes of the known satellites over a place."""
        directory = self._cluster.directory
        if isinstance(directory, LatticeDirectory) and place.region is not None:
            passes = self._claimed_passes(place, directory, now).items()
        else:  # The passes of a plan and the contacts of a station are complete.
            passes = self.site_passes(place, (), now).items()
        return PlacePasses({n: spans for site, spans in passes if (n := directory.node_at(site))})

    def _claimed_passes(
        self, place: Place, directory: LatticeDirectory, now: Instant
    ) -> SitePasses:
        """Return the passes of a lattice's known sites, computing only those of the new ones.

        A station knows a thousand satellites, and meets a few more every second.
        """
        if self._claimed_in != self._window(now):
            self._claimed_in = self._window(now)
            self._claimed = {}
        examined, passes = self._claimed.setdefault(place, (set(), {}))
        if new := directory.claimed.keys() - examined:
            examined |= new
            satellites = filter(directory.geometry.is_satellite, sorted(new))
            passes.update(self.site_passes(place, satellites, now))
        return passes

    def site_passes(self, place: Place, sites: Iterable[int], now: Instant) -> SitePasses:
        """Return the current and the coming passes of at least some satellites, known or not."""
        return self._passes(place, self._window(now), sites)

    def survey(self, place: Place, at: Instant) -> list[int]:
        """Return the satellites that are over a place around `at`, or a sample of thousands."""
        return list(self._passes(place, (at, at + AHEAD_NS), None))

    def is_search_due(self, at: Instant, now: Instant) -> bool:
        """Return whether it is time to look up the satellites for a handover at `at`."""
        return at - now <= self._lead_ns

    def unknown_successors(
        self, place: Place, stays: Collection[Instant], count: int, at: Instant, now: Instant
    ) -> list[int]:
        """Return the sites to look up, best first, so that a place can change hands at `at`.

        The result has the satellites that would stay at least half as long again as the known ones,
        followed by those that rise soon after. Call this only once `is_search_due`.

        Args:
            stays: The time at which each known node that could take over leaves the place.
            count: The number of satellites that are needed.
        """
        until = min(sorted(stays)[-count:]) if len(stays) >= count else at
        passes = self.site_passes(place, self._suggestions(place, at, now), now)
        ranked = sorted(
            (max(begin, at), -finish, site)
            for site, spans in passes.items()
            for begin, finish in spans
            if 2 * (finish - at) > 3 * (until - at)
            if begin <= at or (until == at and begin <= at + self._lead_ns)
        )
        return [site for _, _, site in ranked]

    def _suggestions(self, place: Place, at: Instant, now: Instant) -> Iterator[int]:
        """Yield a sample of the satellites that are over a place soon after `at`, and likely ones.

        A site is likely to have a daemon if a packet has crossed it, or one of its peers.
        """
        surveyed = self.survey(place, at)
        stride = len(surveyed) // RANKED_MAX + 1
        yield from surveyed[now // SECOND % stride :: stride]  # Each search takes another sample.
        hinted = sorted(self._cluster.directory.hinted_sites())
        near = self._passes(place, (now - WINDOW_STEP_NS, at + AHEAD_NS), hinted)
        for site in list(near)[:RANKED_MAX]:
            yield from (site, *self._cluster.geometry.peers_of(site, now))

    def _window(self, now: Instant) -> Span:
        start = now - now % WINDOW_STEP_NS
        return start, start + WINDOW_NS + self._lead_ns

    def _passes(self, place: Place, period: Span, sites: Iterable[int] | None) -> SitePasses:
        """Return the passes of at least some satellites, or of a survey, in at least a period.

        For a ground station these are its planned contacts, which include only the satellites that
        its antennas will track. They are complete, so `sites` is then not even read.
        """
        geometry = self._cluster.geometry
        region = place.region
        site = (
            self._cluster.directory.site(place.node) if place.node else geometry.site_of(place.name)
        )
        passes: SitePasses = {}
        if not geometry.has_orbits:
            return passes
        if region is not None and place.has_radius:
            passes = geometry.passes(region, *period, sites=sites).by_site
        elif site is not None and not (region and region.speed_km_h):
            passes = {} if geometry.is_satellite(site) else self._station_passes(site, period)
        elif region is not None:
            passes = geometry.passes(region, *period, sites=sites, policy=self._policy).by_site
        return {site: spans for site, spans in passes.items() if geometry.is_satellite(site)}

    def _station_passes(self, station: int, period: Span) -> SitePasses:
        """Return the planned contacts of a station as time spans, grouped by peer site."""
        geometry = self._cluster.geometry
        if self._contacts_of != (geometry, period):
            self._contacts_of = geometry, period
            self._contacts = {}
        if station not in self._contacts:
            passes: dict[int, list[Span]] = {}
            for contact in geometry.contacts_of(station, *period):
                passes.setdefault(contact.peer, []).append((contact.begin, contact.finish))
            self._contacts[station] = passes
        return self._contacts[station]
