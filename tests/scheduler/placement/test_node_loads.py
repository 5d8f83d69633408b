"""Tests of how a node's beacon, queue capacity and work policy limit the work that it gets."""

import msgspec
import pytest

from meshd.core import Publish
from meshd.scheduler.jobs.holder.admission import WorkPolicy
from meshd.scheduler.placement.candidates import Candidate
from protocols.errors import ProtocolError
from protocols.record import Beacon, Record, Statement, read
from protocols.types import SECOND, NodeId
from tests.node.machines import lone_context, new_runner
from tests.scheduler.placement.placed_shards import place

T0 = 1_000 * SECOND
"""The time at which beacons are published."""


def candidate(node: str, room: int, slots: int = 1) -> Candidate:
    return Candidate(NodeId(node), slots, 0, 1.0, 0, 0, room)


def test_no_node_gets_more_shards_than_it_has_room_for() -> None:
    placed = place(range(10), SECOND, [candidate("a", 3), candidate("b", 2), candidate("c", 0)])
    assert [shard for shard, _ in placed] == [0, 1, 2, 3, 4]
    assert sorted(node for _, node in placed) == ["a", "a", "a", "b", "b"]


def test_an_absurd_number_of_slots_costs_no_memory() -> None:
    placed = place(range(2), SECOND, [candidate("a", 1 << 40, slots=1 << 40)])
    assert [node for _, node in placed] == ["a", "a"]


def test_a_beacon_with_an_absurd_number_of_slots_is_refused() -> None:
    beacon = Beacon(1 << 20, 0, 0, 0, 1.0, ("onnx",))
    data = msgspec.msgpack.encode(Statement(NodeId("a"), 1, 0, 1, beacon))
    with pytest.raises(ProtocolError) as refused:
        read(Record(data, b""))
    assert refused.value.code == "bad-record"


@pytest.mark.parametrize(("remote", "kinds"), [(True, ("onnx",)), (False, ())])
def test_a_node_without_remote_work_publishes_no_kinds(
    remote: bool, kinds: tuple[str, ...]
) -> None:
    runner = new_runner(lone_context(NodeId("a")), WorkPolicy(slots=2, remote=remote))
    (published,) = runner.beacon(T0)
    assert isinstance(published, Publish) and isinstance(published.body, Beacon)
    assert published.body.kinds == kinds
