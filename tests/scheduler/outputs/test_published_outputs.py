"""Jobs that publish their outputs where they were made, under the simulator."""

from dataclasses import replace

import msgspec
import pytest

from meshd.client import published as finder
from meshd.client.connection import Client
from meshd.core import (
    BootstrapAddressChanged,
    FileRemoved,
    JobCancelled,
    JobForgotten,
    Note,
    StandingJobWanted,
)
from meshd.core.blob_ledger import footprint
from meshd.core.storage import Retention
from meshd.network.files import published
from meshd.scheduler.jobs import removals
from meshd.scheduler.jobs.outputs.publications import Publications
from meshd.scheduler.jobs.outputs.unsettled import UnsettledPublications
from meshd.scheduler.jobs.states import JobStatus
from protocols.cid import cid_of
from protocols.files import FIRST_COPY, SECOND_COPY, OutputFile
from protocols.jobspec import JobSpec, PlacementSpec, ShardSpec
from protocols.types import MINUTE, SECOND, JobId
from sim.engine.modelled_shards import HostWorkers, task_command
from sim.invariants.leftovers import owner_counts
from sim.world import World
from tests.network.files.file_worlds import PICTURE, listed, own, passes, publish, submit_held
from tests.scheduler.placement.uplink_worlds import SECOND_STAGE
from tests.scheduler.placement.uplink_worlds import mesh as orbit
from tests.scheduler.zones.zone_worlds import RINGS
from tests.scheduler.zones.zone_worlds import mesh as lattice_mesh
from tests.sim.sample_worlds import START, cabled
from tests.stored_scenarios import violation_in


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
        pins = sum(owner_counts(node).values())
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


@pytest.mark.long
def test_only_one_run_of_a_verified_shard_publishes():
    world = mesh()
    job = submit(world, "b", "c", "d", verify="vote:3")
    world.run_for(10 * SECOND)
    assert world.job(job).row.status is JobStatus.COMPLETED
    assert list(holders(world).values()) == [[FIRST_COPY]]
    assert_settled(world)


@pytest.mark.long
def test_a_run_that_was_not_delivered_is_withdrawn_when_its_node_returns(monkeypatch):
    kept = []
    settle = UnsettledPublications._settle

    def noted(self, answer, now):
        kept.append(answer.is_kept)
        return settle(self, answer, now)

    monkeypatch.setattr(UnsettledPublications, "_settle", noted)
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


@pytest.mark.long
def test_a_new_leader_delivers_the_run_that_has_published():
    world = mesh()
    job = submit(world, "b", sink=world.host("d").id)
    run_until_published(world)
    world.kill("a")
    world.run_for(MINUTE)
    assert world.node("d").scheduler.sink.result(job, 0)
    assert holders(world) == {"b": [FIRST_COPY]}
    assert_settled(world)


@pytest.mark.long
def test_a_node_at_its_limit_of_files_leaves_the_shard_to_another(monkeypatch):
    monkeypatch.setattr(published, "PUBLISHED_MAX", 1)
    world = mesh()
    publish(world, "b", "earlier")
    alone = submit(world, "b")
    either = submit(world, "b", "c")
    world.run_for(MINUTE)
    assert world.job(alone).row.status is JobStatus.RUNNING
    assert world.job(either).row.status is JobStatus.COMPLETED
    assert holders(world) == {"b": [None], "c": [FIRST_COPY]}


@pytest.mark.long
@pytest.mark.parametrize(("limited", "code"), [("b", "files-full"), ("acd", "no-second-holder")])
def test_outputs_displace_older_files_but_never_each_other(limited, code):
    world = mesh()
    for name in limited:
        host = world.host(name)
        host.config = replace(host.config, file_retention=Retention(size_bytes=footprint(1)))
        world.kill(name)
        world.restart(name)
    world.run_for(20 * SECOND)
    keys = {"publish": "p", "publish_copies": 2, "output_bytes": 100}
    placement = PlacementSpec(nodes=(world.host("b").id,))
    for count, expected in ((1, ""), (1, ""), (4, code)):
        shards = tuple(ShardSpec(command=(str(number),)) for number in range(count))
        job = world.submit("a", JobSpec("maker", "onnx", shards, placement=placement, **keys))
        world.run_for(30 * SECOND)
        assert world.job(job).row.code == expected
        assert any(name.startswith(f"p/{job}/") for name in own(world, "b"))


