"""Tests which nodes are large enough for a shard, or for the workers of an executor."""

from typing import Any

import pytest

from meshd.apps.executor.pool import room_for
from meshd.cluster.cluster import Cluster
from meshd.core import StatementAccepted
from meshd.node.node import NodeConfig
from meshd.routing.plan_router import PlanRouter
from meshd.scheduler.jobs.holder.admission import WorkPolicy
from meshd.scheduler.placement.candidates import Candidate
from meshd.scheduler.placement.constraints import PlacementConstraints, memory_of
from meshd.scheduler.placement.queue_room import QUEUE_MAX
from protocols.features import NODE_FEATURES, NodeMemory, memory_in
from protocols.jobspec import JobSpec, Limits, PlacementSpec, ShardSpec
from protocols.types import NodeId

NODES = {
    "me": WorkPolicy(1, remote=False, memory_mb=2_000),
    "set": WorkPolicy(4, memory_mb=256, is_memory_configured=True),
    "small": WorkPolicy(2, memory_mb=512),
    "large": WorkPolicy(1, memory_mb=1_024),
    "unknown": WorkPolicy(1),
    "station": WorkPolicy(0, memory_mb=9_000),
}


def router_of() -> PlanRouter:
    router = PlanRouter(Cluster(NodeId("me")))
    for name, work in NODES.items():
        presence = NodeConfig(NodeId(name), name, work=work).presence(())
        router.handle(StatementAccepted(NodeId(name), presence, 0), 0)
    return router


def reasons_for(router: PlanRouter, limits: Limits, **keys: Any) -> dict[NodeId, str]:
    spec = JobSpec("job", "onnx", (ShardSpec(),), limits=limits, **keys)
    workers = [NodeId(name) for name, work in NODES.items() if work.slots]
    return PlacementConstraints(router.cluster).permanent_reasons(spec, workers)


@pytest.mark.parametrize(
    ("limits", "keys", "refused"),
    [
        (Limits(), {}, ""),
        (Limits(memory_mb=2_048, reserved_mb=0), {}, ""),
        (Limits(memory_mb=256), {}, ""),
        (Limits(memory_mb=257), {}, "set"),
        (Limits(memory_mb=1_024), {}, "set small"),
        (Limits(memory_mb=2_000), {}, "set small large"),
        (Limits(memory_mb=2_001), {}, "set"),
        (Limits(memory_mb=2_000), {"verify": "dup"}, "set"),
        (Limits(cores=2), {}, "me large unknown"),
        (Limits(cores=2, memory_mb=1_024), {}, "me set large unknown"),
        (
            Limits(memory_mb=1_024),
            {"placement": PlacementSpec(nodes=(NodeId("small"),))},
            "me set large unknown",
        ),
    ],
)
def test_a_shard_exceeds_only_detected_memory_and_only_if_no_node_is_large_enough(
    limits: Limits, keys: dict[str, Any], refused: str
) -> None:
    assert list(reasons_for(router_of(), limits, **keys)) == refused.split()


def test_the_loss_of_the_only_large_node_opens_the_smaller_ones() -> None:
    router = router_of()
    named = PlacementSpec(nodes=(NodeId("small"), NodeId("large")))
    assert "small" in reasons_for(router, Limits(memory_mb=1_000), placement=named)
    router.cluster.directory.verdicts[NodeId("large")] = "gone"
    assert "small" not in reasons_for(router, Limits(memory_mb=1_000), placement=named)


def test_a_reason_gives_both_sizes() -> None:
    reasons = reasons_for(router_of(), Limits(cores=3, memory_mb=1_024))
    assert reasons[NodeId("small")] == "it has 2 slots, and a shard needs 3 (limits.cores)"
    assert reasons[NodeId("set")] == (
        "it has 256 MB of memory, and a shard needs 1,024 MB (limits.memory_mb)"
    )


def test_only_a_node_with_a_size_advertises_one() -> None:
    router = router_of()
    assert [memory_of(router.cluster, NodeId(name)) for name in ("set", "unknown", "far")] == [
        256,
        0,
        0,
    ]
    assert router.cluster.directory.members[NodeId("unknown")].presence.features == NODE_FEATURES
    assert memory_in(("memory.", "memory.-1", "memory.set.x", "memory.0", "7")) == NodeMemory()


@pytest.mark.parametrize(
    ("limits", "memory_mb", "held", "count"),
    [
        (Limits(), 100, [], 8),
        (Limits(cores=3), 100, [], 2),
        (Limits(cores=2), 100, [Limits(cores=3)], 2),
        (Limits(memory_mb=300), 1_000, [], 3),
        (Limits(memory_mb=300), 1_000, [Limits(memory_mb=500)], 1),
        (Limits(memory_mb=300), 0, [], 8),
        (Limits(memory_mb=2_000), 1_000, [], 1),
        (Limits(memory_mb=2_000), 1_000, [Limits()], 0),
    ],
)
def test_an_executor_starts_as_many_workers_as_fit_eight_slots_and_the_memory(
    limits: Limits, memory_mb: int, held: list[Limits], count: int
) -> None:
    idle = Candidate(NodeId("a"), 8, 0, 1.0, 0, 0)._replace(room=8 + QUEUE_MAX)
    assert room_for(limits, idle, memory_mb, held) == count
