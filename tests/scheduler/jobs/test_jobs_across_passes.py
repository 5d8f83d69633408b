"""Tests, in simulated time, of jobs whose nodes are in contact for a minute in every ten."""

from types import SimpleNamespace

import msgspec
import pytest

from meshd.core import JobCancelled, ShardLogged
from meshd.daemon.api.schema.jobs import AwaitedPass
from meshd.daemon.handlers.job_passes import PassOutlook
from meshd.daemon.handlers.job_placement import JobPlanner
from meshd.orbits.contacts import plan_from_contacts
from meshd.orbits.sky.timescale import format_time
from meshd.scheduler.jobs.holder.admission import WorkPolicy
from meshd.scheduler.jobs.holder.held_shard import LOG_DROPPED, WITHHELD_MAX
from protocols.jobspec import JobSpec, Limits, ShardSpec
from protocols.types import HOUR, MILLISECOND, SECOND
from sim.world import World
from sim.world_options import WorldOptions
from tests.scheduler.jobs.passing_fleets import PASS_S, RATE_BYTES, ended_s, fleet, steps


def spec_of(world: World, shards: int, run_s: float, input_bytes: int = 100, **more) -> JobSpec:
    inputs = [
        world.store("ground", bytes([n % 256, n // 256]) * (input_bytes // 2))
        for n in range(shards)
    ]
    model = world.store("ground", b"model")
    fields = {"deadline_s": 6_000, "guardians": 1, "limits": Limits(wall_s=3_000), **more}
    parts = tuple(map(ShardSpec, inputs))
    return JobSpec("job", "onnx", parts, model=model, estimate_s=run_s, **fields)


def submit(world: World, shards: int, run_s: float, at: str = "ground", **more):
    return world.submit(at, spec_of(world, shards, run_s, **more))


def run_to(world: World, second: float) -> None:
    world.run_for(round(second * SECOND) - world.now)


@pytest.mark.long
def test_a_satellite_that_is_about_to_set_neither_gets_nor_steals_work() -> None:
    world = fleet({}, sat=0)
    job = submit(world, 4, 70)
    run_to(world, 300)
    assert ended_s(world, job) == 5 + 4 * 70


@pytest.mark.long
def test_a_shard_that_ends_within_the_pass_does_go_up() -> None:
    world = fleet({}, sat=0)
    job = submit(world, 4, 40)
    run_to(world, 130)
    assert sorted(node for _, node in steps(world, job, "delivered")) == [*["ground"] * 3, "sat"]
    assert ended_s(world, job) == 5 + 3 * 40


@pytest.mark.long
def test_satellites_out_of_contact_get_what_they_can_bring_down_in_time() -> None:
    """The passes at 100 s and 200 s take two shards each, which come down at 700 s and 800 s."""
    world = fleet({}, a=100, b=200)
    job = submit(world, 7, 250)
    run_to(world, 6)
    predicted = sorted(booking.arrives_at // SECOND for booking in world.job(job).bookings)
    run_to(world, 820)
    assert predicted == [255, 505, 700, 700, 755, 800, 800]
    assert [second for second, _ in steps(world, job, "delivered")] == predicted
    assert ended_s(world, job) == 800


@pytest.mark.long
def test_shards_do_not_queue_beside_idle_nodes_while_their_sink_is_out_of_contact() -> None:
    names = ["ground", "a", "b", "c", "sink"]
    rows = [*((0, site, 0, HOUR) for site in (1, 2, 3)), (0, 4, 300 * SECOND, HOUR)]
    plan = plan_from_contacts(("satellite",) * len(names), rows, MILLISECOND, (0, HOUR), names)
    world = World(1, plan, physics=WorldOptions(roster="all"))
    for name in names:
        world.add(name, name, WorkPolicy(0 if name in ("ground", "sink") else 1))
    world.start()
    run_to(world, 5)
    job = submit(world, 3, 20, sink=world.host("sink").id)
    run_to(world, 310)
    assert sorted(steps(world, job, "offered")) == [(5, "a"), (5, "b"), (5, "c")]
    assert ended_s(world, job) == 300


@pytest.mark.long
def test_a_later_job_counts_the_shards_that_wait_for_a_satellite() -> None:
    world = fleet({"ground": 0}, a=100, b=200)
    first = submit(world, 1, 500)
    run_to(world, 50)
    second = submit(world, 1, 500)
    run_to(world, 810)
    assert steps(world, first, "delivered") == [(700, "a")]
    assert steps(world, second, "delivered") == [(800, "b")]


@pytest.mark.long
def test_one_renewal_waits_for_the_pass_and_nothing_else_is_sent_into_the_gap() -> None:
    world = fleet({"ground": 0}, sat=0)
    job = submit(world, 1, 900)
    run_to(world, 590)
    assert world.node("ground").forwarder.view() == ()
    (custody,) = world.node("sat").forwarder.view()
    assert custody.packet.sent_at < (PASS_S + 11) * SECOND
    run_to(world, 1_210)
    assert ended_s(world, job) == 1_200


@pytest.mark.long
def test_inputs_that_need_two_passes_are_predicted_to() -> None:
    world = fleet({"ground": 0}, sat=100)
    job = submit(world, 2, 10, input_bytes=40 * RATE_BYTES)
    run_to(world, 6)
    (deferred,) = world.node("ground").scheduler.coordinator.broker.deferred(job)
    assert deferred.booking.arrives_at // SECOND in (729, 730)
    run_to(world, 760)
    assert 729 <= ended_s(world, job) <= 745


@pytest.mark.long
def test_an_offer_waits_until_the_inputs_that_were_booked_before_it_have_gone_up() -> None:
    """Fetched together, neither input would be complete in the first pass."""
    world = fleet({"ground": 0}, sat=100)
    job = submit(world, 2, 10, input_bytes=40 * RATE_BYTES)
    run_to(world, 760)
    assert steps(world, job, "offered") == [(5, "sat"), (138, "sat")]
    assert steps(world, job, "delivered")[0][0] < 100 + PASS_S


def test_a_cancelled_job_gives_up_the_pass_that_its_unsent_offer_waited_for() -> None:
    world = fleet({"ground": 0}, sat=100)
    job = submit(world, 2, 10, input_bytes=40 * RATE_BYTES)
    run_to(world, 50)
    world.deliver(world.host("ground"), JobCancelled(job))
    run_to(world, 60)
    later = submit(world, 1, 10, input_bytes=40 * RATE_BYTES)
    run_to(world, 61)
    assert world.job(later).bookings[0].arrives_at // SECOND == 150
    assert world.node("ground").scheduler.coordinator.broker.next_deadline() is None


@pytest.mark.long
def test_a_lost_holder_is_replaced_after_two_missed_passes() -> None:
    """Its second pass is judged at 1,440 s. The other satellite passes at 1,500 and 2,100 s."""
    world = fleet({"ground": 0}, a=0, b=300)
    job = submit(world, 1, 100)
    run_to(world, 200)
    world.destroy("a")
    run_to(world, 2_110)
    assert steps(world, job, "replaced") == [(1_440, "a")]
    assert steps(world, job, "delivered") == [(2_100, "b")]


@pytest.mark.long
@pytest.mark.parametrize("restart_s", [200, 590])
def test_a_coordinator_that_restarts_in_a_gap_waits_for_the_holder(restart_s: int) -> None:
    world = fleet({"ground": 0}, a=0, b=300)
    job = submit(world, 1, 100)
    run_to(world, restart_s)
    world.kill("ground")
    world.restart("ground")
    run_to(world, 610)
    assert steps(world, job, "offered") == [(5, "a")]
    assert ended_s(world, job) == 600


@pytest.mark.long
@pytest.mark.parametrize("restart_s", [16.0, 26.7])
def test_a_long_shard_is_renewed_rarely_and_still_claimed_after_a_restart(restart_s: float) -> None:
    """Two pieces of a blob lengthen the lease to 32.6 s, so renewals are at 15.9 and 26.8 s."""
    world = fleet({"ground": 0}, sat=0)
    job = submit(world, 1, 300)
    run_to(world, restart_s)
    assert world.node("sat").scheduler.runner.renewals.due_at // SECOND == 26
    world.kill("ground")
    world.restart("ground")
    run_to(world, 610)
    assert steps(world, job, "offered") == [(5, "sat")]
    assert ended_s(world, job) == 600


@pytest.mark.long
@pytest.mark.parametrize("run_s", [20, 300])
def test_a_restarted_coordinator_awaits_the_rare_renewals_of_a_thin_route(run_s: int) -> None:
    world = fleet({"ground": 0}, rate_bytes=4_000, sat=0)
    job = submit(world, 1, run_s)
    run_to(world, 10)
    world.kill("ground")
    world.restart("ground")
    run_to(world, 700)
    assert steps(world, job, "offered") == [(5, "sat")]
    assert world.job(job).row.status.value == "completed"


@pytest.mark.long
def test_short_shards_wait_for_room_in_contact_rather_than_for_a_pass() -> None:
    world = fleet({}, sat=500)
    job = submit(world, 100, 1)
    run_to(world, 120)
    assert world.job(job).row.status.value == "completed"
    assert {world.name_of(row.holder) for row in world.job(job).rows} == {"ground"}


@pytest.mark.long
def test_offers_that_wait_for_a_pass_do_not_hold_up_the_rest_of_a_large_job() -> None:
    world = fleet({"ground": 0, "a": 8, "b": 8}, a=100, b=200)
    job = submit(world, 120, 30)
    run_to(world, 10)
    assert {row.phase.value for row in world.job(job).rows} == {"offered"}


def test_a_job_on_board_keeps_its_result_for_the_sink_without_renewing() -> None:
    world = fleet({"ground": 0}, sat=0)
    run_to(world, 100)
    spec = spec_of(world, 1, 10, sink=world.host("ground").id)
    job = world.submit("sat", spec, [b"model", bytes(100)])
    run_to(world, 200)
    assert world.node("sat").scheduler.runner.renewals.due_at // SECOND == 600
    run_to(world, 610)
    assert ended_s(world, job) == 600


def test_the_end_of_the_log_of_a_gap_comes_down_and_says_what_is_missing() -> None:
    world = fleet({"ground": 0}, sat=0)
    job = submit(world, 1, 300)
    run_to(world, 100)
    (held,) = world.node("sat").scheduler.runner.held.values()
    for number in range(30):
        world.deliver(world.host("sat"), ShardLogged(held.run, f"{number}\n"))
    run_to(world, 610)
    lines = [line.text for line in world.node("ground").scheduler.coordinator.log(job).lines]
    assert lines == [LOG_DROPPED, *(f"{number}\n" for number in range(30 - WITHHELD_MAX, 30))]


@pytest.mark.parametrize(
    ("size_bytes", "runs_on"), [(RATE_BYTES, "ground"), (70 * RATE_BYTES, "sat")]
)
def test_a_published_input_moves_only_if_that_is_quicker(size_bytes: int, runs_on: str) -> None:
    """On board the shard misses the pass at 100 s. The large file would miss it too."""
    world = fleet({}, sat=100)
    cid = world.store("sat", bytes(size_bytes))
    shard = ShardSpec(cid, held_by=world.host("sat").id, input_bytes=size_bytes)
    job = world.submit("ground", msgspec.structs.replace(spec_of(world, 1, 80), shards=(shard,)))
    run_to(world, 6)
    assert steps(world, job, "offered") == [(5, runs_on)]


def context_of(world: World) -> SimpleNamespace:
    """Return what the API's handlers read of the daemon at `ground`."""
    names = SimpleNamespace(name_of=world.name_of)
    clock = SimpleNamespace(now=lambda: world.now)
    me = world.host("ground").id
    return SimpleNamespace(me=me, node=world.node("ground"), names=names, clock=clock)


def test_users_see_the_pass_that_a_shard_waits_for_and_when_its_result_comes() -> None:
    world = fleet({"ground": 0}, sat=100)
    context = context_of(world)
    up = AwaitedPass("offer", "ground", "sat", format_time(100 * SECOND))
    down = AwaitedPass("result", "sat", "ground", format_time(700 * SECOND))
    (planned,) = JobPlanner(context, spec_of(world, 1, 200)).plan().shards
    assert (planned.name, planned.next_pass) == ("sat", up)
    assert [round(ms / 1e3) for ms in (planned.ends_ms, planned.arrives_ms)] == [295, 695]
    job = submit(world, 1, 200)
    for second, awaited in ((50, up), (130, down), (500, down)):
        run_to(world, second)
        view = world.job(job)
        next_pass, expected_at = PassOutlook(context, view.sink).of_shard(view, view.shards[0])
        assert (next_pass, expected_at // SECOND) == (awaited, 700)


@pytest.mark.long
@pytest.mark.parametrize("tenths", range(0, 20, 3))
def test_a_gap_about_as_long_as_a_lease_causes_no_rerun(tenths: int):
    returns_at = 24 * SECOND + tenths * SECOND // 10
    rows = [(0, 1, 0, 20 * SECOND), (0, 1, returns_at, HOUR)]
    names = ["ground", "sat"]
    plan = plan_from_contacts(("satellite",) * 2, rows, 25 * MILLISECOND, (0, HOUR), names)
    world = World(1, plan, physics=WorldOptions(roster="all"))
    world.add("ground", "ground", WorkPolicy(0))
    world.add("sat", "sat")
    world.start()
    run_to(world, 5)
    job = submit(world, 1, 30)
    run_to(world, 40)
    assert steps(world, job, "replaced") == [] and steps(world, job, "completed")
