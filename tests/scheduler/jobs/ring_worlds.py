"""A simulated ring of cabled nodes, and the status and guardians of its jobs."""

from meshd.scheduler.jobs.states import JobStatus
from protocols.types import MILLISECOND, SECOND, Duration, JobId
from sim.world import World

NAMES = ("a", "b", "c", "d", "e")
"""The nodes of the default ring."""


def ring(
    names: tuple[str, ...] = NAMES, seed: int = 1, delay_ns: Duration = 5 * MILLISECOND
) -> World:
    """Return a world whose nodes are cabled in a ring and have discovered each other."""
    world = World(seed, start=1_000 * SECOND)
    for name in names:
        world.add(name)
    world.start()
    for here, there in zip(names, (*names[1:], names[0]), strict=True):
        if len(names) > 1 and (len(names) > 2 or here < there):
            world.connect(here, there, delay_ns)
    world.run_for(10 * SECOND)
    return world


def status(world: World, job: JobId) -> JobStatus:
    view = world.job(job)
    assert view is not None
    return view.row.status


def guardians(world: World, job: JobId) -> list[str]:
    (leader,) = [
        h for h in world.hosts.values() if h.node and h.node.scheduler.coordinator.find(job)
    ]
    assert leader.node is not None
    return [world.name_of(node) for node in leader.node.scheduler.replicator.members_of(job)]
