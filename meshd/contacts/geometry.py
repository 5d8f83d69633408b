"""When geometry allows a link: the line of sight, range, elevation, slew and the Sun.

A `VisibilityModel` has the sites of a sky along a trajectory and the limits of a link policy. It
answers for many pairs at once: their margins at an instant, and the intervals in which they are in
view of each other.
"""

from __future__ import annotations

import math
from dataclasses import dataclass

import numpy as np

from meshd.contacts.intervals import BoolArray, Intervals, sorted_intervals, without_empty
from meshd.contacts.link_policy import LinkPolicy
from meshd.contacts.trajectory import FloatArray, IntArray, Trajectory
from meshd.kernels.contact_edges import (
    SitePairs,
    find_edges,
    ground_edge_spans,
    laser_edge_spans,
    margins,
)
from meshd.kernels.visibility import GROUND, LinkConstraints, Scene, ground_steps_km
from meshd.sky.propagate import EARTH_RADIUS_KM
from meshd.sky.sky import Sky
from meshd.sky.sun import sun_direction
from protocols.types import MILLISECOND, SECOND, Instant

_NO_LIMIT = 2.0
"""A sine or cosine that none exceeds."""


@dataclass(frozen=True, slots=True)
class VisibilityModel:
    """Margins of pairs of sites along a trajectory, and when they are in view of each other.

    After the elements of a few satellites have changed, their pairs are computed in a small scene
    of their own, and all others in the scene as it was: nothing large is copied.
    """

    scene: Scene
    """All sites, without the changes of elements since."""
    limits: LinkConstraints
    trajectory: Trajectory

    def margins(self, pairs: SitePairs, at: Instant) -> FloatArray:
        """The margin of each pair at an instant; at least 0 where they may be linked."""
        values = margins(self.scene, self.limits, pairs, at)
        changed = self._changed(pairs)
        if changed.any():
            scene, own = self._scene_of(pairs, changed)
            values[changed] = margins(scene, self.limits, own, at)
        return values

    def visible(self, pairs: SitePairs) -> Intervals:
        """When the margin of each pair is at least 0, over the whole trajectory."""
        changed = self._changed(pairs)
        if not changed.any():
            return visible_intervals(self.scene, self.limits, pairs)
        rows = np.flatnonzero(~changed)
        own_rows = np.flatnonzero(changed)
        unchanged = SitePairs(pairs.a[rows], pairs.b[rows], pairs.kind[rows])
        others = visible_intervals(self.scene, self.limits, unchanged)
        scene, own_pairs = self._scene_of(pairs, changed)
        own = visible_intervals(scene, self.limits, own_pairs)
        return sorted_intervals(
            others._replace(pair=rows[others.pair]), own._replace(pair=own_rows[own.pair])
        )

    def _changed(self, pairs: SitePairs) -> BoolArray:
        moved = np.zeros(self.scene.positions.shape[1], dtype=bool)
        moved[list(self.trajectory.moved)] = True
        return moved[pairs.a] | moved[pairs.b]

    def _scene_of(self, pairs: SitePairs, rows: BoolArray) -> tuple[Scene, SitePairs]:
        """The scene of these pairs' sites alone, and the pairs in its numbers."""
        a = pairs.a[rows]
        b = pairs.b[rows]
        sites = np.unique(np.concatenate([a, b]))
        first = self.scene.positions.shape[1] - self.scene.zeniths.shape[1]
        stations = sites[sites >= first] - first
        positions, velocities = self.trajectory.states_of(sites)
        zeniths = np.ascontiguousarray(self.scene.zeniths[:, stations])
        pace_km = ground_steps_km(positions, self.scene.step_ns / SECOND)
        scene = self.scene._replace(
            positions=positions, velocities=velocities, zeniths=zeniths, pace_km=pace_km
        )
        return scene, SitePairs(
            np.searchsorted(sites, a), np.searchsorted(sites, b), pairs.kind[rows]
        )


def visible_intervals(scene: Scene, limits: LinkConstraints, pairs: SitePairs) -> Intervals:
    """When the margin of each pair is at least 0, over the whole scene.

    The pairs are all lasers, or all ground links. Edges are on whole milliseconds, inside the true
    interval by less than 1 ms.
    """
    ground = bool(pairs.kind.size) and pairs.kind[0] == GROUND
    spans = (ground_edge_spans if ground else laser_edge_spans)(scene, limits, pairs)
    edges = find_edges(scene, limits, pairs, spans)
    rising = edges.rising != 0
    start = scene.first
    end = scene.first + scene.step_ns * (scene.positions.shape[0] - 1)
    open_first = np.flatnonzero(edges.open_first)
    open_last = np.flatnonzero(edges.open_last)
    begin_pair = np.concatenate([open_first, edges.pair[rising]])
    begin = np.concatenate([np.full(open_first.size, start), _up(edges.high[rising])])
    finish_pair = np.concatenate([open_last, edges.pair[~rising]])
    finish = np.concatenate([np.full(open_last.size, end), _down(edges.low[~rising])])
    # Edges of one pair alternate, so the n-th begin belongs to the n-th finish.
    by_begin = np.lexsort((begin, begin_pair))
    by_finish = np.lexsort((finish, finish_pair))
    return without_empty(Intervals(begin_pair[by_begin], begin[by_begin], finish[by_finish]))


def _up(instants: IntArray) -> IntArray:
    return -(-instants // MILLISECOND) * MILLISECOND


def _down(instants: IntArray) -> IntArray:
    return instants // MILLISECOND * MILLISECOND


def visibility_model_of(sky: Sky, policy: LinkPolicy, trajectory: Trajectory) -> VisibilityModel:
    """The sites of a sky along a trajectory, with the stations' zeniths and the Sun."""
    knots = trajectory.knots()
    sun = np.zeros((knots.size, 1, 3))
    if policy.sun_exclusion_deg is not None:
        sun[:, 0] = sun_direction(knots)
    zeniths = np.ascontiguousarray(sky.zeniths(knots))
    states = trajectory.base_states()
    pace_km = trajectory.ground_steps_km()
    scene = Scene(trajectory.first, trajectory.step_ns, *states, zeniths, sun, pace_km)
    return VisibilityModel(scene, constraints_of(policy), trajectory)


def constraints_of(policy: LinkPolicy) -> LinkConstraints:
    """The limits of a policy, as sines, cosines, km and rad/s.

    All are floats: for a whole number the kernels would be compiled anew.
    """
    ground = policy.ground_range_max_km
    laser = policy.isl_range_max_km
    latitude = policy.cross_plane_latitude_max_deg
    sun = policy.sun_exclusion_deg
    slew = policy.slew_max_deg_s
    return LinkConstraints(
        grazing_radius_km=EARTH_RADIUS_KM + policy.grazing_altitude_km,
        range_max_km=math.inf if laser is None else float(laser),
        sin_cross_latitude=_NO_LIMIT if latitude is None else math.sin(math.radians(latitude)),
        cos_sun=_NO_LIMIT if sun is None else math.cos(math.radians(sun)),
        slew_rad_s=math.inf if slew is None else math.radians(slew),
        sin_elevation=math.sin(math.radians(policy.min_elevation_deg)),
        ground_range_max_km=math.inf if ground is None else float(ground),
        earth_radius_km=EARTH_RADIUS_KM,
    )
