"""Tests of how holders claim their shards from a new leader, which adopts or releases them."""

import pytest
from msgspec.structs import replace

from meshd.core import (
    BlobWanted,
    Effect,
    PayloadLost,
    PayloadOffered,
    Persist,
    ShardCheckpointed,
    StopShard,
)
from meshd.scheduler.jobs.coordinator.lease_grants import CLAIM_WINDOW_NS
from meshd.scheduler.jobs.coordinator.split import SplitState
from meshd.scheduler.jobs.guardian.events import (
    BecameLeader,
)
from meshd.scheduler.jobs.holder.shard_runner import ShardRunner
from meshd.scheduler.jobs.replicated_rows import TERM_BITS, job_to_rows
from meshd.scheduler.jobs.states import Phase
from protocols.job import (
    Accept,
    Adopt,
    CheckpointSaved,
    Decline,
    Finished,
    Leased,
    NotLeader,
    Offer,
    Release,
    Renew,
)
from protocols.jobspec import PlacementSpec
from protocols.types import SECOND, NodeId
from tests.scheduler.jobs import coordinator_harness
from tests.scheduler.jobs.coordinator_harness import B, C, CoordinatorHarness, D, finished, messages
from tests.scheduler.jobs.runner_harness import (
    INPUT,
    LEADER,
    MODEL,
    OTHER,
    OUT,
    T0,
    J,
    make_runner,
    offer,
    run_finished,
    runs,
)

SUCCESSOR = NodeId("next")
"""The guardian that takes over from `LEADER`."""

GUARDIANS = (LEADER, SUCCESSOR, OTHER)
"""The members of the test job's Raft group."""

FIRST = (1 << TERM_BITS) + 1
"""The first lease epoch that the leader of term 2 grants."""


def replicated_offer(*, blobs: bool = False) -> Offer:
    return replace(offer(blobs=blobs), guardians=GUARDIANS)


@pytest.fixture
def shard_runner() -> ShardRunner:
    """Return a runner that is running one shard of a job with three guardians."""
    runner = make_runner()
    assert runs(runner.on_offer(LEADER, replicated_offer(), T0)) == ["j/0/1"]
    return runner


def adopt(epoch: int = FIRST, held: int = 1) -> Adopt:
    return Adopt(J, 0, epoch, held, (SUCCESSOR, OTHER))


# --- a holder ---------------------------------------------------------------------------------


def test_leases_are_renewed_with_all_members_while_the_leader_is_gone(
    shard_runner: ShardRunner,
) -> None:
    renew = Renew((Leased(J, 0, 1),))
    assert messages(shard_runner.on_verdict(LEADER, "gone", T0)) == [
        (n, renew) for n in sorted(GUARDIANS)
    ]
    assert shard_runner.on_verdict(LEADER, "alive", T0) == []
    assert messages(shard_runner.wake(T0 + 2 * SECOND)) == [(LEADER, renew)]


def test_a_run_continues_for_the_next_leader(shard_runner: ShardRunner) -> None:
    shard_runner.on_checkpoint(ShardCheckpointed("j/0/1", MODEL), T0 + SECOND)
    shard_runner.on_verdict(LEADER, "gone", T0)
    accepted = shard_runner.on_new_leader(SUCCESSOR, adopt(), T0)
    reports = [Accept(J, 0, FIRST), CheckpointSaved(J, 0, FIRST, MODEL, SECOND, None, True)]
    assert messages(accepted) == [(SUCCESSOR, message) for message in reports] and not runs(
        accepted
    )
    ((to, message),) = messages(shard_runner.on_finished(run_finished("j/0/1"), T0))
    assert to == SUCCESSOR and isinstance(message, Finished) and message.epoch == FIRST
    assert OUT in shard_runner.holds
    shard_runner.on_release(SUCCESSOR, Release(J, 0, FIRST, "delivered"), T0)
    assert not shard_runner.holds.owners


