"""A service with guardians, and `meshd job logs`, in a mesh with a real daemon of release 0.6.0."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from meshd.client import Job
from protocols.errors import MeshError
from tests.cli.conftest import WITHIN_S, meshd
from tests.cli.ledger_program import LEDGER
from tests.patience import until
from tests.released.mixed_mesh import MixedMesh

pytestmark = [pytest.mark.long, pytest.mark.extended]

HANGING = Job(command=("sh", "-c", "echo on-stdout; echo on-stderr >&2; sleep 100"))
"""A job that writes to both streams, and then runs until it is cancelled."""


@pytest.fixture
def mesh(tmp_path: Path) -> Iterator[MixedMesh]:
    with closing(MixedMesh(tmp_path, "0.6.0")) as mesh:
        mesh.start("old", "--allow-command", released=True)
        yield mesh
        for fault in ("unknown-message", "bad-message", "Traceback"):
            assert fault not in mesh.logs()


def join(mesh: MixedMesh, name: str) -> None:
    """Add an upgraded node that runs no work, and whose only link is to the old node."""
    mesh.start(name, "--slots", "0", "--allow-command", released=False)
    mesh[name].connect(mesh.address("old"))
    until(lambda: all(len(mesh[each].nodes()) == len(mesh.facts) for each in mesh.facts), WITHIN_S)


def test_an_old_node_relays_and_runs_turns_but_knows_no_service(mesh: MixedMesh) -> None:
    options = ("--home", str(mesh.folder / "a"), "--region", "everywhere", "--guardians", "3")
    run = ("service", "run", "ledger", *options, "--interval", "10m", "--", *LEDGER)
    join(mesh, "a")
    join(mesh, "b")
    assert "too-few-guardians" in meshd(*run).err
    join(mesh, "c")
    started = meshd(*run)
    assert started.code == 0 and "warning" not in started.err, started

    def ask(node: str, text: str) -> list[str]:
        return mesh[node].ask_service("ledger", text, id=text, wait_s=WITHIN_S)["text"].split()

    assert ask("b", "one") == ask("c", "one") == ["one"]
    assert "unknown-service" in meshd("service", "ask", "ledger", "x", home=mesh.folder / "old").err

    mesh.start("a", "--slots", "0", released=True)  # The leader is rolled back.
    with pytest.raises(MeshError) as refusal:
        mesh["a"].service("ledger")
    assert refusal.value.code == "unknown-service"
    assert ask("b", "two") == ["one", "two"]
    assert mesh["c"].stop_service("ledger")["status"] == "stopped"


@pytest.mark.parametrize(
    ("coordinator", "warning"),
    [("new", "old: an earlier release of meshd cannot report"), ("old", "runs an earlier release")],
)
def test_job_logs_prints_stderr_and_says_why_stdout_is_missing(
    mesh: MixedMesh, coordinator: str, warning: str
) -> None:
    if coordinator == "new":
        join(mesh, "new")
    job = mesh[coordinator].submit(HANGING)
    until(lambda: list(mesh[coordinator].logs(job)), WITHIN_S)
    logs = meshd("job", "logs", job, home=mesh.folder / coordinator)
    assert logs.code == 0 and warning in logs.err, logs
    assert "old shard 0: on-stderr" in logs.out and "on-stdout" not in logs.out
    mesh[coordinator].cancel(job)
