"""Question: is any live node declared dead in 1,000 node-hours of a moving mesh that loses 1% of
its frames?

Method: 66 satellites and 34 cities run for ten hours without any failure. Laser links between
planes switch off near the poles, and cities have gaps between satellites. Every probe of a silent
link and every reply is a frame that may be lost. The experiment counts each time that a node
declares another dead.

Expectation: no node is declared dead. All five probes of a silent link fail only once in 3e8 silent
periods, and a gap that is in the contact plan does not count as silence.
"""

from protocols.types import HOUR
from sim.world import World

CITIES = [
    "London",
    "Sydney",
    "New York",
    "Tokyo",
    "Sao Paulo",
    "Johannesburg",
    "Mumbai",
    "Singapore",
    "Los Angeles",
    "Madrid",
    "Cairo",
    "Lagos",
    "Nairobi",
    "Mexico City",
    "Buenos Aires",
    "Seoul",
    "Paris",
    "Moscow",
    "Istanbul",
    "Delhi",
    "Shanghai",
    "Beijing",
    "Jakarta",
    "Manila",
    "Bangkok",
    "Karachi",
    "Dhaka",
    "Tehran",
    "Baghdad",
    "Riyadh",
    "Bogota",
    "Lima",
    "Santiago",
    "Chicago",
]
"""The cities that have a ground station."""

HOURS = 10
"""Simulated duration of the run, in hours."""

SCENARIO = {
    "constellation": "iridium",
    "stations": CITIES,
    "duration": f"{HOURS}h",
    "sample_every": "1h",
    "link": {"loss": 0.01, "lost_frames": "dropped"},
    "node": {"roster": "all", "beats": "frames"},
    "expect": {"node_hours_min": 1000, "false_deaths": 0, "gaps_min": 1000, "alive": 100},
}
"""The scenario that the experiment runs in, with the bounds expected of its metrics."""


def experiment(world: World) -> dict[str, float]:
    assert world.plan is not None
    world.run_for(HOURS * HOUR)
    return {
        "node_hours": HOURS * len(world.hosts),
        "false_deaths": world.recorder.notes["node-gone"],
        "doubted": world.recorder.notes["node-suspected"],
        "gaps": len(world.plan.begin),
    }
