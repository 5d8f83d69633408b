"""Tests on whole nodes that a service whose record takes many messages survives its guardians."""

import pytest

from meshd.scheduler.replication import state
from protocols.types import SECOND
from tests.scheduler.jobs.guarded_jobs import full_mesh
from tests.scheduler.services.service_groups import groups, leader, pause_s, serve


@pytest.mark.long
def test_probed_guardians_take_over_and_replace_a_lost_leader(monkeypatch):
    monkeypatch.setattr(state, "PART_BYTES", 0)
    world = serve(full_mesh("abcd"))
    world.destroy(leader(world))
    assert pause_s(world) < 10
    world.run_for(45 * SECOND)
    assert len(groups(world)) == 3
    world.kill(leader(world))
    assert pause_s(world) < 10
