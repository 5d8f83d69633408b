"""Visibility between sites: line of sight, range, elevation, slew rate and Sun exclusion.

A `VisibilityModel` combines the trajectory of a constellation with the limits of a link policy. For
many pairs of sites at once, it computes the margin at an instant (a number that is non-negative
exactly when all limits are met) and the time intervals in which a link is possible.
"""

import math
from dataclasses import dataclass

import numpy as np

from meshd.orbits.contacts.intervals import BoolArray, Intervals, sorted_intervals, without_empty
from meshd.orbits.contacts.link_policy import LinkPolicy
from meshd.orbits.contacts.trajectory import FloatArray, IntArray, Trajectory
from meshd.orbits.kernels.contact_edges import (
    SitePairs,
    find_edges,
    ground_edge_spans,
    laser_edge_spans,
    margins,
)
from meshd.orbits.kernels.visibility import GROUND, LinkConstraints, Scene, ground_steps_km
from meshd.orbits.sky.propagate import EARTH_RADIUS_KM
from meshd.orbits.sky.sky import Sky
from meshd.orbits.sky.sun import sun_direction
from protocols.types import MILLISECOND, SECOND, Instant

_NO_LIMIT = 2.0
"""A value greater than any sine or cosine, which disables the limit that it is used for."""


@dataclass(frozen=True, slots=True)
class VisibilityModel:
    """A model that computes when pairs of sites meet the geometric limits of a link policy.

    After the orbital elements of a few satellites have changed, their pairs are evaluated in a
    small separate `Scene` and all other pairs in the original one. This avoids copying the large
    arrays.
    """

    scene: Scene
    """The states of all sites, excluding later element changes (`Trajectory.moved`)."""
    limits: LinkConstraints
    trajectory: Trajectory
    sky: Sky

    def margins(self, pairs: SitePairs, at: Instant) -> FloatArray:
        """Return each pair's margin at an instant, which is non-negative if a link is possible."""
        values = margins(self.scene, self.limits, pairs, at)
        changed = self._changed(pairs)
        if changed.any():
            scene, own = self._scene_of(pairs, changed)
            values[changed] = margins(scene, self.limits, own, at)
        return values

    def visible(self, pairs: SitePairs) -> Intervals:
        """Return the intervals of the whole trajectory in which each pair can have a link."""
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
        """Return a mask of the pairs that include a satellite whose elements have changed."""
        moved = np.zeros(self.scene.positions.shape[1], dtype=bool)
        moved[list(self.trajectory.moved)] = True
        return moved[pairs.a] | moved[pairs.b]

    def _scene_of(self, pairs: SitePairs, rows: BoolArray) -> tuple[Scene, SitePairs]:
        """Build a scene with only the sites of the pairs that the mask `rows` selects.

        Returns:
            The scene, and the selected pairs with their sites renumbered to index it.
        """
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
    """Return the intervals of a scene in which geometry allows each pair of sites to link.

    `pairs` must hold either only laser links or only ground links. Interval boundaries are whole
    milliseconds and lie less than 1 ms inside the true interval.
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
    # The starts and ends of a pair alternate, so its n-th start belongs to its n-th end.
    by_begin = np.lexsort((begin, begin_pair))
    by_finish = np.lexsort((finish, finish_pair))
    return without_empty(Intervals(begin_pair[by_begin], begin[by_begin], finish[by_finish]))


def _up(instants: IntArray) -> IntArray:
    return -(-instants // MILLISECOND) * MILLISECOND


def _down(instants: IntArray) -> IntArray:
    return instants // MILLISECOND * MILLISECOND


def visibility_model_of(sky: Sky, policy: LinkPolicy, trajectory: Trajectory) -> VisibilityModel:
    """Build the visibility model of a constellation for a trajectory and a link policy.

    This adds each station's zenith and the direction of the Sun at the trajectory's sample times.
    """
    knots = trajectory.knots()
    sun = np.zeros((knots.size, 1, 3))
    if policy.sun_exclusion_deg is not None:
        sun[:, 0] = sun_direction(knots)
    zeniths = np.ascontiguousarray(sky.zeniths(knots))
    states = trajectory.base_states()
    pace_km = trajectory.ground_steps_km()
    scene = Scene(trajectory.first, trajectory.step_ns, *states, zeniths, sun, pace_km)
    return VisibilityModel(scene, constraints_of(policy), trajectory, sky)


def constraints_of(policy: LinkPolicy) -> LinkConstraints:
    """Convert the limits of a link policy to the sines, cosines, km and rad/s that kernels use.

    Every value is a float, because an int would make Numba compile the kernels a second time.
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