def test_an_adopted_result_outlasts_the_release_of_its_old_epoch(shard_runner: ShardRunner) -> None:
    shard_runner.on_finished(run_finished("j/0/1"), T0)
    shard_runner.on_new_leader(LEADER, adopt(epoch=2), T0)
    assert shard_runner.on_release(LEADER, Release(J, 0, 1, "stale-epoch"), T0) == []
    assert list(shard_runner.held) == [(J, 0, 2)]
    assert OUT in shard_runner.holds


def test_an_undelivered_result_is_reported_to_the_next_leader(shard_runner: ShardRunner) -> None:
    shard_runner.on_finished(run_finished("j/0/1"), T0)
    assert (SUCCESSOR, Renew((Leased(J, 0, 1),))) in messages(
        shard_runner.on_verdict(LEADER, "gone", T0)
    )
    _, (to, report) = messages(shard_runner.on_new_leader(SUCCESSOR, adopt(), T0))
    assert (
        to == SUCCESSOR
        and isinstance(report, Finished)
        and (report.epoch, report.output) == (FIRST, OUT)
    )


@pytest.mark.parametrize(
    ("source", "adoption"),
    [(NodeId("stranger"), adopt()), (SUCCESSOR, adopt(held=2)), (SUCCESSOR, adopt(epoch=1))],
)
def test_a_shard_is_adopted_only_by_a_possible_leader(
    shard_runner: ShardRunner, source: NodeId, adoption: Adopt
) -> None:
    declined = Decline(J, 0, adoption.epoch, "not-held")
    assert messages(shard_runner.on_new_leader(source, adoption, T0)) == [(source, declined)]
    assert [lease for lease, _ in shard_runner.view()] == [(J, 0, 1)]


def test_a_former_leader_names_the_guardians(shard_runner: ShardRunner) -> None:
    assert shard_runner.on_new_leader(LEADER, NotLeader(J, (LEADER, SUCCESSOR)), T0) == []
    recipients = [to for to, _ in messages(shard_runner.wake(T0 + 2 * SECOND))]
    assert recipients == [LEADER, SUCCESSOR]


def test_the_next_leader_can_stop_a_run_that_is_no_longer_wanted(shard_runner: ShardRunner) -> None:
    assert shard_runner.on_release(SUCCESSOR, Release(J, 0, 1, "unknown-job"), T0) == [], (
        "the sender is no longer a guardian"
    )
    assert StopShard("j/0/1") in shard_runner.on_release(
        SUCCESSOR, Release(J, 0, 1, "stale-epoch"), T0
    )


def test_a_shard_whose_leader_is_gone_gets_its_files_from_a_guardian() -> None:
    runner = make_runner()
    wanted = runner.on_offer(LEADER, replicated_offer(blobs=True), T0)[0]
    assert isinstance(wanted, BlobWanted) and SUCCESSOR in wanted.fallbacks
    runner.on_verdict(LEADER, "gone", T0)
    assert MODEL in runner.holds
    runner.on_blob_stored(MODEL, T0)
    assert runs(runner.on_blob_stored(INPUT, T0)) == ["j/0/1"]


def test_a_shard_whose_files_went_with_its_leader_is_dropped_without_a_failure() -> None:
    runner = make_runner()
    runner.on_offer(LEADER, replicated_offer(blobs=True), T0)
    runner.on_verdict(LEADER, "gone", T0)
    assert runner.on_blob_failed(INPUT, "fetch-timeout", T0) == []
    assert not runner.holds.owners
    assert runner.view() == ()


# --- the next leader --------------------------------------------------------------------------


@pytest.fixture
def harness(no_probes: None) -> CoordinatorHarness:
    """Return a harness whose node A has just taken over a job with two shards."""
    before = CoordinatorHarness()
    after = CoordinatorHarness()
    before.submit(2)
    rows = job_to_rows(before.coordinator.store.jobs[coordinator_harness.J])
    after.coordinator._on_replication(BecameLeader(coordinator_harness.J, rows, 2), T0)
    return after


def claim(shard: int, epoch: int = 1) -> Renew:
    return Renew((Leased(coordinator_harness.J, shard, epoch),))


