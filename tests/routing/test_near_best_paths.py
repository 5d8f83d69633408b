"""Tests the cost-to-target search behind near-shortest paths against SciPy's Dijkstra."""

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st
from scipy.sparse import csr_matrix
from scipy.sparse.csgraph import dijkstra

from meshd.orbits.kernels.near_shortest_paths import Arcs, costs_to

pytestmark = pytest.mark.long


@given(st.integers(0, 2**32), st.integers(2, 40), st.sampled_from([0.5, 3.0, np.inf]))
def test_least_costs_equal_those_of_scipy(seed: int, sites: int, limit: float) -> None:
    rng = np.random.default_rng(seed)
    pairs = np.unique(np.sort(rng.integers(0, sites, (3 * sites, 2)), axis=1), axis=0)
    pairs = pairs[pairs[:, 0] < pairs[:, 1]]
    cost = rng.exponential(size=len(pairs)) + 1e-6
    ends = np.concatenate([pairs, pairs[:, ::-1]])
    order = np.argsort(ends[:, 0], kind="stable")
    first = np.searchsorted(ends[order, 0], np.arange(sites + 1))
    arcs = Arcs(first, ends[order, 1], np.tile(np.arange(len(pairs)), 2)[order])
    matrix = csr_matrix((cost[arcs.link], arcs.peer, first), (sites, sites))
    target = int(rng.integers(sites))
    expected = dijkstra(matrix, indices=target, limit=limit)
    assert np.allclose(costs_to(arcs, cost, target, limit), expected, rtol=1e-12)
