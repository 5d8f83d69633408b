"""Tests of `meshd local up` and `meshd local down`."""

import socket
from pathlib import Path

import psutil
import pytest

from meshd.client.local_mesh import FOLDER, MARKER, home_to_use, local_folder, node_homes
from tests.cli.conftest import meshd


def test_client_prefers_a_daemon_in_the_default_home_to_the_local_mesh(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)  # A relative path fits into a socket's address.
    home = Path()
    assert home_to_use(home) == home
    (home / FOLDER).mkdir()
    assert home_to_use(home) == home
    (home / FOLDER / MARKER).touch()
    assert home_to_use(home) == home / FOLDER / "node-1"
    with socket.socket(socket.AF_UNIX) as server:
        server.bind("api.sock")
        server.listen()
        assert home_to_use(home) == home
    assert home_to_use(home) == home / FOLDER / "node-1"  # A killed daemon leaves its socket.


def test_local_mesh_is_found_from_the_home_of_any_of_its_nodes(tmp_path: Path) -> None:
    for name in (MARKER, "node-10", "node-2", "node-x"):
        (tmp_path / name).touch()
    assert [home.name for home in node_homes(tmp_path)] == ["node-2", "node-10"]
    assert local_folder(tmp_path / "node-2") == tmp_path


@pytest.mark.long
def test_local_commands_leave_a_folder_alone_that_they_did_not_create(tmp_path: Path) -> None:
    (tmp_path / FOLDER).mkdir()
    (tmp_path / FOLDER / "notes").touch()
    assert "[bad-home]" in meshd("local", "up", home=tmp_path).err
    assert meshd("local", "down", "--json", home=tmp_path).json["removed"] == []
    assert [path.name for path in (tmp_path / FOLDER).iterdir()] == ["notes"]


@pytest.mark.long
@pytest.mark.extended
def test_local_mesh_runs_commands_without_setup_and_leaves_nothing_behind(tmp_path: Path) -> None:
    default = {"XDG_DATA_HOME": str(tmp_path)}
    home = tmp_path / "meshd"
    home.mkdir()
    (home / "config.toml").write_text("slots = 0\n")
    try:
        started = meshd("local", "up", "2", "--json", MESHD_LISTEN="127.0.0.2:0", **default)
        assert "MESHD_LISTEN does not apply" in started.err
        rows = meshd("nodes", "--json", **default).json
        assert [(row["name"], row["slots"]) for row in rows] == [("node-1", 1), ("node-2", 1)]
        assert meshd("job", "run", "--shards", "2", "--", "echo", "hi", **default).out == "hi\nhi\n"
        assert meshd("local", "up", "2", "--json", **default).json == started.json
        assert "already has 2 daemons" in meshd("local", "up", "1", **default).err
        processes = [psutil.Process(node["pid"]) for node in started.json["nodes"]]
    finally:
        removed = meshd("local", "down", "--json", **default)
    assert removed.json["removed"] == ["node-1", "node-2"]
    _, alive = psutil.wait_procs(processes, timeout=5)
    assert all(process.status() == psutil.STATUS_ZOMBIE for process in alive)
    # The personal operator stays, because it also certifies the user's other daemons.
    assert sorted(path.name for path in home.iterdir()) == ["config.toml", "operator"]
