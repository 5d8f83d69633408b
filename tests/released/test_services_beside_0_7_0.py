"""Services through an upgrade from real daemons of release 0.7.0, and through a rollback."""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest

from meshd.client import Job
from protocols.errors import MeshError
from tests.cli.conftest import meshd
from tests.released.mixed_mesh import MixedMesh
from tests.released.mixed_services import ECHO, TENFOLD, ask, move, start

pytestmark = [pytest.mark.long, pytest.mark.extended]


@pytest.fixture
def mesh(tmp_path: Path) -> Iterator[MixedMesh]:
    with closing(MixedMesh(tmp_path, "0.7.0")) as mesh:
        yield mesh
        for fault in ("unknown-message", "bad-message", "Traceback"):
            assert fault not in mesh.logs()


def flood(mesh: MixedMesh, service: str, count: int) -> None:
    """Send many requests, whose ids are their numbers."""
    with ThreadPoolExecutor(32) as pool:
        list(pool.map(lambda n: mesh["a"].ask_service(service, "x", id=str(n)), range(count)))


def check_old_limits(mesh: MixedMesh, service: str) -> None:
    with pytest.raises(MeshError, match="upgrade"):
        mesh["a"].update_service(service, Job(command=TENFOLD))
    shown = meshd("service", "show", service, home=mesh.folder / "a").out
    assert "256" in shown and "upgrade" in shown, shown


def test_stored_services_work_unchanged_and_gain_the_rest_with_the_last_upgrade(mesh: MixedMesh):
    move(mesh, "abc", released=True)
    start(mesh, "plain", 1)
    start(mesh, "bank")
    start(mesh, "verified", verify="dup")
    assert ask(mesh, "plain") == ask(mesh, "bank", "first") == "1"

    move(mesh, "a", released=False)
    assert ask(mesh, "bank", "first") == "1"
    assert ask(mesh, "plain") == ask(mesh, "bank", "second") == "2"
    check_old_limits(mesh, "bank")

    move(mesh, "bc", released=False)
    assert ask(mesh, "bank", "third") == "3"
    assert mesh["a"].service("bank")["ids_max"] >= 20_000
    for service in ("plain", "bank", "verified"):
        mesh["a"].update_service(service, Job(command=TENFOLD))
    assert [ask(mesh, "bank", id, "c") for id in ("first", "second", "new")] == ["1", "2", "13"]
    assert (ask(mesh, "plain"), ask(mesh, "verified")) == ("12", "10")
    assert "row-set-aside" not in mesh.logs()


def test_an_old_guardian_prevents_updates_answers_and_more_ids(mesh: MixedMesh):
    move(mesh, "ab", released=False)
    move(mesh, "c", released=True)
    start(mesh, "bank")
    start(mesh, "echo", command=ECHO)
    check_old_limits(mesh, "bank")
    for at in "ac":
        with pytest.raises(MeshError) as refusal:
            ask(mesh, "echo", at=at)
        assert refusal.value.code in ("old-guardian", "answers-unsupported")
    flood(mesh, "bank", 270)
    detail = mesh["a"].service("bank")
    assert detail["ids"] == detail["ids_max"] == 256

    assert meshd("down", home=mesh.folder / "a").code == 0  # The majority now needs the old node.
    assert ask(mesh, "bank", "last", "c") == ask(mesh, "bank", "last", "b") == "271"
    assert "bad-row" not in mesh.logs()


def test_a_rollback_runs_no_outdated_program_and_forgets_no_id_in_silence(mesh: MixedMesh):
    move(mesh, "abc", released=False)
    start(mesh, "plain", 1)
    for service in ("untouched", "updated", "sealed", "prepared"):
        start(mesh, service)
    for service in ("plain", "updated", "prepared"):
        mesh["a"].update_service(service, Job(command=TENFOLD))
    assert ask(mesh, "untouched", "first") == ask(mesh, "sealed", "first") == "1"
    flood(mesh, "sealed", 530)
    assert ask(mesh, "prepared") == "10"
    mesh["a"].stop_service("prepared")
    mesh["a"].service_state("prepared", mesh.folder / "saved")

    move(mesh, "c", released=True)
    assert ask(mesh, "updated", "first") == "10"
    assert mesh["a"].ask_service("sealed", "x", id="first")["is_forgotten"]

    move(mesh, "ab", released=True)
    assert ask(mesh, "plain") == "10"
    assert [ask(mesh, "untouched", id) for id in ("first", "second")] == ["1", "2"]
    for service in ("updated", "sealed"):
        with pytest.raises(MeshError) as refusal:
            mesh["a"].ask_service(service, "x", id="first", wait_s=5)
        assert refusal.value.code == "no-quorum"
    assert "row-set-aside" in mesh.logs()

    script = "read n || read n <saved; echo $((n + $#))"  # The upgrade guide advises this.
    resumed = Job(command=("sh", "-c", script, "resumed"), files=["saved"])
    mesh["a"].start_service("prepared", resumed, guardians=3, folder=mesh.folder)
    assert ask(mesh, "prepared") == "11"
