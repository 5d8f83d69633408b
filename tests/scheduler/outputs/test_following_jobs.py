"""Jobs that wait for another job and take its outputs, under the simulator."""

import pytest

from meshd.core import JobCancelled, JobForgotten, JobRetried, Note, RetiredSite, RetirementsChanged
from meshd.network import retries
from meshd.orbits.contacts import plan_from_contacts
from meshd.routing.availability import PATIENCE, AwaitedRole
from meshd.scheduler.jobs import following
from meshd.scheduler.jobs.coordinator.conditions import Conditions
from meshd.scheduler.jobs.outputs import predecessors
from meshd.scheduler.jobs.replicated_rows import RecordCheck
from meshd.scheduler.jobs.source_names import input_label
from meshd.scheduler.jobs.states import JobStatus, JobView
from meshd.scheduler.placement.wait import Awaited
from meshd.scheduler.recovery import answers
from protocols.cid import cid_of
from protocols.files import OutputFile
from protocols.jobspec import JobSpec, Limits, OutputsOf, PlacementSpec, ShardSpec, StageSpec
from protocols.recovery import RecordPage
from protocols.types import HOUR, MINUTE, SECOND, JobId
from sim.engine.modelled_shards import expected_outputs
from sim.world import World
from tests.network.files.file_worlds import passes
from tests.scheduler.recovery.restored_worlds import tell
from tests.sim.sample_worlds import LIGHT, START, WORKER, cabled

long = pytest.mark.long


def mesh() -> World:
    world = cabled("ab", "ac", "ad", "bc", "cd", "bd")
    world.run_for(3 * SECOND)
    return world


def first(world: World, on: str = "b", at: str = "a", **keys: object) -> JobId:
    placement = PlacementSpec(nodes=(world.host(on).id,))
    shards = tuple(ShardSpec(command=(str(number),)) for number in range(3))
    spec = JobSpec("first", "onnx", shards, placement=placement, publish="p", **keys)
    return world.submit(at, spec)


def follow(world: World, job: JobId, pattern="", at="a", strict_ns=0, **keys: object) -> JobId:
    keys = {"shards": (ShardSpec(),), "outputs_of": OutputsOf(job, pattern), **keys}
    return world.submit(at, JobSpec("next", "onnx", **keys), strict_ns=strict_ns)


