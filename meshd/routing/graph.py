"""Converts a contact plan to the arrays that the compiled searches use.

The graph is cached in the plan, so it is built once for all nodes that share that plan.
"""

from typing import NamedTuple

import numpy as np

from meshd.orbits.contacts.plan import ContactPlan, FixedLightTimes
from meshd.orbits.kernels.graph import (
    FAR,
    ContactMultigraph,
    arcs_between,
    arcs_by_site,
    snapshot_at,
)
from meshd.orbits.kernels.light_time import TrajectoryKnots, cubics_from
from protocols.types import SECOND, SPEED_OF_LIGHT_KM_S, Instant

STEPS_MAX = 4
"""Number of trajectory steps whose cubic coefficients are cached per plan, and of its excerpts.

A step is the interval between two knots. Searches begin at the present, and at the future times
at which replies leave.
"""

EXCERPT_CONTACTS_PER_SITE = 4
"""Number of future contacts in a `GraphExcerpt` for each site of the plan.

In a fleet without lasers, these cover about two hours, in which most satellites pass a station.
"""

EXCERPT_CONTACTS_MIN = 256
"""Minimum number of future contacts in a `GraphExcerpt`. Fewer would save no time."""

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


class GraphExcerpt(NamedTuple):
    """The part of a contact graph that lies just ahead of an instant.

    It lacks only contacts that have ended and contacts that begin at `end` or later. An arrival
    before `end` is therefore the same as in the whole graph, by the same path.
    """

    graph: ContactMultigraph
    end: Instant
    """The start of the first contact that is left out, or `FAR` if there is none."""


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
        prepared = graph._replace(shift=shift_of(excerpt_at(plan, graph, at).graph, at))
        _remember(by_step, begin, prepared)
    return prepared


def excerpt_at(plan: ContactPlan, graph: ContactMultigraph, at: Instant) -> GraphExcerpt:
    """Return the excerpt of a plan's graph for searches that start at `at`.

    Its size does not depend on the length of the plan. A short plan is returned whole.
    """
    size = max(EXCERPT_CONTACTS_MIN, EXCERPT_CONTACTS_PER_SITE * plan.n_sites)
    if plan.n_contacts <= size:
        return GraphExcerpt(graph, int(FAR))
    stride = size // 4  # An excerpt is reused until this many further contacts have begun.
    row = int(plan.begin.searchsorted(at, side="right")) // stride * stride
    by_row: dict[int, GraphExcerpt] = plan.cache.setdefault("graph excerpts", {})
    excerpt = by_row.get(row)
    if excerpt is None:
        start = plan.begin.item(row - 1) if row else -int(FAR)
        beyond = row + stride + size
        end = plan.begin.item(beyond) if beyond < plan.n_contacts else int(FAR)
        excerpt = GraphExcerpt(graph_between(graph, start, end), end)
        _remember(by_row, row, excerpt)
    if excerpt.graph.knots is not graph.knots or excerpt.graph.shift != graph.shift:
        prepared = excerpt.graph._replace(knots=graph.knots, shift=graph.shift)
        excerpt = by_row[row] = GraphExcerpt(prepared, excerpt.end)
    return excerpt


def graph_between(graph: ContactMultigraph, start: Instant, end: Instant) -> ContactMultigraph:
    """Return the subgraph of the contacts that are open at some time in [start, end)."""
    first, arcs = arcs_between(graph, start, end)
    columns: tuple[str, ...] = ("peer", "begin", "finish", "rate_bps", "row")
    if graph.fixed_ns.size:
        columns += ("fixed_ns",)
    return graph._replace(first=first, **{name: getattr(graph, name)[arcs] for name in columns})


def _remember[T](cache: dict[int, T], key: int, value: T) -> None:
    """Add an entry to a cache of `STEPS_MAX` entries, in place of the one that was added first."""
    for old in list(cache)[: 1 - STEPS_MAX]:
        cache.pop(old, None)  # another thread may have removed it
    cache[key] = value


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
