"""Tests of a `Simulation` of real daemons: clients, time between calls, refusals and cleanup."""

import gc
import os
import signal
import subprocess
import sys
import tempfile
import time
import warnings
from collections.abc import Callable, Iterator
from pathlib import Path

import psutil
import pytest

from meshd.client import Job, Mesh
from meshd.client.connection import Client
from meshd.host.adapters.processes import is_running
from protocols.errors import InputError, MeshError
from sim import Simulation
from sim.cli.run import run
from sim.report.run_folder import read_record
from sim.scenario.errors import ScenarioError, Unsupported
from tests import patience

PAIR = {"members": ["a", "b"], "cables": [{"between": ["a", "b"]}], "duration": "2s"}


@pytest.fixture
def leaves_nothing(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Iterator[None]:
    """Fail a test that leaves a temporary file or a process behind."""
    with tempfile.TemporaryDirectory(prefix="mr-") as folder:
        monkeypatch.setattr(tempfile, "tempdir", folder)
        monkeypatch.setenv("TMPDIR", folder)
        yield
        assert not list(Path(folder).iterdir())
        for process in psutil.process_iter(["environ", "cmdline"]):
            assert (process.info["environ"] or {}).get("TMPDIR") != folder, process.info["cmdline"]


def wait_until(holds: Callable[[], object]) -> None:
    for _ in range(1_200):
        if holds():
            return
        time.sleep(0.05)
    raise AssertionError("the condition never held")


def shown_faults(client: Mesh) -> list[str]:
    problems = [each for each in client.status()["problems"] if each["code"] == "fault-injected"]
    return [each["message"].removeprefix("injected fault: ") for each in problems]


def wait_until_joined(client: Mesh) -> None:
    wait_until(lambda: sum(bool(node["slots"]) for node in client.nodes()) == 2)


@pytest.mark.long
async def test_the_same_calls_drive_daemons_inside_a_trio_test(leaves_nothing, tmp_path):
    with Simulation(PAIR, driver="real", processes=1) as mesh:
        a, b = mesh.client("a"), mesh.client("b")
        wait_until_joined(a)
        a.send("b", b"for a client", port="mine")
        assert mesh.next_arrival(60, of=mesh.post("a", "b"))
        for refused in (
            lambda: mesh.state("a"),
            lambda: mesh.flip_bit("a", at=2),
            lambda: mesh.transfer("a", "b", 10**10),
        ):
            with pytest.raises(Unsupported, match="heap driver"):
                refused()
        with pytest.raises(MeshError, match="allow-command"), a.executor(workers=1) as executor:
            executor.submit(os.getpid).result(60)
        mesh.cut("a", "b")
        mesh.do("disturb", nodes="b", delay="1ms")
        assert shown_faults(a) == [
            "the link between a and b is cut",
            "every link of b is disturbed",
        ]
        (link,) = Client(mesh.homes / "a").get("/v1/scene")["states"][0]["links"]
        assert link["fault"] == "cut"
        mesh.heal()
        mesh.do("calm", nodes="b")
        assert shown_faults(a) == []
        mesh.kill("b")
        mesh.restart("b")
        assert b.status()["name"] == "b"
        result = mesh.finish()
        assert result.met and result.driver == "real"
        assert mesh.finish().sim_seconds == result.sim_seconds
        assert [letter.body for letter in b.receive("mine", wait_s=1)] == [b"for a client"]
        mesh.save(tmp_path, report=False)
    log = (tmp_path / "logs/a.log").read_text()
    for line in ("link-up node=b", 'fault-injected nodes="a and b" fault=cut', "fault-ended"):
        assert line in log


@pytest.mark.long
@pytest.mark.extended
def test_real_programs_run_beside_modelled_jobs(leaves_nothing, tmp_path):
    scenario = PAIR | {"hardware": [{"nodes": "a", "slots": 0}]}
    job = tmp_path / "job.toml"
    marks = tmp_path / "marks"
    marks.mkdir()
    job.write_text(f'name = "t"\nkind = "command"\ncommand = ["touch", "{marks}/ran"]\n')
    with Simulation(
        scenario, driver="real", allow_commands=True, share=[f"{marks}:rw"], logs=tmp_path / "logs"
    ) as mesh:
        assert mesh.next_arrival(60, of=mesh.submit("a", "a", shards=1, estimate_s=0.1))
        client = mesh.client("a")
        client.submit(job)
        wait_until((marks / "ran").exists)
        with client.executor(workers=1) as executor:
            assert executor.submit(lambda x: x * 7, 6).result(120) == 42
            key = mesh.homes / "a/identity.key"
            if client.status()["sandbox"]["commands"] != "off":
                assert isinstance(executor.submit(key.read_bytes).exception(60), OSError)
    assert "what=completed" in (tmp_path / "logs/a.log").read_text()


@pytest.mark.long
@pytest.mark.extended
def test_the_timeline_goes_on_between_calls_and_its_error_is_not_lost(leaves_nothing):
    mesh = Simulation(PAIR | {"duration": "1h"}, driver="real", processes=1)
    wait_until_joined(mesh.client("a"))
    mesh.run_until(0)
    assert "time cannot go back" in mesh.warnings[0]
    mesh.kill("b", at=mesh.now_s + 2)
    wait_until(lambda: not (mesh.homes / "b/api.sock").exists())
    mesh.do("cancel", job="missing", at=mesh.now_s + 2)
    wait_until(lambda: mesh._run.failure)
    with pytest.raises(ScenarioError, match="missing"):
        mesh.close()


@pytest.mark.long
@pytest.mark.extended
def test_a_run_whose_process_has_died_says_so_and_can_be_saved(leaves_nothing, tmp_path):
    with Simulation(PAIR, driver="real", processes=1) as mesh:
        wait_until_joined(mesh.client("a"))
        os.kill(mesh._run.mesh.groups[0].process.pid, signal.SIGKILL)
        with pytest.raises(MeshError, match="ended with code -9"):
            mesh.run_for(60)
        assert not read_record(mesh.save(tmp_path, report=False)).met
    assert (tmp_path / "logs/b.log").exists()


@pytest.mark.long
@pytest.mark.extended
def test_daemons_of_a_constellation_carry_a_packet_and_end_when_dropped(leaves_nothing):
    scenario = {"constellation": "D:8000:53:6/1/0", "duration": "120s"}
    mesh = Simulation(scenario, driver="real", processes=1)
    mesh.run_for(3)
    assert mesh.next_arrival(of=mesh.send(mesh.names[0], mesh.names[2]))
    del mesh
    gc.collect()


@pytest.mark.long
@pytest.mark.extended
@pytest.mark.parametrize("awaited", ["meshd-real-*", "meshd-logs-*/a.log"], ids=["start", "call"])
def test_ctrl_c_leaves_nothing_even_without_a_with_block(leaves_nothing, awaited):
    code = f"import sim; mesh = sim.Simulation({PAIR}, driver='real', processes=1)"
    command = [sys.executable, "-c", f"{code}; mesh.run_for(600)"]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as program:
        try:
            wait_until(lambda: list(Path(tempfile.gettempdir()).glob(awaited)))
        finally:
            program.send_signal(signal.SIGINT)
        _, stderr = patience.communicate(program, 60)
    assert stderr.endswith("KeyboardInterrupt\n")


@pytest.mark.long
@pytest.mark.extended
def test_meshsim_repeats_the_pauses_names_the_homes_and_keeps_the_logs(
    leaves_nothing, tmp_path, capsys
):
    with Simulation(PAIR | {"duration": "5s"}, driver="real", processes=1) as mesh:
        wait_until(lambda: mesh.now_s > 3)
        mesh.kill("b")
        saved = mesh.save(tmp_path / "saved", report=False)
    run(str(saved / "repeat.toml"), driver="real", processes=1, out=tmp_path / "again")
    assert "meshd-real-" in capsys.readouterr().err
    assert read_record(tmp_path / "again").timeline[0][0] > 3
    assert "link-down" in (tmp_path / "again/logs/a.log").read_text()


@pytest.mark.parametrize(
    ("changes", "keys", "kind", "text"),
    [
        ({"link": {"loss": 0.1}}, {}, Unsupported, "link.loss"),
        ({"timeline": [{"do": "wipe", "nodes": "a"}]}, {}, Unsupported, "wipe"),
        ({"mode": "flows"}, {}, Unsupported, "whole daemons"),
        ({}, {"driver": "heap", "speed": 2}, Unsupported, "speed"),
        ({}, {"driver": "full"}, ScenarioError, "not 'full'"),
        ({}, {"allow_commands": "no"}, ScenarioError, "True or False"),
        ({}, {"speed": 11}, InputError, "at most 10"),
        ({}, {"logs": __file__}, InputError, "cannot write"),
    ],
)
def test_only_a_limit_of_the_driver_counts_as_unsupported(changes, keys, kind, text):
    with pytest.raises(InputError, match=text) as caught:
        Simulation(PAIR | changes, **{"driver": "real", **keys})
    assert caught.type is kind


def test_a_false_claim_warns_unless_its_verdict_was_asked_for():
    with pytest.warns(RuntimeWarning, match="seed 3: it rains"), Simulation(PAIR, 3) as mesh:
        mesh.claim(False, "it rains")
    assert mesh.failed_claims == ("it rains",)
    with warnings.catch_warnings(action="error"), Simulation(PAIR) as mesh:
        mesh.claim(False, "it rains")
        assert not mesh.finish().met


@pytest.mark.long
@pytest.mark.extended
def test_an_exception_says_how_to_keep_the_logs(leaves_nothing):
    with pytest.raises(KeyError, match="logs=FOLDER"), Simulation(PAIR, driver="real", processes=1):
        raise KeyError("mine")


@pytest.mark.long
def test_a_pause_freezes_a_shard_which_still_ends_with_the_run(leaves_nothing, tmp_path):
    scenario = {"members": ["a"], "duration": "5m"}
    line = ["tail", "-f", str(tmp_path / "log")]
    (tmp_path / "log").touch()

    def followers() -> list[psutil.Process]:  # The shard's own process ids are not the machine's.
        return [each for each in psutil.process_iter(["cmdline"]) if each.info["cmdline"] == line]

    with Simulation(
        scenario, driver="real", processes=1, allow_commands=True, share=[f"{tmp_path}:rw"]
    ) as mesh:
        script = f"{' '.join(line)} & wait"
        mesh.client("a").submit(Job(command=["sh", "-c", script], guardians=1))
        wait_until(followers)
        (child,) = followers()
        mesh.do("pause", nodes="a")
        wait_until(lambda: child.status() == psutil.STATUS_STOPPED)
        mesh.do("resume", nodes="a")
        wait_until(lambda: child.status() == psutil.STATUS_SLEEPING)
        mesh.do("pause", nodes="a")
        wait_until(lambda: child.status() == psutil.STATUS_STOPPED)
    wait_until(lambda: not is_running(child.pid))
