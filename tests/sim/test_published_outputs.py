"""Jobs that publish their outputs where they were made, under the simulator."""

from __future__ import annotations

import pytest

from meshd.core import JobCancelled, Note
from meshd.network.files import published
from meshd.scheduler.jobs.held_inputs import RETURN_NS
from meshd.scheduler.jobs.publications import Publications
from meshd.scheduler.jobs.states import JobStatus
from protocols.cid import cid_of
from protocols.files import FIRST_COPY, SECOND_COPY, OutputFile, PublishedFile
from protocols.jobspec import JobSpec, PlacementSpec, ShardSpec
from protocols.types import MINUTE, SECOND, JobId
from sim.world import World
from tests.sim.sample_worlds import START, cabled
from tests.sim.test_published_files import PICTURE, listed, own, passes, publish, submit_held


def mesh() -> World:
    """Return the coordinator a, with cables to b, c and d, which have cables to each other."""
    world = cabled("ab", "ac", "ad", "bc", "cd", "bd")
    world.run_for(5 * SECOND)
    return world


def submit(world: World, *nodes: str, at: str = "a", **keys: object) -> JobId:
    placement = PlacementSpec(nodes=tuple(world.host(name).id for name in nodes))
    shards = (ShardSpec(command=("make",)),)
    spec = JobSpec("maker", "onnx", shards, placement=placement, publish="p", **keys)
    return world.submit(at, spec)


def holders(world: World) -> dict[str, list[int | None]]:
    """Return the copy that each file is, for each running node that has files."""
    files = {name: own(world, name) for name in "abcd" if world.host(name).node}
    return {name: [file.copy for file in has.values()] for name, has in files.items() if has}


