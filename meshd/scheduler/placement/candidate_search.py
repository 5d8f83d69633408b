"""The search for the nearest candidate nodes, with a cache of each node's assessment."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import islice
from typing import NamedTuple, TypeAlias

from meshd.cluster.cluster import Cluster
from meshd.cluster.tolerances import PLACEMENT
from meshd.orbits.contacts.plan import ContactPlan
from meshd.routing.route_cache import NOWHERE, Delays
from meshd.routing.router import Router
from meshd.scheduler.placement.candidates import (
    CROWDED_NS,
    Candidate,
    utilization,
)
from meshd.scheduler.placement.reputation import Reputation
from protocols.types import SECOND, Instant, NodeId

NEAREST_MAX = 168
"""Number of nearest nodes considered for a shard, about eight hops in a grid.

Placing work farther away costs more link capacity than the time saved is worth.
"""

FARTHER_MAX = 3 * NEAREST_MAX
"""Number of nodes considered for a shard when the nearest are saturated or a link is congested."""

BUSY_UTILIZATION = 0.9
"""Slot utilization of the nearest nodes above which more distant nodes are examined too."""

UTILIZATION_GAP = 0.1
"""Amount by which distant nodes' utilization must be below that of the nearest to consider them."""

Assessment: TypeAlias = tuple[Candidate | str, Instant]
"""A node's `Candidate`, or the reason why it is not one, and the time when that result expires."""

NOT_ASSESSED: Assessment = ("", 0)
"""An already expired assessment, used as the default for a node that is not in the cache."""


class SchedulerDelays(NamedTuple):
    """The inputs to assessing candidates: the kind of work and two tables of one-way delays.

    `to` holds the delays from the coordinator to every node, and `back` those from the sink.
    """

    kind: str
    to: Delays
    back: Delays

    def same(self, other: SchedulerDelays) -> bool:
        """Return whether `other` has the same kind and the identical delay table objects.

        Identity is enough because the router creates new tables every second.
        """
        return self.kind == other.kind and self.to is other.to and self.back is other.back


class CandidateSearch:
    """Lists the candidates for a kind of work, nearest first, and decides how many to consider.

    It is queried for every placement, so it caches each assessment until something changes.

    Args:
        assess: Returns a node's `Candidate`, or the reason why it is not one.
        holds_until: Returns the time at which such a result expires if no message arrives.
    """

    def __init__(
        self,
        router: Router,
        cluster: Cluster,
        reputation: Reputation,
        assess: Callable[[NodeId, SchedulerDelays, Instant], Candidate | str],
        holds_until: Callable[[Candidate | str, Instant], Instant],
    ) -> None:
        self._router = router
        self._cluster = cluster
        self._reputation = reputation
        self._assess_anew = assess
        self._holds_until = holds_until
        self._delays = SchedulerDelays("", NOWHERE, NOWHERE)
        """The delay tables of the latest query. The caches below were computed from them."""
        self.nearest: list[NodeId] = []
        self._assessed: dict[NodeId, Assessment] = {}
        self._assessed_before: dict[NodeId, Assessment] = {}
        """The assessments made with the previous delay tables, reused if only delays changed."""
        self._plan: ContactPlan | None = None
        self._looks_farther = (0, False)
        """The time at which distant nodes were last examined, and whether they were less busy."""

    def clear(self) -> None:
        """Discard all cached assessments."""
        self._assessed = {}
        self._assessed_before = {}

    def reassess(self, node: NodeId) -> None:
        """Invalidate the cached assessment of a node whose load may have changed."""
        self._assessed.pop(node, None)
        self._assessed_before.pop(node, None)

    def set_delays(self, delays: SchedulerDelays) -> None:
        """Switch to new delay tables, keeping the previous assessments if they can be reused."""
        if delays.to is not self._delays.to:
            self.nearest = delays.to.nearest()
        if not delays.same(self._delays):
            is_same_kind = delays.kind == self._delays.kind
            if not is_same_kind:
                self._looks_farther = (0, False)
            lasts = is_same_kind and self._router.plan is self._plan
            self._delays = delays
            self._plan = self._router.plan
            self._assessed_before = self._assessed if lasts else {}
            self._assessed = {}

    def able(self, now: Instant, nodes: Iterable[NodeId] | None = None) -> Iterator[Candidate]:
        """Yield those of `nodes` that can be given work; by default of all nodes, nearest first."""
        assessed = self._assessed
        suspects = self._cluster.directory.suspects
        trusts = self._reputation.trusts
        for node in self.nearest if nodes is None else nodes:
            candidate, until = assessed.get(node, NOT_ASSESSED)
            if now >= until:
                candidate = self._assess(node, now)
            if isinstance(candidate, Candidate) and node not in suspects and trusts(node, now):
                yield candidate

    def count(self, now: Instant) -> int:
        """Return how many of the nearest candidates to consider.

        The search widens in two cases. If a local link is congested, distant nodes may be reachable
        over other links. If this node is a hot spot, its neighbours are all busy while more distant
        nodes are not.
        """
        if self._router.link_load.longest_ns(now) > CROWDED_NS:
            return FARTHER_MAX
        if now - self._looks_farther[0] >= SECOND:
            is_worth_it = False
            if (busy := _utilization(list(islice(self.able(now), NEAREST_MAX)))) > BUSY_UTILIZATION:
                far = list(islice(self.able(now), NEAREST_MAX, FARTHER_MAX))
                is_worth_it = bool(far) and _utilization(far) < busy - UTILIZATION_GAP
            self._looks_farther = (now, is_worth_it)
        return FARTHER_MAX if self._looks_farther[1] else NEAREST_MAX

    def _assess(self, node: NodeId, now: Instant) -> Candidate | str:
        """Assess a node and cache the result. If only the delays have changed, update
        just those.
        """
        delays = self._delays
        candidate, until = self._assessed_before.get(node, NOT_ASSESSED)
        to_ns = delays.to.get(node)
        back_ns = to_ns if delays.back is delays.to else delays.back.get(node)
        is_near = to_ns is not None and not PLACEMENT.is_gap(to_ns) and back_ns is not None
        if now >= until or isinstance(candidate, str) or not is_near:
            candidate = self._assess_anew(node, delays, now)
            until = self._holds_until(candidate, now)
        else:
            candidate = Candidate(*candidate[:4], to_ns, back_ns, *candidate[6:])
        self._assessed[node] = (candidate, until)
        return candidate


def _utilization(candidates: Sequence[Candidate]) -> float:
    idle = sum(c.slots if c.free is None else c.free for c in candidates if not c.wait_ns)
    return utilization(sum(c.slots for c in candidates), idle)
