"""The paths that a node in a lattice knows, and the searches for those that it lacks.

As in Dynamic Source Routing (RFC 4728), a path comes from a search or from a packet that has
arrived: its path in reverse leads back to its source, around whatever it had to avoid.
"""

from collections.abc import Sequence
from typing import NamedTuple, TypeAlias

import numpy as np
from numpy.typing import NDArray

from meshd.base.waits import Pace
from meshd.core import FindPath, PathFound
from meshd.orbits.lattice import Avoid, PathFinder
from meshd.routing.route_cache import DeadLinks
from protocols.forward import site_address
from protocols.types import SECOND, Instant, NodeId

KNOWN_PATHS_MAX = 1_024
"""Maximum number of paths that a node in a lattice caches. The oldest is dropped first."""

SEARCHES_MAX = 16
"""Maximum number of a node's unanswered searches. Packets that need another wait for their turn."""

NO_PATH_NS = 2 * SECOND
"""Time for which a search that found no path is not repeated, unless a link comes up."""

PathKey: TypeAlias = tuple[NodeId, DeadLinks]
"""The key of a path: the address that it leads to, and the links that it must avoid."""


class KnownPath(NamedTuple):
    """A path from this node, as addresses including both ends, or () if there is none."""

    addresses: tuple[NodeId, ...]
    until: Instant


class PathCache:
    """A bounded cache of paths, which also keeps one search from being requested twice."""

    def __init__(self, pace: Pace) -> None:
        self._pace = pace
        self._paths: dict[PathKey, KnownPath] = {}
        self._searches: dict[int, PathKey] = {}
        self._search_count = 0

    def __len__(self) -> int:
        return len(self._paths)

    def get(self, key: PathKey, now: Instant) -> tuple[NodeId, ...] | None:
        """Return the cached path, () if there is known to be none, or None if nothing is known."""
        known = self._paths.get(key)
        return known.addresses if known is not None and now < known.until else None

    def put(self, key: PathKey, path: KnownPath) -> None:
        self._paths.pop(key, None)
        self._paths[key] = path
        if len(self._paths) > KNOWN_PATHS_MAX:
            del self._paths[next(iter(self._paths))]

    def forget_failures(self) -> None:
        self._paths = {key: path for key, path in self._paths.items() if path.addresses}

    def forget_through(self, neighbour: NodeId) -> None:
        """Discard the paths whose first hop leads to the address `neighbour`."""
        paths = self._paths.items()
        self._paths = {key: path for key, path in paths if neighbour not in path.addresses[1:2]}

    def begin_search(self, key: PathKey) -> int | None:
        """Return the number of a new search, or None if it is running already or must wait."""
        if key in self._searches.values() or len(self._searches) >= SEARCHES_MAX:
            return None
        self._search_count += 1
        self._searches[self._search_count] = key
        return self._search_count

    def end_search(self, found: PathFound, now: Instant) -> None:
        """Cache the result of a search.

        A path is kept for at least a second, even if a link has ended during the search. Otherwise
        a slow computer could search forever, whereas a relay can repair the path.
        """
        key = self._searches.pop(found.search, None)
        if key is not None:
            valid_ns = self._pace.stretch(SECOND if found.sites else NO_PATH_NS)
            until = max(found.until, now + valid_ns)
            self.put(key, KnownPath(tuple(map(site_address, found.sites)), until))


def without_loops(path: Sequence[NodeId]) -> tuple[NodeId, ...]:
    """Return a path without the excursions that lead back to a node that it has visited."""
    kept: dict[NodeId, None] = {}
    for address in path:
        while address in kept:
            kept.popitem()
        kept[address] = None
    return tuple(kept)


def search_path(finder: PathFinder, request: FindPath) -> PathFound:
    """Perform a `FindPath` effect. This may take a quarter of a second, and releases the GIL."""
    bitmaps: list[NDArray[np.uint8] | None] = [None]
    if request.alive is not None:
        size = -(-finder.lattice.n_satellites // 8)
        bitmaps = [np.frombuffer(request.alive.ljust(size, b"\0"), np.uint8), None]
    for alive in bitmaps:
        avoid = Avoid(request.dead_sites, request.dead_links, alive, source_peers=request.exits)
        path = finder.find(request.source, request.target, request.at, avoid)
        if path.sites:
            break
    return PathFound(request.search, path.sites, path.until)
