"""Tests of the times that a coordinator predicts anew when a shard's input travels as a pack."""

import pytest
from msgspec.structs import replace

from meshd.core import BlobShrunk
from meshd.scheduler.placement.forecast import Booking
from protocols.jobspec import JobSpec, ShardSpec
from protocols.types import SECOND
from sim.world import World
from tests.scheduler.placement.uplink_worlds import UPLINK_BYTES, mesh


def around_a_pack(world: World, shard: ShardSpec, **fields: object) -> tuple[Booking, Booking]:
    """Return a shard's booking on `a` before and after an input shrinks from 10 s to 1 s."""
    cid = world.store("ground", b"x" * 10 * UPLINK_BYTES)
    shard = replace(shard, more_inputs=(cid,))
    spec = JobSpec("job", "command", (shard,), estimate_s=5, guardians=1, **fields)
    job = world.submit("ground", spec)
    world.run_for(SECOND // 10)
    scheduler = world.node("ground").scheduler
    node = world.host("a").id
    before = scheduler.loads.booked_on(node)[job, 0]
    scheduler.handle(BlobShrunk(cid, node, 9 * UPLINK_BYTES), world.now)
    return before, scheduler.loads.booked_on(node)[job, 0]


@pytest.mark.parametrize(("sink", "delivery_s"), [("ground", 20), ("a", 0), ("b", 0)])
def test_a_result_is_expected_when_it_reaches_the_sink(sink: str, delivery_s: int) -> None:
    world = mesh(ground=0, a=1, b=0)
    fields = {"sink": world.host(sink).id, "output_bytes": 20 * UPLINK_BYTES}
    before, after = around_a_pack(world, ShardSpec(), **fields)
    assert round((before.ready_at - after.ready_at) / SECOND) == 9
    assert round((after.arrives_at - after.ends_at) / SECOND) == delivery_s


def test_a_pack_does_not_hasten_the_input_from_another_node() -> None:
    """The other input takes 100 s over a laser."""
    world = mesh(ground=0, a=1, b=0)
    cid = world.store("b", b"y" * UPLINK_BYTES)
    shard = ShardSpec(cid, held_by=world.host("b").id, input_bytes=100_000 * UPLINK_BYTES)
    _, after = around_a_pack(world, shard)
    assert after.ready_at - world.now > 99 * SECOND
