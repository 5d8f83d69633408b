"""Tests that the placement benchmark's model knows and pays what whole nodes do."""

import json
from dataclasses import replace

import numpy as np
import pytest
from click.testing import CliRunner

from meshd.network.gossip.beacon_reach import BEACON_TICK_NS, ROUTINE_HOPS, SMALL_MESH_MEMBERS
from meshd.scheduler.placement.slots import SlotTask
from protocols.errors import InputError
from protocols.types import SECOND
from sim.benchmarks import whole_nodes
from sim.benchmarks.baseline_policies import Oracle
from sim.benchmarks.constellation import Layout, sending_ns
from sim.benchmarks.meshd_policy import MeshdPolicy
from sim.benchmarks.placement_run import PlacementRun
from sim.benchmarks.whole_nodes import WholeNodeRun
from sim.benchmarks.workloads import PlacementWorkload, jobs_of
from sim.cli import app

BUSY = PlacementWorkload("busy").with_inputs_of(1_000)


def ring(size: int) -> Layout:
    """Return satellites on a small circle, so that each link is short."""
    angles = 2 * np.pi * np.arange(size) / size
    positions_km = 1_000 * np.stack([np.cos(angles), np.sin(angles), 0 * angles], axis=1)
    return Layout(positions_km, np.array([(n, (n + 1) % size) for n in range(size)]))


@pytest.mark.long
@pytest.mark.extended
def test_the_model_is_within_five_percent_of_whole_nodes() -> None:
    """A run scores about ten jobs and scatters by 10% either way, so eight runs are added."""
    layout = ring(10)
    seeds = range(1, 9)
    whole_s = sum(WholeNodeRun(BUSY, seed, layout).run().mean_s for seed in seeds)
    model_s = sum(PlacementRun(BUSY, seed, MeshdPolicy, layout).run().mean_s for seed in seeds)
    assert model_s == pytest.approx(whole_s, rel=0.05)


@pytest.mark.long
@pytest.mark.extended
def test_whole_nodes_move_large_inputs_as_flows_in_about_the_time_of_the_model() -> None:
    light = PlacementWorkload("light", load=0.6)
    run = WholeNodeRun(light, 1, ring(4))
    model = PlacementRun(light, 1, MeshdPolicy, ring(4)).run()
    assert run.run().mean_s == pytest.approx(model.mean_s, rel=0.15)
    assert run.world.flows and run.world.flows.moved_bytes > 2 * light.input_bytes


@pytest.mark.long
def test_a_job_that_fails_on_whole_nodes_gives_no_score(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(whole_nodes, "DEADLINE_NS", SECOND)
    with pytest.raises(InputError, match="did not complete a job"):
        WholeNodeRun(replace(BUSY, load=0.6), 1, ring(4)).run()


@pytest.mark.long
def test_undeclared_speeds_are_hidden_from_meshd_but_not_from_the_oracle() -> None:
    def ratio(policy: type[Oracle | MeshdPolicy]) -> float:
        hidden = PlacementRun(replace(BUSY, declares_speeds=False), 1, policy, ring(16)).run()
        return hidden.mean_s / PlacementRun(BUSY, 1, policy, ring(16)).run().mean_s

    assert ratio(Oracle) == 1
    assert ratio(MeshdPolicy) > 1.1


def test_a_new_job_occupies_the_links_to_its_two_guardians_once() -> None:
    run = PlacementRun(PlacementWorkload("large"), 1, Oracle, ring(6))
    job = jobs_of(run.world, 1, run.hosts)[0]
    job.home = home = run.mesh.access[job.city]
    policy = MeshdPolicy(run)
    policy.place(home, job.shards, 0)
    policy.place(home, job.shards, 0)
    waits_ns = run.link_queues.heads(home, 0) - run.mesh.delay_ns[home]
    copy_ns = sending_ns(len(job.shards) * run.world.input_bytes)
    assert waits_ns[home - 1] == waits_ns[(home + 1) % 6] == copy_ns


@pytest.mark.long
def test_a_beacon_advances_a_hop_in_each_tick_and_stops_at_the_horizon() -> None:
    run = PlacementRun(BUSY, 1, Oracle, ring(SMALL_MESH_MEMBERS + 1))
    beacons = MeshdPolicy(run)._beacons
    shard = jobs_of(BUSY, 1, run.hosts)[0].shards[0]
    run.schedules[0].add((shard, 1), SlotTask("0", 5, 10 * SECOND, 0))
    run.call_at(SECOND, beacons.update, 0)
    reached = []

    def observe(now: int) -> None:
        reached.append(max(node for node in range(20) if beacons.heard(node, 0)))

    for tick in range(1, 9):
        run.call_at(SECOND + tick * BEACON_TICK_NS, observe)
    run.step_while(lambda: len(reached) < 8)
    assert reached == [min(tick, ROUTINE_HOPS) for tick in range(1, 9)]


@pytest.mark.long
@pytest.mark.extended
def test_the_command_lists_whole_nodes_beside_the_model() -> None:
    options = "--constellation D:4000:53:6/1/0 --worlds 60% --policies meshd --seeds 1"
    variant = "--whole --undeclared-speeds --learn 2s --input-size 1kB --processes 1 --json"
    ran = CliRunner().invoke(app, ["judge", *options.split(), *variant.split()])
    assert ran.exit_code == 0, ran.output
    assert [row["policy"] for row in json.loads(ran.stdout)] == ["oracle", "meshd", "whole nodes"]


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        ("--whole --worlds night", "whole nodes cannot run the world night"),
        ("--learn 2h", "--learn must be at most 1h"),
        ("--input-size 2GB", "--input-size must be"),
        ("--transfer-memory-mb 2048", "needs --whole"),
    ],
)
def test_a_variant_that_cannot_run_is_refused(options: str, reason: str) -> None:
    ran = CliRunner().invoke(app, ["judge", *options.split()])
    assert ran.exit_code == 2 and reason in ran.output
