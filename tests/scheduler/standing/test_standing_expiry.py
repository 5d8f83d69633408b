"""A standing job that an earlier release has deleted on a node gives each file one result."""

import pytest
from msgspec import msgpack
from msgspec.structs import replace

from meshd.core import StandingResultsReleased
from meshd.core.storage import Retention
from meshd.scheduler.standing import collection
from meshd.scheduler.standing.expired_orders import EXPIRED_ORDERS_ROW
from protocols.types import HOUR, MINUTE
from sim.invariants.jobs import JobDurability
from sim.world import World
from tests.scheduler.standing.standing_worlds import (
    GROUND,
    SATELLITE,
    files,
    job,
    passes,
    publish,
    running,
    start,
    until,
)


def expire(world: World) -> None:
    """Restart the satellite with the disk that release 0.10.0 leaves once the job has expired."""
    (duty,) = world.node(SATELLITE).standing_member.view()
    world.kill(SATELLITE)
    rows = world.host(SATELLITE).rows
    for key in [key for key in rows if key.startswith("standing-")]:
        del rows[key]
    rows[EXPIRED_ORDERS_ROW.prefix] = msgpack.encode({duty.row_key: world.now})
    for each in world.checker._invariants:
        if isinstance(each, JobDurability):  # The deleted tasks run again under the same ids.
            each._offered_at.clear()
    world.restart(SATELLITE)
    world.run_for(MINUTE // 2)


def test_no_result_is_repeated_even_if_its_record_was_dropped(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(collection, "RECORD_NS", MINUTE)
    world = passes(retention=Retention(1_000 * HOUR))
    start(world)
    publish(world, "images/dropped")
    until(world, 12)
    publish(world, "images/b")
    world.inject(world.host(GROUND), StandingResultsReleased("filter", 1))
    until(world, 15)
    publish(world, "images/c")
    until(world, 20)
    assert files(world) == ["images/b", "images/c"]
    world.kill(GROUND)
    expire(world)
    publish(world, "images/uncollected")
    until(world, 100)
    world.restart(GROUND)
    until(world, 112)
    assert files(world) == ["images/b", "images/c", "images/uncollected"]
    assert job(world).last == 4


@pytest.mark.parametrize("loss", ["wiped", "expired"])
def test_a_date_from_a_lost_disk_hides_no_file(loss: str) -> None:
    """The steady clock of a new or restored disk can be behind that of the disk before it."""
    world = running()
    (progress,) = job(world).members.values()
    progress.row = replace(progress.row, collected_through=world.now + 10 * MINUTE)
    stored = progress.persist()
    world.kill(GROUND)
    world.host(GROUND).rows[stored.key] = stored.value
    if loss == "wiped":
        world.wipe(SATELLITE)
        world.kill(SATELLITE)
        world.restart(SATELLITE)
    else:
        expire(world)
    until(world, 21)
    publish(world, "images/new")
    until(world, 100)
    world.restart(GROUND)
    until(world, 112)
    assert files(world) == ["images/new"]
