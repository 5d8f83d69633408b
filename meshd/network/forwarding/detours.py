"""Spreads a source's datagrams over other paths while the shortest one has a queue that persists.

A detour is specified by the links that it avoids (`Packet.dead`), which relays of every release
honour. They all search the same reduced graph, so a detour has no loop while their views agree.

If the full link is a far one, datagrams for which no path has room are *held back* at the source.
Sent on, they would fill the links before it, only to wait.
"""

import math
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import pairwise

import msgspec

from meshd.cluster.cluster import Cluster
from meshd.core import Effect
from meshd.network.forwarding.custody import Custody, CustodyStore
from meshd.network.forwarding.fair_queue import Flow
from meshd.network.forwarding.full_links import FullLinks, Link
from meshd.network.forwarding.lanes import frame_bytes
from meshd.routing.route_cache import DeadLinks
from meshd.routing.router import Router
from protocols.bounds import DEAD_LINKS_MAX
from protocols.forward import FlowKind, Packet
from protocols.types import MILLISECOND, SECOND, Duration, Instant, NodeId

DETOURS_MAX = 8
"""Maximum number of detours to one destination."""

AVOIDED_MAX = DEAD_LINKS_MAX - 2
"""Maximum length of a detour's list of links, which leaves room for links that fail on the way."""

ROOM_NS = 300 * MILLISECOND
"""Wait in the queues of a path up to which the path has room, for a packet that lives long."""

RELEASE_NS = 50 * MILLISECOND
"""Interval at which the packets that are held back look for room."""

RELEASE_GROWTH = 1.25
"""Factor by which each release may exceed the last, because an untried path may be slow."""

SEARCH_NS = 100 * MILLISECOND
"""Shortest time between two searches for a further detour to one destination."""

SEARCH_STEPS = 20
"""Maximum number of paths that one such search examines."""

REVIEW_NS = SECOND
"""Interval at which the paths to a destination are predicted again, and unused ones forgotten."""

DESTINATIONS_MAX = 256
"""Number of destinations whose paths are remembered. The oldest is forgotten first."""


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
    released_bytes: int = 0
    """The size of the latest release of packets that were held back."""


