"""What the invariants excuse after lost disks, and what the swarm reports about its coverage."""

import json
import re
from collections import Counter
from pathlib import Path

import pytest
from click.testing import CliRunner

import protocols
from meshd.core import OwnerKind
from meshd.scheduler.jobs.job_ids import child_id
from meshd.scheduler.replication.raft import RaftNode
from protocols.forward import Packet
from protocols.guard import JobExists
from protocols.types import MINUTE, SECOND, Cid, JobId
from sim.cli import app
from sim.engine.random_streams import random_stream
from sim.fuzz.generator import generate_scenario
from sim.fuzz.pairs import FAULT_KINDS, capabilities_of
from sim.fuzz.seed_run import SeedResult
from sim.fuzz.shrinker import count_components
from sim.fuzz.topologies import generate_topology
from sim.invariants import liveness
from sim.invariants.invariant import Violation
from sim.invariants.stuck_jobs import StuckJobs
from sim.invariants.survival import is_run_of
from sim.invariants.waivers import Waiver, waivers_in
from sim.world import World
from tests.scheduler.jobs.guarded_jobs import full_mesh, spec_of


def with_a_durable_job(sink: str = "c") -> World:
    """Return a mesh of a, b and c in which a has just acknowledged a job of 20 s as durable."""
    world = full_mesh()
    job = world.submit("a", spec_of(world, sink))
    world.run_for(2 * SECOND)
    assert world.recorder.jobs[job].durable_among == 3
    return world


