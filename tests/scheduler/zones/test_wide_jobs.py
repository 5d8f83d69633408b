"""Jobs that are split by their work, among whole nodes of a small lattice."""

from dataclasses import replace

import msgspec
import pytest

from meshd.core import BlobStored, JobSubmitted
from meshd.scheduler.jobs import ledger
from meshd.scheduler.jobs.coordinator.child_sizes import ChildSizer
from meshd.scheduler.jobs.coordinator.splitter import Splitter
from protocols.children import ChildReport, ShardOutcome
from protocols.cid import cid_of
from protocols.errors import ProtocolError
from protocols.jobspec import JobSpec, Limits, PlacementSpec, RegionSpec, ShardSpec
from protocols.receipt import read_receipt
from protocols.types import MILLISECOND, SECOND, JobId
from sim.scenario.actions import Submit
from sim.scenario.lineage import Lineage
from sim.world import World, submit_job
from tests.scheduler.zones.zone_worlds import (
    ONE_RING,
    RINGS,
    assert_whole,
    hosts_of,
    mesh,
    run_until,
)

pytestmark = pytest.mark.long

SHARDS = 44


def wide_request(home: str) -> Submit:
    return Submit(source=home, sink=home, shards=SHARDS, estimate_s=12.0, input_bytes=64)


def wide_job() -> tuple[World, str, JobId]:
    """Submit a job at a satellite whose neighbourhood has few slots."""
    world, names = mesh(RINGS, idle={site for site in range(1, 42) if not 4 <= site % 14 <= 10})
    return world, names[0], submit_job(world, wide_request(names[0]))


@pytest.mark.extended
def test_a_wide_job_runs_in_every_zone_and_keeps_its_receipts_and_explanations() -> None:
    world, home, job = wide_job()
    run_until(world, lambda: len(hosts_of(world)) == 3, seconds=2)
    assert_whole(world, job, SHARDS)
    view = world.job(job)
    scheduler = world.node(home).scheduler
    receipts = [read_receipt(row.receipt) for row in view.rows]
    assert [(each.node, each.output) for each in receipts] == [
        (row.holder, row.output) for row in view.rows
    ]
    _, (chosen,) = scheduler.coordinator.placement_of(job, 0)
    assert chosen.node == view.rows[0].holder and receipts[0].job in chosen.why

    retry = ledger._Account(0, ledger._new_entry(view, ledger.Submitter()))
    retry.skip_inherited(replace(view, rows=view.rows[:4]))
    for shard, row in enumerate(view.rows):
        retry.count(row, shard, 0)
    assert retry.entry.receipts == SHARDS - 4

    outcome = ShardOutcome(0, view.rows[0].output, None, None, 0)
    forged = msgspec.structs.replace(view.rows[0].receipt, signature=bytes(64))
    for false in (forged, view.rows[1].receipt):
        report = ChildReport(receipts[0].job, "", 0, (outcome,), receipts=(false,))
        with pytest.raises(ProtocolError, match="false receipt"):
            scheduler._receipts.check_child_report(report)


def test_a_wide_job_is_split_among_its_operators_nodes_and_shown_to_no_other(monkeypatch) -> None:
    shown = set()
    start = Splitter._start

    def watch(self, job, split, host, *arguments, **options):
        shown.add(self._cluster.directory.site(host))
        return start(self, job, split, host, *arguments, **options)

    monkeypatch.setattr(Splitter, "_start", watch)
    idle = {site for site in range(1, 42) if not 4 <= site % 14 <= 10}
    world, names = mesh(RINGS, idle, operators=2)
    job = submit_job(world, wide_request(names[0]))
    assert_whole(world, job, SHARDS)
    makers = {names.index(world.name_of(row.holder)) for row in world.job(job).rows}
    assert len(shown) > 1 and {site % 2 for site in shown | makers} == {0}


@pytest.mark.extended
def test_every_shard_of_a_wide_job_can_be_reused() -> None:
    world, home, job = wide_job()
    assert_whole(world, job, SHARDS)
    again = submit_job(world, wide_request(home), lineage=Lineage(0, earlier=job))
    assert_whole(world, again, SHARDS)
    assert [bool(row.reused) for row in world.job(again).rows] == [True] * SHARDS