@pytest.mark.long
@pytest.mark.parametrize("outage_s", [10, 300])
def test_a_maker_that_is_cut_off_waits_for_a_second_holder_and_runs_nothing_again(outage_s):
    world = mesh()
    world.cut_off(["a"])
    world.run_for(5 * SECOND)
    job = submit(world, "a", publish_copies=2)
    world.run_for(outage_s * SECOND)
    assert world.job(job).row.status is JobStatus.RUNNING and holders(world) == {}
    world.heal()
    world.run_for(2 * MINUTE)
    assert world.job(job).row.status is JobStatus.COMPLETED
    assert [row.epoch for row in world.job(job).rows] == [1]
    assert sorted(holders(world).values()) == [[FIRST_COPY], [SECOND_COPY]]


@pytest.mark.long
@pytest.mark.parametrize("is_gone_at_start", [False, True])
@pytest.mark.parametrize("lost", [FIRST_COPY, SECOND_COPY])
def test_a_restarted_holder_repairs_its_copy_from_the_other(lost, is_gone_at_start):
    world = mesh()
    submit(world, "b", publish_copies=2)
    world.run_for(10 * SECOND)
    before = holders(world)
    (name,) = (name for name, copies in before.items() if copies == [lost])
    (file,) = own(world, name).values()
    store = world.host(name).blobs
    world.kill(name)
    if is_gone_at_start:
        store.release(file.cid)
    world.restart(name)
    if not is_gone_at_start:
        world.run_for(10 * SECOND)
        store.flip(file.cid, 0)
        assert not store.verify(file.cid)
    world.run_for(2 * MINUTE)
    assert holders(world) == before and store.verify(file.cid)
    assert_settled(world)
    world.inject(world.host(name), FileRemoved(file.name))
    world.run_for(SECOND)
    rows = [key for key in world.host(name).rows if not key.startswith("listed/")]
    assert [key for key in rows if file.name in key] == [
        published.REMOVED_OUTPUT_ROW.prefix + file.name
    ]


@pytest.mark.long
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


def without_the_holder() -> World:
    """Return a mesh in which c, the only holder of `PICTURE`, has just been declared gone."""
    world = mesh()
    publish(world, "c", "picture", PICTURE)
    world.run_for(SECOND)
    world.kill("c")
    while not world.node("a").cluster.directory.is_gone(world.host("c").id):
        world.run_for(SECOND)
    return world


@pytest.mark.long
@pytest.mark.parametrize("returns", [False, True])
def test_a_job_waits_five_minutes_for_a_reboot_of_the_only_holder(returns):
    world = without_the_holder()
    job = submit_held(world, "a", "c")
    world.run_for(290 * SECOND)
    assert world.job(job).row.status is JobStatus.RUNNING
    if returns:
        world.restart("c")
    world.run_for(MINUTE)
    view = world.job(job)
    assert view.row.status is not JobStatus.RUNNING
    assert view.row.code == ("" if returns else "holder-gone")
    assert returns or f"({cid_of(PICTURE)}) is only on c" in view.rows[0].message


@pytest.mark.long
def test_a_supposed_copy_that_is_missing_does_not_use_up_the_retries():
    world = without_the_holder()
    world.node("a").context.blob_holders.add(cid_of(PICTURE), world.host("d").id)
    job = submit_held(world, "a", "c", "b")
    world.run_for(4 * MINUTE)
    world.restart("c")
    world.run_for(MINUTE)
    assert world.job(job).row.status is JobStatus.COMPLETED


