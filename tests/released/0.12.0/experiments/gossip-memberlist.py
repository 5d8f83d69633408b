"""Question: how long do 1,000 nodes take to learn that one has failed? At that size memberlist's
suspicion timeout is at least 12 s, and Serf needs 2.2 s to inform 99.99% of the nodes.

Method: 1,000 nodes form a 40 x 25 torus with 1 ms of delay between neighbours. At 40 s one node is
cut off in both directions, and no node is notified. The experiment measures the time until its
neighbours detect the failure, and the time from then until no other node has a route to it. Nothing
else fails, so a missing route to any other node counts as a false death.

Expectation: a silent link is detected within 2 s, because an idle link is probed every second.
Gossip about the lost links takes 20 ms per hop over 32 hops, and reaches all nodes within 3.2 s.
There are no false deaths.
"""

from collections.abc import Callable

from protocols.types import MILLISECOND, SECOND, NodeId
from sim.scenario.topology import torus_cables
from sim.world import World

COLUMNS = 40
"""Number of columns of the torus."""

ROWS = 25
"""Number of rows of the torus."""

NAMES = [f"n{row}-{column}" for row in range(ROWS) for column in range(COLUMNS)]
"""The names of all nodes, each made of its row and column."""

SILENT = "n12-20"
"""The node that is cut off."""

NEIGHBOURS = ("n11-20", "n13-20", "n12-19", "n12-21")
"""The four neighbours of the node that is cut off."""


SCENARIO = {
    "members": NAMES,
    "cables": torus_cables(ROWS, COLUMNS, "1ms"),
    "duration": "60s",
    "sample_every": "10s",
    "expect": {"noticed_s_max": 2.5, "told_s_max": 3.2, "false_deaths": 0},
}
"""The scenario that the experiment runs in, with the bounds expected of its metrics."""


def experiment(world: World) -> dict[str, float]:
    world.run_for(40 * SECOND)
    began = world.now
    silent = world.host(SILENT).id
    world.cut_off([SILENT])
    _run_while(world, lambda: any(_linked(world, name, silent) for name in NEIGHBOURS))
    noticed = world.now
    waiting = [name for name in NAMES if name != SILENT]

    def told() -> bool:
        while waiting and not _reaches(world, waiting[-1], silent):
            waiting.pop()
        return not waiting

    _run_while(world, lambda: not told())
    return {
        "noticed_s": (noticed - began) / SECOND,
        "told_s": (world.now - noticed) / SECOND,
        "false_deaths": sum(_unreachable(world, name) for name in ("n0-0", "n12-19", "n24-39")),
    }


def _run_while(world: World, holds: Callable[[], bool]) -> None:
    began = world.now
    while holds():
        assert world.now < began + 15 * SECOND, "no change within 15 s"
        world.run_for(50 * MILLISECOND)


def _linked(world: World, at: str, node: NodeId) -> bool:
    return world.node(at).neighbours.ready_link(node) is not None


def _reaches(world: World, at: str, node: NodeId) -> bool:
    return world.node(at).router.predict(world.host(at).id, node, world.now) is not None


def _unreachable(world: World, at: str) -> int:
    """Return the number of live nodes to which node `at` has no route."""
    router = world.node(at).router
    reached = router.delays_from(world.host(at).id, world.now)
    return sum(world.host(name).id not in reached for name in NAMES if name != SILENT)