def test_claimed_shards_are_adopted_and_others_are_placed_anew(harness: CoordinatorHarness) -> None:
    persisted, *other_effects = harness.coordinator.on_renewal(C, claim(0), T0)
    assert isinstance(persisted, Persist)
    assert messages(other_effects) == [(C, Adopt(coordinator_harness.J, 0, FIRST, 1, ()))]
    assert harness.coordinator.on_renewal(C, claim(0), T0) == [], "sent before `Adopt` arrived"
    harness.coordinator.on_message(C, Accept(coordinator_harness.J, 0, FIRST), T0)
    assert harness.row(0).phase is Phase.HELD
    assert harness.coordinator.wake(T0 + CLAIM_WINDOW_NS - 1) == []
    assert harness.coordinator.next_deadline() == T0 + CLAIM_WINDOW_NS
    assert coordinator_harness.offers(harness.coordinator.wake(T0 + CLAIM_WINDOW_NS)) == [
        (B, 1, FIRST)
    ]


def test_a_job_that_runs_in_children_adopts_no_single_run(harness: CoordinatorHarness) -> None:
    harness.coordinator.store.jobs[coordinator_harness.J].split_into(SplitState([], 1, 0))
    late = harness.coordinator.on_renewal(C, claim(0), T0)
    assert messages(late) == [(C, Release(coordinator_harness.J, 0, 1, "stale-epoch"))]


def test_a_shard_is_adopted_once(harness: CoordinatorHarness) -> None:
    harness.coordinator.on_renewal(C, claim(0), T0)
    late = harness.coordinator.on_renewal(D, claim(0), T0)
    assert messages(late) == [(D, Release(coordinator_harness.J, 0, 1, "stale-epoch"))]
    harness.coordinator.on_message(C, Decline(coordinator_harness.J, 0, FIRST, "not-held"), T0)
    assert messages(harness.coordinator.on_renewal(C, claim(0), T0)) == [
        (C, Release(coordinator_harness.J, 0, 1, "stale-epoch"))
    ]
    assert messages(harness.coordinator.on_renewal(D, claim(0), T0)) == [
        (D, Adopt(coordinator_harness.J, 0, FIRST + 1, 1, ()))
    ]
    harness.coordinator.on_message(D, finished(0, FIRST + 1, "crashed"), T0)
    late = harness.coordinator.on_message(D, finished(0, FIRST + 1, "crashed"), T0)
    assert (D, Release(coordinator_harness.J, 0, FIRST + 1, "not-the-holder")) in messages(late), (
        "a repeated failure report must not count twice"
    )


def test_a_holder_that_missed_its_adoption_is_adopted_when_it_claims_again(
    harness: CoordinatorHarness,
) -> None:
    """The `Adopt` can be lost because a daemon that has just started knows no other nodes."""
    (sent,) = [
        e for e in harness.coordinator.on_renewal(C, claim(0), T0) if isinstance(e, PayloadOffered)
    ]
    harness.coordinator.on_packet_lost(
        PayloadLost(sent.packet, "job", C, "unknown-node", coordinator_harness.A), T0
    )
    effects = harness.coordinator.on_renewal(C, claim(0), T0)
    assert messages(effects) == [(C, Adopt(coordinator_harness.J, 0, FIRST + 1, 1, ()))]


def lose_last_packet(harness: CoordinatorHarness, effects: list[Effect]) -> None:
    """Tell the coordinator that there was no route for the last packet among `effects`."""
    *_, sent = (effect for effect in effects if isinstance(effect, PayloadOffered))
    lost = PayloadLost(sent.packet, "job", sent.destination, "no-route", coordinator_harness.A)
    harness.coordinator.on_packet_lost(lost, T0)
    assert harness.row().phase is Phase.WAITING


def test_a_holder_that_returns_before_its_route_keeps_its_run(no_probes: None) -> None:
    harness = CoordinatorHarness()
    harness.submit(placement=PlacementSpec(nodes=(C,)))
    harness.expire_lease(0)
    lose_last_packet(harness, harness.coordinator.on_renewal(C, claim(0), T0))
    effects = harness.coordinator.on_renewal(C, claim(0), T0)
    assert messages(effects) == [(C, Adopt(coordinator_harness.J, 0, 3, 1, ()))]