def run_until_published(world: World) -> str:
    """Stop at the first publication, before its listing is delivered, and return the node."""
    for _ in range(20_000):
        if found := holders(world):
            return next(iter(found))
        world.run_for(SECOND // 2_000)
    raise AssertionError("nothing was published")


def assert_settled(world: World) -> None:
    """Check that nothing is in doubt, and that only files and results pin blobs."""
    for node in (world.node(name) for name in "abcd" if world.host(name).node):
        assert not node.publications.view()
        pins = sum(node.blobs.pins.counts.values())
        assert pins == node.files.count + len(node.scheduler.sink.rows)


def test_the_output_stays_on_its_node_and_the_coordinator_lists_it():
    world = mesh()
    job = submit(world, "b")
    world.run_for(10 * SECOND)
    assert world.job(job).row.status is JobStatus.COMPLETED
    (file,) = own(world, "b").values()
    assert file.name == f"p/{job}/shard-0000.npz" and file.cid not in world.node("a").blobs.pins
    assert listed(world, "a", "b") == own(world, "b")
    assert_settled(world)


def test_only_one_run_of_a_verified_shard_publishes():
    world = mesh()
    job = submit(world, "b", "c", "d", verify="vote:3")
    world.run_for(10 * SECOND)
    assert world.job(job).row.status is JobStatus.COMPLETED
    assert list(holders(world).values()) == [[FIRST_COPY]]
    assert_settled(world)


def test_a_run_that_was_not_delivered_is_withdrawn_when_its_node_returns(monkeypatch):
    kept = []
    settle = Publications._settle

    def noted(*arguments, is_kept):
        kept.append(is_kept)
        return settle(*arguments, is_kept=is_kept)

    monkeypatch.setattr(Publications, "_settle", noted)
    world = mesh()
    job = submit(world, "b", "c")
    with monkeypatch.context() as losing:
        losing.setattr(Publications, "_reply", lambda *_: Note("reply-lost"))
        first = run_until_published(world)
        world.run_for(SECOND)
    world.kill(first)
    world.run_for(MINUTE)
    assert world.job(job).row.status is JobStatus.COMPLETED
    world.restart(first)
    world.run_for(SECOND // 2)
    assert len(holders(world)) == 2
    world.run_for(20 * SECOND)
    assert list(holders(world)) == list({"b", "c"} - {first}) and kept == [True, False]
    assert_settled(world)


def test_the_files_of_a_run_that_is_cancelled_before_its_delivery_are_withdrawn():
    world = mesh()
    job = submit(world, "b", publish_copies=2)
    run_until_published(world)
    world.inject(world.host("a"), JobCancelled(job))
    world.run_for(20 * SECOND)
    assert world.job(job).row.status is JobStatus.CANCELLED and not holders(world)
    assert_settled(world)


def test_a_new_leader_delivers_the_run_that_has_published():
    world = mesh()
    job = submit(world, "b", sink=world.host("d").id)
    run_until_published(world)
    world.kill("a")
    world.run_for(MINUTE)
    assert world.node("d").scheduler.sink.result(job, 0)
    assert holders(world) == {"b": [FIRST_COPY]}
    assert_settled(world)


def test_a_node_at_its_limit_of_files_leaves_the_shard_to_another(monkeypatch):
    monkeypatch.setattr(published, "PUBLISHED_MAX", 1)
    world = mesh()
    publish(world, "b", "earlier")
    alone = submit(world, "b")
    either = submit(world, "b", "c")
    world.run_for(MINUTE)
    assert (world.job(alone).row.code, world.job(either).row.code) == ("files-full", "")
    assert holders(world) == {"b": [None], "c": [FIRST_COPY]}


@pytest.mark.parametrize("lost", [FIRST_COPY, SECOND_COPY])
def test_a_later_job_survives_the_loss_of_either_holder(lost):
    world = mesh()
    submit(world, "b", sink=world.host("d").id, publish_copies=2, at="d")
    world.run_for(10 * SECOND)
    by_copy = {copy: name for name, (copy,) in holders(world).items()}
    assert by_copy[FIRST_COPY] == "b" and by_copy[SECOND_COPY] != "d"
    assert_settled(world)
    (file,) = own(world, "b").values()
    world.destroy(by_copy[lost])
    shard = ShardSpec(file.cid, held_by=world.host("b").id, input_bytes=file.size)
    job = world.submit("d", JobSpec("reader", "onnx", (shard,)))
    world.run_for(2 * MINUTE)
    assert world.job(job).row.status is JobStatus.COMPLETED


def test_a_follower_of_an_earlier_release_gets_a_list_without_second_copies():
    world = mesh()
    files = world.node("b").files
    files.put_output(OutputFile("first", cid_of(b""), 0), FIRST_COPY, world.now)
    alone = files.changes(0, world.now)
    files.put_output(OutputFile("second", cid_of(b""), 0), SECOND_COPY, world.now)
    shown = files.without_copies(files.changes(0, world.now))
    assert (shown.added, shown.checksum) == (alone.added, alone.checksum)
    assert alone.added == (PublishedFile("first", cid_of(b""), 0, world.now, FIRST_COPY),)


@pytest.mark.parametrize("returns", [False, True])
def test_a_job_waits_only_for_a_restart_of_the_only_holder(returns):
    world = mesh()
    publish(world, "c", "picture", PICTURE)
    world.run_for(SECOND)
    world.kill("c")
    while not world.node("a").router.directory.is_gone(world.host("c").id):
        world.run_for(SECOND)
    job = submit_held(world, "a", "c")
    world.run_for(RETURN_NS // 2)
    if returns:
        world.restart("c")
    world.run_for(RETURN_NS)
    view = world.job(job)
    assert view.row.status is not JobStatus.RUNNING
    assert view.row.code == ("" if returns else "holder-gone")
    assert returns or f"({cid_of(PICTURE)}) is only on c" in view.rows[0].message


@pytest.mark.long
def test_a_job_that_finishes_in_a_gap_publishes_in_the_next_pass():
    world = passes()
    job = submit(world, "sat", at="ground", estimate_s=58, deadline_s=36_000)
    world.run_until(START + 97 * MINUTE)
    view = world.job(job)
    assert (view.row.status, view.replaced) == (JobStatus.COMPLETED, 0)
    assert listed(world, "ground", "sat") == own(world, "sat") != {}
    assert not world.node("sat").publications.view()
