"""Question: is anybody held for dead in 1,000 node-hours of a moving mesh that loses 1% of frames?

Method: 66 satellites and 34 cities fly for ten hours, and nothing fails. Lasers between planes go
dark near the poles, and cities wait for their next satellite. Every asking of a silent link, and
every answer, is a frame that may be lost. Each time that a node comes to hold another for gone
counts.

Expectation: never. All five askings of one silence are lost once in 3e8 silences, and a gap that
the plan knows is no silence.
"""

from __future__ import annotations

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
HOURS = 10

SCENARIO = {
    "constellation": "iridium",
    "stations": CITIES,
    "duration": f"{HOURS}h",
    "sample_every": "1h",
    "link": {"loss": 0.01, "lost_frames": "dropped"},
    "node": {"roster": "all", "beats": "frames"},
    "expect": {"node_hours_min": 1000, "false_deaths": 0, "gaps_min": 1000, "alive": 100},
}


def experiment(world: World) -> dict[str, float]:
    assert world.plan is not None
    world.run_for(HOURS * HOUR)
    return {
        "node_hours": HOURS * len(world.hosts),
        "false_deaths": world.recorder.notes["node-gone"],
        "doubted": world.recorder.notes["node-suspected"],
        "gaps": len(world.plan.begin),
    }