@pytest.mark.extended
@pytest.mark.parametrize("victim", ["host", "coordinator"])
def test_a_wide_job_survives_the_loss_of_a_node(victim: str) -> None:
    world, home, job = wide_job()
    world.run_for(4 * SECOND)
    name = home if victim == "coordinator" else next(n for n in hosts_of(world) if n != home)
    world.kill(name)
    world.restart(name)
    assert_whole(world, job, SHARDS)


@pytest.mark.extended
def test_a_host_returns_the_shards_that_it_cannot_start_at_once(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(ChildSizer, "has_far_capacity", lambda *_: True)
    monkeypatch.setattr(ChildSizer, "capacities", lambda _, job, hosts, now: [99] * len(hosts))
    world, names = mesh(ONE_RING)
    asked = Submit(source=names[0], sink=names[0], shards=SHARDS, estimate_s=11.0, input_bytes=64)
    job = submit_job(world, asked)
    run_until(world, lambda: hosts_of(world), seconds=2)
    scheduler = world.node(names[0]).scheduler
    (child,) = scheduler.host.children.values()
    assert len(child.spec.shards) == 12, "70% of the 18 slots within four hops"
    assert len(scheduler.coordinator.store.jobs[job].waiting) == SHARDS - 12
    assert_whole(world, job, SHARDS)


def test_a_job_is_wide_only_if_a_split_saves_time_and_costs_it_nothing() -> None:
    world, names = mesh(ONE_RING)
    coordinator = world.node(names[0]).scheduler.coordinator
    sizer = coordinator.sizer
    spec = JobSpec("j", "onnx", (ShardSpec(),) * SHARDS, estimate_s=12.0)
    world.inject(world.host(names[0]), JobSubmitted(JobId("j"), msgspec.msgpack.encode(spec)))
    world.run_for(MILLISECOND)
    job = coordinator.store.jobs["j"]
    large = cid_of(b"large")
    coordinator.on_blob_stored(BlobStored(large, 1 << 40), world.now)

    def is_split(**changes: object) -> bool:
        row = msgspec.structs.replace(job.row, spec=msgspec.structs.replace(spec, **changes))
        other = replace(job, row=row)
        return sizer.is_wide(other, world.now) and not sizer.must_stay_whole(other, world.now)

    assert is_split()
    assert not is_split(estimate_s=1.0)
    assert not is_split(model=large)
    assert not is_split(shards=(ShardSpec(large),) * SHARDS)
    assert not is_split(limits=Limits(checkpoint_s=5))
    assert not is_split(placement=PlacementSpec(labels=("gpu",)))
    assert is_split(placement=PlacementSpec(sunlit=True))
    pole = PlacementSpec(region=RegionSpec(90.0, 0.0, 100.0))
    assert sizer.own_capacity(spec, world.now)
    assert not sizer.own_capacity(msgspec.structs.replace(spec, placement=pole), world.now)
    world.run_for(SECOND + SECOND // 2)
    assert job.split is None and not job.waiting, "one ring has too few slots further away"


@pytest.mark.extended
@pytest.mark.parametrize("is_lost", [False, True])
def test_a_shard_of_a_child_starts_before_the_inputs_of_the_others_arrive(is_lost: bool) -> None:
    world, names = mesh(ONE_RING, idle={*range(14)} - {7})
    asked = Submit(
        source=names[0], sink=names[0], shards=40, estimate_s=0.1, input_bytes=64, guardians=1
    )
    job = submit_job(world, asked)
    for _ in range(10_000):
        if not world.node(names[7]).scheduler.runner.held:
            world.run_for(10 * MILLISECOND)
    (host,) = hosts_of(world)
    (child,) = world.node(host).scheduler.host.children.values()
    assert child.files.missing
    if is_lost:
        world.node(host).scheduler.host.on_blob_failed(child.files.missing[-1], "fetch-timeout")
    assert_whole(world, job, 40)
