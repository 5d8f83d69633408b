"""Helpers that start a service with guardians in a simulated world, and look at its group."""

from msgspec import msgpack

from meshd.core import ServiceWanted
from protocols.jobspec import JobSpec, ShardSpec
from protocols.types import SECOND


def wanted(
    world, origin="a", name="ledger", guardians=3, every_s=1, turns=0, command=(), **changes
):
    program = world.store(origin, b"program")
    spec = JobSpec(
        name, "onnx", (ShardSpec(command=command),), model=program, estimate_s=0.1, **changes
    )
    return ServiceWanted(name, msgpack.encode(spec), every_s * SECOND, turns, guardians=guardians)


def serve(world, origin="a", **options):
    """Start a service, and give its group time to form."""
    world.inject(world.host(origin), wanted(world, origin, **options))
    world.run_for(3 * SECOND)
    return world


def groups(world):
    """Return the service's group at each running guardian, by the name of the node."""
    nodes = {name: host.node for name, host in world.hosts.items() if host.node}
    return {n: g for n, node in nodes.items() for g in node.guarded.view() if g.is_guardian}


def leader(world):
    """Return the name of the node that leads in the highest term."""
    terms = {n: g.raft.hard_state.term for n, g in groups(world).items() if g.raft.is_leader}
    return max(terms, key=terms.get)


def turn(world):
    return max(group.committed.turn for group in groups(world).values())


def pause_s(world):
    """Run until a turn that begins from now on is committed, and return how long that took."""
    begin = world.now
    before = max(group.newest.latest.turn for group in groups(world).values())
    while turn(world) <= before and world.now < begin + 60 * SECOND:
        world.run_for(SECOND // 4)
    return (world.now - begin) / SECOND
