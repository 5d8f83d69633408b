"""Question: how long does a change take to reach 200 nodes, and how much traffic does it cause?
ScaleCube's SWIM takes 3,617 ms and 582 B/s per node.

Method: the setup follows ScaleCube's as far as a laser mesh can: 200 nodes, 2 ms of delay between
neighbours, and 1% of frames lost. ScaleCube's nodes gossip to three random members every 300 ms.
Ours have four neighbours each (a 20 x 10 torus), and announce other nodes' statements within 115
ms. After 30 s one node is restarted and publishes a new presence record. The experiment measures
the time until all 199 others hold that record. It counts all bytes on all links, whatever their
purpose, in the 3,617 ms after the restart. In that time ScaleCube spends 2,105 bytes per node on
one change. Using the same window for both means that finishing early does not inflate the rate, and
that traffic after the last node is reached still counts.

Expectation: the record travels at most 15 hops, each of which takes 115 ms and three light times,
and another path makes up for a lost frame. It reaches all nodes in under 2 s, with less than 582
B/s per node over the same window.
"""

from protocols.types import MILLISECOND, SECOND, NodeId
from sim.scenario.topology import torus_cables
from sim.world import World

THEIRS_NS = 3_617 * MILLISECOND
"""Time that ScaleCube's gossip takes to reach all 200 nodes."""

COLUMNS = 20
"""Number of columns of the torus."""

ROWS = 10
"""Number of rows of the torus."""

NAMES = [f"n{row}-{column}" for row in range(ROWS) for column in range(COLUMNS)]
"""The names of all nodes, each made of its row and column."""


SCENARIO = {
    "members": NAMES,
    "cables": torus_cables(ROWS, COLUMNS, "2ms"),
    "link": {"loss": 0.01, "lost_frames": "dropped"},
    "duration": "45s",
    "sample_every": "5s",
    "expect": {"dissemination_ms_max": 2000, "bytes_per_second_per_node_max": 582, "alive": 200},
}
"""The scenario that the experiment runs in, with the bounds expected of its metrics."""


def experiment(world: World) -> dict[str, float]:
    world.run_for(30 * SECOND)
    name = NAMES[0]
    world.kill(name)
    world.run_for(5 * SECOND)
    carried = world.medium.bytes_carried
    began = world.now
    world.restart(name)
    node = world.host(name).id
    others = [other for other in NAMES if other != name]
    while any(_issued(world, other, node) < began for other in others):
        assert world.now < began + 8 * SECOND, "not everyone heard within 8 s"
        world.run_for(MILLISECOND)
    spread = world.now
    world.run_until(max(spread, began + THEIRS_NS))
    carried = world.medium.bytes_carried - carried
    return {
        "dissemination_ms": (spread - began) / MILLISECOND,
        "bytes_per_second_per_node": carried / len(NAMES) / ((world.now - began) / SECOND),
    }


def _issued(world: World, at: str, author: NodeId) -> int:
    """Return the issue time of `author`'s presence record at node `at`, or 0 if it has none."""
    member = world.node(at).router.directory.members.get(author)
    return member.issued_at if member else 0
