"""What users and holders are told about a job rests on committed rows."""

import pytest

from meshd.core import JobCancelled, Note
from meshd.network.files import published
from meshd.scheduler.jobs.outputs import unsettled
from meshd.scheduler.jobs.outputs.publications import Publications
from meshd.scheduler.jobs.sink.sink import Sink
from meshd.scheduler.jobs.states import JobStatus
from protocols.files import FIRST_COPY, AskDelivered, OutputsSettled
from protocols.jobspec import JobSpec, PlacementSpec, ShardSpec
from protocols.types import MILLISECOND, MINUTE, SECOND, JobId
from sim.engine.modelled_shards import VARYING
from sim.invariants.leftovers import owner_counts
from sim.scenario.actions import Submit
from sim.world import World, submit_job
from tests.sim.sample_worlds import cabled

pytestmark = pytest.mark.long


def triangle(*more: str) -> World:
    world = cabled("ab", "bc", "ac", *more)
    world.run_for(10 * SECOND)
    return world


def submit(world: World, node: str, *weights: float, **keys: object) -> JobId:
    """Submit a job at a, whose outputs differ from run to run, for the nodes with these letters."""
    placement = PlacementSpec(nodes=tuple(world.host(name).id for name in node))
    shards = tuple(ShardSpec(command=VARYING, weight=weight) for weight in weights or (1,))
    spec = JobSpec(
        "maker", "onnx", shards, placement=placement, publish="p", deadline_s=7200, **keys
    )
    return world.submit("a", spec)


def assert_listed_is_published(world: World, job: JobId, copies: int = 1) -> None:
    view = world.job(job)
    assert view.row.status is JobStatus.COMPLETED
    sink = world.host_of(view.sink)
    results = sink.node.scheduler.sink.results_of(job).values()
    listed = [bytes(sink.blobs.get(row.output)).decode().split()[-1] for row in results]
    nodes = [host.node for host in world.hosts.values() if host.node]
    assert len(listed) == view.results
    files = [file for node in nodes for file in node.files.view()]
    assert sorted(file.cid for file in files if file.copy == FIRST_COPY) == sorted(listed)
    # A maker that loses touch with its second holder asks another, and both keep their copies.
    seconds = {file.cid for file in files if file.copy != FIRST_COPY}
    assert seconds == set(listed if copies > 1 else ())
    for node in nodes:
        assert not node.publications.view() and not node.publications.unsettled.delivered(job)
        pins = sum(owner_counts(node).values())
        assert pins == node.files.count + len(node.scheduler.sink.rows)
    world.check_liveness()


def cut_off_coordinator(
    at_ms: int, *, pause: bool, copies: int = 1, lasts_s: int = 25, varying: bool = True
) -> None:
    """Cut off a job's coordinator and sink. With `pause`, its successor is down afterwards."""
    world = triangle(*(("ad", "bd", "ce") if copies > 1 else ()))
    keys = {"guardians": 3, "publish": "out", "publish_copies": copies, "varying": varying}
    job = submit_job(
        world, Submit(source="a", sink="a", shards=3, estimate_s=5, deadline_s=7200, **keys)
    )
    world.run_for(at_ms * MILLISECOND)
    world.partition("ad" if copies > 1 else "a")
    world.run_for(lasts_s * SECOND)
    leaders = [name for name in "bc" if pause and world.node(name).scheduler.coordinator.find(job)]
    for name in leaders:
        world.kill(name)
    world.heal()
    world.run_for(5 * SECOND)
    for name in leaders:
        world.restart(name)
    world.run_for(2 * MINUTE)
    assert_listed_is_published(world, job, copies)


@pytest.mark.parametrize("pause", [False, True])
def test_the_listing_is_published_after_both_sides_of_a_partition_have_run_a_shard(pause):
    cut_off_coordinator(2_000, pause=pause)


def test_an_output_appears_once_if_both_sides_of_a_partition_have_made_the_same():
    cut_off_coordinator(2_000, pause=True, copies=2, varying=False)


@pytest.mark.extended
@pytest.mark.parametrize("copies", [1, 2])
@pytest.mark.parametrize("pause", [False, True])
def test_the_listing_is_published_whenever_the_partition_begins(pause, copies):
    for at_ms in (*range(0, 60, 10), 2_000, *range(5_000, 5_080, 4)):
        cut_off_coordinator(at_ms, pause=pause, copies=copies)


