"""Tests of the declared restore: its decision on each kind of row, and restored nodes in a mesh."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

import meshd
from meshd.base.mesh_tables import Cable
from meshd.core.rows import RowPolicy, prefix_of
from meshd.node.restore import declare_restored
from meshd.node.stored_rows import row_kinds
from meshd.scheduler.jobs.states import Phase
from meshd.scheduler.recovery import answers
from sim.drivers.heap import discrete_event
from sim.drivers.scripts.scenario_runner import ScenarioRunner
from sim.fuzz.generator import generate_scenario
from sim.fuzz.restores import DECLARED_RESTORE, RESTORES_FIRST_SEED
from sim.invariants.leftovers import owner_counts
from sim.scenario.actions import (
    Backup,
    Cancel,
    Kill,
    Outage,
    RestoreBackup,
    Retry,
    Serve,
    Submit,
)
from sim.scenario.schema import Liveness, Scenario
from sim.scenario.topology import build_topology

BACKUP = Backup(nodes="a", at="5s")


def job(**keys):
    keys = {"shards": 2, "estimate_s": 6.0, "sink": "b", **keys}
    return Submit(source="a", at="3s", model_bytes=100, input_bytes=100, **keys)


def restore(at="20s", lasting="1s"):
    return RestoreBackup(nodes="a", at=at, lasting=lasting)


def run(*timeline, until_s=50, names="abc", is_over=True):
    """Simulate a ring under all invariants, and return its world."""
    scenario = Scenario(
        *("restore", "?", "-", "-", f"{until_s}s"),
        members=tuple(names),
        cables=tuple(Cable((names[i - 1], names[i])) for i in range(len(names))),
        timeline=timeline,
        invariants=True,
        liveness=Liveness(f"{until_s - 5}s", "5s") if is_over else None,
    )
    topology = build_topology(scenario, Path())
    worlds = []

    async def body(mesh):
        worlds.append(mesh.world)
        await ScenarioRunner(scenario, topology, mesh).run_until(scenario.end)

    discrete_event.run_mesh(scenario, topology, 1, body)
    return worlds[0]


def shown(world):
    view = world.hosts["a"].node.scheduler.catalogue.latest_attempt("job-1")
    return view.job, view.row.status


@pytest.mark.long
def test_a_process_without_a_node_knows_every_kind_of_row():
    source = "".join(path.read_text() for path in Path(meshd.__file__).parent.rglob("*.py"))
    assert not re.findall(r'_ROW = "', source), "declare each kind of row as a RowKind"
    program = "from meshd.node.stored_rows import row_kinds; print(*row_kinds())"
    known = subprocess.check_output([sys.executable, "-c", program], text=True).split()
    assert sorted(known) == sorted(re.findall(r'= RowKind\(\s*"(.+?)"', source))


def test_a_restore_drops_the_votes_changes_only_what_it_may_and_can_be_repeated():
    world = run(job(), until_s=5, is_over=False)
    for name, host in world.hosts.items():
        first = declare_restored(host.rows, world.now, host.id)
        rows = {k: v for k, v in (host.rows | first.changes).items() if v is not None}
        assert first.jobs == (["job-1"] if name == "a" else [])
        assert {row_kinds()[prefix_of(key)].policy for key in first.changes} == {
            RowPolicy.REWRITTEN
        }
        assert not any(key.startswith("guard/") for key in rows)
        second = declare_restored(rows, world.now, host.id)
        assert rows | second.changes == rows
        assert second.jobs == first.jobs


def test_an_unreadable_row_is_set_aside():
    changes = declare_restored({"job/x": b"?"}, 1, "me").changes
    assert (changes["job/x"], changes["set-aside/job/x"]) == (None, b"?")


def test_a_job_that_has_completed_since_is_copied_page_by_page(monkeypatch):
    monkeypatch.setattr(answers, "PAGE_ROWS_MAX", 1)
    world = run(job(), BACKUP, restore(), Kill(nodes="a", at="30s", lasting="1s"))
    node = world.hosts["a"].node
    assert shown(world) == ("job-1", "completed")
    assert node.scheduler.find("job-1").count(Phase.DELIVERED) == 2
    assert node.recovery.restored_at is not None
    assert node.recovery.next_deadline() is None
    assert sum(world.shard_runs.values()) == 2


@pytest.mark.parametrize("copied", ["3.001s", "5s"], ids=["before its guardians", "with them"])
@pytest.mark.long
def test_a_job_that_was_cancelled_since_stays_cancelled(copied):
    world = run(job(), Backup(nodes="a", at=copied), Cancel(job="job", at="6s"), restore())
    assert shown(world) == ("job-1", "cancelled")


@pytest.mark.long
def test_a_restored_leader_rejoins_its_running_job():
    world = run(job(estimate_s=12.0), BACKUP, restore("7s"))
    assert shown(world) == ("job-1", "completed")
    assert world.hosts["a"].node.scheduler.replicator.knows_ended("job-1")


@pytest.mark.long
@pytest.mark.parametrize(("until_s", "status"), [(90, "running"), (150, "completed")])
def test_a_node_that_was_replaced_as_a_guardian_follows_its_job(until_s, status):
    timeline = (job(estimate_s=100.0), BACKUP, restore("7s", "60s"))
    world = run(*timeline, until_s=until_s, names="abcd", is_over=False)
    assert shown(world) == ("job-1", status)
    assert world.hosts["a"].node.scheduler.replicator.find("job-1") is None


@pytest.mark.long
def test_a_job_is_unknown_until_its_guardians_are_within_reach():
    timeline = (job(), BACKUP, restore(), Outage(nodes="a", at="19s", lasting="20s"))
    assert shown(run(*timeline, until_s=35, is_over=False)) == ("job-1", "unknown")
    assert shown(run(*timeline, until_s=90)) == ("job-1", "completed")


@pytest.mark.long
def test_a_job_without_guardians_keeps_its_files_and_waits_for_a_retry():
    timeline = (job(guardians=1), BACKUP, restore())
    world = run(*timeline)
    node = world.hosts["a"].node
    assert shown(world) == ("job-1", "unknown")
    assert sum(world.shard_runs.values()) == 2
    assert all(owner_counts(node)[cid] for cid in node.scheduler.find("job-1").row.spec.cids)
    for at in ("30s", "38s"):  # The inquiry ends before the final checks, or outlasts them.
        assert shown(run(*timeline, Retry(job="job", at=at))) == ("job-1~2", "completed")


@pytest.mark.parametrize("copied", ["5s", "7s"], ids=["running", "cancelled"])
@pytest.mark.long
def test_a_retry_follows_the_attempts_that_were_made_since(copied):
    lost = (Cancel(job="job", at="6s"), Retry(job="job", at="8s"), Cancel(job="job", at="10s"))
    world = run(job(), Backup(nodes="a", at=copied), *lost, restore(), Retry(job="job", at="30s"))
    assert shown(world) == ("job-1~3", "completed")


@pytest.mark.long
def test_a_retry_skips_an_attempt_of_which_only_results_are_left():
    lost = (Cancel(job="job", at="6s"), Retry(job="job", at="8s"))
    world = run(job(guardians=1), BACKUP, *lost, restore(), Retry(job="job", at="30s"))
    assert shown(world) == ("job-1~3", "completed")


@pytest.mark.long
def test_a_service_goes_on_from_its_saved_state_with_new_ids():
    world = run(
        Serve(source="a", at="2s", turns=6, every="2s", guardians=1), BACKUP, restore("10s")
    )
    [service] = world.hosts["a"].node.services.view()
    assert service.row.turn == 6
    assert set(world.shard_runs.values()) == {1}


def test_only_new_seeds_have_a_declared_restore():
    for first in (0, RESTORES_FIRST_SEED):
        drawn = (generate_scenario(first + number).faults for number in range(3))
        assert any(DECLARED_RESTORE in faults for faults in drawn) == bool(first)


@pytest.mark.long
def test_a_restart_keeps_a_job_whose_leader_has_no_quorum_to_admit_the_node():
    timeline = (job(estimate_s=100.0), BACKUP, restore("7s", "15s"))
    hosts = run(*timeline, until_s=20, is_over=False).hosts
    [follower] = (name for name in "bc" if not hosts[name].node.scheduler.coordinator.names())
    faults = (Kill(nodes=follower, at="21s"), Kill(nodes="a", at="35s", lasting="1s"))
    scheduler = run(*timeline, *faults, until_s=37, is_over=False).hosts["a"].node.scheduler
    assert scheduler.replicator.replicas["job-1"].raft.hard_state.is_provisional
    assert scheduler.coordinator.find("job-1").row.is_restored
