"""Blobs, sinks, standing jobs, letters and services, when passes differ from their prediction.

The station is `g` and the satellite is `s`.
"""

import pytest
from msgspec import msgpack

from meshd.core import BlobWanted, DrainChanged, FilePublished, FilesWanted, StandingJobWanted
from protocols.jobspec import JobSpec, Limits, PlacementSpec, ShardSpec
from protocols.types import MINUTE, SECOND, JobId
from sim.engine.modelled_shards import filter_command
from sim.world import World, post_letter
from tests.sim.operator_steps import start_service
from tests.sim.wrong_passes import (
    BREAKS,
    CASES,
    HARD_CASES,
    Windows,
    outcome_of,
    passes,
    run_to,
    with_error,
    world_of,
)

RATE_BYTES = 100_000
"""Number of bytes that a slow pass carries in each second."""

each_case = pytest.mark.parametrize(("error", "length_s"), CASES)


def submit(
    world: World, on: str, sink: str, run_s: int, input_bytes: int = 8, output_bytes: int = 64
) -> JobId:
    """Submit a job of one shard at the station."""
    shard = ShardSpec(world.store("g", bytes(input_bytes)), command=filter_command(output_bytes, 0))
    spec = JobSpec(
        "job",
        "onnx",
        (shard,),
        model=world.store("g", b"model"),
        estimate_s=run_s,
        deadline_s=20_000,
        guardians=1,
        limits=Limits(wall_s=5_000),
        sink=world.host(sink).id,
        placement=PlacementSpec(nodes=(world.host(on).id,)),
    )
    job = world.submit("g", spec)
    world.run_for(SECOND)
    return job


def setbacks(world: World, job: JobId) -> list[str]:
    steps = (report for _, report in world.recorder.jobs[job].steps)
    return [each.code or each.what for each in steps if each.what in ("replaced", "redirected")]


def completed_s(world: World, job: JobId) -> float:
    """Run until a job completes, check that its shard has run once, and return the time."""
    reports = world.recorder.jobs[job].reports
    world.run_while(lambda: not reports["completed"], 6_000 * SECOND)
    assert reports["completed"] and sum(world.shard_runs.values()) == 1
    return world.now / SECOND


def pass_that_carries(windows: Windows, since_s: int, seconds: int) -> tuple[int, int]:
    """Return the contact in which the link has been up for `seconds` since `since_s`."""
    for begin, finish in windows:
        seconds -= max(0, finish - max(begin, since_s))
        if seconds < 0:
            return begin, finish
    raise AssertionError("the passes are too short")


# --- leases -------------------------------------------------------------------------------------


def drain_relay_during_run(direct: Windows, drain_s: int) -> tuple[World, JobId]:
    """Run a shard at `s`, whose second pass is over the station `h`, and drain that station."""
    world = world_of({"gs": direct, "hs": [(300, 500)], "gh": [(0, 1_000)]}, {})
    job = submit(world, "s", "g", 600)
    run_to(world, drain_s)
    world.inject(world.host("h"), DrainChanged(drained=True))
    return world, job


@pytest.mark.long
@pytest.mark.parametrize("drain_s", [10, 100], ids=["in the first pass", "in the gap"])
def test_a_lease_outlasts_a_pass_over_a_drained_station(drain_s: int) -> None:
    world, job = drain_relay_during_run([(0, 40), (700, 800)], drain_s)
    assert 700 < completed_s(world, job) < 710
    assert setbacks(world, job) == []


@pytest.mark.long
def test_a_lease_expires_if_every_route_leads_through_a_drained_station() -> None:
    world, job = drain_relay_during_run([(0, 40)], 10)
    run_to(world, 600)
    assert setbacks(world, job)[0] == "lease-expired"


# --- blobs and the sink -------------------------------------------------------------------------


@pytest.mark.long
@each_case
def test_an_input_goes_up_over_several_passes(error: str, length_s: int) -> None:
    """The input needs the last 5 s of the first pass and 15 s more. Its run takes a second."""
    actual = with_error(passes(length_s), error)
    world = world_of({"gs": passes(length_s)}, {"gs": actual}, RATE_BYTES)
    run_to(world, length_s - 5)
    job = submit(world, "s", "g", 1, input_bytes=20 * RATE_BYTES)
    begin, finish = pass_that_carries(actual, length_s - 5, 20)
    assert begin < completed_s(world, job) < min(finish, begin + 25)
    assert setbacks(world, job) == []


