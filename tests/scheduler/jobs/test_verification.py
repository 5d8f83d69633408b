"""Tests of result verification: copies run on different nodes, which vote on the output."""

from random import Random

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshd.core import Effect, Persist
from meshd.host.workers.child.sketch import sketch_of
from meshd.scheduler.jobs.coordinator import verification as verify
from meshd.scheduler.jobs.coordinator.verification import (
    DUPLICATE,
    SINGLE,
    VotingRule,
    majority_output,
    rule_of,
    sample_copies,
)
from meshd.scheduler.jobs.states import JobStatus, Phase, ShardRow
from meshd.scheduler.placement import reputation as limits
from meshd.scheduler.placement.reputation import Reputation
from protocols.cid import cid_of
from protocols.job import Finished, Offer, Release, ResultReady, ResultStored
from protocols.jobspec import ShardSpec
from protocols.sketch import Sketch
from protocols.types import MINUTE, SECOND, Cid, NodeId
from tests.bench.votes import Voters, tally
from tests.scheduler.jobs.coordinator_harness import (
    OTHER,
    OUT,
    A,
    B,
    C,
    CoordinatorHarness,
    D,
    J,
    messages,
    reports,
)
from tests.scheduler.jobs.verified_jobs import T0, offers, place_all, submit_verified

pytestmark = pytest.mark.usefixtures("no_probes")


def finish(
    harness: CoordinatorHarness,
    node: NodeId,
    number: int,
    output: Cid,
    sketch: Sketch | None = None,
) -> list[Effect]:
    epoch = harness.row(number).epoch
    report = Finished(J, number, epoch, "ok", "", output, 3, SECOND, None, sketch)
    effects = harness.coordinator.on_message(node, report, T0)
    return [*effects, *place_all(harness)]


def test_copies_go_to_other_nodes_and_the_agreed_output_is_the_result() -> None:
    harness = CoordinatorHarness()
    assert submit_verified(harness, "dup") == [(B, 0), (C, 1)]
    assert not any(
        isinstance(message, ResultReady) for _, message in messages(finish(harness, C, 1, OUT))
    )
    announced = [
        message
        for _, message in messages(finish(harness, B, 0, OUT))
        if isinstance(message, ResultReady)
    ]
    assert [(message.shard, message.result, message.output) for message in announced] == [
        (0, 0, OUT)
    ]
    effects_at_end = harness.coordinator.on_message(A, ResultStored(J, 0, 1, OUT), T0)
    assert {node for node, message in messages(effects_at_end) if isinstance(message, Release)} == {
        B,
        C,
    }
    assert harness.status == (JobStatus.COMPLETED, "")


def test_a_third_copy_settles_a_disagreement_and_the_outvoted_node_loses_work() -> None:
    harness = CoordinatorHarness()
    submit_verified(harness, "dup")
    finish(harness, B, 0, OTHER)
    assert offers(finish(harness, C, 1, OUT)) == [(D, 2)]
    effects = finish(harness, D, 2, OUT)
    assert ("replaced", 0, "outvoted") in reports(effects)
    (ready,) = [message for _, message in messages(effects) if isinstance(message, ResultReady)]
    assert (ready.shard, ready.result, ready.output, ready.holder) == (1, 0, OUT, C)
    assert B not in [candidate.node for candidate in harness.loads.candidates("command", A, T0)]
    harness.coordinator.on_message(A, ResultStored(J, 1, 1, OUT), T0)
    assert harness.status == (JobStatus.COMPLETED, "")
    assert harness.row(0).output == OUT


def test_numbers_within_the_tolerance_are_the_same_result() -> None:
    """Two processors differ in the last digits; a third node has been hit by radiation."""
    harness = CoordinatorHarness()
    submit_verified(harness, "vote:3", kind="onnx", tolerance=1e-5)  # Only models have sketches.
    values = np.linspace(1, 2, 100)
    hit = np.where(np.arange(100) == 7, 64 * values, values)
    finish(harness, B, 0, cid_of(b"hit"), sketch_of({"y": hit}))
    finish(harness, C, 1, OUT, sketch_of({"y": values}))
    effects = finish(harness, D, 2, OTHER, sketch_of({"y": values * (1 + 1e-7)}))
    (ready,) = [message for _, message in messages(effects) if isinstance(message, ResultReady)]
    assert ready.output == min(OUT, OTHER)
    assert [shard for _, shard, code in reports(effects) if code == "outvoted"] == [0]
    effects_at_end = harness.coordinator.on_message(
        A, ResultStored(J, ready.shard, 1, ready.output), T0
    )
    assert {node for node, message in messages(effects_at_end) if isinstance(message, Release)} == {
        C,
        D,
    }
    assert harness.status == (JobStatus.COMPLETED, "")


def test_another_copy_replaces_a_holder_lost_with_its_result() -> None:
    harness = CoordinatorHarness()
    submit_verified(harness, "dup")
    finish(harness, B, 0, OUT)
    finish(harness, C, 1, OUT)
    assert offers(harness.expire_lease(0)) == []  # no node needs to run it again
    (ready,) = [
        message
        for _, message in messages(finish(harness, C, 1, OUT))
        if isinstance(message, ResultReady)
    ]
    assert (ready.shard, ready.holder) == (1, C)


