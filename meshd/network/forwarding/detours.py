"""Spreads a source's datagrams over other paths while the shortest one has a queue that persists.

A detour is specified by the links that it avoids (`Packet.dead`), which relays of every release
honour. They all search the same reduced graph, so a detour has no loop while their views agree.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from itertools import pairwise

import msgspec

from meshd.core import Effect
from meshd.network.forwarding.echo import PING_PORT, PONG_PORT
from meshd.network.forwarding.flow_control import is_datagram
from meshd.network.forwarding.full_links import FullLinks, Link
from meshd.network.forwarding.lanes import frame_bytes
from meshd.routing.route_cache import DeadLinks
from meshd.routing.router import Router
from protocols.bounds import DEAD_LINKS_MAX
from protocols.features import STREAM_PORT
from protocols.forward import Packet
from protocols.types import MILLISECOND, SECOND, Duration, Instant, NodeId

DETOURS_MAX = 8
"""Maximum number of detours to one destination."""

AVOIDED_MAX = DEAD_LINKS_MAX - 2
"""Maximum length of a detour's list of links, which leaves room for links that fail on the way."""

DETOUR_WAIT_NS = 300 * MILLISECOND
"""Longest wait in the queues of a detour. Further packets keep to the shortest path."""

SEARCH_NS = 100 * MILLISECOND
"""Shortest time between two searches for a further detour to one destination."""

REVIEW_NS = SECOND
"""Interval at which the paths to a destination are predicted again, and unused ones forgotten."""

DESTINATIONS_MAX = 256
"""Number of destinations whose paths are remembered. The oldest is forgotten first."""

SINGLE_PATH_PORTS = frozenset((STREAM_PORT, PING_PORT, PONG_PORT))
"""The ports that keep to the shortest path. A stream needs its order, and a ping measures it."""


@dataclass(slots=True)
class _Path:
    avoid: DeadLinks
    """The dead links that select the path, or () for the shortest."""
    links: tuple[Link, ...]
    delay_ns: Duration
    is_used: bool = True
    """Whether the path has been chosen since it was last predicted."""


@dataclass(slots=True)
class _Paths:
    """The paths to one destination. The first is the shortest, and there is none across a gap."""

    paths: list[_Path] = field(default_factory=list)
    review_at: Instant = 0
    search_at: Instant = 0


class Detours:
    """Chooses the path of each datagram that this node sends."""

    def __init__(self, me: NodeId, router: Router, full_links: FullLinks) -> None:
        self._me = me
        self._router = router
        self._full_links = full_links
        self._destinations: dict[NodeId, _Paths] = {}
        self._searches: list[Effect] = []

    def on_routes_changed(self) -> None:
        for known in self._destinations.values():
            known.review_at = 0

    def choose(self, packet: Packet, now: Instant) -> tuple[Packet, list[Effect]]:
        """Return a new packet with the links to avoid, and the searches that a lattice needs."""
        if not self._full_links.are_known(now):
            self._destinations.clear()
            return packet, []
        if not is_datagram(packet) or packet.dead or packet.port in SINGLE_PATH_PORTS:
            return packet, []
        self._searches = []
        known = self._paths_to(packet, now)
        if known.paths:
            path = self._quickest(known, packet, now)
            path.is_used = True
            packet = msgspec.structs.replace(packet, dead=path.avoid)
            for link in path.links[1:]:
                self._full_links.on_sent(link, packet, now)
        return packet, self._searches

    def _paths_to(self, packet: Packet, now: Instant) -> _Paths:
        known = self._destinations.setdefault(packet.destination, _Paths())
        if len(self._destinations) > DESTINATIONS_MAX:
            del self._destinations[next(iter(self._destinations))]
        if now < known.review_at:
            return known
        used = [path.avoid for path in known.paths[1:] if path.is_used]
        known.paths = []
        for avoid in ((), *used):
            if (path := self._predict(packet, avoid, now)) is not None:
                path.is_used = False
                self._add(known, path)
            if not known.paths:
                break
        known.review_at = now + self._router.pace.stretch(REVIEW_NS if known.paths else SEARCH_NS)
        return known

    @staticmethod
    def _add(known: _Paths, path: _Path) -> None:
        if all(path.links != other.links for other in known.paths):
            known.paths.append(path)

    def _quickest(self, known: _Paths, packet: Packet, now: Instant) -> _Path:
        """Return the path on which a packet arrives first, and look for more if all are full."""
        shortest = known.paths[0]
        waits_ns = self._waits_ns(shortest, packet, now)
        if not waits_ns:
            return shortest
        best = shortest
        best_ns = shortest.delay_ns + sum(waits_ns.values())
        longest_ns = min(self._router.pace.stretch(DETOUR_WAIT_NS), (packet.expires_at - now) // 4)
        has_idle_path = False
        for path in known.paths[1:]:
            wait_ns = sum(self._waits_ns(path, packet, now).values())
            has_idle_path |= not wait_ns
            if wait_ns <= longest_ns and path.delay_ns + wait_ns < best_ns:
                best = path
                best_ns = path.delay_ns + wait_ns
        if not has_idle_path and now >= known.search_at and len(known.paths) <= DETOURS_MAX:
            known.search_at = now + self._router.pace.stretch(SEARCH_NS)
            self._search(known, packet, now)
        return best

    def _waits_ns(self, path: _Path, packet: Packet, now: Instant) -> dict[Link, Duration]:
        """Return how long a packet would wait at each link of a path that has a queue."""
        size_bytes = frame_bytes(packet)
        wait_ns = self._full_links.wait_ns
        waits = {link: wait_ns(link, bool(path.avoid), size_bytes, now) for link in path.links}
        return {link: ns for link, ns in waits.items() if ns is not None}

    def _search(self, known: _Paths, packet: Packet, now: Instant) -> None:
        """Add the shortest path that has no full link, by avoiding those that paths run into."""
        me = self._router.address_of(self._me)
        avoid: DeadLinks = ((me, me),)  # This marks a detour (see `is_detour`).
        path: _Path | None = known.paths[0]
        while path is not None:
            full = self._waits_ns(path, packet, now)
            if not full:
                self._add(known, path)
                return
            avoid += tuple(full)
            path = self._predict(packet, avoid, now) if len(avoid) <= AVOIDED_MAX else None

    def _predict(self, packet: Packet, avoid: DeadLinks, now: Instant) -> _Path | None:
        found = self._router.open_path(packet.destination, now, avoid, len(packet.payload))
        self._searches += found.searches
        if not found.addresses:
            return None
        return _Path(avoid, tuple(pairwise(found.addresses)), found.delay_ns)