def ended(world: World, job: str, within_ns: int = 5 * MINUTE) -> JobView:
    for _ in range(300):
        world.run_for(within_ns // 300)
        if (view := world.job(job)) and view.row.status is not JobStatus.RUNNING:
            return view
    raise AssertionError(f"{job} has not ended")


def assert_took_all(view: JobView, job: JobId, prefix: str = "p") -> None:
    assert (view.row.status, view.row.code) == (JobStatus.COMPLETED, "")
    assert view.row.following.files[:3] == tuple(f"{prefix}/{job}/shard-000{i}.npz" for i in "012")
    assert view.rows[view.size - 1].output == expected_outputs(view.row.spec, view.job)[-1]


def test_a_follower_pairs_its_stages_and_gathers_them(monkeypatch):
    monkeypatch.setattr(predecessors, "LISTINGS_AT_ONCE", 2)
    world = mesh()
    job = first(world, sink=world.host("d").id)
    template = (
        ShardSpec(command=("{shard}/{shards}",)),
        ShardSpec(stage=1, takes=(0,)),
        ShardSpec(stage=2, takes=(1,)),
    )
    keys = {"stages": (StageSpec("s", "onnx"),) * 2, "outputs_of": OutputsOf(job, paired=(1,))}
    view = ended(world, follow(world, job, shards=template, **keys))
    assert_took_all(view, job)
    assert [each.takes for each in view.row.spec.shards[3:]] == [(0,), (1,), (2,), (3, 4, 5)]
    assert view.row.spec.shards[2].command == ("2/3",)
    assert not world.node("a").predecessors.watched


def test_a_pattern_narrows_the_outputs_and_must_match_one():
    world = mesh()
    job = first(world)
    none = follow(world, job, "*.png")
    view = ended(world, follow(world, job, "**/shard-0001.*"))
    assert view.row.following.files == (f"p/{job}/shard-0001.npz",)
    assert input_label(view.row, 0) == f"b:p/{job}/shard-0001.npz"
    assert ended(world, none).row.code == "no-outputs"


@long
def test_the_deadline_starts_when_the_predecessor_completes():
    world = mesh()
    job = first(world, estimate_s=10)
    quick = follow(world, job, deadline_s=8, strict_ns=5 * SECOND, verify="dup")
    slow = ended(world, follow(world, job, deadline_s=8, estimate_s=30, priority=0))
    assert slow.row.code == "deadline"
    assert 8 * SECOND <= slow.row.ended_at - world.job(job).row.ended_at < 9 * SECOND
    assert_took_all(world.job(quick), job)


@long
def test_a_failure_passes_down_a_chain_whose_jobs_can_then_be_retried_at_once():
    world = mesh()
    jobs = [first(world, estimate_s=3)]
    jobs.append(follow(world, jobs[0], publish="q"))
    jobs.append(follow(world, jobs[1]))
    world.run_for(SECOND)
    world.inject(world.host("a"), JobCancelled(jobs[0]))
    codes = [ended(world, job).row.code for job in jobs]
    assert codes == ["cancelled", "predecessor-cancelled", "predecessor-failed"]
    for job in jobs:
        world.inject(world.host("a"), JobRetried(job))
    assert_took_all(ended(world, f"{jobs[2]}~2"), jobs[1], "q")


def half_done(world: World, job: JobId) -> JobId:
    """Return a follower that was cancelled after its first result."""
    second = follow(world, job, estimate_s=4, placement=PlacementSpec(nodes=(world.host("b").id,)))
    while not world.node("a").scheduler.sink.results_of(second):
        world.run_for(SECOND // 2)
    world.inject(world.host("a"), JobCancelled(second))
    assert ended(world, second).row.status is JobStatus.CANCELLED
    return second


@long
def test_a_retry_does_not_mix_results_from_two_versions_of_the_outputs(monkeypatch):
    world = mesh()
    second = half_done(world, first(world))
    parse = predecessors.parse_listing

    def remade(data: bytes) -> list[OutputFile]:
        return [OutputFile(file.name, cid_of(b"new"), 3) for file in parse(data)]

    monkeypatch.setattr(predecessors, "parse_listing", remade)
    world.inject(world.host("a"), JobRetried(second))
    assert ended(world, f"{second}~2").row.code == "outputs-changed"


@long
@pytest.mark.parametrize("is_removed", [False, True])
def test_the_retry_of_a_follower_keeps_its_results(is_removed):
    world = mesh()
    job = first(world)
    second = half_done(world, job)
    if is_removed:
        world.inject(world.host("a"), JobForgotten(job, everywhere=True))
    world.inject(world.host("a"), JobRetried(second))
    assert_took_all(ended(world, f"{second}~2"), job)
    results = world.node("a").scheduler.sink.by_job
    assert len(results[second]) + len(results[f"{second}~2"]) == 3


@long
@pytest.mark.parametrize("guardians", [1, 3])
def test_a_waiting_job_survives_a_restart(guardians):
    world = mesh()
    job = first(world, estimate_s=5, guardians=guardians)
    second = follow(world, job, guardians=guardians)
    world.run_for(2 * SECOND)
    world.kill("a")
    world.restart("a")
    assert_took_all(ended(world, second), job)


@long
def test_a_waiting_job_survives_the_loss_of_the_coordinator_of_both_jobs():
    world = mesh()
    job = first(world, estimate_s=5, sink=world.host("d").id)
    second = follow(world, job, sink=world.host("d").id)
    world.run_for(2 * SECOND)
    world.kill("a")
    assert_took_all(ended(world, second), job)


@long
@pytest.mark.parametrize("sink", ["a", "d"])
def test_a_chain_waits_for_its_lost_sink_only_once(sink):
    world = mesh()
    keys = {"sink": world.host(sink).id, "strict_ns": 5 * SECOND}
    job = first(world, estimate_s=3, sink=keys["sink"])
    second = follow(world, job, publish="q", **keys)
    third = follow(world, second, **keys)
    world.run_for(2 * SECOND)
    world.kill(sink)
    view = ended(world, third, 10 * MINUTE)
    assert_took_all(view, second, "q")
    assert view.row.ended_at - world.job(job).row.ended_at < PATIENCE[AwaitedRole.SINK].restart_ns


@long
def test_a_follower_waits_in_full_for_a_sink_that_is_lost_a_second_time():
    world = mesh()
    sink = world.host("d").id
    job = first(world, estimate_s=100, deadline_s=900, limits=Limits(wall_s=200))
    second = follow(world, job, sink=sink)
    world.kill("d")
    world.run_for(3 * MINUTE)
    world.restart("d")
    world.run_for(MINUTE)
    assert world.job(job).row.status is JobStatus.RUNNING
    world.kill("d")
    lost_at = world.now
    ended(world, job)
    world.run_for(5 * SECOND)
    scheduler = world.node("a").scheduler
    waits = Conditions(scheduler.coordinator, scheduler.loads, lambda _: [], 1, world.now)
    wait = waits.of_job(scheduler.coordinator.store.jobs[second])
    assert (wait.reason, wait.node) == (Awaited.MISSING_SINK, sink)
    assert (
        lost_at + PATIENCE[AwaitedRole.SINK].restart_ns
        <= wait.until
        <= ended(world, second).row.ended_at
    )


@long
def test_a_new_leader_asks_for_a_predecessor_that_it_does_not_guard(monkeypatch):
    monkeypatch.setattr(answers, "PAGE_ROWS_MAX", 2)
    monkeypatch.setattr(predecessors, "POLLED_MAX", 2)
    world = mesh()
    job = first(world, estimate_s=5, guardians=1)
    second = follow(world, job)
    world.run_for(2 * SECOND)
    world.kill("a")
    world.run_for(40 * SECOND)
    (leader,) = (name for name in "bcd" if world.node(name).predecessors.watched)
    tell(world, "a", RecordPage(job, 0, "ended"), to=leader)  # It has no rows, and is refused.
    assert world.job(second).row.awaits_outputs
    world.restart("a")
    assert_took_all(ended(world, second), job)


@long
@pytest.mark.parametrize("fault", ["cancel", "restart", "kill"])
@pytest.mark.extended
def test_a_start_that_is_not_committed_yet_survives_a_fault(fault):
    world = mesh()
    job = first(world, sink=world.host("d").id)
    second = follow(world, job, sink=world.host("d").id)
    world.run_for(SECOND // 2)
    scheduler = world.node("a").scheduler
    while f"guard/{second}/start" not in world.host("a").rows:
        world.run_for(SECOND // 2_000)
    assert scheduler.find(second).row.awaits_outputs
    if fault == "cancel":
        world.inject(world.host("a"), JobCancelled(second))
        assert ended(world, second).row.status is JobStatus.CANCELLED
        return
    world.kill("a")
    if fault == "restart":
        world.restart("a")
    assert_took_all(ended(world, second), job)


@pytest.mark.parametrize("code", ["predecessor-cancelled", "no-outputs"])
def test_followers_on_their_predecessors_node_are_not_rate_limited(monkeypatch, code):
    monkeypatch.setattr(retries, "DUE_PER_SECOND_MAX", 1)
    monkeypatch.setattr(predecessors, "REVIEWS_AT_ONCE", 2)
    world = mesh()
    job = first(world, estimate_s=1, guardians=1)
    followers = [follow(world, job, "*.png", guardians=1) for _ in range(5)]
    if code == "predecessor-cancelled":
        world.inject(world.host("a"), JobCancelled(job))
    rows = [ended(world, each).row for each in followers]
    assert {row.code for row in rows} == {code}
    assert max(row.ended_at for row in rows) - world.job(job).row.ended_at < SECOND // 10


def test_too_many_outputs_fail_the_job(monkeypatch):
    monkeypatch.setattr(following, "SHARDS_MAX", 2)
    world = mesh()
    assert ended(world, follow(world, first(world))).row.code == "too-many-outputs"


def test_a_guardian_refuses_a_start_that_is_malformed_or_changes():
    world = mesh()
    second = ended(world, follow(world, first(world))).job
    rows = world.node("a").scheduler.replicator.replicas[second].raft.rows
    assert not RecordCheck().faults({}, rows)
    for odd in ({"start": b"\xc0"}, {"start/0": b"\x90"}, {"start/2": b""}):
        assert RecordCheck().faults({}, rows | odd)
        assert RecordCheck().faults(rows, odd)


@long
@pytest.mark.extended
def test_three_jobs_are_submitted_at_once_before_a_gap_of_hours():
    world = passes()
    on_sat = PlacementSpec(nodes=(world.host("sat").id,))
    job = first(world, "sat", "ground", estimate_s=58, deadline_s=36_000)
    second = follow(world, job, at="ground", publish="q", placement=on_sat, deadline_s=30)
    view = ended(world, follow(world, second, at="ground", deadline_s=30), 4 * HOUR)
    assert_took_all(view, second, "q")
    assert view.row.ended_at - view.row.submitted_at > HOUR


@long
def test_one_shard_gathers_all_outputs_from_their_second_copies():
    world = mesh()
    job = ended(world, first(world, publish_copies=2)).job
    world.kill("b")
    world.run_for(10 * SECOND)
    view = ended(world, follow(world, job, outputs_of=OutputsOf(job, gathers=True)))
    (shard,) = view.row.spec.shards
    assert len(shard.more_inputs) == 3 and not view.row.spec.cids
    assert view.rows[0].output == expected_outputs(view.row.spec)[0]


@long
@pytest.mark.parametrize("gathers", [False, True])
def test_a_coordinator_without_lists_of_files_finds_the_second_copies(gathers, monkeypatch):
    # A node that takes over a started job has not made this request either.
    monkeypatch.setattr(predecessors, "FilesWanted", lambda: Note("no-lists", {}))
    world = mesh()
    job = ended(world, first(world, publish_copies=2)).job
    at = next(name for name in "cd" if not list(world.node(name).files.view()))
    world.kill("b")
    world.run_for(10 * SECOND)
    here = PlacementSpec(nodes=(world.host(at).id,))
    second = follow(world, job, at=at, placement=here, outputs_of=OutputsOf(job, gathers=gathers))
    view = ended(world, second, 10 * MINUTE)
    assert (view.row.status, view.row.code) == (JobStatus.COMPLETED, "")


def without_maker(copies: int, is_retired: bool) -> tuple[World, JobId]:
    """Return a world whose node b is lost after a job, and in which c is then out of contact."""
    end = START + 12 * HOUR
    gap_at = START + 3 * MINUTE
    rows = [(0, 1, START, end), (0, 3, START, end), (1, 3, START, end), (1, 2, START, gap_at)]
    rows += [(0, 2, START, gap_at), (0, 2, gap_at + 8 * MINUTE, end)]
    kinds = ["ground", "satellite", "satellite", "ground"]
    plan = plan_from_contacts(kinds, rows, LIGHT, (START, end))
    world = World(1, plan)
    for name, site in zip("abcd", plan.names, strict=True):
        world.add(name, site, WORKER)
    world.start()
    world.run_for(5 * SECOND)
    job = ended(world, first(world, publish_copies=copies)).job
    assert bool(list(world.node("c").files.view())) == (copies == 2)
    world.run_for(gap_at + SECOND - world.now)
    world.kill("b")
    for name in "acd" if is_retired else ():
        world.inject(world.host(name), RetirementsChanged((RetiredSite(plan.names[1], world.now),)))
    world.run_for(30 * SECOND)
    return world, job


@long
@pytest.mark.parametrize(
    ("copies", "is_retired", "code"),
    [
        (2, True, ""),
        (2, False, ""),
        (1, True, "holder-gone"),
    ],
)
def test_an_output_is_lost_only_if_no_list_shows_a_copy(copies, is_retired, code):
    world, job = without_maker(copies, is_retired)
    here = PlacementSpec(nodes=(world.host("d").id,))
    second = follow(world, job, at="d", placement=here, deadline_s=3600)
    assert ended(world, second, 15 * MINUTE).row.code == code
