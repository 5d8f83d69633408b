"""The paths of one fetch: up to three that share no link, each with a window of its own.

A path is named by the links that its packets avoid (`Packet.dead`), which relays of every release
obey. Its window follows its delay, as in FAST TCP (Wei et al. 2006): links stay full, queues short.
"""

from __future__ import annotations

from dataclasses import dataclass
from itertools import pairwise

from meshd.routing.route_cache import DeadLinks
from meshd.routing.router import Prediction, Router
from protocols.bounds import CHUNK_BYTES_MAX, DEAD_LINKS_MAX
from protocols.types import MILLISECOND, Duration, Instant, NodeId

WINDOW_FIRST = 2
WINDOW_MAX = 48
"""Pieces of one blob that are requested, or received and not yet on disk: 6 MiB."""

PATHS_MAX = 3

QUEUE_NS = 100 * MILLISECOND
"""How long pieces may wait in queues, besides half of their shortest response time."""


@dataclass(slots=True, eq=False)
class FetchPath:
    """One path, by what it avoids, and its window."""

    avoid: DeadLinks = ()
    window: int = WINDOW_FIRST
    shortest_ns: Duration = 0
    """From a request to its piece."""

    def on_piece(self, response_ns: Duration, place: int) -> None:
        """A piece has come that was requested as the last of `place` under way."""
        response_ns = max(1, response_ns)
        self.shortest_ns = min(self.shortest_ns or response_ns, response_ns)
        fitting = -(-place * (3 * self.shortest_ns // 2 + QUEUE_NS) // response_ns)
        if fitting <= place <= WINDOW_FIRST:  # no queue of this fetch: the path has become longer
            self.shortest_ns = max(self.shortest_ns, response_ns // place)
        step = 1 if fitting > min(place, self.window) else -(fitting < self.window)
        self.window = max(WINDOW_FIRST, min(WINDOW_MAX, self.window + step))


def disjoint_paths(router: Router, source: NodeId, me: NodeId, now: Instant) -> list[DeadLinks]:
    """For the best path and for others that are open now and not much longer, what to avoid."""
    best = router.predict(source, me, now, CHUNK_BYTES_MAX)
    found: list[DeadLinks] = [()]
    if best is None:
        return found
    used = set(map(frozenset, pairwise(best.path)))
    avoid = found[0]
    route: Prediction | None = best
    while route is not None and len(found) < PATHS_MAX and len(avoid) < DEAD_LINKS_MAX:
        shared = [link for link in pairwise(route.path) if frozenset(link) in used]
        if shared:
            avoid += (shared[0],)
            route = router.predict(source, me, now, CHUNK_BYTES_MAX, avoid)
        elif len(route.hops) > 2 * len(best.hops) + 2 or _waits(route):
            break
        else:
            found.append(avoid)
            used.update(map(frozenset, pairwise(route.path)))
    return found


def _waits(route: Prediction) -> bool:
    return route.arrive - route.at - sum(hop.arrive - hop.depart for hop in route.hops) > QUEUE_NS
