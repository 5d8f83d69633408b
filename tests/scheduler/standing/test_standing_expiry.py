"""A standing job that has expired on a node, and is ordered again, gives each file one result."""

import pytest
from msgspec.structs import replace

from meshd.core import StandingResultsReleased
from meshd.core.storage import Retention
from meshd.scheduler.standing import collection, member
from protocols.types import HOUR, MINUTE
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


def test_no_result_is_repeated_even_if_its_record_was_dropped(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(member, "ORPHANED_NS", HOUR)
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
    publish(world, "images/uncollected")
    world.kill(GROUND)
    until(world, 100)
    assert not world.node(SATELLITE).standing_member.view()
    world.kill(SATELLITE)
    world.restart(SATELLITE)
    world.restart(GROUND)
    until(world, 112)
    assert files(world) == ["images/b", "images/c", "images/uncollected"]
    assert job(world).last == 4


@pytest.mark.parametrize("loss", ["wiped", "expired"])
def test_a_date_from_a_lost_disk_hides_no_file(monkeypatch: pytest.MonkeyPatch, loss: str) -> None:
    """The steady clock of a new or restored disk can be behind that of the disk before it."""
    monkeypatch.setattr(member, "ORPHANED_NS", HOUR)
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
    until(world, 21)
    publish(world, "images/new")
    until(world, 100)
    world.restart(GROUND)
    until(world, 112)
    assert files(world) == ["images/new"]