def test_no_agreement_ends_the_job_with_that_code(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(verify, "DUPLICATE", VotingRule(2, 2, 3))
    harness = CoordinatorHarness()
    submit_verified(harness, "dup")
    finish(harness, B, 0, OUT)
    assert offers(finish(harness, C, 1, OTHER)) == [(D, 2)]
    assert reports(finish(harness, D, 2, cid_of(b"a third")))[-1] == (
        "failed",
        None,
        "no-agreement",
    )
    assert harness.status == (JobStatus.FAILED, "no-agreement")


def test_copies_and_their_epochs_outlive_a_restart() -> None:
    harness = CoordinatorHarness()
    effects = harness.submit(verify="vote:3")
    effects += place_all(harness)
    rows = {e.key: e.value for e in effects if isinstance(e, Persist) and e.value is not None}
    restarted = CoordinatorHarness()
    restarted.coordinator.restore(tuple(rows.items()), T0)
    view = restarted.coordinator.find(J)
    assert view is not None
    assert [(shard.shard, shard.row.epoch) for shard in view.shards] == [(0, 1)] * 3
    assert view.size == 1


def test_a_stage_takes_the_agreed_output() -> None:
    harness = CoordinatorHarness()
    chain = (ShardSpec(command=("one",)), ShardSpec(command=("two",), takes=(0,)))
    assert submit_verified(harness, "dup", shards=chain) == [(B, 0), (C, 2)]
    assert offers(finish(harness, B, 0, OUT)) == []
    effects = finish(harness, C, 2, OUT)
    offered_inputs = [
        message.inputs for _, message in messages(effects) if isinstance(message, Offer)
    ]
    assert offered_inputs and all(
        input_.cid == OUT for inputs in offered_inputs for input_ in inputs
    )
    assert harness.row(1).phase is Phase.OFFERED


@pytest.mark.parametrize(
    ("verify", "copies"), [("none", 0), ("dup", 1), ("vote:3", 2), ("vote:7", 6), ("spot:1", 1)]
)
def test_every_shard_has_the_copies_of_its_rule(verify: str, copies: int) -> None:
    assert sample_copies(verify, 3, Random(1)) == tuple(s for s in range(3) for _ in range(copies))


def test_spot_checks_draw_their_share() -> None:
    drawn = sample_copies("spot:0.25", 10_000, Random(1))
    assert len(set(drawn)) == len(drawn)
    assert 2_300 < len(drawn) < 2_700
    assert rule_of("spot:0.25") == DUPLICATE and rule_of("none") == SINGLE


@pytest.mark.long
@given(st.lists(st.sampled_from([OUT, OTHER, cid_of(b"3")]), max_size=7))
def test_majority_output_is_the_only_majority(outputs: list[Cid]) -> None:
    best = majority_output(
        [ShardRow(holder=str(n), output=cid) for n, cid in enumerate(outputs)],
        len(outputs) // 2 + 1,
    )
    most = [cid for cid in sorted(set(outputs)) if outputs.count(cid) > len(outputs) / 2]
    assert ([] if best is None else [best]) == most


def test_an_outvoted_node_is_suspended_longer_each_time_and_records_are_bounded(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    reputation = Reputation()
    assert reputation.trusts(B, T0)
    reputation.on_wrong(B, T0)
    assert not reputation.trusts(B, T0 + MINUTE - 1) and reputation.trusts(B, T0 + MINUTE)
    reputation.on_wrong(B, T0)
    assert not reputation.trusts(B, T0 + 4 * MINUTE - 1) and reputation.trusts(B, T0 + 4 * MINUTE)
    monkeypatch.setattr(limits, "NODES_MAX", 2)
    reputation.on_wrong(C, T0)
    reputation.on_wrong(D, T0)
    assert [reputation.count(node) for node in (B, C, D)] == [0, 1, 1]


def test_all_runs_of_a_node_are_one_vote() -> None:
    runs = [ShardRow(holder=B, output=OTHER)] * 3 + [ShardRow(holder=C, output=OUT)]
    assert majority_output(runs, 2) is None
    assert verify.nodes_to_ask_again(runs, 0.0) == [C]
    assert majority_output([*runs, ShardRow(holder=B, output=OUT)], 2) == OUT


@pytest.mark.long
@pytest.mark.parametrize(
    "voters", [Voters("dup", 2, 0, 0.3), Voters("dup", 3, 1, 0.3), Voters("vote:5", 5, 2, 0.3)]
)
def test_few_nodes_reach_the_right_answer_despite_frequent_upsets(voters: Voters) -> None:
    assert tally(voters, 10)["right"] == 10


@pytest.mark.long
def test_no_result_counts_between_one_honest_and_one_faulty_node() -> None:
    counts = tally(Voters("dup", 2, 1, 0.0), 3)
    assert (counts["none"], counts["shards"], counts["runs"]) == (3, 0, 3 * 4 * 4)
