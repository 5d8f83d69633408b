"""The room that published files take, and jobs that wait for it, under the simulator."""

from dataclasses import replace
from random import Random

import pytest

from meshd.core import FileRemoved
from meshd.core.blob_ledger import footprint
from meshd.core.storage import Retention
from meshd.network.files import published
from meshd.scheduler.jobs.states import JobStatus
from protocols.jobspec import JobSpec, PlacementSpec, ShardSpec
from protocols.types import MINUTE, SECOND, JobId
from sim.engine.modelled_shards import task_command
from sim.world import World
from tests.network.files.file_worlds import own, publish
from tests.sim.sample_worlds import cabled


def pair(limited: str = "b", size_bytes: int = 0) -> World:
    """Return the nodes a and b, one of which has a retention of this size."""
    world = cabled("ab")
    world.run_for(SECOND)
    host = world.host(limited)
    host.config = replace(host.config, file_retention=Retention(size_bytes=size_bytes))
    reboot(world, limited)
    return world


def reboot(world: World, name: str) -> None:
    world.kill(name)
    world.restart(name)
    world.run_for(5 * SECOND)


def submit(world: World, size: int = 100, **keys: object) -> JobId:
    placement = PlacementSpec(nodes=(world.host("b").id,))
    keys |= {"placement": placement, "publish": "p", "retries": 0, "estimate_s": 0.1}
    shard = ShardSpec(command=task_command(size, 0))
    return world.submit("a", JobSpec("maker", "onnx", (shard,), guardians=1, **keys))


def test_a_blob_takes_its_space_from_its_first_name_to_its_last():
    world = pair()
    rng = Random(1)
    for step in range(60):
        name = rng.choice("uvwxyz")
        if rng.random() < 0.3:
            world.inject(world.host("b"), FileRemoved(name))
        else:
            publish(world, "b", name, bytes(rng.choice((1, 2, 5_000))))
        world.run_for(SECOND // 10)
        if step == 30:
            reboot(world, "b")
        sizes = {file.cid: file.size for file in own(world, "b").values()}
        assert world.node("b").files.disk_bytes == sum(map(footprint, sizes.values()))


def test_a_second_name_displaces_nothing_and_new_content_displaces_both():
    world = pair(size_bytes=footprint(1))
    for name, data, left in (("x", b"1", "x"), ("y", b"1", "xy"), ("z", b"2", "z")):
        publish(world, "b", name, data)
        world.run_for(SECOND)
        assert "".join(own(world, "b")) == left


@pytest.mark.long
@pytest.mark.parametrize(
    ("full", "code", "runs"), [("b", "files-full", 6), ("a", "no-second-holder", 1)]
)
def test_a_job_waits_for_room_with_backoff_until_its_deadline(monkeypatch, full, code, runs):
    monkeypatch.setattr(published, "PUBLISHED_MAX", 1)
    world = pair()
    publish(world, full, "earlier")
    hasty = submit(world, publish_copies=2, deadline_s=50)
    patient = submit(world, publish_copies=2)
    world.run_for(100 * SECOND)
    assert world.job(hasty).row.code == "deadline"
    active = world.node("a").scheduler.coordinator.store.jobs[patient]
    assert active.lack_of_room == (world.host("b").id, code)
    assert active.shards[0].epoch == runs  # The attempts were 2, 4, 8, 16 and 32 s apart.
    world.inject(world.host(full), FileRemoved("earlier"))
    world.run_for(MINUTE)
    assert world.job(patient).row.status is JobStatus.COMPLETED
    assert list(own(world, "a")) == list(own(world, "b")) == [f"p/{patient}/shard-0000.npz"]


@pytest.mark.parametrize(("small", "code"), [("b", "files-full"), ("a", "no-second-holder")])
def test_a_job_does_not_wait_with_outputs_that_can_never_fit(small, code):
    world = pair(small, footprint(1))
    job = submit(world, publish_copies=2, size=10_000)
    world.run_for(5 * SECOND)
    assert world.job(job).row.code == code
