"""Tests real daemons in control groups that leave them little memory or few tasks."""

import os
import subprocess
import time
from contextlib import ExitStack, contextmanager

import pytest

from meshd.client import Job, Mesh
from tests.cli.conftest import up
from tests.control_groups import NoGroupsError, control_group
from tests.patience import Patience

pytestmark = [pytest.mark.long, pytest.mark.linux("needs control groups")]

DETECT = """
import sys, time
for ship in range(10):
    if ship == 3:
        frame = b"x" * (int(sys.argv[1]) << 20)
        time.sleep(2)
    print("ship", ship, flush=True)
"""

LEAK = """
import os, time
while True:
    try:
        os.posix_spawn("/bin/true", ["true"], {})
    except OSError:
        pass
    time.sleep(0.01)
"""


@contextmanager
def limited_daemon(home, controller, limit):
    with ExitStack() as cleanup:
        try:
            group = cleanup.enter_context(control_group(controller))
        except NoGroupsError as error:
            pytest.skip(str(error))
        group.add(up(home, "--name", "v", "--allow-command", "--slots", "2")["pid"])
        group.limit(limit)
        yield Mesh(home), group


def until(condition):
    patience = Patience(60)
    while not (value := condition()):
        assert not patience.is_over(), f"{condition} never held"
        time.sleep(0.2)
    return value


def counting_ships(megabytes, **keys):
    command = ["sh", "-c", f'python3 -c "$0" {megabytes} | wc -l', DETECT]
    return Job(command=command, retries=0, **keys)


def ended(mesh, job):
    return until(lambda: (each := mesh.job(job))["status"] != "running" and each)


def problems(mesh):
    return [problem["code"] for problem in mesh.status()["problems"]]


def test_shards_that_fit_one_at_a_time_are_right_without_a_retry(tmp_path):
    with limited_daemon(tmp_path, "memory", 320 << 20) as (mesh, _):
        job = mesh.submit(counting_ships(200, shards=2))
        assert ended(mesh, job)["status"] == "completed"
        assert mesh.result(job) == [b"10\n", b"10\n"]
        assert "memory-shortage" in problems(mesh)


def test_a_shard_that_can_never_fit_fails_with_the_cause(tmp_path):
    with limited_daemon(tmp_path, "memory", 320 << 20) as (mesh, _):
        job = ended(mesh, mesh.submit(counting_ships(400)))
        assert (job["status"], job["code"]) == ("failed", "memory-limit")
        assert "its node has free" in job["shard_list"][0]["message"]


def test_a_shard_waits_for_the_memory_of_another_program_and_spares_a_resident_one(tmp_path):
    """The daemon's own memory predates its group, and hides as much of the other program's."""
    with limited_daemon(tmp_path, "memory", 1_200 << 20) as (mesh, group):
        mesh.start_resident("camera", ["sh", "-c", "echo up; sleep 600"], on=["v"])
        until(lambda: mesh.resident("camera")["nodes"][0]["state"] == "proving")
        with group.hog(800 << 20):
            job = mesh.submit(counting_ships(500))
            until(lambda: mesh.job(job)["shard_list"][0]["epoch"] >= 2)
        assert ended(mesh, job)["status"] == "completed"
        assert mesh.result(job) == [b"10\n"]
        assert mesh.resident("camera")["nodes"][0]["restarts"] == 0


def test_a_call_whose_subprocess_is_killed_returns_nothing(tmp_path):
    """The call answers within microseconds of the kill, long before its worker's next sample."""

    def count():
        detect = 'print("ship", flush=True); frame = b"x" * (400 << 20); print("ship")'
        return int(subprocess.check_output(["sh", "-c", 'python3 -c "$0" | wc -l', detect]))

    with limited_daemon(tmp_path, "memory", 320 << 20) as (mesh, _), mesh.executor(1) as pool:
        assert pool.submit(count).exception() is not None


def test_an_executors_worker_outlives_the_kill_of_another_run(tmp_path):
    def mark():
        return os.environ.setdefault("MARK", os.urandom(8).hex())

    with limited_daemon(tmp_path, "memory", 400 << 20) as (mesh, group), mesh.executor(1) as pool:
        before = pool.submit(mark).result()
        group.provoke_kill()
        assert pool.submit(mark).result() == before


def test_an_update_that_leaks_processes_is_rolled_back(tmp_path):
    with limited_daemon(tmp_path, "pids", 60) as (mesh, _):
        mesh.start_resident("camera", ["sleep", "600"], on=["v"], healthy_after_s=0.2)
        until(lambda: mesh.resident("camera")["status"] == "running")
        mesh.update_resident("camera", ["python3", "-c", LEAK], healthy_after_s=60)
        until(lambda: mesh.resident("camera")["status"] == "rolled-back")
        (node,) = mesh.resident("camera")["nodes"]
        assert "[task-limit]" in node["error"]
        assert node["restarts"] == 1


def test_a_daemon_without_free_tasks_commits_and_runs_its_job_later(tmp_path):
    with limited_daemon(tmp_path, "pids", 1) as (mesh, group):
        job = mesh.submit(Job(command=["echo", "done"], retries=0))
        until(lambda: "task-shortage" in problems(mesh))
        mesh.send("v", b"hello")
        assert len(mesh.read()) == 1
        group.limit(100)
        assert ended(mesh, job)["status"] == "completed"
