"""The choice among the nodes from which a blob can be fetched.

`SourceChoice` remembers the candidates of one fetch and which of them have failed. `SourceCosts`
predicts how soon each would deliver. docs/design/blobs.md explains the rules.
"""

import math
from collections.abc import Callable
from dataclasses import dataclass, field
from enum import IntEnum
from itertools import pairwise
from typing import NamedTuple

from meshd.cluster.blob_traffic import is_in_orbit
from meshd.cluster.cluster import Cluster
from meshd.cluster.tolerances import TRANSFER
from meshd.core import BlobWanted
from meshd.routing.earliest_arrival import transmission_ns
from meshd.routing.route_rates import REUSE_NS, bottleneck_bps
from meshd.routing.router import Router
from protocols.blob import REFERRALS_MAX
from protocols.types import MILLISECOND, Duration, Instant, NodeId

CANDIDATES_MAX = 16
"""Maximum number of sources that one fetch remembers. Further hints are ignored."""

HINT_HANDICAP_NS = 250 * MILLISECOND
"""Time by which a hinted holder must beat the named source, because the hint may be stale."""

FALLBACK_HANDICAP_NS = TRANSFER.limit_ns
"""Time by which a fallback must beat the named source, as it does when that is behind a gap."""

TYPICAL_BYTES = 16 << 20
"""The size that is assumed for a blob until its first piece has arrived."""

GROUND_WEIGHT = 4
"""Factor on the transmission time of a route with a ground link, which many nodes share."""

SOURCE_FAULTS = ("blob-missing", "fetch-timeout", "hash-mismatch", "size-changed", "piece-length")
"""The error codes that describe one source, and say nothing about this node or other sources."""


@dataclass(slots=True)
class SourceChoice:
    """The candidate sources of one fetch, and what the present one has answered."""

    named: NodeId
    """The source that the latest `BlobWanted` named, whose error is reported if all fail."""
    handicaps: dict[NodeId, Duration] = field(default_factory=dict)
    """Every candidate, with the time that is added to its predicted delivery."""
    failed: dict[NodeId, str] = field(default_factory=dict)
    """The candidates that are not asked again, each with its error code."""
    passed_over: set[NodeId] = field(default_factory=set)
    """The candidates that were silent or stalled. They are asked again only as a last resort."""
    referred: list[NodeId] = field(default_factory=list)
    """The holders to which sources have referred this fetch."""
    contributors: set[NodeId] = field(default_factory=set)
    """The nodes whose pieces are in the partial blob."""
    since: Instant = 0
    """Time at which the present source was chosen."""
    has_answered: bool = False
    """Whether the present source has sent a piece, or has reported that one is coming."""
    upstream: tuple[NodeId, ...] = ()
    """The nodes for which the present source waits, as it has last reported."""
    upstream_progress: int | None = None
    """The progress count that the present source has reported, or None unless it makes us wait."""
    is_upstream_stalled: bool = False

    def add(self, wanted: BlobWanted, me: NodeId) -> bool:
        """Add the sources of a request, and return whether it names a new one."""
        known = (self.named, len(self.handicaps))
        if wanted.source != me:
            if self.named != wanted.source and self.named in self.handicaps:
                self.handicaps[self.named] = HINT_HANDICAP_NS
            if wanted.source not in self.handicaps and len(self.handicaps) >= CANDIDATES_MAX:
                del self.handicaps[next(iter(self.handicaps))]
            self.named = wanted.source
            self.handicaps[wanted.source] = 0
            if self.failed.get(wanted.source) in ("blob-missing", "fetch-timeout"):
                del self.failed[wanted.source]
        hints = [(node, HINT_HANDICAP_NS) for node in wanted.others]
        hints += [(node, FALLBACK_HANDICAP_NS) for node in wanted.fallbacks]
        for node, handicap_ns in hints:
            if node != me and len(self.handicaps) < CANDIDATES_MAX:
                self.handicaps.setdefault(node, handicap_ns)
        return known != (self.named, len(self.handicaps))

    @property
    def may_be_referred(self) -> bool:
        return len(self.referred) < REFERRALS_MAX

    def is_fallback(self, node: NodeId) -> bool:
        """Return whether a candidate is known only as a node that keeps backup copies."""
        return self.handicaps.get(node) == FALLBACK_HANDICAP_NS

    def admit(self, holder: NodeId) -> bool:
        """Make the holder of a referral a candidate, or return False if it must not be asked.

        A referral is newer than an earlier `Missing`, but it does not excuse wrong data.
        """
        if self.failed.get(holder, "blob-missing") != "blob-missing":
            return False
        self.failed.pop(holder, None)
        self.passed_over.discard(holder)
        self.handicaps[holder] = 0
        return True

    def on_chosen(self, now: Instant) -> None:
        """Forget the answers of the previous source."""
        self.since = now
        self.has_answered = False
        self.stop_waiting()

    def stop_waiting(self) -> None:
        self.upstream = ()
        self.upstream_progress = None
        self.is_upstream_stalled = False

    def final_code(self, code: str) -> str:
        """Return the error code of a fetch whose last source has failed with `code`."""
        return self.failed.get(self.named, code) if code in SOURCE_FAULTS else code


