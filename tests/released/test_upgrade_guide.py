"""The steps of docs/guide/upgrade.md take three working daemons to this commit and back.

Jobs, a standing job, services, a resident program and large transfers run while each one moves.
"""

import json
import os
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from meshd.base.distribution import installed_version
from meshd.client import Job, Mesh
from meshd.client.connection import Client
from meshd.client.standing import standing_path
from meshd.host.adapters.trust_files import ADOPTED
from tests.cli.conftest import WITHIN_S, meshd
from tests.cli.ledger_program import LEDGER
from tests.patience import HUNG_S, until
from tests.released.diary_program import LOUD_DIARY, add_to_diary, await_status, deploy
from tests.released.large_transfer import MARK_RUNS, RATE_MBPS, SIZE_BYTES, LargeTransfer
from tests.released.mixed_mesh import (
    LATEST,
    NO_TELEMETRY,
    RELEASES,
    ROOT,
    allow_only,
    certify,
    released_tree,
)

pytestmark = [pytest.mark.long, pytest.mark.extended]

SLOTS = 3
"""Number of slots of each node."""

LONG_SHARDS = SLOTS - 1
"""Number of shards in a job that lasts while all nodes move. They leave a slot for services."""

SHARDS = 8
"""Number of shards in the other jobs. It exceeds the free slots, so some shards are queued."""

RECENT_JOBS = 4
"""Number of ended jobs that a daemon keeps in memory here, instead of a thousand."""

EARLY_ARCHIVING = f"""
import sys
if "up" in sys.orig_argv:
    from meshd.scheduler.jobs import archive
    archive.RECENT_JOBS_MAX = {RECENT_JOBS}
"""
"""The part of the daemons' `sitecustomize.py` that applies `RECENT_JOBS`."""

OLD_JOBS = [f"old-{number}" for number in range(2 * RECENT_JOBS)]
"""The ids of jobs that end between the upgrade and the rollback. The first ones are archived."""

ENTRIES = [f"entry-{number}" for number in range(20)]
"""Enough requests to make a service with guardians seal a batch of their ids."""


def shards_of(job: str) -> range:
    return range(LONG_SHARDS if job.endswith("long") else SHARDS)


class Machine:
    """A home and an installation of meshd, which is a link to the source of one release."""

    def __init__(self, folder: Path, name: str) -> None:
        self.name = name
        self.home = folder / name
        self.installation = folder / f"{name}-installation"

    def install(self, tree: Path) -> None:
        self.installation.unlink(missing_ok=True)
        self.installation.symlink_to(tree)

    def run(self, *words: str, program: tuple[str, ...] = ()) -> Any:
        """Run a command of the installed release, which must succeed, and return its JSON."""
        options = ("--json", "--home", self.home)
        path = f"{self.home.parent / 'site'}:{self.installation}"
        done = subprocess.run(
            [sys.executable, "-P", "-m", "meshd.cli", *words, *options, *program],
            env=os.environ | {"PYTHONPATH": path, "MESHD_SHARE": str(self.home.parent)},
            cwd=self.home.parent,
            capture_output=True,
            timeout=HUNG_S,
            check=False,
        )
        assert done.returncode == 0, (words, done.stdout, done.stderr)
        return json.loads(done.stdout)

    def await_others(self) -> None:
        nodes = Mesh(self.home).nodes
        until(lambda: sum(bool(node["reachable"] and node["slots"]) for node in nodes()) == 3, 60)

    def submit(self, job: str, sink: Machine, script: str) -> None:
        shards = [{"command": ["sh", "-c", f"{script}; echo {job} {n}"]} for n in shards_of(job)]
        spec = {"name": job, "kind": "command", "shards": shards, "sink": sink.name}
        patience = {"deadline_s": 3_600, "limits": {"wall_s": 3_600}}
        Client(self.home).post("/v1/jobs", spec=spec | patience, id=job)

    def start_ledger(self, name: str, *options: str) -> None:
        """Start a ledger service whose region is the whole Earth."""
        place = ("--region", "London", "--radius-km", "20040", "--interval", "10m")
        options = options or ("--guardians", "1")
        self.run("service", "run", name, *place, *options, program=("--", *LEDGER))

    def append(self, ledger: str, entry: str) -> list[str]:
        """Add an entry to a ledger service, and return all of its entries."""
        return Mesh(self.home).ask_service(ledger, entry, wait_s=WITHIN_S)["text"].split()


def adopt(machines: list[Machine]) -> None:
    """Run the command that `meshd doctor` prints, and give its file to each machine."""
    findings = meshd("doctor", "--json", home=machines[0].home).json
    (command,) = (line for each in findings if each["what"] == "trust" for line in each["commands"])
    for_all = machines[0].home.parent / ADOPTED
    assert meshd(*shlex.split(command)[1:], "--out", str(for_all)).code == 0
    for machine in machines:
        shutil.copy(for_all, machine.home)


