"""Tests the placement benchmark's workload with passes: its links, its oracle and meshd's score."""

from dataclasses import replace
from pathlib import Path
from random import Random

import pytest
from click.testing import CliRunner

from meshd.cluster.cluster import Cluster
from meshd.core import PlanLoaded, StatementAccepted
from meshd.host.adapters.user_files import read_user_function
from meshd.routing.plan_router import PlanRouter
from protocols.errors import InputError
from protocols.record import Presence
from protocols.types import HOUR, MINUTE, SECOND, NodeId
from sim.benchmarks.baseline_policies import LeastLoaded
from sim.benchmarks.pass_policies import MeshdAcrossPasses, PassOracle
from sim.benchmarks.passes import PLAN_NS, PassesRun, fleet_of
from sim.benchmarks.workloads import MEGA, PASSES, PlacementWorkload
from sim.cli import app

pytestmark = pytest.mark.long


class ShortWorkload(PlacementWorkload):
    """A workload that scores the jobs of its first hour."""

    warm_ns = MINUTE
    judged_ns = span_ns = HOUR


SHORT = ShortWorkload("short", 0.3, 300.0, output_bytes=100 * MEGA, gossip_s=10.0, passes=True)


def test_transfers_over_several_passes_take_as_long_as_the_router_predicts() -> None:
    fleet = fleet_of(1)
    names = [NodeId(site) for site in fleet.plan.names]
    router = PlanRouter(Cluster(names[0]))
    router.handle(PlanLoaded(fleet.plan), 0)
    for name in names:
        router.handle(StatementAccepted(name, Presence(name, name, ()), 0), 0)
    rng = Random(1)
    for _ in range(40):
        a, b = rng.sample([rng.randrange(fleet.stations[0]), rng.choice(fleet.stations)], 2)
        at = rng.randrange(6 * HOUR)
        size_bytes = rng.choice((MEGA, 100 * MEGA, 10_000 * MEGA))
        predicted = router.transfer_arrival(names[a], names[b], at, size_bytes)
        assert predicted == pytest.approx(fleet.sent_at(a, b, at, size_bytes), abs=SECOND)


def test_a_satellite_out_of_contact_is_known_by_the_last_beacon_of_its_pass() -> None:
    run = PassesRun(SHORT, 1, PassOracle)
    run.run()
    station = run.mesh.stations[0]
    _, sets_at = run.mesh.next_pass(0, 0)
    later = sets_at + MINUTE
    assert 0 not in run.mesh.in_contact(later) and later < run.now
    numbers = run.latest_beacons(station, later)
    assert numbers[0] == sets_at // run.period_ns < numbers[station + 1]


def test_a_transfer_beyond_the_contact_plan_is_an_error() -> None:
    fleet = fleet_of(1)
    with pytest.raises(InputError, match="still wait for passes"):
        fleet.sent_at(fleet.stations[0], 0, PLAN_NS - HOUR, 100_000 * MEGA)


def test_with_exact_estimates_meshd_is_within_a_tenth_of_the_oracle() -> None:
    """An hour is too short to learn the error of estimates, so this workload has none."""
    exact = replace(SHORT, error=0.0)
    best, ours, blind = (
        PassesRun(exact, 1, policy).run().mean_s
        for policy in (PassOracle, MeshdAcrossPasses, LeastLoaded)
    )
    assert ours < 1.1 * best
    assert blind > 1.5 * best


def test_a_rule_of_the_user_sees_the_wait_for_each_pass(tmp_path: Path) -> None:
    rules = tmp_path / "rules.py"
    rules.write_text(
        "def first(view, shard):\n    return min(view.nodes, key=lambda node: node.finish_ns)\n"
        "def last(view, shard):\n    return max(view.nodes, key=lambda node: node.delay_ns)\n"
        "def never(view, shard):\n    return None\n"
    )

    def mean_s(name: str) -> float:
        rule = read_user_function(f"{rules}:{name}")
        light = replace(SHORT, load=0.06)
        return PassesRun(light, 1, lambda run: MeshdAcrossPasses(run, rule)).run().mean_s

    assert mean_s("first") < 30 * 60 < mean_s("last")
    with pytest.raises(InputError, match="still leaves shards unplaced"):
        mean_s("never")


def test_the_workload_is_refused_on_another_constellation() -> None:
    ran = CliRunner().invoke(app, ["judge", "--worlds", PASSES.name, "--constellation", "iridium"])
    assert ran.exit_code == 2 and "fleet of its own" in ran.output
