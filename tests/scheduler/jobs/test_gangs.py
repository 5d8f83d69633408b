"""Tests of gang scheduling: all-or-nothing placement of pipelines, and slot reservations."""

import pytest
from msgspec.structs import replace

from meshd.core import BlobWanted, Effect, OwnerKind
from meshd.scheduler.jobs.gangs import PARTS_MAX, gangs_of
from meshd.scheduler.jobs.states import Phase
from meshd.scheduler.placement.slots import KEPT_MAX_NS, KEPT_RUNS
from protocols.job import (
    Accept,
    Decline,
    Input,
    InputsReady,
    JobMessage,
    Leased,
    Offer,
    Release,
    Renew,
)
from protocols.jobspec import JobSpec, PlacementSpec, ShardSpec, StageSpec
from protocols.types import SECOND, NodeId
from tests.scheduler.jobs.coordinator_harness import (
    OUT,
    A,
    CoordinatorHarness,
    J,
    finished,
    messages,
    offers,
    reports,
)
from tests.scheduler.jobs.runner_harness import (
    INPUT,
    LEADER,
    ME,
    MODEL,
    make_runner,
    other_effects,
    run_finished,
    runs,
)
from tests.scheduler.jobs.runner_harness import offer as work

pytestmark = pytest.mark.usefixtures("no_probes")

T0 = 1_000 * SECOND
"""The time at which each test starts."""

STAGES = (StageSpec("b", "command"), StageSpec("c", "command"))
"""The second and third stage of the test job."""

PIPELINE = tuple(
    ShardSpec(command=(str(stage),), stage=stage, takes=(stage - 1,) if stage else ())
    for stage in range(3)
)
"""A chain of three shards, one per stage, in which each takes the previous one's output."""


def submit_pipeline(harness: CoordinatorHarness, **changes: object) -> dict[int, NodeId]:
    """Submit a pipeline of three shards; return the node that each is offered to."""
    effects = harness.submit(shards=PIPELINE, stages=STAGES, **changes)
    return {shard: node for node, shard, _ in offers(effects)}


def input_messages(effects: list[Effect]) -> list[JobMessage]:
    return [message for _, message in messages(effects) if isinstance(message, InputsReady)]


def accept(harness: CoordinatorHarness, places: dict[int, NodeId]) -> list[Effect]:
    return [
        e
        for i, node in places.items()
        for e in harness.coordinator.on_message(node, Accept(J, i, 1), T0)
    ]


