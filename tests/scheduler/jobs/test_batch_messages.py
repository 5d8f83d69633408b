"""Tests that the tiny shards of a batch share their acceptances, releases and bookkeeping."""

from collections import Counter
from pathlib import Path

import pytest
from msgspec.structs import replace

import protocols
from meshd.base.mesh_tables import Cable
from meshd.core import BlobWanted, PayloadArrived, StopShard
from meshd.scheduler.jobs.coordinator import offers
from meshd.scheduler.jobs.holder.admission import WorkPolicy
from meshd.scheduler.jobs.holder.shard_reports import ACCEPT_DELAY_NS
from meshd.scheduler.jobs.holder.shard_runner import ShardRunner
from meshd.scheduler.jobs.scheduler import Scheduler
from meshd.scheduler.jobs.states import JobStatus
from meshd.scheduler.placement.messenger import JOB_PORT
from protocols.job import Accept, Finished, JobMessage, Leased, Offer, Release, Renew, ResultReady
from protocols.receipt import BATCH_SHARDS_MAX
from protocols.types import MILLISECOND
from sim.drivers.heap import discrete_event
from sim.drivers.scripts.scenario_runner import ScenarioRunner
from sim.scenario.actions import Kill, Submit
from sim.scenario.schema import Scenario
from sim.scenario.topology import build_topology
from tests.node.machines import lone_context, new_runner
from tests.scheduler.jobs.runner_harness import (
    INPUT,
    LEADER,
    ME,
    MODEL,
    OTHER,
    T0,
    J,
    messages,
    offer,
    run_finished,
)

SHARDS = 100
"""Number of shards in the simulated job, of which the first 64 are placed by auction."""


def tiny(shard: int, *, blobs: bool = False) -> Offer:
    return replace(offer(shard, blobs=blobs), expected_ns=MILLISECOND, sink=LEADER)


def busy_runner(*, blobs: bool = False) -> ShardRunner:
    """Return a runner that stores the model, and holds the shards 0 and 1 for its one slot."""
    policy = WorkPolicy(1, ("onnx", "command"))
    context = lone_context(ME, [LEADER])
    context.pins.put(MODEL, T0)
    runner = new_runner(context, policy)
    assert messages(runner.on_offer(LEADER, tiny(0, blobs=blobs), T0)) == [
        (LEADER, Accept(J, 0, 1))
    ]
    runner.on_offer(LEADER, tiny(1, blobs=blobs), T0)
    runner.beacon(T0)
    return runner


def test_one_renewal_accepts_the_queued_shards_that_are_still_held() -> None:
    runner = busy_runner()
    for shard in (2, 3, 4):
        assert runner.on_offer(LEADER, tiny(shard), T0) == []
    runner.on_release(LEADER, Release(J, 3, 1, "moved"), T0)
    assert runner.next_deadline() == T0 + ACCEPT_DELAY_NS
    renew = Renew((Leased(J, 2, 1), Leased(J, 4, 1)))
    assert messages(runner.wake(T0 + ACCEPT_DELAY_NS)) == [(LEADER, renew)]


def test_a_full_batch_is_accepted_at_once() -> None:
    runner = busy_runner()
    effects = [e for i in range(BATCH_SHARDS_MAX) for e in runner.on_offer(LEADER, tiny(2 + i), T0)]
    renew = Renew(tuple(Leased(J, 2 + i, 1) for i in range(BATCH_SHARDS_MAX)))
    assert messages(effects) == [(LEADER, renew)]


def test_acceptances_precede_reports() -> None:
    runner = busy_runner()
    runner.on_offer(LEADER, tiny(2), T0)
    sent = messages(runner.on_finished(run_finished("j/0/1"), T0))
    assert [type(message) for _, message in sent] == [Renew, Finished]


def test_long_shards_are_accepted_singly() -> None:
    accept = [(LEADER, Accept(J, 2, 1))]
    assert messages(busy_runner().on_offer(LEADER, replace(offer(2), sink=LEADER), T0)) == accept


def test_a_batch_asks_again_only_for_blobs_that_are_not_stored() -> None:
    runner = busy_runner(blobs=True)
    effects = runner.on_offer(LEADER, tiny(2, blobs=True), T0)
    assert [each.cid for each in effects if isinstance(each, BlobWanted)] == [INPUT]
    runner.on_release(LEADER, Release(J, 0, 1, "moved", ((1, 1),)), T0)
    assert MODEL in runner.holds


def test_each_lease_of_a_release_is_fenced_on_its_own() -> None:
    runner = busy_runner()
    release = Release(J, 1, 2, "moved", ((7, 1), (0, 1)))
    assert runner.on_release(OTHER, release, T0) == []
    assert runner.on_release(LEADER, release, T0) == [StopShard("j/0/1")]
    assert list(runner.held) == [(J, 1, 1)]


def job_messages(*kills: Kill) -> list[JobMessage]:
    """Run a tiny job under all invariants, and return its messages. No deadline may be stale."""
    job = Submit(
        source="a",
        sink="a",
        at="2s",
        shards=SHARDS,
        estimate_s=0.003,
        model_bytes=99,
        input_bytes=8,
    )
    scenario = Scenario(
        name="batches",
        question="Which messages does a tiny job need?",
        method="It runs on three nodes.",
        expectation="It completes.",
        duration="30s" if kills else "4s",
        timeline=kills,
        members=("a", "b", "c"),
        cables=tuple(Cable((x, y), "1ms") for x, y in ("ab", "ac", "bc")),
        jobs=(job,),
    )
    topology = build_topology(scenario, Path())
    arrived = []
    handle = Scheduler.handle

    def record(self, event, now):
        if isinstance(event, PayloadArrived) and event.port == JOB_PORT:
            arrived.append(protocols.JOB.decode(event.payload))
        effects = handle(self, event, now)
        cached = self.next_deadline(), dict(self._deadlines)
        self._deadlines.clear()
        assert (self.next_deadline(), self._deadlines) == cached
        return effects

    async def body(mesh) -> None:
        await ScenarioRunner(scenario, topology, mesh).run_to_end()
        living = [host.node.scheduler for host in mesh.world.hosts.values() if host.node]
        (view,) = mesh.world.node("a").scheduler.catalogue.jobs()
        assert view.row.status is JobStatus.COMPLETED
        assert not any(scheduler.runner.held for scheduler in living)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Scheduler, "handle", record)
        discrete_event.run_mesh(scenario, topology, 1, body)
    return arrived


@pytest.mark.long
def test_a_batch_has_few_messages_and_the_offers_that_single_shards_get(monkeypatch) -> None:
    batched = job_messages()
    counts = Counter(map(type, batched))
    assert counts[Offer] == counts[Finished] == SHARDS
    assert sum(counts[kind] for kind in (Accept, Renew, ResultReady, Release)) < SHARDS / 2
    asked: list[object] = []
    monkeypatch.setattr(offers, "has_same_terms", lambda *rows: asked.append(rows))
    assert job_messages() == batched and asked


@pytest.mark.long
def test_a_batch_runs_elsewhere_if_its_holder_dies_before_accepting_it() -> None:
    sent = job_messages(Kill(nodes=("b",), at="2.012s"))
    assert any(isinstance(each, Offer) and each.epoch > 1 for each in sent)
