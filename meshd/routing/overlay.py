"""A node's corrections to the contact plan: absent and drained nodes, dead and standing links.

Earliest-arrival searches take an `Overlay` along with the plan. For queries that take only a plan,
`without_failures` applies the overlay to a copy of the plan.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from functools import lru_cache
from types import MappingProxyType

import numpy as np

from meshd.orbits.contacts.plan import WHOLE, ContactPlan, plan_with_rows
from meshd.orbits.kernels.earliest_arrival import ArrivalLabels, Corrections
from protocols.types import Duration, Instant

_COLUMNS_MAX = 4
"""Maximum number of graph sizes for which the array form of an overlay is cached."""

_VARIANTS_MAX = 16
"""Maximum number of results of `between` and `leaving` that are cached with an overlay."""

_NONE: Mapping[int, tuple[tuple[int, Duration], ...]] = MappingProxyType({})
"""A shared, read-only empty mapping: the default for an overlay without standing links."""


@dataclass(frozen=True, slots=True)
class Overlay:
    """The differences between a contact plan and the network as one node knows it."""

    absent: frozenset[int] = frozenset()
    """Sites without a live daemon. They can be neither a relay nor an end of a route."""
    dead: frozenset[tuple[int, int]] = frozenset()
    """Planned or standing links that must not be used, as pairs with the lower vertex first."""
    standing: Mapping[int, tuple[tuple[int, Duration], ...]] = field(default_factory=lambda: _NONE)
    """The always-open links of each vertex, as (peer, delay_ns) pairs.

    A link that works in both directions is listed at both ends. Vertices from `plan.n_sites`
    upwards are nodes without an orbit.
    """
    drained: frozenset[int] = frozenset()
    """Vertices that relay nothing. They can be an end of a route, but never lie within one."""
    vacant: frozenset[int] = field(default=frozenset(), compare=False)
    """The absent sites at which no node is known at all, as opposed to one that has failed."""
    _columns: dict[int, Corrections] = field(
        default_factory=dict, init=False, repr=False, compare=False
    )
    _variants: dict[tuple[frozenset[int], frozenset[int]], Overlay] = field(
        default_factory=dict, init=False, repr=False, compare=False
    )
    searches: dict[tuple[int, int], ArrivalLabels] = field(
        default_factory=dict, init=False, repr=False, compare=False
    )
    """Cached searches over the standing links alone, keyed by source and number of vertices."""

    def with_dead(self, links: Iterable[tuple[int, int]]) -> Overlay:
        """Return a copy with further dead links, each with its lower vertex first."""
        return replace(self, dead=self.dead.union(links))

    def between(self, source: int, target: int) -> Overlay:
        """Return the overlay for one route, with every drained vertex but its ends absent."""
        if not self.drained:
            return self
        return self._variant(self.drained - {source, target}, frozenset())

    def leaving(self, source: int) -> Overlay:
        """Return the overlay without the standing links out of drained vertices but `source`."""
        return self._variant(frozenset(), self.drained - {source})

    def undrained(self) -> Overlay:
        """Return the overlay as it would be if every drain ended."""
        return self._variant(frozenset(), frozenset()) if self.drained else self

    def _variant(self, absent: frozenset[int], leaves: frozenset[int]) -> Overlay:
        """Return a cached copy that expresses drains in the terms which the kernels know.

        Args:
            absent: Further absent vertices.
            leaves: The vertices that lose their outgoing standing links.
        """
        if (absent, leaves) not in self._variants:
            if len(self._variants) >= _VARIANTS_MAX:
                self._variants.clear()
            standing = {v: () if v in leaves else links for v, links in self.standing.items()}
            self._variants[absent, leaves] = Overlay(
                self.absent | absent, self.dead, standing, vacant=self.vacant
            )
        return self._variants[absent, leaves]

    def columns(self, vertices: int) -> Corrections:
        """Return the overlay as cached arrays for the kernels, covering at least `vertices`."""
        if not (self.absent or self.dead or self.standing):
            return _no_corrections(vertices)
        columns = self._columns.get(vertices)
        if columns is None:
            if len(self._columns) >= _COLUMNS_MAX:
                self._columns.clear()
            columns = self._columns[vertices] = self._corrections(vertices)
        return columns

    def _corrections(self, vertices: int) -> Corrections:
        ends = [peer for links in self.standing.values() for peer, _ in links]
        named = (*self.standing, *ends, *self.absent)
        vertices = max(vertices, 1 + max(named, default=-1))
        absent = np.zeros(vertices, dtype=np.bool_)
        absent[sorted(self.absent)] = True
        keys = sorted(low << 32 | high for low, high in self.dead)
        count = np.zeros(vertices + 1, dtype=np.int64)
        links: list[tuple[int, Duration]] = []
        for vertex in sorted(self.standing):
            count[vertex + 1] = len(self.standing[vertex])
            links += self.standing[vertex]
        return Corrections(
            absent=absent,
            dead=np.array(keys, dtype=np.int64),
            first=np.cumsum(count),
            peer=np.array([peer for peer, _ in links], dtype=np.int32),
            delay_ns=np.array([delay for _, delay in links], dtype=np.int64),
        )


@lru_cache(maxsize=_COLUMNS_MAX)
def _no_corrections(vertices: int) -> Corrections:
    """Return the arrays of an empty overlay. Most nodes have no corrections, and share these."""
    return Corrections(
        absent=np.zeros(vertices, np.bool_),
        dead=np.empty(0, np.int64),
        first=np.zeros(vertices + 1, np.int64),
        peer=np.empty(0, np.int32),
        delay_ns=np.empty(0, np.int64),
    )


EMPTY = Overlay()
"""The overlay without corrections, under which the network is exactly as planned."""


def without_failures(plan: ContactPlan, overlay: Overlay, now: Instant) -> ContactPlan:
    """Return a copy of the plan without the contacts that the overlay rules out.

    An absent site loses all its contacts. A dead link loses only the contact that is open at `now`,
    because it may work again in the next one. Standing links are not added. The copy shares no
    cache with the original, so another thread may use it.
    """
    whole = plan_with_rows(plan, np.arange(plan.n_contacts))
    absent = np.zeros(plan.n_sites, dtype=bool)
    absent[[site for site in overlay.absent if site < plan.n_sites]] = True
    failed = absent[plan.a] | absent[plan.b]
    for a, b in sorted(overlay.dead):
        failed |= (plan.a == a) & (plan.b == b) & (plan.begin <= now) & (now < plan.finish)
    if not failed.any():
        return whole
    rest = plan_with_rows(plan, np.flatnonzero(~failed))
    rest.cache[WHOLE] = whole
    return rest
