"""Counts the function calls that nodes make for a tiny shard, a packet and an idle minute.

`python -m tests.node.call_counts` prints the counts beside their bounds, and `--top 20` adds the
functions that are called most. Counts depend on the version of Python, but not on the machine.
"""

import argparse
import cProfile
import gc
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from protocols.cid import cid_of
from protocols.jobspec import JobSpec, ShardSpec
from protocols.types import MILLISECOND, MINUTE, SECOND
from sim.world import World
from sim.world_options import WorldOptions
from tests.sim.sample_worlds import cabled

CALLS_MAX = {
    "tiny shard": 1_795,
    "tiny shard with input": 2_280,
    "forwarded packet": 181,
    "idle minute": 17_900,
}
"""The bounds, which are about 3% above the counts."""

SHARDS = 200
PACKETS = 100

Calls = dict[str, float]
"""The mean number of calls of each function, including built-in ones."""


def tiny_shard(*, has_input: bool = False) -> Calls:
    """Count the calls of all three nodes for each shard of a job whose shards take 3 ms."""
    world = settled_mesh()
    inputs = [number.to_bytes(8) for number in range(SHARDS) if has_input]
    shards = tuple(
        ShardSpec(command=(str(number),), input=cid_of(inputs[number]) if has_input else None)
        for number in range(SHARDS)
    )
    spec = JobSpec(name="tiny", kind="onnx", shards=shards, estimate_s=0.003)
    with _counting(world, "abc", SHARDS) as calls:
        job = world.submit("a", spec, inputs)
        world.run_for(2 * SECOND)
    assert "completed" in world.recorder.jobs[job].endings
    return calls


def forwarded_packet() -> Calls:
    """Count the calls of a relay for each packet, including both acknowledgements."""
    world = settled_mesh()
    with _counting(world, "a", PACKETS) as calls:
        for _ in range(PACKETS):
            world.send("b", "c", bytes(256))
            world.run_for(5 * MILLISECOND)
    assert all(packet.arrived_at for packet in world.recorder.sent.values())
    return calls


def idle_minute() -> Calls:
    """Count the calls of a node that only exchanges heartbeats and gossip with two neighbours."""
    world = settled_mesh()
    with _counting(world, "a", 1) as calls:
        world.run_for(MINUTE)
    return calls


WORKLOADS: dict[str, Callable[[], Calls]] = {
    "tiny shard": tiny_shard,
    "tiny shard with input": partial(tiny_shard, has_input=True),
    "forwarded packet": forwarded_packet,
    "idle minute": idle_minute,
}


def settled_mesh() -> World:
    """Return a mesh in which a links b and c, and all three know each other."""
    options = WorldOptions(commit_ns=2 * MILLISECOND, heartbeat_ns=SECOND, check_invariants=False)
    world = cabled("ab", "ac", physics=options, delay_ns=MILLISECOND)
    world.run_for(5 * SECOND)
    return world


@contextmanager
def _counting(world: World, names: str, units: int) -> Iterator[Calls]:
    """Profile some nodes without their simulator, and fill in their calls for each of `units`."""
    profile = cProfile.Profile()
    for name in names:
        host = world.hosts[name]
        host.node = _ProfiledNode(host.node, profile)
    calls: Calls = Counter()
    gc.disable()  # A collection would count the finalizers of other tests' objects.
    try:
        yield calls
    finally:
        gc.enable()
    for entry in profile.getstats():  # `pstats` keeps only one of all generated constructors.
        code = entry.code
        is_built_in = isinstance(code, str)
        name = code if is_built_in else f"{Path(code.co_filename).name}: {code.co_qualname}"
        if "_lsprof" not in name:
            calls[name] += entry.callcount / units


class _ProfiledNode:
    """A proxy that profiles the two methods by which a driver runs a node."""

    def __init__(self, node: object, profile: cProfile.Profile) -> None:
        self._node = node
        self.handle = partial(profile.runcall, node.handle)
        self.next_deadline = partial(profile.runcall, node.next_deadline)

    def __getattr__(self, name: str) -> object:
        return getattr(self._node, name)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--top", type=int, default=0, help="Number of functions to list.")
    top = parser.parse_args().top
    for name, workload in WORKLOADS.items():
        calls = Counter(workload())
        bound = CALLS_MAX[name]
        print(f"{name}: {calls.total():,.0f} calls, at most {bound:,}")  # noqa: T201
        for function, count in calls.most_common(top):
            print(f"{count:10,.1f}  {function}")  # noqa: T201


if __name__ == "__main__":
    main()
