"""Tests that the placement benchmark is deterministic, queues on links, and has a strong oracle."""

from dataclasses import replace

import networkx
import numpy as np
import pytest
from click.testing import CliRunner

from protocols.types import SECOND
from sim.benchmarks.baseline_policies import BeaconPolicy, Oracle, RandomPolicy
from sim.benchmarks.constellation import RATE_BPS, SATELLITES, sending_ns, snapshot_of
from sim.benchmarks.meshd_policy import MeshdPolicy, MeshdWithoutPower
from sim.benchmarks.placement_run import PlacementRun, PolicyScore, lights_of
from sim.benchmarks.scoreboard import OURS, PolicyRun, score_rows
from sim.benchmarks.workloads import PlacementWorkload
from sim.cli import app

SMALL = PlacementWorkload("small", load=0.1, work_s=1.0)
"""A light workload with short shards, which is quick to simulate."""


@pytest.mark.long
@pytest.mark.extended
def test_meshd_comes_near_the_oracle_and_is_deterministic() -> None:
    best, ours, again = (
        PlacementRun(SMALL, 3, policy).run() for policy in (Oracle, MeshdPolicy, MeshdPolicy)
    )
    blind = PlacementRun(SMALL, 3, RandomPolicy).run()
    assert ours == again
    assert best.mean_s < ours.mean_s < 1.5 * best.mean_s < blind.mean_s


@pytest.mark.long
def test_paths_are_shortest_and_links_send_one_file_at_a_time() -> None:
    mesh = snapshot_of(3)
    graph = networkx.Graph()
    for (a, b), (_, light_ns) in mesh.light.items():
        graph.add_edge(a, b, light_ns=light_ns)
    assert {degree for _, degree in graph.degree} == {4}
    lengths = networkx.single_source_dijkstra_path_length(graph, 7, weight="light_ns")
    assert [lengths[node] for node in range(SATELLITES)] == mesh.delays[7]
    run = PlacementRun(SMALL, 3, Oracle)
    far = 300
    arrivals = list[int]()
    takes_ns = 10**8 * 8 * SECOND // RATE_BPS
    for _ in range(3):
        run.transfer(mesh.links_between(7, far), 10**8, 0, arrivals.append)
    assert run.link_queues.heads(7, 0)[far] == mesh.delays[7][far] + 3 * takes_ns
    run.step_while(lambda: len(arrivals) < 3)
    assert arrivals == [mesh.delays[7][far] + n * takes_ns for n in (1, 2, 3)]


def test_a_transfer_does_not_occupy_a_link_before_it_reaches_it() -> None:
    run = PlacementRun(SMALL, 3, Oracle)
    arrivals = list[int]()
    path = run.mesh.links_between(7, 300)
    run.transfer(path, 10**8, 0, arrivals.append)
    run.transfer(path[-1:], 10**6, 0, arrivals.append)
    run.step_while(lambda: not arrivals)
    assert arrivals == [path[-1][1] + sending_ns(10**6)]


@pytest.mark.long
@pytest.mark.extended
def test_a_third_of_all_satellites_are_in_the_dark_and_work_from_batteries() -> None:
    night = replace(SMALL, crafts=True, night=True)
    lights = lights_of(night, snapshot_of(3))
    for at in (0, 5 * SECOND, 47 * SECOND):
        dark = sum(light.share(at) == 0 for light in lights)
        assert abs(dark - SATELLITES / 3) < SATELLITES / 20
    seeing, blind = (
        PlacementRun(night, 3, policy).run() for policy in (MeshdPolicy, MeshdWithoutPower)
    )
    assert 0 < seeing.battery < blind.battery


class AtHome(BeaconPolicy):
    """A policy that always places a shard at its submitter, even after it was returned
    from there.
    """

    asked = 0

    def choose(self, home: int, waits: np.ndarray, busy: np.ndarray) -> int:
        self.asked += 1
        assert self.asked < 10_000, "simulated time is not advancing"
        return home


@pytest.mark.long
@pytest.mark.extended
def test_a_shard_returned_repeatedly_in_eclipse_finishes_in_sunlight() -> None:
    dark = replace(SMALL, load=0.05, work_s=4.0, crafts=True, night=True)
    assert PlacementRun(dark, 3, AtHome).run().mean_s > dark.work_s


def test_scores_are_compared_with_the_oracle_of_the_same_seed() -> None:
    trials = [
        PolicyRun("80%", policy, seed, PolicyScore(mean_s * seed, mean_s * seed, 0.01, 3.0))
        for policy, mean_s in (("oracle", 1.0), (OURS, 1.1))
        for seed in (1, 2)
    ]
    oracle, ours = score_rows(trials)
    assert (oracle.over_oracle.median, ours.policy, ours.missed) == (0.0, OURS, 1.0)
    assert round(ours.over_oracle.median or 0, 6) == 10.0


def test_an_unknown_workload_is_refused_with_the_valid_names() -> None:
    ran = CliRunner().invoke(app, ["judge", "--worlds", "flat"])
    assert ran.exit_code == 2 and "severe hot spot" in ran.output