@pytest.fixture(params=["open", "closed"])
def machines(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[list[Machine]]:
    machines = [Machine(tmp_path, name) for name in "abc"]
    (tmp_path / "site").mkdir()
    (tmp_path / "site/sitecustomize.py").write_text(NO_TELEMETRY + EARLY_ARCHIVING + MARK_RUNS)
    try:
        for number, machine in enumerate(machines, 1):
            machine.install(released_tree(LATEST))
            site = ("--constellation", "iridium", "--satellite", f"iridium-1-{number}")
            work = ("--allow-command", f"--slots={SLOTS}", f"--emulate-rate-mbps={RATE_MBPS}")
            if request.param == "closed":
                certify(machine.home, site)
            else:
                allow_only(machine.home, [each.home for each in machines])
            machine.run("up", "--detach", "--name", machine.name, *site, *work)
        for number, machine in enumerate(machines):
            address = Mesh(machines[number - 1].home).status()["addresses"][0]
            Client(machine.home).post("/v1/connect", address=address)
        for machine in machines:
            machine.await_others()
        if request.param == "open":
            adopt(machines)
        yield machines
    finally:
        for machine in machines:
            meshd("down", home=machine.home)
            shutil.rmtree(machine.home / "blobs", ignore_errors=True)  # They take gigabytes.


def write_diary(sender: Machine, word: str) -> list[str]:
    """Add a word to the diaries on `a` and `c`, which must agree, and return all of their words."""
    mesh = Mesh(sender.home)
    first, second = (add_to_diary(mesh, f"{word} ".encode(), on=node) for node in "ac")
    assert first == second
    return first.decode().split()


def move(machines: list[Machine], number: int, tree: Path, job: str) -> None:
    """Move a machine to a release in the middle of a large transfer, and check its bytes.

    The first machine is the source of its transfer, and the others are sinks. The second machine
    uses `meshd restart`. The pieces must travel in runs.
    """
    machine = machines[number]
    source, sink = (machines[each] for each in ((0, 1), (2, 1), (0, 2))[number])
    transfer = LargeTransfer(source.home, sink.home)
    transfer.start()
    transfer.await_progress(in_runs=True)
    machine.submit(job, machines[number - 1], "sleep 1")
    for camera in machines:
        Mesh(camera.home).publish(f"raw/{job}", f"{job} {camera.name}".encode())
    if number == 1:
        machine.install(tree)
        machine.run("restart")
    else:
        machine.run("down")
        assert transfer.received_bytes < SIZE_BYTES
        machine.install(tree)
        machine.run("up", "--detach")
    machine.await_others()
    if machine is sink:
        transfer.resume()
    transfer.check_bytes()


def roll(
    machines: list[Machine], tree: Path, version: str, label: str, guarded: str
) -> dict[str, Machine]:
    """Move each machine to a release while jobs run, and return the sink of each job.

    One job cannot end before the last machine has moved. Each machine also accepts a short job
    just before its daemon stops, when every machine publishes a file for the standing job. After
    each move, the service `plain` gets an entry, and so do the service with guardians that
    `guarded` names and the resident program `diary`.
    """
    gate = machines[0].home.parent / label
    sinks = {f"{label}-long": machines[2]}
    machines[0].submit(f"{label}-long", machines[2], f"until [ -e '{gate}' ]; do sleep 1; done")
    for number, machine in enumerate(machines):
        job = f"{label}-{machine.name}"
        sinks[job] = machines[number - 1]
        move(machines, number, tree, job)
        machine.run("doctor")
        assert Mesh(machine.home).status()["version"] == version
        machines[0].append("plain", job)
        machine.append(guarded, job)
        write_diary(machine, job)
    gate.touch()
    return sinks


def check_standing_results(home: Path, files: list[bytes]) -> None:
    """Check that the standing job has delivered one copy of each file."""
    client = Client(home)
    path = standing_path("copy", "/results")
    until(lambda: len(client.get(path)["results"]) >= len(files), 120)
    assert sorted(client.blob(row["cid"]) for row in client.get(path)["results"]) == sorted(files)


def check_work(origin: Machine, sinks: dict[str, Machine]) -> None:
    """Check the results of the jobs and the standing job, and the state of the service."""
    for job, sink in sinks.items():
        expected = "".join(f"{job} {n}\n" for n in shards_of(job))
        words = ("job", "result", job)
        until(lambda w=words, s=sink, e=expected: meshd(*w, home=s.home).out == e, 120)
    moves = [job for job in sinks if "long" not in job]
    files = [f"{job} {name}".encode() for job in moves for name in "abc"]
    check_standing_results(origin.home, files)
    assert origin.append("plain", " ") == ["first", *moves]


def archive_jobs(machine: Machine) -> None:
    """Run `OLD_JOBS`. That the first has lost its log shows that it is archived."""
    mesh = Mesh(machine.home)
    for job in OLD_JOBS:
        mesh.run(Job(command=["sh", "-c", f"echo {job}; echo log >&2"]), job)
        until(lambda job=job: list(mesh.logs(job)), WITHIN_S)
    assert list(mesh.logs(OLD_JOBS[0])) == []


def check_old_jobs(machine: Machine) -> None:
    for job in OLD_JOBS:
        assert Mesh(machine.home).job(job)["status"] == "completed"
        assert meshd("job", "result", job, home=machine.home).out == f"{job}\n"


def versions_of(origin: Mesh) -> list[int]:
    return [each["version"] for each in origin.resident_history("diary")]


def await_states(origin: Mesh, state: str) -> None:
    """Wait until all nodes of the diary have a state at an origin."""
    until(lambda: {node["state"] for node in origin.resident("diary")["nodes"]} == {state}, 120)


def update_and_take_over(former: Mesh, origin: Mesh) -> None:
    """Give the diary a history at its first origin, take it over, and give it another."""
    deploy(former.update_resident, "diary", LOUD_DIARY, canary=["a", "c"])
    await_status(former, "diary", "running")
    former.update_resident("diary", env={"BROKEN": "1"}, canary=["a", "c"])
    await_states(former, "rolled-back")
    assert versions_of(former) == [1, 2, 3]
    deploy(origin.start_resident, "diary", on=["a", "c"], take_over=True)
    await_status(origin, "diary", "running")
    deploy(origin.update_resident, "diary", LOUD_DIARY, canary=["a", "c"], secrets={"KEY": "k" * 9})
    await_status(origin, "diary", "running")
    await_status(former, "diary", "taken-over")


def check_origins_after_rollback(former: Mesh, origin: Mesh) -> None:
    """Check that the last release obeys the diary's new origin, and not its former one."""
    await_states(former, "taken-over")
    deploy(origin.update_resident, "diary", env={"NEW": "1"}, canary=["a", "c"])
    await_status(origin, "diary", "running")


def check_origins_after_second_upgrade(former: Mesh, origin: Mesh) -> None:
    """Check that the history has outlasted the rollback, and that `rm` deletes nothing of it."""
    assert versions_of(origin) == [1, 2, 3]
    former.stop_resident("diary")
    former.remove_resident("diary")
    until(lambda: not former.residents(), WITHIN_S)
    origin.revert_resident("diary", 2, canary=["a", "c"], secrets={"KEY": "k" * 9})
    await_status(origin, "diary", "running")


def test_running_work_survives_a_rolling_upgrade_and_a_rollback(machines: list[Machine]):
    a, b, c = machines
    former, origin = Mesh(b.home), Mesh(c.home)
    deploy(former.start_resident, "diary", on=["a", "c"])
    copy = Job(command=["sh", "-c", "sleep 1; cat"])
    Mesh(a.home).start_standing("copy", copy, "raw/*", list("abc"))
    a.start_ledger("plain")
    a.append("plain", "first")
    a.start_ledger("busy", "--guardians", "3")
    b.append("busy", "first")
    await_status(former, "diary", "running")
    sinks = roll(machines, ROOT, installed_version(), "upgrade", "busy")
    check_work(a, sinks)
    for entry in ENTRIES:
        saved = c.append("busy", entry)
    assert saved == ["first", "upgrade-a", "upgrade-b", "upgrade-c", *ENTRIES]
    pages = ["upgrade-a", "upgrade-b", "upgrade-c", "upgraded"]
    assert write_diary(b, "upgraded") == pages

    update_and_take_over(former, origin)
    archive_jobs(a)
    for name in ("stopped", "guarded"):
        a.start_ledger(name, "--guardians", "3")
        assert b.append(name, "before") == ["before"]
    c.run("service", "stop", "stopped")
    sinks |= roll(machines, released_tree(LATEST), RELEASES[LATEST].reported, "rollback", "guarded")
    check_work(a, sinks)
    check_old_jobs(a)
    entries = ["before", "rollback-a", "rollback-b", "rollback-c", "between"]
    assert b.append("guarded", "between") == entries
    assert b.append("busy", "resumed") == [*saved, "resumed"]
    check_origins_after_rollback(former, origin)
    pages += ["ROLLBACK-A", "ROLLBACK-B", "ROLLBACK-C", "between"]
    assert write_diary(b, "between") == pages

    for machine in machines:
        machine.install(ROOT)
        machine.run("restart")
        machine.await_others()
    assert c.append("guarded", "after") == [*entries, "after"]
    assert c.append("busy", "after") == [*saved, "resumed", "after"]
    assert Mesh(a.home).service("stopped")["status"] == "stopped"
    check_old_jobs(a)
    check_origins_after_second_upgrade(former, origin)
    assert write_diary(b, "after") == [*pages, "AFTER"]
    for machine in machines:
        log = (machine.home / "daemon.log").read_text(encoding="utf-8")
        assert [word for word in ("Traceback", "bad-", "row-set-aside") if word in log] == []
