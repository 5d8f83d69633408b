"""Computes the dashboard's orbit frames from a contact plan."""

import numpy as np
from numpy.typing import ArrayLike, NDArray

from meshd.orbits.contacts.plan import WHOLE, ContactPlan
from meshd.orbits.contacts.plan_builder import sky_of
from meshd.orbits.sky.propagate import EARTH_RADIUS_KM
from meshd.orbits.sky.sky import Sky
from meshd.orbits.sky.stations import to_fixed
from meshd.orbits.sky.sun import sun_direction
from meshd.orbits.sky.timescale import DAY, EARTH_ROTATION_RAD_S
from meshd.queries.scene.schema import FRAME_NS, SceneFrame
from protocols.types import MILLISECOND, MINUTE, SECOND, Instant

AHEAD_NS = 20 * MINUTE
"""Look-ahead of a frame: it lists the planned contacts that begin within this time of its start."""

CONTACTS_AHEAD_MIN = 200
"""Number of upcoming contacts for which a frame looks further ahead, as a small fleet needs."""


def frame_of(plan: ContactPlan, sky: Sky | None, begin: Instant) -> SceneFrame:
    """Return the site positions and contacts for the five-minute frame that starts at `begin`.

    If `sky` is None, the frame has contacts but no positions. If a version of the sky has arrived
    between the two, so that their sites differ, the positions are those of the plan's own sky.
    """
    if sky is not None and tuple(sky.names) != plan.names:
        sky = sky_of(plan.cache.get(WHOLE, plan))
    next_starts = np.sort(plan.begin[plan.begin >= begin])[:CONTACTS_AHEAD_MIN]
    rows = (plan.finish > begin) & (plan.begin <= next_starts.max(initial=begin + AHEAD_NS - 1))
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
