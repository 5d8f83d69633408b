"""Question: how are packets affected when the Sun blinds the receivers of laser links?

Method: 66 satellites and three cities run for 20 minutes on 14 January 2026, when the Sun lies in
the plane of some of the orbits. A laser link is blinded while either end points within 3 degrees of
the Sun. This is computed from the orbits every 5 s, but the routers are not notified. The cities
exchange one ping per second.

Expectation: several links are blinded, each for at most a few minutes. A blinded link is detected
as silent within 2 s, and packets are routed around it. No ping is delayed by more than 15 s, nine
in ten are not delayed at all, and a ping is lost only if there is no other path.
"""

import math

import numpy as np

from meshd.orbits.contacts import ContactPlan
from meshd.orbits.sky.sun import sun_direction
from protocols.types import Instant
from sim.experiment import ExperimentMesh
from sim.scenario.actions import Cut, Mend

HALF_CONE_DEG = 3.0
"""Angle from the Sun within which a laser receiver is blinded, in degrees."""

STEP_S = 5
"""Seconds between updates of the set of blinded links."""

SCENARIO = {
    "constellation": "iridium",
    "stations": ["London", "Sydney", "New York"],
    "epoch": "2026-01-14T12:00:00Z",
    "duration": "20m",
    "sample_every": "10s",
    "link": {"min_elevation_deg": 8.2, "cross_plane_latitude_max_deg": 70.0},
    "node": {"roster": "all"},
    "packets": [{"count": 1180, "rate_hz": 1.0, "at": "10s", "ping": True}],
    "expect": {"lasers_blinded_min": 2, "packets_lost_max": 12, "excess_us_p90_max": 50},
}
"""The scenario that the experiment runs in, with the bounds expected of its metrics."""


async def experiment(mesh: ExperimentMesh) -> None:
    assert mesh.plan is not None
    blind: set[tuple[str, str]] = set()
    ever: set[tuple[str, str]] = set()
    while mesh.now_s < 20 * 60 - STEP_S:
        now = blinded(mesh.plan, mesh.now)
        for pair in sorted(now - blind):
            await mesh.do(Cut(between=pair))
        for pair in sorted(blind - now):
            await mesh.do(Mend(between=pair))
        blind = now
        ever = ever | now
        await mesh.run_for(STEP_S)
    mesh.measure("lasers_blinded", len(ever))


def blinded(plan: ContactPlan, at: Instant) -> set[tuple[str, str]]:
    """Return the pairs of satellites whose laser link has an end that points at the Sun."""
    assert plan.trajectory is not None
    sun = sun_direction(np.array([at]))[0]
    found = set()
    for a, b in plan.open_at(at):
        if plan.kinds[a] == plan.kinds[b] == "satellite":
            ends = [np.array(plan.trajectory.position_km(site, at)) for site in (a, b)]
            beam = ends[1] - ends[0]
            cosine = abs(float(beam @ sun)) / float(np.linalg.norm(beam))
            if cosine > math.cos(math.radians(HALF_CONE_DEG)):
                found.add((plan.names[a], plan.names[b]))
    return found