def test_a_pipeline_is_a_chain_with_one_shard_of_each_stage() -> None:
    def gangs(*shards: ShardSpec, **changes: object) -> set[tuple[int, ...]]:
        spec = JobSpec("name", "command", shards, stages=STAGES)
        return set(gangs_of(replace(spec, **changes)).values())

    assert gangs(*PIPELINE) == {(0, 1, 2)}

    def rows(width: int, count: int = 2) -> tuple[ShardSpec, ...]:
        numbers = range(width * count)
        takes = [(i - width,) if i >= width else () for i in numbers]
        return tuple(ShardSpec(stage=i // width, takes=takes[i]) for i in numbers)

    assert gangs(*rows(2, 3)) == {(0, 2, 4), (1, 3, 5)}
    gather = (ShardSpec(), ShardSpec(), ShardSpec(stage=1, takes=(0, 1)))
    assert gangs(*gather) == set()
    most = PARTS_MAX // 2
    assert len(gangs(*rows(most))) == most and gangs(*rows(most + 1)) == set()
    assert (
        gangs(*PIPELINE, verify="dup")
        == gangs(*PIPELINE, placement=PlacementSpec(sunlit=True))
        == set()
    )
    assert gangs(*PIPELINE, stages=(STAGES[0], StageSpec("c", "wasm"))) == set()


def test_all_shards_are_offered_at_once_and_the_first_starts_when_all_are_held() -> None:
    harness = CoordinatorHarness()
    sent = [message for _, message in messages(harness.submit(shards=PIPELINE, stages=STAGES))]
    waits = [message.waits_ns for message in sent if isinstance(message, Offer)]
    assert len(waits) == 3 and None not in waits and waits == sorted(waits)
    holders = {shard: harness.row(shard).holder for shard in range(3)}
    for shard in (2, 0):
        assert (
            input_messages(
                harness.coordinator.on_message(holders[shard] or A, Accept(J, shard, 1), T0)
            )
            == []
        )
    assert input_messages(harness.coordinator.on_message(holders[1] or A, Accept(J, 1, 1), T0)) == [
        InputsReady(J, 0, 1, ())
    ]


def test_each_shard_gets_its_input_as_soon_as_it_exists() -> None:
    harness = CoordinatorHarness()
    places = submit_pipeline(harness)
    accept(harness, places)
    later = T0 + 3 * SECOND
    effects = harness.coordinator.on_message(places[0], finished(0), later)
    second, third = input_messages(effects)
    assert second == InputsReady(J, 1, 1, (Input(OUT, places[0]),))
    assert isinstance(third, InputsReady) and third.waits_ns  # later than first announced


def test_a_lost_node_costs_the_pipeline_only_its_own_shard() -> None:
    harness = CoordinatorHarness()
    places = submit_pipeline(harness)
    accept(harness, places)
    effects = harness.expire_lease(1)
    ((node, shard, epoch),) = offers(effects)
    assert (shard, epoch) == (1, 2) and node != places[1]
    assert [harness.row(i).phase for i in (0, 2)] == [Phase.HELD, Phase.HELD]
    harness.coordinator.on_message(node, Accept(J, 1, 2), T0)
    assert input_messages(harness.coordinator.on_message(places[0], finished(0), T0))[0].shard == 1


def test_an_output_lost_before_the_next_shard_fetched_it_is_computed_again() -> None:
    harness = CoordinatorHarness()
    places = submit_pipeline(harness)
    accept(harness, places)
    # The second shard stays on its node and waits there, so only the first is offered again.
    ((_, shard, _),) = offers(harness.expire_lease(0))
    assert shard == 0


def test_without_a_node_for_each_shard_no_shard_keeps_its_node() -> None:
    harness = CoordinatorHarness()
    places = submit_pipeline(harness)
    harness.coordinator.on_message(places[0], Accept(J, 0, 1), T0)
    effects: list[Effect] = []
    for _ in "BCD":  # each node declines the last shard
        last_holder = harness.row(2).holder
        if last_holder is not None:
            decline = Decline(J, 2, harness.row(2).epoch, "queue-full")
            effects = harness.coordinator.on_message(last_holder, decline, T0)
    released = [message.shard for _, message in messages(effects) if isinstance(message, Release)]
    assert {0, 1} <= set(released)
    assert ("replaced", 0, "no-candidates") in reports(effects)
    assert ("starved", None, "no-candidates") in reports(effects)
    assert {harness.row(i).phase for i in range(3)} == {Phase.WAITING}
    job = harness.coordinator.store.jobs[J]
    assert job.place_at is not None and T0 + SECOND <= job.place_at < T0 + 2 * SECOND
    effects_later = harness.coordinator.wake(job.place_at)
    assert len(offers(effects_later)) == 3


def test_a_holder_that_missed_its_inputs_gets_them_again() -> None:
    harness = CoordinatorHarness()
    places = submit_pipeline(harness)
    accept(harness, places)
    lease = Leased(J, 0, 1, unfed=True)
    assert input_messages(harness.coordinator.on_renewal(places[0], Renew((lease,)), T0)) == [
        InputsReady(J, 0, 1, ())
    ]
    waiting = Leased(J, 1, 1, unfed=True)
    assert input_messages(harness.coordinator.on_renewal(places[1], Renew((waiting,)), T0)) == []


def test_an_input_that_is_lost_before_its_consumer_has_heard_of_it_is_made_again() -> None:
    harness = CoordinatorHarness()
    places = submit_pipeline(harness)
    accept(harness, places)
    harness.coordinator.on_message(places[0], finished(), T0)
    job = harness.coordinator.store.jobs[J]
    harness.coordinator.leases.grants.expire(job, 0, T0)
    assert offers(harness.coordinator.wake(T0)) == []  # The consumer counts as running.
    harness.coordinator.on_renewal(places[1], Renew((Leased(J, 1, 1, unfed=True),)), T0)
    assert {shard for _, shard, _ in offers(harness.coordinator.wake(T0))} == {0, 1}


# --- the holder of a shard ------------------------------------------------------------------------


def pipeline_offer(shard: int, waits_s: float, **changes: bool) -> Offer:
    return replace(work(shard, **changes), waits_ns=round(waits_s * SECOND))


def test_holder_fetches_its_files_ahead_and_runs_when_its_inputs_arrive() -> None:
    runner = make_runner()
    ahead = other_effects(runner.on_offer(LEADER, pipeline_offer(0, 5.0, blobs=True), T0))
    assert ahead == [
        BlobWanted(cid, LEADER, 60 * SECOND, owner=OwnerKind.SHARD) for cid in (MODEL, INPUT)
    ]
    assert runner.on_blob_stored(MODEL, T0) == runner.on_blob_stored(INPUT, T0) == []
    feed = InputsReady(J, 0, 1, (Input(OUT, ME),))
    assert runner.on_inputs(NodeId("another"), feed, T0) == []
    assert runner.on_inputs(LEADER, feed, T0) == [
        BlobWanted(OUT, ME, 60 * SECOND, owner=OwnerKind.SHARD)
    ]
    assert runner.on_inputs(LEADER, feed, T0) == []  # a repeated message
    assert runs(runner.on_blob_stored(OUT, T0)) == ["j/0/1"]


def test_each_renewal_says_that_the_shard_still_waits_for_inputs() -> None:
    runner = make_runner()
    runner.on_offer(LEADER, pipeline_offer(0, 5.0), T0)
    renewed = messages(runner.wake(T0 + 2 * SECOND))
    assert renewed == [(LEADER, Renew((Leased(J, 0, 1, unfed=True),)))]


def test_a_slot_is_reserved_against_work_that_would_still_run_when_the_pipeline_starts() -> None:
    runner = make_runner()  # work takes 2 s
    runner.on_offer(LEADER, pipeline_offer(0, 3.0), T0)
    assert runs(runner.on_offer(LEADER, work(1), T0)) == ["j/1/1"]  # it ends in time
    at = T0 + 2 * SECOND
    assert runs(runner.on_finished(run_finished("j/1/1"), at)) == []
    assert runs(runner.on_offer(LEADER, work(2), at)) == []
    assert runs(runner.on_inputs(LEADER, InputsReady(J, 0, 1, ()), T0 + 3 * SECOND)) == ["j/0/1"]


def test_a_reserved_slot_lapses_and_is_reserved_again_when_the_pipeline_is_late() -> None:
    runner = make_runner()
    runner.on_offer(LEADER, pipeline_offer(0, 1.0), T0)
    runner.on_offer(LEADER, work(1), T0)
    assert runner.next_deadline() is not None
    lapses_at = T0 + SECOND + KEPT_RUNS * 2 * SECOND
    assert runs(runner.wake(lapses_at - 1)) == []
    runner.on_inputs(LEADER, InputsReady(J, 0, 1, (), 2 * SECOND - 1), T0 + SECOND)
    assert runs(runner.wake(lapses_at)) == []
    assert runs(runner.wake(lapses_at + 2 * SECOND)) == ["j/1/1"]


def test_one_slot_is_reserved_for_consecutive_shards() -> None:
    runner = make_runner(slots=2)  # work takes 2 s
    for shard in range(3):
        runner.on_offer(LEADER, pipeline_offer(shard, 1.0 + 2 * shard), T0)
    long = replace(work(3), estimate_ns=30 * SECOND)
    assert runs(runner.on_offer(LEADER, long, T0)) == ["j/3/1"]
    assert runs(runner.on_offer(LEADER, work(4), T0)) == []


def test_a_slot_is_reserved_for_a_minute_at_most() -> None:
    runner = make_runner()
    runner.on_offer(LEADER, replace(pipeline_offer(0, 0.0), estimate_ns=3_600 * SECOND), T0)
    runner.on_offer(LEADER, work(1), T0)
    assert runs(runner.wake(T0 + KEPT_MAX_NS - 1)) == []
    assert runs(runner.wake(T0 + KEPT_MAX_NS)) == ["j/1/1"]


def test_two_pipelines_that_have_begun_never_wait_for_each_other() -> None:
    runner = make_runner()
    runner.on_offer(LEADER, pipeline_offer(0, 1.0), T0)
    runner.on_offer(LEADER, pipeline_offer(1, 0.0), T0)
    runner.on_inputs(LEADER, InputsReady(J, 1, 1, (Input(OUT, ME),)), T0)
    assert runs(runner.on_blob_stored(OUT, T0)) == ["j/1/1"]


def test_a_pipeline_begins_behind_an_earlier_one_or_when_that_slot_lapses() -> None:
    runner = make_runner()
    runner.on_offer(LEADER, pipeline_offer(0, 1.0), T0)
    runner.on_offer(LEADER, pipeline_offer(1, 0.0), T0)
    assert runs(runner.on_inputs(LEADER, InputsReady(J, 1, 1, ()), T0)) == []
    assert runs(runner.wake(T0 + SECOND + KEPT_RUNS * 2 * SECOND)) == ["j/1/1"]