@pytest.mark.long
def test_a_coordinator_that_is_cut_off_does_not_take_the_holder_for_lost():
    world = mesh()
    publish(world, "c", "picture", PICTURE)
    world.run_for(SECOND)
    world.partition(["a"])
    world.run_for(MINUTE)
    assert world.node("a").cluster.directory.is_gone(world.host("c").id)
    job = submit_held(world, "a", "c", deadline_s=3_600)
    world.run_for(8 * MINUTE)
    world.heal()
    world.run_for(3 * MINUTE)
    assert world.job(job).row.status is JobStatus.COMPLETED


@pytest.mark.long
@pytest.mark.parametrize("starts_in_doubt", [False, True])
def test_a_standing_job_takes_an_output_with_two_copies_once(starts_in_doubt, monkeypatch):
    world = mesh()
    spec = msgspec.msgpack.encode(JobSpec("filter", "onnx", (ShardSpec(),)))
    nodes = tuple(world.host(name).id for name in "abcd")
    wanted = StandingJobWanted("filter", spec, "p/**", nodes, True)
    with monkeypatch.context() as unanswered:
        unanswered.setattr(Publications, "_answer", lambda *_: None)
        if not starts_in_doubt:
            world.inject(world.host("a"), wanted)
        submit(world, "b", publish_copies=2)
        world.run_for(5 * SECOND)
        assert sorted(holders(world).values()) == [[FIRST_COPY], [SECOND_COPY]]
        if starts_in_doubt:
            world.inject(world.host("a"), wanted)
        world.run_for(20 * SECOND)
        results = world.node("a").standing.jobs["filter"].results
        assert not results
    world.run_for(2 * MINUTE)
    assert [result.outcome.file for result in results.values()] == list(own(world, "b"))


@pytest.mark.long
def test_an_output_waits_for_the_backlog_of_a_standing_job_that_matches_it(monkeypatch):
    world = mesh()
    spec = msgspec.msgpack.encode(JobSpec("filter", "onnx", (ShardSpec(),)))
    world.inject(world.host("a"), StandingJobWanted("filter", spec, "p/**", (world.host("b").id,)))
    world.run_for(5 * SECOND)
    with monkeypatch.context() as full:
        full.setattr("meshd.scheduler.standing.tasks.BACKLOG_MAX", 0)
        submit(world, "b")
        world.run_for(MINUTE)
        assert not own(world, "b")
    world.run_for(3 * MINUTE)
    (result,) = world.node("a").standing.jobs["filter"].results.values()
    assert [result.outcome.file] == list(own(world, "b"))


@pytest.mark.long
def test_a_second_copy_has_all_of_300_files(monkeypatch):
    modelled = HostWorkers._result

    def with_many_files(workers, *arguments):
        files = tuple(OutputFile(f"p/{n}", workers.store(b"%03d" % n), 3) for n in range(299))
        finished = modelled(workers, *arguments)
        return replace(finished, to_publish=finished.to_publish + files)

    monkeypatch.setattr(HostWorkers, "_result", with_many_files)
    world = mesh()
    job = submit(world, "b", publish_copies=2)
    world.run_for(30 * SECOND)
    assert world.job(job).row.status is JobStatus.COMPLETED
    assert sorted(holders(world).values()) == [[FIRST_COPY] * 300, [SECOND_COPY] * 300]
    assert_settled(world)


@pytest.mark.long
@pytest.mark.extended
def test_a_far_node_of_a_lattice_publishes_two_copies():
    world, names = lattice_mesh(RINGS)
    maker = names[21]
    world.introduce(world.host(names[0]), [world.host(maker).id])
    world.ping(names[0], maker)
    world.run_for(2 * SECOND)
    job = submit(world, maker, at=names[0], publish_copies=2)
    world.run_for(15 * SECOND)
    assert world.job(job).row.status is JobStatus.COMPLETED
    copies = sorted(file.copy for name in names for file in own(world, name).values())
    assert copies == [FIRST_COPY, SECOND_COPY]
    assert listed(world, names[0], maker) == own(world, maker) != {}
    assert not any(world.node(name).publications.view() for name in names)


