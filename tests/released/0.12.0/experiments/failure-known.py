"""Question: how long does a moving shell of 1,000 nodes take to learn that a satellite has failed?

Method: 1,008 satellites in 42 planes and 16 cities each run a daemon, and 1% of frames are lost.
Starting at 30 s, one satellite is paused every 15 s, as if by SIGSTOP. No node is notified: its
links stay up, but it handles no frames. The experiment measures the time until each other node
declares it dead, minus the light time of the path between the two. It also counts live nodes that
are declared dead.

Expectation: a neighbour probes a silent link after 1 s and gives up on it after 2 s, and all four
neighbours must agree. Gossip then takes 20 ms per hop over at most 33 hops. So 99.9% of the live
nodes know within 3 s plus the light time, and no live node is declared dead.
"""

from protocols.types import MILLISECOND, SECOND, Duration, NodeId
from sim.scenario.actions import Pause, Resume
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
]
"""The cities that have a ground station."""

FAILURES = 3
"""Number of satellites that are paused, one after another."""

STEP_NS = 10 * MILLISECOND
"""Interval at which the nodes are polled, which is the resolution of the detection times."""

SCENARIO = {
    "constellation": "D:550:53:1008/42/17",
    "stations": CITIES,
    "duration": f"{30 + 15 * FAILURES}s",
    "sample_every": "60s",
    "link": {"loss": 0.01, "lost_frames": "dropped"},
    "node": {"roster": "all"},
    "expect": {
        "known_999_s_max": 3.0,
        "false_deaths": 0,
        "alive": 1024,
    },
}
"""The scenario that the experiment runs in, with the bounds expected of its metrics."""


def experiment(world: World) -> dict[str, float]:
    world.run_for(30 * SECOND)
    satellites = [name for name in world.hosts if name not in CITIES]
    late: list[Duration] = []
    unknown = wrong = 0
    for number in range(FAILURES):
        name = satellites[number * 167 % len(satellites)]
        known = _known_after(world, name)
        late += known
        unknown += len(world.hosts) - 1 - len(known)
        wrong += _count_declared_dead(world) - len(known)
        world.injector.table[Resume](Resume(nodes=name))
        world.run_for(10 * SECOND)
        wrong += _count_declared_dead(world)
    late.sort()
    rank = len(late) + unknown - 1 - (len(late) + unknown) // 1_000
    return {
        "known_999_s": late[rank] / SECOND if rank < len(late) else 60.0,
        "known_median_s": late[len(late) // 2] / SECOND,
        "known_last_s": late[-1] / SECOND,
        "unknown": unknown,
        "false_deaths": wrong,
    }


def _known_after(world: World, name: str) -> list[Duration]:
    """Pause satellite `name`, and return how long each other node takes to declare it dead.

    Each time excludes the light time from the satellite. Nodes that take over 5 s are omitted.
    """
    node = world.host(name).id
    began = world.now
    light = world.node(name).router.peek_delays_from(node, began)
    world.injector.table[Pause](Pause(nodes=name))
    waiting: dict[str, NodeId] = {other: h.id for other, h in world.hosts.items() if other != name}
    known: list[Duration] = []
    while waiting and world.now < began + 5 * SECOND:
        world.run_for(STEP_NS)
        for other, identity in list(waiting.items()):
            if world.node(other).membership.verdict(node) == "gone":
                del waiting[other]
                known.append(world.now - began - light.get(identity, 0))
    return known


def _count_declared_dead(world: World) -> int:
    """Return the number of (node, peer) pairs in which the node now considers the peer dead."""
    members = [host.node.membership for host in world.hosts.values() if host.node]
    return sum(len(member.gone) for member in members)
