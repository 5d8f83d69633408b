"""Services that real daemons of release 0.8.0 have started, through upgrades and rollbacks."""

from __future__ import annotations

import math
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import psutil
import pytest

from meshd.client import Job, MeshError
from meshd.host.adapters.lost_store import STORE
from protocols.service import NEVER_S
from tests.cli.conftest import WITHIN_S, meshd
from tests.patience import until
from tests.released.mixed_mesh import MixedMesh
from tests.released.mixed_services import COUNTER, ECHO, TENFOLD, ask, move, start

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


def crash(mesh: MixedMesh, names: str) -> None:
    """Kill some daemons at once, and leave them for `move` to start."""
    daemons = [psutil.Process(mesh.facts.pop(name)["pid"]) for name in names]
    for daemon in daemons:
        daemon.kill()
    until(lambda: all(map(has_exited, daemons)), WITHIN_S)


def has_exited(process: psutil.Process) -> bool:
    try:
        return process.status() == psutil.STATUS_ZOMBIE and process.num_threads() == 1
    except psutil.NoSuchProcess:
        return True


def start_on_demand(mesh: MixedMesh, service: str, guardians: int) -> None:
    mesh["a"].start_service(service, Job(command=COUNTER), every_s=math.inf, guardians=guardians)


def count_to(mesh: MixedMesh, service: str, last: int) -> str:
    """Send requests whose ids are their numbers, and return the CID of the last state."""
    for number in range(1, last + 1):
        answer = mesh["a"].ask_service(service, "x", id=str(number), wait_s=WITHIN_S)
        assert int(answer["text"]) == number
    return answer["state"]


def stored_keys(mesh: MixedMesh, at: str) -> str:
    with closing(sqlite3.connect(f"file:{mesh.folder / at / STORE}?mode=ro", uri=True)) as store:
        return " ".join(key for (key,) in store.execute("SELECT CAST(key AS TEXT) FROM rows"))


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


def test_an_orderly_rollback_keeps_busy_services_and_revives_no_removed_one(mesh: MixedMesh):
    move(mesh, "abc", released=False)
    start(mesh, "gone", 1)
    assert ask(mesh, "gone") == "1"
    for service in ("bank", "gone"):
        mesh["a"].stop_service(service)
        mesh["a"].remove_service(service)
    start_on_demand(mesh, "plain", 1)
    start_on_demand(mesh, "busy", 3)
    assert ask(mesh, "plain") == "1"
    count_to(mesh, "busy", 20)
    for key in ("service-removed/", "service-runs", "/register/state/"):
        assert key in stored_keys(mesh, "a")

    for count, name in enumerate("bac", 21):
        move(mesh, name, released=True)
        assert [ask(mesh, "busy", id, name) for id in ("20", name)] == ["20", str(count)]
    intervals = {each["service"]: each["every_s"] for each in mesh["a"].services()}
    assert intervals == {"busy": NEVER_S, "plain": NEVER_S}
    start(mesh, "bank")
    start(mesh, "gone", 1)
    services = ("bank", "gone", "plain", "busy")
    assert [ask(mesh, each) for each in services] == ["1", "1", "2", "24"]

    move(mesh, "abc", released=False)  # The states in the rows are stale by now.
    assert [ask(mesh, each) for each in services] == ["2", "2", "3", "25"]


@pytest.mark.parametrize("is_leader_lost", [False, True])
def test_a_rollback_after_a_crash_has_the_latest_state_or_refuses(
    mesh: MixedMesh, is_leader_lost: bool
):
    move(mesh, "abc", released=False)
    start_on_demand(mesh, "busy", 3)
    state = count_to(mesh, "busy", 20)
    crash(mesh, "bca")
    move(mesh, "bc", released=True)
    assert not any(is_pinned(mesh, at, state) for at in "bc")  # They have it only in a row.
    with pytest.raises(MeshError) as refused:
        mesh["b"].ask_service("busy", "x", wait_s=12)  # This outlasts an election.
    assert refused.value.code == "no-quorum"
    with pytest.raises(MeshError) as refused:
        mesh["b"].service_state("busy", wait_s=3)
    assert refused.value.code == "blob-missing"

    if is_leader_lost:
        move(mesh, "bc", released=False)
    else:
        move(mesh, "a", released=True)
    assert [ask(mesh, "busy", id, "b") for id in ("20", "21")] == ["20", "21"]
