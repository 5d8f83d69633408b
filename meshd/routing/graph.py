"""Converts a contact plan to the arrays that the compiled searches use.

The graph is cached in the plan, so it is built once for all nodes that share that plan.
"""

from __future__ import annotations

import numpy as np

from meshd.orbits.contacts.plan import ContactPlan, FixedLightTimes
from meshd.orbits.kernels.graph import ContactMultigraph, arcs_by_site, snapshot_at
from meshd.orbits.kernels.light_time import TrajectoryKnots, cubics_from
from protocols.types import SECOND, SPEED_OF_LIGHT_KM_S, Instant

STEPS_MAX = 2
"""Number of trajectory steps whose cubic coefficients are cached per plan.

A step is the interval between two knots. A search may begin in one step and end in the next.
"""

MILLISECOND_SHIFT = 20
"""Default width of the search's buckets as a power of two: 2^20 ns is about 1 ms."""

_SHORT_NS = 1 << 31
"""Limit (about 2.1 s) below which light times fit in 32-bit integers."""

_NOWHERE = TrajectoryKnots(0, 1, np.empty((1, 0, 3)), np.empty((1, 0, 3)), 0, np.empty((0, 12)))
"""An empty trajectory, the placeholder for graphs whose light times need no positions."""


NO_GRAPH = ContactMultigraph(
    np.zeros(1, np.int64),
    np.empty(0, np.int32),
    np.empty(0, np.int64),
    np.empty(0, np.int64),
    np.empty(0),
    np.empty(0, np.int32),
    np.empty(0, np.int32),
    np.empty(0, np.bool_),
    np.empty(0, np.int32),
    np.empty(0, np.int32),
    _NOWHERE,
    MILLISECOND_SHIFT,
)
"""The empty graph, which is searched when a node has no contact plan."""


def graph_of(plan: ContactPlan) -> ContactMultigraph | None:
    """Return the plan's contacts as adjacency arrays, in the order of `contacts_of`.

    Returns:
        The cached graph, or None if the plan's light times come from an arbitrary Python function.
            Compiled code can use only a trajectory or fixed light times.
    """
    if "graph" not in plan.cache:
        plan.cache["graph"] = _graph(plan)
    graph: ContactMultigraph | None = plan.cache["graph"]
    return graph


def graph_at(plan: ContactPlan, at: Instant) -> ContactMultigraph | None:
    """Return `graph_of(plan)`, prepared for fast searches near the instant `at`.

    The cubic coefficients of that trajectory step are precomputed, and the bucket width is fitted
    to the shortest link. Searches give the same results as on the unprepared graph.
    """
    graph = graph_of(plan)
    trajectory = plan.trajectory
    if graph is None or not has_positions(graph) or trajectory is None:
        return graph
    begin = at - (at - trajectory.first) % trajectory.step_ns
    if not trajectory.start <= begin < trajectory.end:
        return graph
    by_step: dict[Instant, ContactMultigraph] = plan.cache.setdefault("graph by step", {})
    prepared = by_step.get(begin)
    if prepared is None:
        knots = graph.knots._replace(begin=begin, table=cubics_from(graph.knots, begin))
        graph = graph._replace(knots=knots)
        prepared = graph._replace(shift=shift_of(graph, at))
        for old in sorted(list(by_step))[: 1 - STEPS_MAX]:
            by_step.pop(old, None)  # another thread may have removed it
        by_step[begin] = prepared
    return prepared


def has_positions(graph: ContactMultigraph) -> bool:
    """Return whether any of a graph's light times follow from the positions of its sites."""
    return graph.knots is not _NOWHERE


def shift_of(graph: ContactMultigraph, at: Instant) -> int:
    """Choose the search's bucket width, 2^shift ns, and return the shift.

    A bucket is at most half as wide as the shortest link at `at`, because links may get shorter
    during the trajectory step.
    """
    shortest = snapshot_at(graph, at).shortest
    return max(shortest.bit_length() - 2, 0) if shortest else MILLISECOND_SHIFT


def _graph(plan: ContactPlan) -> ContactMultigraph | None:
    light = plan.light_time_ns
    trajectory = plan.trajectory
    knots = _NOWHERE
    fixed = np.empty(0, dtype=np.int64)
    if trajectory is not None and (plan.fibre or light == trajectory.light_time_ns):
        knots = TrajectoryKnots(
            trajectory.first,
            trajectory.step_ns,
            trajectory.positions,
            trajectory.velocities,
            trajectory.first,
            np.empty((0, 12)),
        )
        across_km = 4 * float(np.nanmax(np.abs(trajectory.positions), initial=0))
        longest = across_km / SPEED_OF_LIGHT_KM_S * SECOND
        if plan.fibre:
            fixed = plan.fibre.delays_ns(plan.a.astype(np.int64), plan.b.astype(np.int64))
    elif isinstance(light, FixedLightTimes):
        ends = zip(plan.a.tolist(), plan.b.tolist(), strict=True)
        fixed = np.array([light(a, b, plan.start) for a, b in ends], dtype=np.int64)
        longest = float(fixed.max(initial=0))
    else:
        return None
    fixed = fixed.astype(np.int32 if longest < _SHORT_NS else np.int64)
    first, peer, row = arcs_by_site(plan.a, plan.b, plan.n_sites)
    ground = ~np.array(plan.relays, dtype=np.bool_)
    stations = np.flatnonzero(ground).astype(np.int32)
    station = np.full(plan.n_sites, -1, dtype=np.int32)
    station[stations] = np.arange(stations.size)
    return ContactMultigraph(
        first,
        peer,
        plan.begin[row],
        plan.finish[row],
        np.where(peer == plan.b[row], plan.rate_bps[row], plan.back_bps[row]),
        row,
        fixed[row] if fixed.size else fixed,
        ground,
        station,
        stations,
        knots,
        MILLISECOND_SHIFT,
    )
