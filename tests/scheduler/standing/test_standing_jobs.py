"""Standing jobs under the simulator: one station, and satellites that see it for minutes."""

from itertools import product
from random import Random

import msgspec
import pytest

import protocols
from meshd.core import (
    DrainChanged,
    FileRemoved,
    PayloadOffered,
    RecordsLoaded,
    RetiredSite,
    RetirementsChanged,
    StandingJobRemoved,
    StandingJobStopped,
    StandingJobWanted,
    StandingResultsReleased,
)
from meshd.scheduler.jobs.holder.admission import WorkPolicy
from meshd.scheduler.standing import member, origin, origin_rows, tasks
from protocols.certificate import Revocations
from protocols.cid import cid_of
from protocols.jobspec import JobSpec, PlacementSpec, ShardSpec
from protocols.standing import ORDER_PORT, OUTCOME_PORT, FileOutcome, StandingReport, StandingStop
from protocols.types import MILLISECOND, MINUTE, SECOND
from sim.invariants.invariant import Violation
from sim.scenario.actions import Backup, RestoreBackup
from sim.world import World
from tests.scheduler.standing.standing_worlds import (
    GROUND,
    PERIOD_MIN,
    SATELLITE,
    assert_pins_match,
    files,
    job,
    name_the_runs,
    passes,
    publish,
    results,
    running,
    start,
    state,
    until,
)
from tests.scheduler.zones.zone_worlds import ONE_RING, mesh
from tests.sim.operator_statements import ONE, operator_says, serial_of
from tests.sim.sample_worlds import IDLE, START, cabled