class Reach(IntEnum):
    """How a node can be reached, from best to worst."""

    IN_CONTACT = 0
    BEHIND_GAP = 1
    NO_ROUTE = 2


class _Route(NamedTuple):
    """The predicted route from a source to this node."""

    reach: Reach
    answer_ns: Duration = 0
    """The time until a request is answered, including any gap."""
    rate_bps: float = math.inf
    """The rate of the slowest link, divided by `GROUND_WEIGHT` if there is a ground link."""


class SourceCosts:
    """Predicts how soon each candidate would deliver a blob to this node.

    Args:
        backlog_bytes: Returns the bytes of at least some priority that this node already awaits
            from a source.
    """

    def __init__(
        self,
        me: NodeId,
        router: Router,
        cluster: Cluster,
        backlog_bytes: Callable[[NodeId, int], int],
    ) -> None:
        self._me = me
        self._cluster = cluster
        self._router = router
        self._backlog_bytes = backlog_bytes
        self._routes: dict[NodeId, _Route] = {}
        self._until: Instant = 0

    def forget_routes(self) -> None:
        self._routes = {}

    def reach(self, node: NodeId, now: Instant) -> Reach:
        return self._route(node, now).reach

    def ranked(
        self, choice: SourceChoice, priority: int, size: int | None, now: Instant
    ) -> list[NodeId]:
        """Return the candidates that have not failed, with the one that delivers first in front.

        A hint is left out while it has no route. The named source never is, and it wins ties.
        """
        nodes = [node for node in choice.handicaps if node not in choice.failed]
        if nodes == [choice.named]:
            return nodes

        def cost(node: NodeId) -> tuple[Reach, bool, Duration, bool]:
            route = self._route(node, now)
            size_bytes = (size or TYPICAL_BYTES) + self._backlog_bytes(node, priority)
            delivery_ns = route.answer_ns + transmission_ns(size_bytes, route.rate_bps)
            delivery_ns += choice.handicaps[node]
            return route.reach, node in choice.passed_over, delivery_ns, node != choice.named

        usable = (n for n in nodes if n == choice.named or self.reach(n, now) != Reach.NO_ROUTE)
        return sorted(usable, key=cost)

    def _route(self, node: NodeId, now: Instant) -> _Route:
        if not self._until - REUSE_NS <= now < self._until:
            self._routes = {}
            self._until = now + REUSE_NS
        if node not in self._routes:
            self._routes[node] = self._predict(node, now)
        return self._routes[node]

    def _predict(self, node: NodeId, now: Instant) -> _Route:
        router = self._router
        if self._cluster.directory.is_gone(node):
            return _Route(Reach.NO_ROUTE)
        window = router.exchange_window(node, now)
        path = router.predict(node, self._me, window.begin)
        if path is None:
            return _Route(Reach.NO_ROUTE)
        gap_ns = window.begin - now + window.wait_ns
        sides = pairwise(is_in_orbit(self._cluster.directory, each) for each in path.path)
        weight = GROUND_WEIGHT if any(a != b for a, b in sides) else 1
        reach = Reach.BEHIND_GAP if gap_ns else Reach.IN_CONTACT
        return _Route(reach, gap_ns + 2 * path.travel_ns, bottleneck_bps(router, path) / weight)
