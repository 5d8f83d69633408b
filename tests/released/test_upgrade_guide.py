"""The steps of docs/guide/upgrade.md take three working daemons to this commit and back."""

from __future__ import annotations

import json
import os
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
from tests.cli.conftest import meshd
from tests.patience import HUNG_S, until
from tests.released.mixed_mesh import RELEASES, ROOT, released_tree

pytestmark = [pytest.mark.long, pytest.mark.extended]

*_, LATEST = RELEASES

SHARDS = 4
"""Number of shards in each job. It exceeds the number of nodes, so some shards are queued."""


class Machine:
    """A home and an installation of meshd, which is a link to the source of one release."""

    def __init__(self, folder: Path, name: str) -> None:
        self.name = name
        self.home = folder / name
        self.installation = folder / f"{name}-installation"

    def install(self, tree: Path) -> None:
        self.installation.unlink(missing_ok=True)
        self.installation.symlink_to(tree)

    def run(self, *words: str) -> Any:
        """Run a command of the installed release, which must succeed, and return its JSON."""
        done = subprocess.run(
            [sys.executable, "-P", "-m", "meshd.cli", *words, "--json", "--home", self.home],
            env=os.environ | {"PYTHONPATH": str(self.installation)},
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
        shards = [{"command": ["sh", "-c", f"{script}; echo {job} {n}"]} for n in range(SHARDS)]
        spec = {"name": job, "kind": "command", "shards": shards, "sink": sink.name}
        Client(self.home).post("/v1/jobs", spec=spec | {"deadline_s": 3_600}, id=job)


@pytest.fixture
def machines(tmp_path: Path) -> Iterator[list[Machine]]:
    machines = [Machine(tmp_path, name) for name in "abc"]
    try:
        for machine in machines:
            machine.install(released_tree(LATEST))
            machine.run("up", "--detach", "--name", machine.name, "--allow-command", "--slots=2")
        for number, machine in enumerate(machines):
            address = Mesh(machines[number - 1].home).status()["addresses"][0]
            Client(machine.home).post("/v1/connect", address=address)
        for machine in machines:
            machine.await_others()
        yield machines
    finally:
        for machine in machines:
            meshd("down", home=machine.home)


def roll(machines: list[Machine], tree: Path, version: str, label: str) -> dict[str, Machine]:
    """Move each machine to a release while jobs run, and return the sink of each job.

    One job cannot end before the last machine has moved. Each machine also accepts a short job
    just before its daemon stops, when every machine publishes a file for the standing job. The
    second machine uses `meshd restart`.
    """
    gate = machines[0].home.parent / label
    sinks = {f"{label}-long": machines[2]}
    machines[0].submit(f"{label}-long", machines[2], f"until [ -e '{gate}' ]; do sleep 1; done")
    for number, machine in enumerate(machines):
        job = f"{label}-{machine.name}"
        sinks[job] = machines[number - 1]
        machine.submit(job, sinks[job], "sleep 1")
        for camera in machines:
            Mesh(camera.home).publish(f"raw/{job}", f"{job} {camera.name}".encode())
        if number == 1:
            machine.install(tree)
            machine.run("restart")
        else:
            machine.run("down")
            machine.install(tree)
            machine.run("up", "--detach")
        machine.await_others()
        machine.run("doctor")
        assert Mesh(machine.home).status()["version"] == version
    gate.touch()
    return sinks


def check_standing_results(home: Path, files: list[bytes]) -> None:
    """Check that the standing job has delivered one copy of each file."""
    client = Client(home)
    path = standing_path("copy", "/results")
    until(lambda: len(client.get(path)["results"]) >= len(files), 120)
    assert sorted(client.blob(row["cid"]) for row in client.get(path)["results"]) == sorted(files)


def test_jobs_in_flight_survive_a_rolling_upgrade_and_a_rollback(machines: list[Machine]) -> None:
    sinks: dict[str, Machine] = {}
    copy = Job(command=["sh", "-c", "sleep 1; cat"])
    Mesh(machines[0].home).start_standing("copy", copy, "raw/*", list("abc"))
    for tree, version, label in (
        (ROOT, installed_version(), "upgrade"),
        (released_tree(LATEST), RELEASES[LATEST].reported, "rollback"),
    ):
        sinks |= roll(machines, tree, version, label)
        for job, sink in sinks.items():
            expected = "".join(f"{job} {n}\n" for n in range(SHARDS))
            words = ("job", "result", job)
            until(lambda w=words, s=sink, e=expected: meshd(*w, home=s.home).out == e, 120)
        files = [f"{job} {name}".encode() for job in sinks if "long" not in job for name in "abc"]
        check_standing_results(machines[0].home, files)
    for machine in machines:
        log = (machine.home / "daemon.log").read_text(encoding="utf-8")
        assert [word for word in ("Traceback", "row-set-aside", "bad-") if word in log] == []
