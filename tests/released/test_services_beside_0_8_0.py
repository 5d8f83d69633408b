"""Services that real daemons of release 0.8.0 have started, through an upgrade and a removal."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from meshd.client import Job
from tests.cli.conftest import WITHIN_S, meshd
from tests.patience import until
from tests.released.mixed_mesh import MixedMesh
from tests.released.mixed_services import ECHO, TENFOLD, ask, move, start

pytestmark = [pytest.mark.long, pytest.mark.extended]


@pytest.fixture
def mesh(tmp_path: Path) -> Iterator[MixedMesh]:
    """Yield three daemons of the release, which guard a counter that has had one request."""
    with closing(MixedMesh(tmp_path, "0.8.0")) as mesh:
        move(mesh, "abc", released=True)
        start(mesh, "bank")
        assert ask(mesh, "bank", "first") == "1"
        yield mesh
        for fault in ("unknown-message", "bad-message", "bad-row", "row-set-aside", "Traceback"):
            assert fault not in mesh.logs()


def is_pinned(mesh: MixedMesh, at: str, cid: str) -> bool:
    return any(blob["cid"] == cid and blob["held_by"] for blob in mesh.client(at).get("/v1/blobs"))


def test_services_work_unchanged_at_each_step_of_an_upgrade(mesh: MixedMesh):
    start(mesh, "plain", 1)
    assert ask(mesh, "plain") == "1"

    move(mesh, "b", released=False)
    assert mesh["b"].service("bank")["leader_name"] == "a"  # A new node calls an old leader.
    assert [ask(mesh, "bank", id, "b") for id in ("first", "second")] == ["1", "2"]
    mesh["b"].update_service("bank", Job(command=TENFOLD))

    move(mesh, "a", released=False)
    assert ask(mesh, "plain") == "2"
    assert [ask(mesh, "bank", at=at) for at in "abc"] == ["12", "22", "32"]
    start(mesh, "echo", command=ECHO)
    assert mesh["a"].service("echo")["leader_name"] == "a"  # An old node calls a new leader.
    assert mesh["c"].ask_service("echo", "hello")["text"] == "hello"
    assert mesh["c"].service_logs("echo") == mesh["a"].service_logs("echo") == []
    mesh["c"].update_service("echo", Job(command=TENFOLD))
    assert mesh["c"].stop_service("echo")["status"] == "stopped"

    move(mesh, "c", released=False)
    assert [ask(mesh, "bank", id, "c") for id in ("first", "second", "last")] == ["1", "2", "42"]


@pytest.mark.parametrize("is_away", [False, True])
def test_a_removal_names_the_old_guardians_that_it_frees_later(mesh: MixedMesh, is_away: bool):
    move(mesh, "b", released=False)
    state = mesh["b"].service("bank")["state"]
    until(lambda: all(is_pinned(mesh, at, state) for at in "abc"), WITHIN_S)
    if is_away:
        assert meshd("down", home=mesh.folder / "c").code == 0
    mesh["b"].stop_service("bank")

    removal = meshd("service", "rm", "bank", home=mesh.folder / "b")
    assert removal.code == 0, removal.err
    until(lambda: not is_pinned(mesh, "b", state), WITHIN_S)
    if is_away:
        assert "no answer from c" in removal.err
        del mesh.facts["c"]
        move(mesh, "c", released=True)
    else:  # The release refuses to forget a service whose guardians still have a majority.
        assert "still takes space at a, c" in removal.err
        assert is_pinned(mesh, "a", state) and is_pinned(mesh, "c", state)
        move(mesh, "ac", released=False)
    until(lambda: not any(is_pinned(mesh, at, state) for at in "abc"), WITHIN_S)

    start(mesh, "bank")
    assert [ask(mesh, "bank", at=at) for at in "abc"] == ["1", "2", "3"]
