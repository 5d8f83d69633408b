"""Two operators share a simulated mesh: a, c, e and g are ours, and b, d and f are theirs."""

from dataclasses import replace

import pytest

from meshd.core import JobCancelled, JobForgotten, JobRetried, NodeForgotten
from meshd.core.blob_ledger import footprint
from meshd.core.storage import Retention
from meshd.network.files import published
from meshd.scheduler.jobs import removal_log
from meshd.scheduler.jobs.guardian.guardian_needs import GuardianNeeds
from meshd.scheduler.jobs.outputs.publications import Publications
from meshd.scheduler.jobs.ownership import Ownership
from meshd.scheduler.jobs.sink import result_retention
from meshd.scheduler.jobs.states import JobStatus
from protocols.files import PublishOutputs
from protocols.jobspec import PlacementSpec
from protocols.removal import Requester
from protocols.types import SECOND
from sim.invariants.invariant import Violation
from tests.network.files.file_worlds import own, publish
from tests.scheduler.jobs.guarded_jobs import (
    answers,
    full_mesh,
    guardians_at,
    spec_of,
    status_at,
    submit,
)

pytestmark = pytest.mark.long


def shared(names="abc"):
    return full_mesh(names, operators=2)


def restart(world, name, **config):
    host = world.host(name)
    host.config = replace(host.config, **config)
    world.kill(name)
    world.restart(name)
    world.run_for(10 * SECOND)


def ask(world, name, event):
    world.inject(world.host(name), event)
    world.run_for(2 * SECOND)


def long_job(world, confined_like="", strict_s=0):
    """Submit a job at a, which is confined to the operator of a node if one is named."""
    operator = confined_like and world.node("a").trust.operator_of(world.host(confined_like).id)
    spec = spec_of(world, "a", estimate_s=200.0, placement=PlacementSpec(operator=operator))
    job = submit(world, "a", "x", spec, strict_s)
    world.run_for(3 * SECOND)
    return job


def short_job(world, home, name, on="a", **keys):
    """Run a job on one node, which is also its sink."""
    placement = PlacementSpec(nodes=(world.host(on).id,))
    keys = {"estimate_s": 0.1, "output_bytes": 100, "placement": placement, **keys}
    job = submit(world, home, name, spec_of(world, on, name, **keys), is_bare=True)
    world.run_for(5 * SECOND)
    return job


def leader_among(world, names, job):
    (name,) = [name for name in names if world.node(name).scheduler.coordinator.find(job)]
    return name


# --- guardians ------------------------------------------------------------------------------------


def test_a_confined_job_has_only_its_operators_guardians_also_after_a_takeover():
    world = shared("abcdefg")
    job = long_job(world, "a")
    world.kill("a")
    world.run_for(60 * SECOND)
    assert guardians_at(world, leader_among(world, "ceg", job), job) == list("ceg")
    assert not any(status_at(world, name, job) for name in "bdf")


def test_a_strict_job_is_withdrawn_if_its_operator_has_too_few_nodes():
    world = shared()
    told = answers(world)
    long_job(world, "a", strict_s=2)
    assert told == [("a", "refused", "withdrawn")]


def test_a_job_that_is_confined_to_the_other_operator_stays_ours_under_their_leader():
    world = shared("abcd")
    job = long_job(world, "b")
    assert guardians_at(world, "a", job) == list("abd")
    world.kill("a")
    world.run_for(15 * SECOND)
    world.restart("a")
    world.run_for(10 * SECOND)
    leader = leader_among(world, "bd", job)
    scheduler = world.node(leader).scheduler
    scheduler.handle(JobCancelled(job, "eve"), world.now)
    assert job in scheduler.coordinator.store.running
    ask(world, "a", JobCancelled(job, "ada"))
    ask(world, leader, JobRetried(job))
    ask(world, leader, JobForgotten(job, everywhere=True))
    for name in "abd":
        restart(world, name)
        row = world.node(name).scheduler.catalogue.latest_attempt(job).row
        assert row.cancelled_by == Requester(world.host("a").id, "ada")


# --- requests -------------------------------------------------------------------------------------


def test_the_requests_that_a_foreign_guardian_forwards_are_ignored(monkeypatch):
    world = shared()
    job = long_job(world)
    theirs = world.node("b").scheduler
    monkeypatch.setattr(theirs.ownership, "has_say", lambda *_: True)
    monkeypatch.setattr(theirs.removals, "is_in_charge", lambda _: True)
    ask(world, "b", JobCancelled(job))
    assert status_at(world, "a", job) is JobStatus.RUNNING
    ask(world, "c", JobCancelled(job, ""))
    ask(world, "b", JobForgotten(job, everywhere=True))
    assert [status_at(world, name, job) for name in "ac"] == [JobStatus.CANCELLED] * 2


def test_a_job_keeps_its_operator_when_its_home_is_forgotten():
    world = shared()
    job = long_job(world)
    node = world.node("c")
    node.trust.handle(NodeForgotten(world.host("a").id), world.now)
    assert [node.scheduler.catalogue.has_say(world.host(name).id, job) for name in "bc"] == [
        False,
        True,
    ]


def test_every_guardian_remembers_who_removed_the_latest_jobs(monkeypatch):
    monkeypatch.setattr(removal_log, "REMOVERS_MAX", 1)
    world = shared()
    for name in "xy":
        ask(world, "a", JobForgotten(short_job(world, "a", name), everywhere=True, user="ada"))
    for name in "ab":
        restart(world, name)
        log = world.node(name).scheduler.removals.log
        assert [log.find("x"), log.find("y")] == [None, Requester(world.host("a").id, "ada")]