class Detours:
    """Chooses the path of each datagram that this node sends."""

    def __init__(
        self,
        me: NodeId,
        router: Router,
        cluster: Cluster,
        custody: CustodyStore,
        full_links: FullLinks,
    ) -> None:
        self._me = me
        self._router = router
        self._cluster = cluster
        self._full_links = full_links
        self._destinations: dict[NodeId, _Paths] = {}
        self._custody = custody
        self._searches: list[Effect] = []
        self._release_at: Instant = 0

    def next_deadline(self) -> Instant | None:
        return self._release_at if self._custody.held_back else None

    def take_searches(self) -> list[Effect]:
        """Return the path searches that a lattice needs for the choices made so far."""
        searches = self._searches
        self._searches = []
        return searches

    def on_routes_changed(self) -> None:
        for known in self._destinations.values():
            known.review_at = 0

    def choose(self, custody: Custody, now: Instant) -> Custody | None:
        """Return a new packet with the links to avoid, or None if it is held back.

        It is held back for at most half its lifetime, after which its timer fires.
        """
        packet = custody.packet
        held_back = self._custody.held_back
        if not (held_back or self._full_links.are_known(now)):
            self._destinations.clear()
            return custody
        if packet.dead or Flow.of(packet).kind is not FlowKind.DATAGRAM:
            return custody
        if packet.destination not in held_back and (routed := self._with_path(packet, now)):
            return routed
        if not held_back:
            self._release_at = now + self._cluster.pace.stretch(RELEASE_NS)
        self._custody.update(
            Custody(packet, None, (now + packet.expires_at) // 2, is_held_back=True)
        )
        return None

    def release(self, now: Instant) -> Iterator[Custody]:
        """Yield the held packets that have a path now. Route each before asking for the next."""
        held_back = self._custody.held_back
        if not held_back or now < self._release_at:
            return
        interval_ns = self._cluster.pace.stretch(RELEASE_NS)
        self._release_at = now + interval_ns
        for queue in list(held_back.values()):
            known = self._paths_to(self._custody.packets[queue.head()].packet, now)
            allowed_bytes = RELEASE_GROWTH * known.released_bytes
            if byte_ns := self._far_byte_ns(known, now):
                allowed_bytes = max(allowed_bytes, 2 * interval_ns / byte_ns)
            known.released_bytes = 0
            while queue and known.released_bytes <= allowed_bytes:
                packet = self._custody.packets[queue.head()].packet
                if (routed := self._with_path(packet, now)) is None:
                    break
                known.released_bytes += frame_bytes(packet)
                yield routed

    def _with_path(self, packet: Packet, now: Instant) -> Custody | None:
        """Give a packet the path on which it arrives first, or return None to hold it back."""
        known = self._paths_to(packet, now)
        if known.paths:
            path = self._quickest(known, packet, now)
            if path is None and self._far_byte_ns(known, now):
                return None
            path = path or known.paths[0]
            path.is_used = True
            packet = msgspec.structs.replace(packet, dead=path.avoid)
            for link in path.links[1:]:
                self._full_links.on_sent(link, packet, now)
        return Custody(packet, None, now)

    def _far_byte_ns(self, known: _Paths, now: Instant) -> float:
        return self._full_links.far_byte_ns(known.paths[0].links, now) if known.paths else 0.0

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
        known.review_at = now + self._cluster.pace.stretch(REVIEW_NS if known.paths else SEARCH_NS)
        return known

    @staticmethod
    def _add(known: _Paths, path: _Path) -> None:
        if all(path.links != other.links for other in known.paths):
            known.paths.append(path)

    def _quickest(self, known: _Paths, packet: Packet, now: Instant) -> _Path | None:
        """Return the quickest of the paths that have room, and look for more if none is idle."""
        if not self._waits_ns(known.paths[0], packet, now):
            return known.paths[0]
        lifetime_ns = packet.expires_at - packet.sent_at
        room_ns = min(self._cluster.pace.stretch(ROOM_NS), lifetime_ns // 8)
        best = None
        best_ns = math.inf
        has_idle_path = False
        for path in known.paths:
            if path.avoid and 2 * path.delay_ns > packet.expires_at - now:
                continue
            waits_ns = self._waits_ns(path, packet, now)
            wait_ns = sum(waits_ns.values())
            has_idle_path |= not waits_ns
            if wait_ns <= room_ns and path.delay_ns + wait_ns < best_ns:
                best = path
                best_ns = path.delay_ns + wait_ns
        if not has_idle_path and now >= known.search_at:
            known.search_at = now + self._cluster.pace.stretch(SEARCH_NS)
            self._search(known, packet, now)
        return best

    def _waits_ns(self, path: _Path, packet: Packet, now: Instant) -> dict[Link, Duration]:
        """Return how long a packet would wait at each link of a path that has a queue."""
        size_bytes = frame_bytes(packet)
        kind = FlowKind.DETOUR if path.avoid else FlowKind.DATAGRAM
        wait_ns = self._full_links.wait_ns
        waits = {link: wait_ns(link, kind, size_bytes, now) for link in path.links}
        return {link: ns for link, ns in waits.items() if ns is not None}

    def _search(self, known: _Paths, packet: Packet, now: Instant) -> None:
        """Look for a path that is quicker than the known ones, given the waits at full links.

        Each step avoids the fullest link of the latest path. A link that cannot be avoided stays.
        """
        me = self._router.address_of(self._me)
        path = _Path(((me, me),), known.paths[0].links, known.paths[0].delay_ns)
        best = None
        best_ns = min(self._arrival_ns(each, packet, now) for each in known.paths)
        needed: set[Link] = set()
        for _ in range(SEARCH_STEPS):
            waits_ns = self._waits_ns(path, packet, now)
            full = [link for link in waits_ns if link not in needed]
            if not full or len(path.avoid) == AVOIDED_MAX:
                break
            fullest = max(full, key=waits_ns.__getitem__)
            other = self._predict(packet, (*path.avoid, fullest), now)
            if other is None:
                needed.add(fullest)
                continue
            path = other
            if (arrival_ns := self._arrival_ns(path, packet, now)) < best_ns:
                best = path
                best_ns = arrival_ns
        if best is not None:
            if len(known.paths) > DETOURS_MAX:
                known.paths.remove(
                    max(known.paths[1:], key=lambda p: self._arrival_ns(p, packet, now))
                )
            self._add(known, best)

    def _arrival_ns(self, path: _Path, packet: Packet, now: Instant) -> Duration:
        return path.delay_ns + sum(self._waits_ns(path, packet, now).values())

    def _predict(self, packet: Packet, avoid: DeadLinks, now: Instant) -> _Path | None:
        found = self._router.open_path(packet.destination, now, avoid, len(packet.payload))
        self._searches += found.searches
        if not found.addresses:
            return None
        return _Path(avoid, tuple(pairwise(found.addresses)), found.delay_ns)
