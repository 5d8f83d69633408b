"""A publication that is in doubt is settled even if its job has been removed meanwhile."""

from __future__ import annotations

import pytest

from meshd.core import JobForgotten, Note
from meshd.scheduler.jobs import removals
from meshd.scheduler.jobs.publications import Publications
from meshd.scheduler.jobs.states import JobStatus
from protocols.types import MINUTE, SECOND
from tests.sim.test_published_outputs import (
    assert_settled,
    holders,
    mesh,
    run_until_published,
    submit,
)


@pytest.mark.long
@pytest.mark.parametrize("is_delivered", [True, False])
def test_a_maker_that_returns_keeps_only_the_delivered_run(is_delivered, monkeypatch):
    world = mesh()
    job = submit(world, "b", "c")
    with monkeypatch.context() as losing:
        losing.setattr(Publications, "_answer", lambda *_: None)
        if not is_delivered:
            losing.setattr(Publications, "_reply", lambda *_: Note("reply-lost"))
        first = run_until_published(world)
        world.run_for(SECOND)
    world.kill(first)
    world.run_for(MINUTE)
    assert world.job(job).row.status is JobStatus.COMPLETED
    world.inject(world.host("a"), JobForgotten(job, everywhere=True))
    world.run_for(SECOND)
    world.restart(first)
    world.run_for(MINUTE)
    (holder,) = holders(world)
    assert (holder == first) == is_delivered
    assert_settled(world)


@pytest.mark.parametrize("limit", ["PUBLISHERS_MAX", "PUBLISHER_ROWS_MAX"])
def test_the_oldest_records_are_evicted(limit, monkeypatch):
    monkeypatch.setattr(removals, limit, 1)
    world = mesh()
    for _ in range(2):
        job = submit(world, "b")
        world.run_for(5 * SECOND)
        world.inject(world.host("a"), JobForgotten(job, everywhere=True))
        world.run_for(SECOND)
    assert list(world.node("a").scheduler.removals.publishers) == [job]