@pytest.mark.parametrize(
    ("owner", "method", "confined_like", "invariant"),
    [(Ownership, "has_say", "", "only its own"), (GuardianNeeds, "admits", "a", "a confined job")],
)
def test_the_simulator_catches_a_missing_check(
    monkeypatch, owner, method, confined_like, invariant
):
    monkeypatch.setattr(owner, method, lambda *_: True)
    world = shared()
    with pytest.raises(Violation, match=invariant):
        ask(world, "b", JobCancelled(long_job(world, confined_like)))


# --- files and results ----------------------------------------------------------------------------


def folders(world, name):
    return [file.partition("/")[0] for file in own(world, name)]


@pytest.mark.parametrize(
    ("limit", "holder", "code"),
    [("size", "a", "files-full"), ("count", "a", "files-full"), ("size", "c", "no-second-holder")],
)
def test_their_outputs_get_only_the_room_that_our_files_leave(monkeypatch, limit, holder, code):
    if limit == "count":
        monkeypatch.setattr(published, "PUBLISHED_MAX", 2)
    world = shared()
    size_bytes = footprint(1) * (2 if limit == "size" else 100)
    restart(world, holder, file_retention=Retention(size_bytes=size_bytes))
    publish(world, holder, "first")
    for name in "xy":
        short_job(world, "b", name, publish=name, publish_copies=2)
        assert folders(world, holder) == ["first", name]
    restart(world, holder)
    publish(world, holder, "second")
    job = short_job(world, "b", "z", publish="z", publish_copies=2)
    world.run_for(20 * SECOND)
    assert (folders(world, holder), world.job(job).row.code) == (["first", "second"], "")
    assert world.node("b").scheduler.coordinator.store.jobs[job].lack_of_room[1] == code


def test_a_shard_without_a_second_holder_waits_for_the_other_operator():
    world = shared()
    admissions = [world.node(name).scheduler.runner.admission for name in "ac"]
    for admission in admissions:
        admission.is_draining = True
    job = short_job(world, "b", "x", "b", placement=PlacementSpec(), publish="p", publish_copies=2)
    world.run_for(15 * SECOND)
    (row,) = world.job(job).rows
    assert (row.replaced, row.failures) == (1, 0)
    for admission in admissions:
        admission.is_draining = False
    world.run_for(90 * SECOND)
    assert world.job(job).row.status is JobStatus.COMPLETED
    assert [len(own(world, name)) for name in "abc"] == [1, 0, 1]


@pytest.mark.parametrize(("names", "allowed"), [("ab", "ab"), ("abc", "b")])
def test_a_job_fails_soon_if_none_of_its_nodes_can_have_a_second_holder(names, allowed):
    world = shared(names)
    placement = PlacementSpec(nodes=tuple(world.host(name).id for name in allowed))
    job = short_job(world, "b", "x", "b", placement=placement, publish="p", publish_copies=2)
    world.run_for(15 * SECOND)
    assert world.job(job).row.code == "no-second-holder"


def test_their_output_does_not_take_the_name_of_our_file():
    world = shared()
    publish(world, "a", "p/x/shard-0000.npz")
    job = short_job(world, "b", "x", publish="p")
    world.run_for(20 * SECOND)
    assert world.job(job).row.code == "name-taken"
    assert [file.copy for file in own(world, "a").values()] == [None]


def test_their_outputs_stay_theirs_when_our_guardian_has_taken_the_job_over():
    world = shared()
    job = short_job(world, "b", "x", publish="p", estimate_s=20.0)
    world.kill("b")
    world.run_for(50 * SECOND)
    assert status_at(world, "a", job) is JobStatus.COMPLETED
    assert list(map(world.node("a").files.is_own, own(world, "a"))) == [False]


def test_our_outputs_stay_ours_under_their_leader_once_our_replica_is_gone(monkeypatch):
    monkeypatch.setattr(Publications, "_answer", lambda *_: None)
    world = shared()
    job = short_job(world, "a", "x", publish="p")
    node = world.node("a")
    monkeypatch.setattr(node.scheduler.replicator, "replicas", {})
    for shard, is_foreign in ((0, False), (1, True)):  # Only shard 0 was published here.
        request = PublishOutputs(job, shard, 2, shard, 1)
        assert node.publications._is_foreign(world.host("b").id, request) is is_foreign


def test_a_file_that_an_earlier_release_has_replaced_is_ours():
    world = shared()
    short_job(world, "b", "x", publish="p")
    (name,) = own(world, "a")
    key = published.FOREIGN_ROW.prefix + name
    mark = world.host("a").rows[key]
    publish(world, "a", name)
    world.run_for(SECOND)
    world.host("a").rows[key] = mark
    restart(world, "a")
    assert world.node("a").files.is_own(name) and key not in world.host("a").rows


def test_their_results_never_displace_ours(monkeypatch):
    monkeypatch.setattr(result_retention, "NEWEST_NS", SECOND)
    world = shared()
    short_job(world, "a", "first")
    short_job(world, "b", "x")
    node = world.node("a")
    both_bytes = sum(node.blobs.pins.sizes[row.output] for row in node.scheduler.sink.rows.values())
    restart(world, "a", result_retention=Retention(size_bytes=both_bytes))
    for home, name, kept in (("b", "y", "y"), ("a", "second", "second"), ("b", "z", "second")):
        short_job(world, home, name)
        assert list(world.node("a").scheduler.sink.by_job) == ["first", kept]
