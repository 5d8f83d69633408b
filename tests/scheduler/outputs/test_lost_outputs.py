"""The repair and the removal of results and published outputs, under the simulator."""

from dataclasses import replace

import pytest
from msgspec import UNSET

from meshd.core import FileRemoved, JobForgotten, JobInspected, JobRetried
from meshd.daemon.handlers.job_diagnosis import diagnose_outputs
from meshd.network.files.listings import FileListings
from meshd.node.output_survey import known_files
from meshd.scheduler.jobs import archive
from meshd.scheduler.jobs.replicated_rows import end_of, end_row
from meshd.scheduler.jobs.states import JobRow, JobStatus
from protocols.files import DiscardOutputs
from protocols.jobspec import JobSpec, PlacementSpec, ShardSpec
from protocols.types import MINUTE, SECOND
from sim.engine.modelled_shards import VARYING
from sim.scenario.actions import Submit
from sim.world import submit_job
from tests.network.files.file_worlds import own, passes, publish
from tests.sim.sample_worlds import cabled

pytestmark = pytest.mark.long


def started(on="b", shards=1, sink="a", **keys):
    """Return four cabled nodes and a publishing job from a, which has run for seven seconds."""
    world = cabled("ab", "ac", "ad", "bc", "cd", "bd")
    world.run_for(5 * SECOND)
    placement = PlacementSpec(nodes=tuple(world.host(name).id for name in on))
    keys = {"estimate_s": 5.0, "deadline_s": 3600.0, "publish": "p", "guardians": 1, **keys}
    work = (ShardSpec(command=VARYING),) * shards
    spec = JobSpec("maker", "onnx", work, placement=placement, sink=world.host(sink).id, **keys)
    job = world.submit("a", spec)
    world.run_for(7 * SECOND)
    return world, job


def holders(world):
    return [name for name in "abcd" if world.host(name).node and own(world, name)]


def problems(world, name):
    found = world.node(name).health.problems_of(world.host(name).id, world.now)
    return [each.code for each in found]


def reboot(world, name, **config):
    world.kill(name)
    world.host(name).config = replace(world.host(name).config, **config)
    world.restart(name)
    world.run_for(30 * SECOND)


def retry(world, job):
    """Retry a job as the command does, and return the shards that were found to be lost."""
    node = world.node("a")
    view = node.scheduler.catalogue.latest_attempt(job)
    world.inject(world.host("a"), JobInspected(view.job))
    world.run_for(SECOND)
    lost = node.publications.losses.losses(view, world.now).shards
    world.inject(world.host("a"), JobRetried(view.job, lost))
    world.run_for(20 * SECOND)
    assert node.scheduler.catalogue.latest_attempt(job).row.status is JobStatus.COMPLETED
    return lost


def test_a_retry_gives_a_sink_its_lost_results_again():
    world, job = started(sink="d", publish=UNSET)
    assert retry(world, job) == ()
    world.wipe("d")
    reboot(world, "d")
    assert retry(world, job) == (0,)
    assert list(world.node("d").scheduler.sink.results_of(job)) == [0]


def test_a_retry_makes_only_the_removed_output_again():
    world, job = started(shards=2)
    world.run_for(10 * SECOND)
    kept, removed = sorted(own(world, "b").values(), key=lambda file: file.name)
    world.inject(world.host("b"), FileRemoved(removed.name))
    assert retry(world, job) == (1,)
    assert own(world, "b")[kept.name] == kept and removed.name in own(world, "b")
    assert retry(world, job) == ()


def test_a_retry_at_the_same_maker_leaves_no_third_copy():
    """The second copy goes to c, and by the time of the retry a nearer node has joined."""
    world = cabled("ab", "ac", "bd")
    world.run_for(5 * SECOND)
    world.kill("d")
    world.run_for(MINUTE)
    placement = PlacementSpec(nodes=(world.host("b").id,))
    keys = {"publish": "p", "publish_copies": 2, "guardians": 1, "placement": placement}
    job = world.submit("a", JobSpec("maker", "onnx", (ShardSpec(),), **keys))
    world.run_for(MINUTE)
    reboot(world, "d")
    (file,) = own(world, "b").values()
    assert holders(world) == ["b", "c"]
    world.inject(world.host("a"), JobRetried(job, (0,)))
    world.run_for(MINUTE)
    assert own(world, "b")[file.name] != file
    assert holders(world) == ["b", "c"]


