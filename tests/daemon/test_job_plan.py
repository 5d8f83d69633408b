"""Tests of the nodes, times and energy that `meshd job plan` predicts."""

import msgspec
import pytest
from msgspec.structs import replace

from meshd.daemon.api.schema.jobs import JobPlan, SubmitJobRequest
from meshd.daemon.daemon import Daemon
from meshd.host.config import Config
from protocols.jobspec import JobSpec, PlacementSpec, ShardSpec
from protocols.record import Beacon, Power
from protocols.types import HOUR, SECOND
from tests.daemon.conftest import DaemonGroup, until
from tests.daemon.daemon_jobs import can_place_on, commands

pytestmark = pytest.mark.long

SPEC = JobSpec("sleep", "command", (ShardSpec(command=("sleep", "3")),) * 2, estimate_s=3.0)
"""A job of two shards that each sleep for three seconds."""


def plan(daemon: Daemon, spec: JobSpec) -> JobPlan:
    return daemon.api.placement.plan(SubmitJobRequest(msgspec.to_builtins(spec)))


def run_ms(job: JobPlan) -> float:
    """Return the predicted run time of a plan's first shard."""
    shard = job.shards[0]
    assert shard.starts_ms is not None and shard.ends_ms is not None
    return shard.ends_ms - shard.starts_ms


@pytest.fixture
async def daemons(group: DaemonGroup) -> tuple[Daemon, Daemon, Daemon]:
    """A submitter, a worker on a battery, and a worker on mains power."""
    a = await group.up("a", Config(name="a", slots=0))
    battery = replace(commands("b"), craft="bench", slots=2)
    b = await group.up("b", battery)
    c = await group.up("c", commands("c"))
    for daemon in (b, c):
        group.join(a, daemon)
        await until(lambda daemon=daemon: can_place_on(a, daemon))
    return a, b, c


async def test_energy_is_predicted_where_a_node_reports_its_power(
    daemons: tuple[Daemon, Daemon, Daemon],
) -> None:
    job = plan(daemons[0], replace(SPEC, placement=PlacementSpec(spread="planes")))
    joules = {shard.name: shard.energy_j for shard in job.shards}
    assert joules == {"b": pytest.approx(3 * 20 / 2), "c": None}  # 20 W in two slots
    assert (job.energy_j, job.in_time, job.remarks) == (joules["b"], True, [])


async def test_copies_go_to_other_nodes(daemons: tuple[Daemon, Daemon, Daemon]) -> None:
    shards = plan(daemons[0], replace(SPEC, verify="dup")).shards
    assert [(shard.shard, shard.copy) for shard in shards] == [
        *((0, False), (0, True)),
        *((1, False), (1, True)),
    ]
    assert [{shard.name for shard in shards[at : at + 2]} for at in (0, 2)] == [{"b", "c"}] * 2
    vote = plan(daemons[0], replace(SPEC, verify="vote:3"))
    assert vote.took_ms is None and not vote.in_time
    assert vote.remarks == ["2 of 6 runs cannot be placed now: they would wait for a node"]


async def test_a_job_that_would_be_late_is_reported_with_the_reason(
    daemons: tuple[Daemon, Daemon, Daemon],
) -> None:
    a, b, c = daemons
    now = a.shared.clock.now()
    for daemon in (b, c):
        dark = Power(0, 333, now + 5 * HOUR)
        beacon = Beacon(1, 0, 0, 0, 1.0, ("command",), dark)
        a.node.scheduler.loads.on_beacon(daemon.identity.node_id, beacon, now + SECOND)
    late = plan(a, replace(SPEC, deadline_s=30.0))
    (remark,) = late.remarks
    assert not late.in_time and late.took_ms is not None and late.took_ms > 4 * 3_600e3
    assert "would not be done in time" in remark and "has too little power" in remark
    long = plan(a, replace(SPEC, estimate_s=60.0, deadline_s=30.0))
    assert long.remarks[0].endswith("the run alone takes 60.0 s")


async def test_a_plan_uses_measured_run_times(daemons: tuple[Daemon, Daemon, Daemon]) -> None:
    broker = daemons[0].node.scheduler.coordinator.broker
    for _ in range(20):
        broker.learn(SPEC, SPEC.shards[0], 9 * SECOND)
    assert run_ms(plan(daemons[0], SPEC)) > 6_000  # the job's own estimate is 3 s
    other = plan(daemons[0], replace(SPEC, name="other"))
    assert run_ms(other) == pytest.approx(3_000, abs=1)