@pytest.mark.long
@pytest.mark.parametrize(
    ("error", "length_s", "on", "sink"),
    [*((*case, "s", "g") for case in CASES), *((*case, "g", "s") for case in HARD_CASES)],
)
def test_a_result_reaches_its_sink_over_several_passes(
    error: str, length_s: int, on: str, sink: str
) -> None:
    """The result is ready in the first gap, and needs 45 s of contact."""
    actual = with_error(passes(length_s), error)
    world = world_of({"gs": passes(length_s)}, {"gs": actual}, RATE_BYTES)
    run_to(world, length_s - 5)
    job = submit(world, on, sink, 400, output_bytes=45 * RATE_BYTES)
    begin, finish = pass_that_carries(actual, length_s + 395, 45)
    assert begin < completed_s(world, job) < min(finish, begin + 55)
    assert setbacks(world, job) == []


@pytest.mark.long
def test_an_input_outlasts_two_lost_passes_after_which_the_station_is_gone() -> None:
    predicted = passes(40)
    actual = [predicted[0], *predicted[3:]]
    world = world_of({"gs": predicted}, {"gs": actual}, RATE_BYTES)
    job = submit(world, "s", "g", 1, input_bytes=50 * RATE_BYTES)
    run_to(world, 2_600)
    assert world.node("s").membership.verdict(world.host("g").id) == "gone"
    assert 2_700 < completed_s(world, job) < 2_735
    assert setbacks(world, job) == ["lease-expired"]


def test_a_fetch_outlasts_the_minute_in_which_a_wrong_clock_claims_a_pass() -> None:
    """The clock of `h`, which is linked only to `g`, shows the start of the pass at 840 s."""
    world = world_of({"gs": passes(150), "gh": [(0, 5_000)]}, {}, RATE_BYTES, ahead="h")
    run_to(world, 500)
    cid = world.host("s").blobs.put(bytes(2 * RATE_BYTES))
    world.inject(world.host("h"), BlobWanted(cid, world.host("s").id, MINUTE))
    run_to(world, 910)
    assert cid in world.node("h").blobs.pins


@pytest.mark.long
def test_a_sink_that_has_missed_the_last_pass_of_the_plan_is_not_replaced() -> None:
    world = world_of({"gs": passes(60, 2), "gh": [(0, 3_000)]}, {"gs": passes(60, 1)})
    job = submit(world, "g", "s", 400)
    run_to(world, 1_500)
    assert world.node("g").membership.verdict(world.host("s").id) == "suspect"
    assert setbacks(world, job) == []


@pytest.mark.long
def test_a_destroyed_sink_is_replaced_after_two_passes() -> None:
    """The second pass is judged 180 s after its end, and the job then waits for 120 s."""
    world = world_of({"gs": passes(60)}, {})
    job = submit(world, "g", "s", 400)
    run_to(world, 100)
    world.destroy("s")
    assert completed_s(world, job) == pytest.approx(1_860 + 180 + 120, abs=2)
    assert setbacks(world, job) == ["redirected"]


@pytest.mark.long
@pytest.mark.parametrize(("lost_s", "replaced_s"), [(20, 200 + 10 + 15), (150, 150 + 2 + 120)])
def test_the_wait_for_a_second_witness_counts_towards_replacing_a_sink(
    lost_s: int, replaced_s: int
) -> None:
    """Only `h` misses the sink, until `g` does too, 10 s into its own contact."""
    always = [(0, 100_000)]
    world = world_of({"gh": always, "hs": always, "gs": [(200, 100_000)]}, {})
    job = submit(world, "g", "s", 160)
    run_to(world, lost_s)
    world.destroy("s")
    assert completed_s(world, job) == pytest.approx(replaced_s, abs=2)
    assert setbacks(world, job) == ["redirected"]


# --- messages -----------------------------------------------------------------------------------


@pytest.mark.long
@each_case
def test_a_standing_job_and_a_letter_use_the_first_seconds_of_a_pass(
    error: str, length_s: int
) -> None:
    actual = with_error(passes(length_s, 3), error)
    outcome = outcome_of(
        {"gs": passes(length_s, 3)},
        {"gs": actual},
        {"do": "standing", "from": "g", "on": "s", "at": "5s", "output_bytes": 300_000},
        {"do": "publish", "from": "s", "name": "image", "at": "500s"},
        {"do": "post", "from": "s", "to": "g", "at": "500s"},
    )
    (result,) = (each for each in outcome.results if each.kind == "result")
    (letter,) = outcome.letters
    assert letter.state == "ok" and letter.settled_at is not None
    for at in (result.at, letter.settled_at):
        assert 0 < at / SECOND - actual[1][0] < 10


@each_case
def test_one_request_for_a_listing_is_answered_in_the_next_pass(error: str, length_s: int) -> None:
    actual = with_error(passes(length_s), error)
    world = world_of({"gs": passes(length_s)}, {"gs": actual})
    run_to(world, 500)
    satellite = world.host("s")
    world.inject(satellite, FilePublished("image", world.store("s", b"image"), 5))
    world.inject(world.host("g"), FilesWanted((satellite.id,), follow=error == "lost"))
    run_to(world, actual[1][0] + 10)
    assert list(world.node("g").listings.view()[satellite.id].table.files) == ["image"]