def test_a_holder_that_returns_discards_what_a_retry_has_made_again():
    world, job = started(on="bc")
    (first,) = holders(world)
    world.kill(first)
    world.run_for(MINUTE)
    assert retry(world, job) == (0,)
    reboot(world, "a")
    reboot(world, first)
    assert holders(world) == list({"b", "c"} - {first})


@pytest.mark.parametrize("restarts", [False, True])
def test_a_lost_request_for_the_list_of_an_earlier_holder_is_retried(monkeypatch, restarts):
    with monkeypatch.context() as patch:
        patch.setattr(FileListings, "_on_payload", lambda self, event, now: [])
        world, job = started(on="bc")
        (first,) = holders(world)
        world.kill(first)
        world.run_for(MINUTE)
        world.inject(world.host("a"), JobRetried(job, (0,)))
        world.run_for(20 * SECOND)
        reboot(world, first)
        if restarts:
            reboot(world, "a")
        assert holders(world) == ["b", "c"]
    world.run_for(2 * MINUTE)
    assert holders(world) == list({"b", "c"} - {first})
    assert world.node("a").publications.disposal.list_retries.next_deadline() is None


@pytest.mark.long
@pytest.mark.parametrize("restarts", [False, True])
def test_a_holder_discards_its_superseded_outputs_of_an_archived_job(monkeypatch, restarts):
    monkeypatch.setattr(archive, "RECENT_JOBS_MAX", 3)
    world, job = started(on="bc")
    (first,) = holders(world)
    world.kill(first)
    world.run_for(MINUTE)
    assert retry(world, job) == (0,)
    for _ in range(4):
        submit_job(world, Submit(source="a", sink="a", shards=1))
        world.run_for(10 * SECOND)
    assert len(world.node("a").scheduler.archive.stubs.named(job)) == 2
    if restarts:
        reboot(world, "a")
    reboot(world, first)
    world.run_for(MINUTE)
    assert holders(world) == list({"b", "c"} - {first})


@pytest.mark.parametrize(("copies", "code"), [(1, "outputs-lost"), (2, "")])
@pytest.mark.parametrize("fault", ["wipe", "destroy"])
def test_a_job_whose_maker_is_lost_completes_only_with_a_second_copy(fault, copies, code):
    world, job = started(on="bc", shards=6, publish_copies=copies, deadline_s=800.0)
    getattr(world, fault)("b")
    world.restart("b")
    world.run_while(lambda: not world.job(job).row.ended_at, world.now + 8 * MINUTE)
    assert world.job(job).row.ended_at and world.job(job).row.code == code
    assert bool(retry(world, job)) == bool(code)
    assert len({name for node in holders(world) for name in own(world, node)}) == 6


@pytest.mark.parametrize(("fault", "code"), [("kill", ""), ("wipe", "outputs-lost")])
def test_a_job_awaits_a_maker_that_takes_long_to_restart_and_then_asks_it(fault, code):
    world, job = started(on="bc", shards=6)
    getattr(world, fault)("b")
    world.run_for(7 * MINUTE)
    reason = diagnose_outputs(world.job(job), world.node("a").cluster.directory)
    assert not world.job(job).row.ended_at and "are on b, which" in reason
    world.restart("b")
    world.run_for(2 * MINUTE)
    row = world.job(job).row
    assert row.ended_at and row.code == code and not row.warnings


def test_an_output_that_is_removed_on_purpose_does_not_fail_its_running_job():
    world, job = started(shards=3)
    world.inject(world.host("b"), FileRemoved(min(own(world, "b"))))
    world.run_for(20 * SECOND)
    assert world.job(job).row.status is JobStatus.COMPLETED