@pytest.mark.parametrize("is_loss_reported", [True, False])
def test_a_holder_that_missed_its_adoption_may_still_finish_first(
    harness: CoordinatorHarness, is_loss_reported: bool
) -> None:
    adoption = harness.coordinator.on_renewal(C, claim(0), T0)
    if is_loss_reported:
        lose_last_packet(harness, adoption)
    else:
        harness.expire_lease(0)
    harness.coordinator.wake(T0 + CLAIM_WINDOW_NS)
    assert harness.row().holder == B
    effects = harness.coordinator.on_message(C, finished(), T0 + CLAIM_WINDOW_NS)
    assert (C, Adopt(coordinator_harness.J, 0, FIRST + 2, 1, ())) in messages(effects)


def test_a_delayed_result_does_not_make_an_adopted_holder_overtake_itself(no_probes: None) -> None:
    harness = CoordinatorHarness()
    coordinator = harness.coordinator
    job = coordinator_harness.J
    harness.submit(placement=PlacementSpec(nodes=(C,)))
    harness.expire_lease(0)
    assert messages(coordinator.on_renewal(C, claim(0), T0)) == [(C, Adopt(job, 0, 2, 1, ()))]
    coordinator.on_message(C, Accept(job, 0, 2), T0)
    delayed = coordinator.on_message(C, finished(epoch=1), T0)
    assert messages(delayed) == [(C, Release(job, 0, 1, "stale-epoch"))]
    coordinator.on_message(C, finished(epoch=2), T0)
    row = harness.row()
    assert (row.phase, row.holder, row.epoch) == (Phase.FINISHED, C, 2)


def test_a_node_that_may_not_run_a_shard_cannot_claim_it(no_probes: None) -> None:
    before = CoordinatorHarness()
    after = CoordinatorHarness()
    before.submit(placement=PlacementSpec(nodes=(C,)))
    after.coordinator._on_replication(
        BecameLeader(
            coordinator_harness.J,
            job_to_rows(before.coordinator.store.jobs[coordinator_harness.J]),
            2,
        ),
        T0,
    )
    assert after.coordinator.on_renewal(B, claim(0), T0) == []
    assert messages(after.coordinator.on_renewal(C, claim(0), T0)) == [
        (C, Adopt(coordinator_harness.J, 0, FIRST, 1, ()))
    ]


def test_a_run_survives_a_restart_of_its_leader(no_probes: None) -> None:
    before = CoordinatorHarness()
    after = CoordinatorHarness()
    rows = {e.key: e.value for e in before.submit() if isinstance(e, Persist) and e.value}
    after.coordinator.restore(tuple(rows.items()), T0)
    adopted = after.coordinator.on_renewal(B, claim(0), T0)
    assert messages(adopted) == [(B, Adopt(coordinator_harness.J, 0, 2, 1, ()))]


def test_a_former_leader_refuses_no_later_lease(harness: CoordinatorHarness) -> None:
    assert harness.coordinator.on_renewal(C, claim(0, 2 << TERM_BITS), T0) == []


def test_a_holder_without_a_valid_receipt_loses_the_shard_at_once() -> None:
    harness = CoordinatorHarness()
    harness.submit()
    effects = harness.coordinator.on_bad_receipt(B, finished(), T0)
    assert (B, Release(J, 0, 1, "lease-expired")) in messages(effects)
    assert coordinator_harness.offers(effects) == [(C, 0, 2)]
    assert harness.coordinator.on_bad_receipt(B, finished(), T0) == []


def test_a_renewal_stands_in_for_a_lost_accept() -> None:
    harness = CoordinatorHarness()
    harness.submit()
    harness.coordinator.on_renewal(B, Renew((Leased(J, 0, 1),)), T0)
    assert harness.row().phase is Phase.HELD
