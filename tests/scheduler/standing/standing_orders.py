"""A simulated satellite that has received a standing job and is out of contact."""

import msgspec

from meshd.core import StandingJobWanted
from protocols.jobspec import JobSpec, ShardSpec
from protocols.types import SECOND
from sim.engine.modelled_shards import filter_command
from sim.world import World
from tests.scheduler.standing.standing_worlds import GROUND, SATELLITE, passes, state, until

OLD = b"the first program" * 100


def order(
    world: World,
    program: bytes = OLD,
    name: str = "filter",
    size: int = 0,
    seconds: float = 1,
    **options: bool,
) -> None:
    shard = ShardSpec(command=filter_command(size, 0) if size else ())
    spec = JobSpec(name, "onnx", (shard,), model=world.store(GROUND, program), estimate_s=seconds)
    nodes = (world.host(SATELLITE).id,)
    wanted = StandingJobWanted(name, msgspec.msgpack.encode(spec), "images/*", nodes, **options)
    world.inject(world.host(GROUND), wanted)
    world.run_for(SECOND)


def ordered(world: World | None = None, **options: object) -> World:
    """Return a world at minute 25, in the gap after the pass that brought the job."""
    world = world or passes()
    for host in world.hosts.values():
        host.blobs.keeps_released = True
    order(world, **options)
    until(world, 25)
    assert state(world) == "running"
    return world