def test_a_lost_copy_is_a_problem_until_it_has_been_replaced():
    world, _ = started(publish_copies=2)
    world.destroy("b")
    (second,) = holders(world)
    world.run_for(MINUTE)
    assert problems(world, second) == ["copy-missing"] and holders(world) == [second]
    world.run_for(5 * MINUTE)
    assert problems(world, second) == [] and len(holders(world)) == 2


@pytest.mark.parametrize("is_removed", [False, True])
def test_a_holder_fetches_a_lost_copy_again_but_not_a_removed_one(is_removed):
    world, _ = started(publish_copies=2)
    world.run_for(10 * SECOND)
    (second,) = set(holders(world)) - {"b"}
    if is_removed:
        world.inject(world.host("b"), FileRemoved(*own(world, "b")))
        world.run_for(SECOND)
    else:
        world.wipe("b")
    reboot(world, "b")
    assert len(holders(world)) == 2 - is_removed and problems(world, second) == []


def test_a_removal_of_outputs_reaches_an_absent_holder_across_a_restart():
    world, job = started(publish_copies=2)
    publish(world, "b", f"p/{job}/shard-0007.out")
    world.run_for(SECOND)
    world.kill("b")
    world.inject(world.host("a"), JobForgotten(job, everywhere=True, outputs=True))
    world.run_for(SECOND)
    reboot(world, "a")
    lists = known_files(world.node("a"), world.host("a").id, world.now).values()
    assert holders(world) == [] and not any(file.copy for each in lists for file in each.files)
    reboot(world, "b")
    assert holders(world) == ["b"] and list(own(world, "b")) == [f"p/{job}/shard-0007.out"]
    assert not any("output-removal/" in key for host in world.hosts.values() for key in host.rows)


def test_a_closed_node_keeps_outputs_until_it_is_opened():
    world, job = started()
    config = world.host("b").config
    reboot(world, "b", work=replace(config.work, remote=False))
    world.inject(world.host("a"), JobForgotten(job, everywhere=True, outputs=True))
    world.run_for(10 * SECOND)
    assert holders(world) == ["b"]
    reboot(world, "b", work=config.work)
    assert holders(world) == []


def test_a_request_to_discard_spares_a_file_that_is_no_output():
    world, _ = started()
    publish(world, "b", "picture")
    world.run_for(SECOND)
    request = DiscardOutputs((own(world, "b")["picture"],))
    assert world.node("b").publications.disposal.on_discard(world.host("a").id, request) == []


def test_the_outputs_on_a_lost_node_can_be_given_up_after_the_record_of_their_job():
    world, job = started()
    assert world.job(job).row.ended_at and not world.job(job).row.run_warnings
    world.kill("b")
    for outputs in (False, True):
        world.inject(world.host("a"), JobForgotten(job, everywhere=True, outputs=outputs))
        world.run_for(SECOND)
        reboot(world, "a")
        lists = known_files(world.node("a"), world.host("a").id, world.now)
        assert bool(lists[world.host("b").id].files) != outputs
    reboot(world, "b")
    assert holders(world) == []


def test_a_job_that_completes_while_a_maker_is_between_passes_names_it():
    world = passes()
    shards = (ShardSpec(command=VARYING),) * 2
    spec = JobSpec("maker", "onnx", shards, estimate_s=30.0, publish="p", guardians=1)
    job = world.submit("ground", spec)
    world.run_for(10 * SECOND)
    world.kill("ground")
    world.run_for(20 * SECOND)
    world.restart("ground")
    world.run_for(26 * SECOND)
    assert own(world, "sat") and not world.job(job).row.ended_at
    world.destroy("sat")
    world.run_for(MINUTE)
    row = world.job(job).row
    assert row.status is JobStatus.COMPLETED
    (warning,) = row.run_warnings.values()
    assert "the outputs on sat could not be confirmed" in warning
    assert end_of(JobRow(spec, 0), end_row(row)).run_warnings == row.run_warnings