def test_a_listing_is_renewed_every_minute_in_a_pass_that_comes_early() -> None:
    """The pass begins at 780 s, and its first reply comes within 10 s."""
    world = world_of({"gs": passes(150)}, {"gs": with_error(passes(150), "shifted-ahead")})
    run_to(world, 500)
    satellite = world.host("s")
    world.inject(satellite, FilePublished("first", world.store("s", b"first"), 5))
    world.inject(world.host("g"), FilesWanted((satellite.id,)))
    run_to(world, 800)
    world.inject(satellite, FilePublished("later", world.store("s", b"later"), 5))
    run_to(world, 780 + 10 + 60)
    assert len(world.node("g").listings.view()[satellite.id].table.files) == 2


def test_a_relay_keeps_the_order_of_a_standing_job_for_a_late_pass() -> None:
    """The order is due at `h` at 850 s. A retransmission at 1,020 s would miss that pass."""
    predicted = {"gs": passes(150), "hs": [(850, 1_000), (1_750, 1_900)]}
    actual = {"gs": with_error(passes(150), "late-120"), "hs": [(970, 1_000), (1_870, 1_900)]}
    world = world_of(predicted, actual)
    spec = msgpack.encode(JobSpec("filter", "onnx", (ShardSpec(),), model=world.store("g", b"m")))
    world.inject(world.host("g"), StandingJobWanted("filter", spec, "*", (world.host("h").id,)))
    run_to(world, 1_000)
    assert len(world.node("h").standing_member.view()) == 1


def test_a_letter_is_not_called_expired_while_its_receipt_awaits_a_late_pass() -> None:
    """The satellite takes the letter to `h` at 300 s, and brings the receipt back at 1,020 s."""
    predicted = {"gs": passes(150), "hs": [(300, 400)]}
    world = world_of(predicted, {"gs": with_error(passes(150), "late-120")})
    letter = post_letter(world, "g", "h", lifetime_ns=10 * MINUTE)
    run_to(world, 1_030)
    assert world.recorder.letters[letter].state == "ok"


def test_a_satellite_carries_a_piece_to_a_station_whose_pass_is_late() -> None:
    """The request goes up at 5 s and down at 300 s. The piece is due at 900 s."""
    predicted = {"gs": passes(150), "hs": [(300, 400)]}
    world = world_of(predicted, {"gs": with_error(passes(150), "late-120")})
    cid = world.host("h").blobs.put(bytes(50_000))
    world.inject(world.host("g"), BlobWanted(cid, world.host("h").id, MINUTE))
    run_to(world, 1_030)
    assert cid in world.node("g").blobs.pins


# --- services -----------------------------------------------------------------------------------


@pytest.mark.long
@pytest.mark.parametrize(("lost", "runs"), [(0, 2), (1, 2), (2, 3)])
def test_each_turn_of_a_service_has_one_state(lost: int, runs: int) -> None:
    """A turn ends in each gap. Only a satellite that is gone loses its turn, which is not adopted.

    The invariants check that each state derives from the one before.
    """
    predicted = passes(40)
    actual = with_error([predicted[0], *predicted[1 + lost :]], "late-20")
    world = world_of({"gs": predicted}, {"gs": actual})
    program = b"program"
    turn = JobSpec(
        "turn",
        "onnx",
        (ShardSpec(),),
        model=world.store("g", program),
        estimate_s=300,
        deadline_s=20_000,
        limits=Limits(wall_s=5_000),
        placement=PlacementSpec(nodes=(world.host("s").id,)),
    )
    start_service(world, "g", "service", turn, program, SECOND, 2)
    run_to(world, 4_700)
    (service,) = world.node("g").services.view()
    assert (service.row.turn, service.row.stopped) == (2, True)
    assert sum(world.shard_runs.values()) == runs


# --- streams and served models ------------------------------------------------------------------


@pytest.mark.long
@pytest.mark.parametrize("error", BREAKS)
def test_a_stream_survives_a_short_unexpected_gap(error: str) -> None:
    predicted, actual = BREAKS[error]
    outcome = outcome_of(
        {"gs": predicted},
        {"gs": actual},
        {"do": "stream", "from": "g", "to": "s", "at": "3s", "writes": 20, "rate_hz": 1},
        duration="80s",
    )
    (stream,) = outcome.streams
    assert stream.delivered_bytes == stream.size_bytes


@pytest.mark.long
def test_a_served_model_answers_every_frame_across_an_interruption() -> None:
    predicted, actual = BREAKS["interrupted"]
    outcome = outcome_of(
        {"gs": predicted},
        {"gs": actual},
        {"do": "serve-model", "from": "g", "on": ["s"], "at": "3s"},
        {"do": "infer", "from": "g", "at": "8s", "count": 20, "rate_hz": 1},
        duration="80s",
    )
    assert [each.node for each in outcome.requests] == ["s"] * 20
