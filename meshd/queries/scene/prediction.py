"""Computes the dashboard's orbit frames, routes and link explanations from a contact plan."""

from __future__ import annotations

from itertools import pairwise

import numpy as np
from numpy.typing import ArrayLike, NDArray

from meshd.orbits.contacts.explain import why_unlinked
from meshd.orbits.contacts.plan import ContactPlan
from meshd.orbits.sky.propagate import EARTH_RADIUS_KM
from meshd.orbits.sky.sky import Sky
from meshd.orbits.sky.stations import to_fixed
from meshd.orbits.sky.sun import sun_direction
from meshd.orbits.sky.timescale import DAY, EARTH_ROTATION_RAD_S
from meshd.queries.explain import LinkGeometrySource, next_best_route
from meshd.queries.query import RouteQuery, answer_timeline
from meshd.queries.scene.schema import FRAME_NS, PairReasons, RouteSpan, SceneFrame
from meshd.queries.timeline import path_light_ns
from meshd.routing.shortest_path import DELAY, snapshot_route
from protocols.types import MILLISECOND, MINUTE, SECOND, Instant

STRAIGHT_NS = 10 * SECOND
"""Maximum length of a route span, over which the dashboard interpolates the RTT linearly.

The interpolation error stays within 0.02 ms.
"""

AHEAD_NS = 20 * MINUTE
"""Look-ahead of a frame: it lists the planned contacts that begin within this time of its start."""


def frame_of(plan: ContactPlan, sky: Sky | None, begin: Instant) -> SceneFrame:
    """Return the site positions and contacts for the five-minute frame that starts at `begin`.

    If `sky` is None, the frame has contacts but no positions.
    """
    rows = (plan.finish > begin) & (plan.begin < begin + AHEAD_NS)
    columns: list[ArrayLike] = [plan.a[rows], plan.b[rows], plan.begin[rows], plan.finish[rows]]
    contacts = np.column_stack(columns).astype(np.int64)
    states = None if sky is None else _knot_states(sky, np.array([begin, begin + FRAME_NS]))
    satellites = plan.kinds.count("satellite")
    return frame_of_states((begin, plan.end), plan.names, satellites, states, contacts)


def frame_of_states(
    span: tuple[Instant, Instant],
    names: tuple[str, ...],
    satellites: int,
    states: NDArray[np.float64] | None,
    contacts: NDArray[np.int64],
) -> SceneFrame:
    """Encode the sites and contacts of a frame.

    Args:
        span: The start of the frame, and the time up to which contacts are known.
        satellites: The number of sites that are satellites, which come first in `names`.
        states: The inertial positions (km) and velocities (km/s) at both ends of the frame, of
            shape (2, 2, sites, 3), or None if there are no orbits.
        contacts: A row for each contact, with two indices into `names`, its start and its end.
    """
    begin, horizon = span
    instants = np.array([begin, begin + FRAME_NS])
    edges = np.clip(contacts[:, 2:] - begin, -DAY, 20 * DAY)
    contacts = np.column_stack([contacts[:, :2], edges // MILLISECOND])
    knots = np.empty(0)
    if states is not None:
        position, velocity = (to_fixed(each, instants) for each in states)
        velocity -= np.cross((0, 0, EARTH_ROTATION_RAD_S), position)
        knots = np.concatenate([position, velocity * (FRAME_NS / SECOND)], axis=2)
    return SceneFrame(
        begin_s=begin / SECOND,
        horizon_s=horizon / SECOND,
        names=names,
        satellites=satellites,
        knots=(knots / EARTH_RADIUS_KM).astype("<f4").tobytes(),
        contacts=contacts.astype("<i4").tobytes(),
        sun=to_fixed(sun_direction(instants)[:, None], instants)[0, 0].tolist(),
    )


def _knot_states(sky: Sky, instants: NDArray[np.int64]) -> NDArray[np.float64]:
    """Return the positions and velocities of all sites at both ends of a frame.

    If a satellite's ephemeris covers only one end, the other end is extrapolated along a circular
    orbit.
    """
    states = np.array(sky.states_at(instants))
    for knot, seconds in enumerate((-FRAME_NS / SECOND, FRAME_NS / SECOND)):
        missing = np.isnan(states[0, knot, :, 0])
        position, velocity = states[:, 1 - knot, missing]
        rate = (np.linalg.norm(velocity, axis=1) / np.linalg.norm(position, axis=1))[:, None]
        cos = np.cos(rate * seconds)
        sin = np.sin(rate * seconds)
        states[0, knot, missing] = position * cos + velocity / rate * sin
        states[1, knot, missing] = velocity * cos - position * rate * sin
    return states


def route_spans(
    plan: ContactPlan,
    ends: tuple[str, str],
    window: tuple[Instant, Instant],
    geometry_at: LinkGeometrySource,
) -> list[RouteSpan]:
    """Return the best path between two sites over a time window, split into short spans.

    The paths are the ones that `meshd route --timeline` shows.

    Raises:
        NotFound: "unknown-site" if either end is not in the plan.
    """
    sites = plan.index_of(ends[0]), plan.index_of(ends[1])
    found = answer_timeline(plan, sites, window, RouteQuery(), geometry_at)
    spans = []
    for interval, row in zip(found.shown.intervals, found.answer["changes"], strict=True):
        edges = np.array([*range(interval.begin, interval.finish, STRAIGHT_NS), interval.finish])
        rtts = np.round(2 * path_light_ns(plan, interval.path, edges) / MILLISECOND, 3)
        points = zip(
            edges.tolist(), rtts.tolist() if interval.path else [None] * len(edges), strict=True
        )
        spans += [
            RouteSpan(begin / SECOND, finish / SECOND, row["names"], first, last, row["why"])
            for (begin, first), (finish, last) in pairwise(points)
        ]
    return spans


def pair_reasons(
    plan: ContactPlan, ends: tuple[str, str], at: Instant, geometry_at: LinkGeometrySource
) -> PairReasons:
    """Explain why two sites are or are not linked at a given time, and find their second-best path.

    Raises:
        NotFound: "unknown-site" if either end is not in the plan.
    """
    a, b = sorted(sites := (plan.index_of(ends[0]), plan.index_of(ends[1])))
    if a == b:
        return PairReasons("both are the same site")
    geometry = geometry_at(at)
    if geometry is None:
        linked = "the plan has a contact between them"
    elif plan.kinds[b] == "ground":
        linked = f"{geometry.elevation_deg(a, b):.1f} degrees over the horizon of {plan.names[b]}"
    else:
        linked = f"in sight of each other, and paired by the policy {geometry.policy.name}"
    reasons = PairReasons(why_unlinked(plan, geometry, a, b, at) or linked)
    best = snapshot_route(plan, *sites, at)
    if best is not None and (second := next_best_route(plan, best, DELAY)) is not None:
        reasons.next_best = [plan.names[site] for site in second.path]
        reasons.longer_ms = (second.rtt_ns - best.rtt_ns) / MILLISECOND
    return reasons