def stage_delivered_run(copies: int, monkeypatch: pytest.MonkeyPatch) -> tuple[World, JobId]:
    """Let b run a shard twice, so that the run which the sink has listed is staged."""
    world = triangle()
    job = submit(world, "b", publish_copies=copies)
    with monkeypatch.context() as losing:
        losing.setattr(Sink, "_stored", lambda *_: Note("reply-lost"))
        for _ in range(2):
            before = world.node("b").files.view()
            world.run_while(
                lambda old=before: world.node("b").files.view() == old, world.now + 2 * MINUTE
            )
            world.run_for(SECOND)
            world.kill("b")
            world.restart("b")
            world.run_for(SECOND // 2)
        assert len(world.node("b").publications.view()[0].staged) == 1
    return world, job


def test_a_delivered_run_is_kept_if_its_node_has_filled_up_since_it_was_staged(monkeypatch):
    world, job = stage_delivered_run(1, monkeypatch)
    before = world.node("b").files.view()
    world.run_while(lambda: world.node("b").files.view() == before, world.now + 2 * MINUTE)
    assert world.node("b").publications.view()[0].staged
    monkeypatch.setattr(published, "PUBLISHED_MAX", 0)
    world.run_for(2 * MINUTE)
    assert_listed_is_published(world, job)


@pytest.mark.parametrize("copies", [1, 2])
@pytest.mark.parametrize("staged_max", [1, 8])
def test_a_node_that_runs_a_shard_again_keeps_the_run_in_the_listing(
    copies, staged_max, monkeypatch
):
    monkeypatch.setattr(unsettled, "STAGED_RUNS_MAX", staged_max)
    world, job = stage_delivered_run(copies, monkeypatch)
    world.run_for(2 * MINUTE)
    if staged_max == 1:
        assert world.job(job).row.code == "files-full" and not world.node("b").files.count
    else:
        assert_listed_is_published(world, job, copies)


@pytest.mark.parametrize("is_maker_away", [False, True])
def test_the_outputs_that_a_lost_sink_had_listed_give_way_to_the_new_ones(is_maker_away):
    world = triangle("ad")
    job = submit(world, "bc", 1, 30, sink=world.host("d").id, estimate_s=1, guardians=1)
    world.run_for(10 * SECOND)
    (maker,) = (name for name in "bc" if world.node(name).files.count)
    world.wipe("d")
    world.restart("d")
    if is_maker_away:
        world.partition(maker)
    world.run_for(MINUTE)
    world.heal()
    world.run_for(2 * MINUTE)
    assert world.job(job).row.sinks
    assert_listed_is_published(world, job)


def test_a_guardian_that_has_not_heard_of_a_new_sink_withdraws_nothing(monkeypatch):
    world = triangle("ad")
    job = submit(world, "b", 1, 10, sink=world.host("d").id, estimate_s=1, guardians=1)
    world.run_while(lambda: not world.node("d").scheduler.sink.rows, world.now + MINUTE)
    world.run_for(SECOND // 2)
    world.wipe("d")
    world.restart("d")

    def outdated(self, question: AskDelivered):
        is_rerun = world.node("b").publications.unsettled.get((question.outputs, 0)).lost_sinks
        return OutputsSettled(question.outputs, 0, False, 0) if is_rerun else None

    with monkeypatch.context() as lagging:
        lagging.setattr(Publications, "_answer", outdated)
        world.run_for(40 * SECOND)
    world.run_for(2 * MINUTE)
    assert_listed_is_published(world, job)


def test_a_listing_is_no_result_if_its_job_is_cancelled_before_the_commit(monkeypatch):
    monkeypatch.setattr(Sink, "_stored", lambda *_: Note("reply-lost"))
    world = triangle()
    job = submit(world, "b")
    world.run_for(10 * SECOND)
    sink = world.node("a").scheduler.sink
    assert sink.rows and not sink.withdrawn_shards(world.job(job))
    world.inject(world.host("a"), JobCancelled(job))
    world.run_for(5 * SECOND)
    assert sink.withdrawn_shards(world.job(job)) == {0} and not world.node("b").files.count


def test_a_follower_never_shows_an_end_that_is_not_committed():
    world = triangle("cd", "de", "ce")
    asked = Submit(source="a", sink="c", shards=1, estimate_s=20, deadline_s=7200, guardians=5)
    job = submit_job(world, asked)
    world.run_for(3 * SECOND)
    world.partition("ab")
    world.inject(world.host("a"), JobCancelled(job))
    world.run_for(25 * SECOND)
    assert world.node("b").scheduler.replicator.proposed_end(job).status is JobStatus.CANCELLED
    assert world.node("b").scheduler.find(job).row.status is JobStatus.RUNNING
    world.heal()
    world.run_for(MINUTE)
    assert world.node("b").scheduler.find(job).row.status is JobStatus.COMPLETED