@pytest.fixture(autouse=True)
def runs(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    return name_the_runs(monkeypatch)


def test_files_run_in_the_gap_and_only_their_results_come_down(runs: list[str]) -> None:
    world = running()
    publish(world, "images/a", "notes/b", "images/c")
    until(world, 21)
    assert (runs, files(world)) == (["images/a", "images/c"], [])
    until(world, 105.1)
    assert files(world) == ["images/a", "images/c"]
    stored = world.host(GROUND).blobs
    assert all(stored.size(each.outcome.cids[0]) for each in results(world))
    assert all(stored.size(each.outcome.input) is None for each in results(world))
    assert_pins_match(world)


@pytest.mark.parametrize("existing", [False, True])
def test_a_file_counts_from_the_submission_not_from_the_arrival_of_the_order(
    existing: bool,
) -> None:
    world = passes()
    publish(world, "images/old")
    start(world, existing=existing)
    publish(world, "images/new")
    assert state(world) == "ordered"
    until(world, 11)
    assert files(world) == ["images/old"] * existing + ["images/new"]


@pytest.mark.long
def test_urgent_results_arrive_first_behind_any_backlog() -> None:
    world = running()
    routine = [f"images/{number:03d}" for number in range(100)]
    publish(world, *routine, "images/fire")
    until(world, 106)
    assert files(world) == ["images/fire", *routine]
    assert results(world)[0].arrived_at < START + 105 * MINUTE + SECOND
    assert_pins_match(world)


def test_waiting_results_hold_no_job_and_no_timer_before_the_pass() -> None:
    world = running()
    publish(world, "images/a", "images/b")
    until(world, 21)
    node = world.node(SATELLITE)
    assert not node.scheduler.view().jobs and not node.scheduler.view().held
    assert node.standing_member.next_deadline() == START + 105 * MINUTE
    assert not [each for each in node.forwarder.view() if each.packet.port.startswith("standing")]


def test_a_restart_in_the_gap_keeps_finished_running_and_queued_files(runs: list[str]) -> None:
    world = running()
    names = [f"images/{number}" for number in range(5)]
    publish(world, *names)
    world.run_for(2_500 * MILLISECOND)
    world.kill(SATELLITE)
    world.restart(SATELLITE)
    until(world, 30)
    assert runs == names
    until(world, 106)
    assert files(world) == names
    assert_pins_match(world)


def test_a_file_that_is_replaced_or_removed_before_its_run_still_gets_a_result() -> None:
    world = running()
    publish(world, "images/a", "images/b", "images/c")
    publish(world, "images/b")
    world.inject(world.host(SATELLITE), FileRemoved("images/c"))
    until(world, 106)
    assert files(world) == ["images/a", "images/b", "images/c", "images/b"]
    assert {each.outcome.code for each in results(world)} == {"ok"}


def test_a_failure_is_reported_and_the_other_files_go_on() -> None:
    world = running()
    publish(world, "images/bad", "images/good")
    until(world, 106)
    assert [(each.outcome.code, each.outcome.message) for each in results(world)] == [
        ("command-failed", "it is blurred"),
        ("ok", ""),
    ]


def test_a_stop_brings_down_what_is_finished_and_leaves_only_a_tombstone(runs: list[str]) -> None:
    world = running()
    publish(world, "images/done")
    world.inject(world.host(GROUND), StandingJobStopped("filter"))
    until(world, 105 - 0.5 / 60)
    publish(world, "images/running", "images/queued")
    until(world, 106)
    publish(world, "images/late")
    until(world, 107)
    assert {each.outcome.file: each.outcome.code for each in results(world)} == {
        "images/done": "ok",
        "images/running": "cancelled",
        "images/queued": "cancelled",
    }
    assert job(world).has_ended
    world.inject(world.host(GROUND), StandingJobRemoved("filter"))
    until(world, 108)
    keys = [key for host in world.hosts.values() for key in host.rows if "standing-" in key]
    assert [key.partition("@")[0] for key in keys] == ["standing-ended/filter"]
    assert_pins_match(world)


@pytest.mark.parametrize(
    ("work", "code"),
    [
        (WorkPolicy(1, kinds=("wasm",)), "kind-not-allowed"),
        (WorkPolicy(1, remote=False), "remote-not-allowed"),
        (IDLE, "no-slots"),
    ],
)
def test_a_node_refuses_work_that_it_does_not_allow(
    work: WorkPolicy, code: str, runs: list[str]
) -> None:
    world = passes(work)
    start(world)
    publish(world, "images/a")
    until(world, 20)
    assert (state(world), runs) == (code, [])


def test_a_node_refuses_the_standing_job_of_another_operator() -> None:
    world = passes(operators=2)
    start(world)
    until(world, 20)
    assert state(world) == "foreign-share"


def test_a_member_drops_the_job_of_a_revoked_origin(runs: list[str]) -> None:
    world = cabled("ab", physics=ONE)
    world.run_for(2 * SECOND)
    start(world, "a", "b")
    publish(world, "images/running", "images/queued", on="b")
    revoked = operator_says(world, Revocations((serial_of(world.host("a")),)))
    world.inject(world.host("b"), RecordsLoaded((revoked,)))
    publish(world, "images/later", on="b")
    world.run_for(10 * SECOND)
    assert not runs and not [key for key in world.host("b").rows if "standing-" in key]
    assert_pins_match(world)


@pytest.mark.long
def test_a_far_satellite_of_a_lattice_runs_a_standing_job() -> None:
    world, names = mesh(ONE_RING)
    start(world, names[0], names[4])
    publish(world, "images/a", on=names[4])
    world.run_for(20 * SECOND)
    assert files(world, names[0]) == ["images/a"]


def test_the_urgent_result_of_an_ordinary_job_is_fetched_as_such() -> None:
    world = cabled("ab", "bc")
    world.run_for(2 * SECOND)
    places = {"sink": world.host("c").id, "placement": PlacementSpec(nodes=(world.host("b").id,))}
    jobs = [
        world.submit(
            "a", JobSpec(name, "onnx", (ShardSpec(),), env={tasks.FILE_VARIABLE: name}, **places)
        )
        for name in ("fire", "clouds")
    ]
    world.run_for(10 * SECOND)
    assert [world.node("c").scheduler.sink.rows[each, 0].urgent for each in jobs] == [True, None]


def test_a_node_that_cannot_start_a_run_says_so() -> None:
    world = cabled("ab")
    start(world, "a", "b")
    world.run_for(10 * SECOND)
    world.inject(world.host("b"), DrainChanged(drained=True))
    publish(world, "images/a", on="b")
    world.run_for(10 * SECOND)
    assert (state(world, "a"), files(world, "a")) == ("no-candidates", [])
    world.inject(world.host("b"), DrainChanged(drained=False))
    world.run_for(20 * SECOND)
    assert (state(world, "a"), files(world, "a")) == ("running", ["images/a"])


def test_a_node_without_room_for_the_program_says_so_and_catches_up() -> None:
    world = cabled("ab")
    publish(world, "images/a", on="b")
    world.host("b").blobs.full = True
    start(world, "a", "b", existing=True)
    world.run_for(2 * MINUTE)
    assert state(world, "a") == "store-full"
    world.host("b").blobs.full = False
    world.run_for(2 * MINUTE)
    assert (state(world, "a"), files(world, "a")) == ("running", ["images/a"])
    assert_pins_match(world)


@pytest.mark.long
def test_every_file_that_a_disk_has_lost_is_reported_and_a_lost_result_is_made_again() -> None:
    world = running()
    publish(world, *(f"images/{number}" for number in range(300)))
    world.run_for(2 * SECOND)
    (duty,) = world.node(SATELLITE).standing_member.view()
    lost = {cid for task in duty.tasks for cid in task.cids or [task.input]}
    finished = {result.file for result in duty.results}
    assert finished
    world.kill(SATELLITE)
    store = world.host(SATELLITE).blobs
    for cid in sorted(lost):
        assert store.flip(cid, 0) and not store.verify(cid)  # The store deletes what is damaged.
    world.restart(SATELLITE)
    until(world, 106)
    names = [f"images/{number}" for number in range(300)]
    assert sorted((each.outcome.file, each.outcome.code) for each in results(world)) == sorted(
        (name, "ok" if name in finished else "blob-missing") for name in names
    )


@pytest.mark.parametrize(
    "odd",
    [
        {"shards": (ShardSpec(stage=3),)},
        {"shards": (ShardSpec(takes=(0,)),)},
        {"shards": (ShardSpec(),) * 2},
        {"verify": "vote:3"},
        {"piped": True},
        {"env": {f"V{number}": "" for number in range(64)}},
    ],
)
def test_a_member_refuses_a_program_that_it_cannot_run_alone(odd: dict[str, object]) -> None:
    world = cabled("ab")
    spec = msgspec.structs.replace(JobSpec("filter", "onnx", (ShardSpec(),)), **odd)
    wanted = StandingJobWanted("filter", msgspec.msgpack.encode(spec), "*", (world.host("b").id,))
    world.inject(world.host("a"), wanted)
    publish(world, "a", on="b")
    world.run_for(10 * SECOND)
    assert state(world, "a") == "bad-job"


def test_a_third_node_can_neither_stop_a_job_nor_add_a_result() -> None:
    world = cabled("ab", "bc")
    start(world, "a", "b")
    world.run_for(10 * SECOND)
    identity = job(world, "a").row.order.job
    outcome = FileOutcome(identity, "images/forged", cid_of(b""), 0, 0, "crashed")
    messages = (StandingStop(identity, True), StandingReport(identity, "", outcomes=(outcome,)))
    for payload in (b"noise", *map(protocols.STANDING.encode, messages)):
        for name, port in product("ab", (ORDER_PORT, OUTCOME_PORT)):
            to = world.host(name).id
            offer = PayloadOffered(world.next_packet_id("c"), to, port, payload, MINUTE)
            world.inject(world.host("c"), offer)
    world.run_for(SECOND)
    publish(world, "images/a", on="b")
    world.run_for(10 * SECOND)
    assert files(world, "a") == ["images/a"]


def test_a_closed_mesh_goes_on_after_a_restart_in_the_gap(runs: list[str]) -> None:
    world = passes(operators=1)
    start(world)
    until(world, 20)
    world.kill(SATELLITE)
    world.restart(SATELLITE)
    world.run_for(SECOND)
    publish(world, "images/a")
    until(world, 21)
    assert runs == ["images/a"]


@pytest.mark.long
def test_a_satellite_that_has_lost_its_disk_takes_the_job_up_again() -> None:
    world = running()
    world.wipe(SATELLITE)
    world.restart(SATELLITE)
    world.run_for(SECOND)
    publish(world, "images/a")
    until(world, 20 + 6 * 60 + PERIOD_MIN)
    assert files(world) == ["images/a"]


@pytest.mark.long
@pytest.mark.parametrize("name", [SATELLITE, GROUND])
def test_the_job_goes_on_after_a_declared_restore_and_repeats_no_result(name: str) -> None:
    world = running()
    publish(world, "images/a")
    world.injector.table[Backup](Backup(nodes=SATELLITE))
    until(world, 106)
    world.injector.table[Backup](Backup(nodes=GROUND))
    world.injector.table[RestoreBackup](RestoreBackup(nodes=name))
    world.restart(name)
    world.run_for(SECOND)
    publish(world, "images/b")
    until(world, 106 + PERIOD_MIN)
    assert files(world) == ["images/a", "images/b"]
    assert_pins_match(world)


def test_limits_on_the_number_of_standing_jobs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(member, "ORDERS_MAX", 0)
    world = cabled("ab")
    start(world, "a", "b")
    world.run_for(10 * SECOND)
    assert state(world, "a") == "standing-full"
    monkeypatch.setattr(origin, "STANDING_JOBS_MAX", 0)
    start(world, "b", "a")
    assert not world.node("b").standing.jobs


def test_results_wait_on_board_while_the_origin_is_full(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(origin_rows, "COLLECTED_MAX", 2)
    world = running()
    publish(world, "images/a", "images/b", "images/c")
    until(world, 106)
    assert files(world) == ["images/a", "images/b"]
    world.inject(world.host(GROUND), StandingResultsReleased("filter", 1))
    until(world, 112)
    assert files(world) == ["images/b", "images/c"]
    assert_pins_match(world)


def test_a_node_runs_a_standing_job_on_its_own_files() -> None:
    world = cabled("ab")
    start(world, "a", "a")
    publish(world, "images/a", on="a")
    world.run_for(10 * SECOND)
    assert files(world, "a") == ["images/a"]
    assert_pins_match(world)


@pytest.mark.long
@pytest.mark.extended
@pytest.mark.parametrize("seed", range(2))
def test_each_file_gets_one_result_whatever_crashes(seed: int) -> None:
    rng = Random(seed)
    world = passes(seed=seed, commit_ns=20 * MILLISECOND, loss=0.02, drops_lost_frames=True)
    start(world)
    for minute in (9.95, 60, 104.95):
        until(world, minute)
        for step in range(12):
            kinds = rng.choices(("plain", "fire", "bad"), k=2)
            publish(world, *(f"images/{minute}-{step}-{n}-{kind}" for n, kind in enumerate(kinds)))
            world.run_for(rng.randrange(3 * SECOND))
            if rng.random() < 0.4:
                name = rng.choice((GROUND, SATELLITE))
                world.kill(name, torn=True)
                world.restart(name)
                world.run_for(SECOND)
    until(world, 2 * PERIOD_MIN + 20)
    published = [file.name for file in world.node(SATELLITE).files.view()]
    assert len(published) > 60
    assert sorted(files(world)) == sorted(published)
    assert all(
        (each.outcome.code == "ok") != ("bad" in each.outcome.file) for each in results(world)
    )
    assert_pins_match(world)


def test_the_invariant_notices_a_file_that_is_skipped(monkeypatch: pytest.MonkeyPatch) -> None:
    world = running()
    monkeypatch.setattr(member.StandingMember, "_enqueue", lambda *_: [])
    with pytest.raises(Violation, match="skips no file"):
        publish(world, "images/a")


def test_the_invariant_notices_a_task_that_a_restart_forgets(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = running()
    publish(world, "images/a")
    monkeypatch.setattr(tasks.Tasks, "_restore_task", lambda *_: [])
    world.kill(SATELLITE)
    world.restart(SATELLITE)
    with pytest.raises(Violation, match="survive a restart"):
        world.run_for(SECOND)


def test_the_invariant_notices_a_result_that_is_collected_twice(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = running()
    publish(world, "images/a")
    monkeypatch.setattr(member.StandingMember, "_on_collected", lambda *_: [])
    until(world, 105 + 1 / 60)
    job(world).members[world.host(SATELLITE).id].numbers.clear()
    with pytest.raises(Violation, match="one result"):
        until(world, 106)


def test_the_invariant_notices_a_result_that_is_deleted_early() -> None:
    world = running()
    publish(world, "images/a")
    until(world, 21)
    side = world.node(SATELLITE).standing_member
    side._wake = lambda duty, now: side._on_collected(duty, tuple(duty.routine), now)  # type: ignore[method-assign]
    with pytest.raises(Violation, match="deletes only"):
        until(world, 106)


def retiring(minute: int) -> World:
    """Return a world after the first pass, in which a result waits on a retiring satellite."""
    world = passes()
    start(world)
    until(world, 20)
    publish(world, "images/waiting")
    until(world, 21)
    for host in world.hosts.values():
        world.inject(host, RetirementsChanged((RetiredSite(SATELLITE, START + minute * MINUTE),)))
    return world


def test_a_retiring_member_delivers_its_results_until_its_last_pass_ends() -> None:
    """The last pass lasts from minute 105 to 113, and roles move away in its last minute."""
    world = retiring(150)
    until(world, 112.5)
    publish(world, "images/late")
    until(world, 113)
    assert files(world) == ["images/waiting", "images/late"]


@pytest.mark.long
def test_the_results_that_a_retired_member_still_has_arrive_over_a_standing_link() -> None:
    world = retiring(100)
    until(world, 22)
    publish(world, "images/too-late")
    until(world, 101)
    assert files(world) == []
    world.connect(GROUND, SATELLITE)
    until(world, 102)
    assert files(world) == ["images/waiting"]
