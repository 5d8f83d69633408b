"""The links of one instant as arrays, and their conversion to a networkx graph."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, NamedTuple

import numpy as np

from meshd.orbits.contacts.trajectory import FloatArray, IntArray
from meshd.orbits.sky.sky import Kind
from protocols.types import MILLISECOND, SECOND, SPEED_OF_LIGHT_KM_S, Instant

if TYPE_CHECKING:
    import networkx as nx

_EDGE_ATTRIBUTES = ("length_km", "delay_ms", "delay_ns", "rate_bps", "back_bps")
"""The columns of `OpenLinks` that each edge of a graph carries."""


class OpenLinks(NamedTuple):
    """The links of one instant as parallel arrays. `a` and `b` are site indices, with a < b."""

    a: IntArray
    b: IntArray
    delay_ns: IntArray
    rate_bps: FloatArray
    """The rate from `a` to `b`, which is the downlink of a ground link."""
    back_bps: FloatArray
    """The rate from `b` to `a`."""

    @property
    def delay_ms(self) -> FloatArray:
        return self.delay_ns / MILLISECOND

    @property
    def length_km(self) -> FloatArray:
        """The distance that light covers in a vacuum during each link's delay."""
        return self.delay_ns / SECOND * SPEED_OF_LIGHT_KM_S

    def touching(self, sites: IntArray, ends: int = 1) -> OpenLinks:
        """Return the links that have at least `ends` of their two ends among some sites."""
        rows = np.isin([self.a, self.b], sites).sum(axis=0) >= ends
        return OpenLinks._make(column[rows] for column in self)

    def graph(
        self, sites: Iterable[int], names: Sequence[str], kinds: Sequence[Kind], at: Instant
    ) -> nx.Graph:
        """Return the links as a graph of the names of `sites`, which must include all ends."""
        import networkx as nx  # imported late: this takes ten times as long as a route search

        graph = nx.Graph(at=at)
        for site in sites:
            graph.add_node(names[site], kind=kinds[site], site=site)
        columns = (getattr(self, name).tolist() for name in ("a", "b", *_EDGE_ATTRIBUTES))
        graph.add_edges_from(
            (names[a], names[b], dict(zip(_EDGE_ATTRIBUTES, values, strict=True)))
            for a, b, *values in zip(*columns, strict=True)
        )
        return graph
