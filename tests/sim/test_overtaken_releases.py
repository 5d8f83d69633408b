"""Tests that a simulated host keeps a released blob of which a queued event tells its node."""

import pytest

from meshd.core import BlobsHeld, OwnerKind, ShardCheckpointed, ShardFinished
from meshd.network.blobs.blobs import reported_blobs
from protocols.types import SECOND
from sim.engine.host import EventBacklog
from tests.sim.sample_worlds import cabled


@pytest.mark.parametrize("is_paused", [False, True])
def test_an_upload_outlasts_a_release_that_is_queued_before_it(is_paused):
    world = cabled("ab")
    host = world.host("a")
    cid = world.store("a", b"a model")
    world.inject(host, BlobsHeld(OwnerKind.DOWNLOAD, ("first",), (cid,)))
    world.run_for(SECOND)
    if is_paused:
        world.hold_events(host, EventBacklog())
    world.inject(host, BlobsHeld(OwnerKind.DOWNLOAD, ("first",), ()))
    world.store("a", b"a model")
    world.run_for(SECOND)
    world.release_events(host)
    assert cid in host.node.blobs.pins
    assert host.blobs.is_pinned(cid)


def test_outputs_and_checkpoints_are_protected_as_uploads_are():
    events = [
        ShardCheckpointed("run", "state"),
        ShardFinished("run", "ok", "", output="output", out_files=("archive",)),
        ShardFinished("other", "store-full", ""),
    ]
    assert list(reported_blobs(events)) == ["state", "output", "archive"]
