"""A real daemon on a machine with two imitated GPUs."""

import json
import os
import signal
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from random import Random

import pytest

from meshd.client import Job, Mesh
from meshd.client.connection import Client
from meshd.host.adapters.processes import is_running
from meshd.host.config import read_settings
from protocols.errors import MeshError
from tests import patience
from tests.cli.conftest import meshd
from tests.host.gpus.imitated_gpus import HOLD, MEMORY_MB, ImitatedGpus, hold

pytestmark = [pytest.mark.long, pytest.mark.linux("NVIDIA's driver")]

WITHIN_S = 90

TAKE = """
import fcntl, glob, sys, time
start, size, seconds, log = int(sys.argv[1]), int(sys.argv[2]), float(sys.argv[3]), sys.argv[4]
cards = [open(path, "r+") for path in glob.glob("/dev/nvidia[0-9]*")]
def is_taken(card, at):
    try:
        fcntl.lockf(card, fcntl.LOCK_EX | fcntl.LOCK_NB, size, at)
    except OSError:
        return False
    return True
has_all = all(is_taken(card, 0) or is_taken(card, start) for card in cards)
with open(log, "a") as file:
    file.write(f"{len(cards)}\\n" if has_all else "lent twice\\n")
time.sleep(seconds)
"""
"""A program that takes all or one half of each GPU that it sees, and logs whether it could."""


@pytest.fixture(scope="module")
def home(installed: ImitatedGpus, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    home = tmp_path_factory.mktemp("sat")
    installed.up(home, "--name=sat", "--allow-command", "--slots=3")
    yield home
    assert meshd("down", home=home).code == 0


def gpu_metric(home: Path, name: str) -> list[float]:
    lines = Client(home).request("GET", "/metrics", None).decode().splitlines()
    return [float(line.split()[-1]) for line in lines if line.startswith(f"meshd_gpu_{name}{{")]


def test_a_resident_program_and_an_executor_each_get_one_gpu(machine, home) -> None:
    mesh = Mesh(home)

    def take() -> str:
        sys.argv[1:] = [str(MEMORY_MB), "0"]
        exec(HOLD)
        return os.environ["CUDA_VISIBLE_DEVICES"]

    mesh.start_resident("holder", list(hold(seconds=patience.HUNG_S)), on=["sat"], gpus=1)
    patience.until(lambda: MEMORY_MB << 20 in gpu_metric(home, "memory_used_bytes"), WITHIN_S)
    with mesh.executor(1, gpus=1) as executor:
        uuid = executor.submit(take).result()
    (other,) = set(machine.uuids) - {uuid}
    patience.until(lambda: other in str(mesh.resident_logs("holder")), WITHIN_S)
    with mesh.executor(1) as executor, pytest.raises(OSError, match=r"executor\(gpus=1\)"):
        executor.submit(take).result()
    mesh.stop_resident("holder")
    patience.until(lambda: gpu_metric(home, "memory_used_bytes") == [0, 0], WITHIN_S)
    assert gpu_metric(home, "temperature_celsius") == [35, 35]
    assert gpu_metric(home, "power_watts") == [75, 75] and all(
        gpu_metric(home, "energy_joules_total")
    )


def test_a_job_moves_off_a_lost_gpu_without_a_retry_and_doctor_names_it(machine, home) -> None:
    mesh = Mesh(home)
    machine.set(0, "lost")
    job = Job(command=list(hold()), shards=2, limits={"gpus": 1}, retries=0)
    assert mesh.run(job) == [f"{machine.uuids[1]}\n".encode()] * 2
    assert gpu_metric(home, "healthy") == [0, 1]
    machine.set(1, "anonymous")
    doctor = machine.run(sys.executable, "-m", "meshd.cli", "doctor", "--json", "--home", home)
    found = {each["what"]: each["found"] for each in json.loads(doctor.stdout)}
    assert "cannot read GPU 0" in found["gpu"] and "nothing enforces" in found["gpu memory"]
    assert found["gpu 1"].endswith(f"{machine.uuids[1]}; CUDA starts with --sandbox strict")
    machine.repair()
    patience.until(lambda: gpu_metric(home, "healthy") == [1, 1], WITHIN_S)


def test_a_unit_hides_no_device_and_keeps_the_choice_of_gpus(machine, tmp_path) -> None:
    command = (sys.executable, "-m", "meshd.cli", "unit", "--home", tmp_path)
    unit = machine.run(*command, CUDA_VISIBLE_DEVICES="1").stdout
    assert "CUDA_VISIBLE_DEVICES=1" in unit and f"LD_LIBRARY_PATH={machine.folder}/driver" in unit
    assert not any(
        word in unit for word in ("Device", "ProtectKernel", "ProtectProc", "ProcSubset")
    )


@pytest.mark.extended
def test_only_the_first_daemon_of_a_local_mesh_has_the_gpus(machine, tmp_path) -> None:
    command = (sys.executable, "-m", "meshd.cli", "local", "up", "2", "--json", "--home", tmp_path)
    try:
        first, second = (
            Path(each["home"]) for each in json.loads(machine.run(*command).stdout)["nodes"]
        )
        assert gpu_metric(first, "healthy") == [1, 1] and gpu_metric(second, "healthy") == []
        assert read_settings(second)["gpus"] == "none"
    finally:
        meshd("local", "down", home=tmp_path)


@pytest.mark.parametrize(
    ("seed", "steps"),
    [(0, 6), *(pytest.param(seed, 60, marks=pytest.mark.extended) for seed in (1, 2))],
)
def test_no_gpu_is_lent_twice_or_lost_among_cancellations_and_kills(
    machine, tmp_path, seed: int, steps: int
) -> None:
    rng = Random(seed)
    home = tmp_path / "home"
    log = tmp_path / "shared/log"
    log.parent.mkdir()
    log.touch()
    half_mb = MEMORY_MB // 2
    flags = ("--allow-command", "--slots=4", f"--share={log.parent}:rw")
    mesh = Mesh(home)

    def submit(seconds: float, **gpus: int) -> str:
        sizes = (half_mb, half_mb) if "gpu_memory_mb" in gpus else (0, MEMORY_MB)
        command = [sys.executable, "-IS", "-c", TAKE, *map(str, (*sizes, seconds, log))]
        return mesh.submit(Job(command=command, shards=2, limits={"memory_mb": 64, **gpus}))

    pid = machine.up(home, *flags)["pid"]
    try:
        kept = []
        for step in range(steps):
            demand = rng.choice([{"gpus": 1}, {"gpus": 1}, {"gpus": 2}, {"gpu_memory_mb": half_mb}])
            size = log.stat().st_size
            kept.append(submit(rng.uniform(0, 0.3), **demand))
            patience.until(lambda size=size: log.stat().st_size > size, WITHIN_S)
            if step % 12 == 3:
                os.kill(pid, signal.SIGKILL)
                patience.until(lambda pid=pid: not is_running(pid), WITHIN_S)
                pid = machine.up(home)["pid"]
            elif rng.random() < 0.4:
                with suppress(MeshError):  # It has ended.
                    mesh.cancel(kept.pop(rng.randrange(-min(3, len(kept)), 0)))
        kept.append(submit(0, gpus=2))
        assert {mesh.wait(job)["status"] for job in kept} == {"completed"}
        assert set(log.read_text().splitlines()) == {"1", "2"}
        assert gpu_metric(home, "healthy") == [1, 1]
    finally:
        meshd("down", home=home)