def waivers_after_recovery(world: World) -> set[str]:
    world.recover()
    world.run_for(MINUTE + SECOND // 2)
    world.check_liveness()
    assert world.checker is not None
    return set(waivers_in(world.checker.reached))


def test_no_waiver_applies_while_a_majority_survives() -> None:
    world = with_a_durable_job()
    world.destroy("a")
    assert waivers_after_recovery(world) == set()


@pytest.mark.long
@pytest.mark.parametrize("lose", [World.destroy, World.wipe])
def test_a_job_that_is_stuck_with_a_majority_is_a_violation(lose, monkeypatch) -> None:
    monkeypatch.setattr(RaftNode, "_on_vote_request", lambda *arguments: None)
    world = with_a_durable_job()
    lose(world, "a")
    with pytest.raises(Violation, match="an accepted job ends"):
        waivers_after_recovery(world)


def test_a_job_without_a_majority_uses_a_waiver() -> None:
    world = with_a_durable_job()
    world.destroy("a")
    world.destroy("b")
    assert waivers_after_recovery(world) == {Waiver.LOST_MAJORITY}


def test_a_falsified_child_counts_only_for_its_own_parent() -> None:
    job = JobId("job-3@0123abcd")
    assert is_run_of(child_id(job, 7), job)
    assert is_run_of(child_id(JobId(f"{job}~2"), 7), job)
    assert not is_run_of(child_id(JobId("job-31"), 7), job)
    assert not is_run_of(JobId("job-3@99999999"), job)


def test_a_stuck_job_excuses_no_hold_of_another_job() -> None:
    world = with_a_durable_job()
    world.destroy("a")
    world.destroy("b")
    world.node("c").blobs.holds.declare(OwnerKind.JOB, "other", [Cid("leaked")])
    with pytest.raises(Violation, match="pin count matches its references: c, leaked"):
        waivers_after_recovery(world)


def test_a_stuck_job_excuses_only_its_own_packets() -> None:
    world = full_mesh()
    stuck = StuckJobs(world, {JobId("job-1")})
    ends = (world.host("a").id, world.host("b").id)
    for job, is_own in (("job-1", True), ("job-10", False)):
        payload = protocols.GUARD.encode(JobExists(job, 1))
        assert stuck.owns_packet(Packet("p", *ends, "guard", payload, 0, 1, 8)) is is_own


def test_the_results_of_a_completed_job_must_outlive_its_record(monkeypatch) -> None:
    world = full_mesh()
    world.submit("a", spec_of(world, "c", guardians=1, estimate_s=1.0))
    world.run_for(5 * SECOND)
    world.destroy("a")
    assert waivers_after_recovery(world) == {Waiver.LOST_MAJORITY}
    monkeypatch.setattr(type(world.node("c").scheduler.sink), "results_of", lambda *_: {})
    with pytest.raises(Violation, match="every result is at its sink"):
        world.check_liveness()


def test_a_job_that_began_with_three_of_five_guardians_recruits_the_rest() -> None:
    world = full_mesh()
    job = world.submit("a", spec_of(world, "c", guardians=5, estimate_s=60.0))
    world.run_for(SECOND)
    assert world.recorder.jobs[job].reports["accepted"]
    for name in "de":
        world.add(name)
        world.start(name)
        world.connect(name, "a")
    world.run_for(35 * SECOND)
    assert len(world.node("a").scheduler.replicator.members_of(job)) == 5


def test_results_that_only_a_lost_disk_held_use_a_waiver() -> None:
    world = with_a_durable_job()
    world.run_for(30 * SECOND)
    world.destroy("c")
    assert waivers_after_recovery(world) == {Waiver.LOST_RESULTS}


def test_routes_are_checked_once_a_link_state_has_spread(monkeypatch) -> None:
    checked = []
    world = full_mesh()
    world.add("d")
    world.start("d")
    world.connect("d", "a")
    world.run_for(5 * SECOND)
    world.connect("d", "b")
    world.run_for(SECOND // 2)
    began = world.now
    monkeypatch.setattr(liveness, "_routes", lambda world, graph, name, *_: checked.append(name))
    world.check_liveness()
    assert world.now > began and checked == ["a", "b", "c", "d"]


def test_the_manual_lists_every_waiver() -> None:
    page = Path(__file__).parents[2] / "docs/simulation/faults.md"
    section = page.read_text().partition("### Waivers")[2].partition("\n## ")[0]
    assert re.findall(r"^\| `(\S+)` \|", section, re.MULTILINE) == list(Waiver)


@pytest.fixture
def two_seeds(monkeypatch) -> None:
    """Make every campaign consist of two results, in which letters meet all faults but a crash."""
    faults = {kind: 1 for kind in FAULT_KINDS if kind != "crash"}
    results = [
        SeedResult(0, faults=faults, capabilities=("letters",), waivers={"lost-letters": 7}),
        SeedResult(1, faults={"crash": 1}, capabilities=("jobs",)),
    ]
    monkeypatch.setattr("sim.fuzz.campaign._run_all", lambda seeds, jobs: results)


def test_the_report_counts_waivers_by_seed_and_names_unmet_pairs(two_seeds) -> None:
    report = json.loads(CliRunner().invoke(app, ["swarm", "--seeds", "2", "--json"]).stdout)
    assert report["waivers"] == dict.fromkeys(Waiver, 0) | {"lost-letters": 1}
    assert report["never_met"]["letters"] == ["crash"]
    assert set(report["never_met"]["jobs"]) == set(FAULT_KINDS) - {"crash"}
    text = CliRunner().invoke(app, ["swarm", "--seeds", "2"]).stdout
    assert re.search(r"^lost-letters +1$", text, re.MULTILINE)
    assert re.search(r"^letters +crash$", text, re.MULTILINE)


def test_a_request_counts_as_a_capability_only_if_it_took_effect() -> None:
    scenario = generate_scenario(0).scenario
    assert "retry" not in capabilities_of(scenario, {})
    assert "retry" in capabilities_of(scenario, {"a job was retried": 1})


def test_only_the_ends_of_a_line_can_be_lost() -> None:
    meshes = (generate_topology(random_stream(seed, "test"), 100) for seed in range(100))
    line = next(mesh for mesh in meshes if mesh.shape == "line" and len(mesh.members) > 3)
    expendable = [name for name in line.members if line.is_connected_without({name})]
    assert expendable == [line.members[0], line.members[-1]]


@pytest.mark.extended
@pytest.mark.long
def test_lasting_faults_occur_in_every_kind_of_mesh_and_never_cut_it_apart() -> None:
    kinds: dict[str, Counter[str]] = {"lattice": Counter(), "sky": Counter(), "graph": Counter()}
    for seed in range(500):  # Only about one seed in 120 is a lattice with an announced outage.
        drawn = generate_scenario(seed)
        kinds.get(drawn.shape, kinds["graph"]).update(drawn.faults)
        assert not drawn.scenario.members or count_components(drawn.scenario) == 1
    for faults in kinds.values():
        assert {"announced outage", "permanent loss", "lost disk", "late joiner"} <= faults.keys()