def test_a_pipeline_stays_in_orbit_if_its_output_is_larger_than_was_declared():
    world = orbit(ground=1, a=1)
    publish(world, "a", "picture", PICTURE)
    first = ShardSpec(
        cid_of(PICTURE), task_command(4_000_000, 0), held_by=world.host("a").id, input_bytes=10**7
    )
    shards = (first, ShardSpec(command=task_command(10, 1), stage=1, takes=(0,)))
    job = world.submit("ground", JobSpec("job", "command", shards, stages=(SECOND_STAGE,)))
    world.run_for(SECOND // 2)
    assert [world.name_of(row.holder) for row in world.job(job).rows] == ["a", "ground"]
    world.run_for(10 * SECOND)  # The output alone would need 20 s to come down.
    assert world.job(job).row.status is JobStatus.COMPLETED


@pytest.mark.long
def test_a_job_that_finishes_in_a_gap_publishes_in_the_next_pass():
    world = passes()
    job = submit(world, "sat", at="ground", estimate_s=58, deadline_s=36_000)
    world.run_until(START + 97 * MINUTE)
    view = world.job(job)
    assert (view.row.status, view.replaced) == (JobStatus.COMPLETED, 0)
    assert listed(world, "ground", "sat") == own(world, "sat") != {}
    assert not world.node("sat").publications.view()


def test_an_output_is_taken_once_if_an_earlier_release_has_listed_its_first_copy(
    monkeypatch, tmp_path
):
    file = {"name": "p/job/shard-0000.out", "cid": "c", "bytes": 1, "published_at": ""}
    copies = {"maker": None, "second": SECOND_COPY}
    files = [file | {"node": n, "node_name": n, "copy": copy} for n, copy in copies.items()]
    found = {"files": files, "nodes": [], "nearby_only": False, "warnings": []}
    monkeypatch.setattr(finder, "list_files", lambda *_, **__: found)
    (taken,), warnings = finder.held_file_finder(Client(tmp_path))("p/**", (), False)
    assert not warnings
    assert "maker" in repr(taken)


@pytest.mark.long
@pytest.mark.parametrize("is_delivered", [True, False])
def test_a_maker_that_returns_after_its_job_s_removal_keeps_only_the_delivered_run(
    is_delivered, monkeypatch
):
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
def test_the_oldest_records_of_removed_jobs_are_evicted(limit, monkeypatch):
    monkeypatch.setattr(removals, limit, 1)
    world = mesh()
    for _ in range(2):
        job = submit(world, "b")
        world.run_for(5 * SECOND)
        world.inject(world.host("a"), JobForgotten(job, everywhere=True))
        world.run_for(SECOND)
    assert list(world.node("a").scheduler.removals.publishers) == [job]


@pytest.mark.parametrize("peer", ["seed", "standing link", "none"])
def test_a_maker_that_has_met_nobody_waits_only_if_it_has_a_peer_to_dial(peer):
    world = cabled("ab" if peer == "standing link" else "ba")
    world.cut_off(["a"])
    if peer == "seed":
        seed = world.host("b")
        world.inject(world.host("a"), BootstrapAddressChanged(seed.id, seed.address))
    job = submit(world, "a", publish_copies=2, estimate_s=1.0)
    world.run_for(15 * SECOND)
    world.heal()
    world.run_for(MINUTE)
    if peer == "none":
        assert world.job(job).row.code == "no-second-holder"
    else:
        assert world.job(job).row.status is JobStatus.COMPLETED
        assert [len(own(world, name)) for name in "ab"] == [1, 1]


def test_a_drain_of_the_only_second_holder_costs_no_retry():
    world = cabled("ab")
    world.run_for(5 * SECOND)
    admission = world.node("b").scheduler.runner.admission
    admission.is_draining = True
    job = submit(world, "a", publish_copies=2, estimate_s=1.0)
    world.run_for(15 * SECOND)
    admission.is_draining = False
    world.run_for(30 * SECOND)
    view = world.job(job)
    assert (view.row.status, view.rows[0].failures) == (JobStatus.COMPLETED, 0)
    assert [len(own(world, name)) for name in "ab"] == [1, 1]


@pytest.mark.long
def test_a_late_joiner_whose_neighbours_are_down_waits_for_a_second_holder():
    assert violation_in("maker-that-has-met-nobody") == ""
