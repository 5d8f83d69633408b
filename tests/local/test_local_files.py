"""Tests of what a local mesh concludes from its logs, locks and layout, without any daemon."""

import os
import shutil
from pathlib import Path

import pytest

from meshd.host.adapters.home_lock import HomeLock
from meshd.host.adapters.log_file import LOG, LogFile
from meshd.local import logs
from meshd.local.layout import LocalLayout
from meshd.local.mesh import LAYOUT, LocalMesh, creating, remove_mesh
from meshd.local.process import LocalDaemon
from protocols.errors import MeshError


def test_logs_are_merged_by_time_and_followed_across_a_rotation(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def write(daemon: LocalDaemon, second: int, bytes_max: int = 1_000) -> None:
        daemon.home.mkdir(exist_ok=True)
        log = LogFile(daemon.home, json=daemon is b, bytes_max=bytes_max)
        log.write({"at": f"2026-01-01T00:00:0{second}.000Z", "event": "link-up"})

    def read(count: int) -> str:
        return " ".join(f"{x.node}{x.at.second}" for x in [next(lines) for _ in range(count)])

    monkeypatch.setattr(logs, "POLL_S", 0)
    a, b = (LocalDaemon(name, tmp_path / name) for name in "ab")
    write(b, 1)
    write(a, 2)
    write(b, 3)
    with (a.home / LOG).open("ab") as file:
        file.write(b"Traceback \xff\nhalf a li")
    lines = logs.merged_logs([a, b], follow=True)
    assert read(4) == "b1 a2 a2 b3"
    write(b, 4)
    write(b, 5, bytes_max=1)
    assert read(2) == "b4 b5"
    shutil.rmtree(tmp_path)
    assert list(lines) == []


def test_process_id_counts_only_while_the_home_is_locked(tmp_path: Path) -> None:
    daemon = LocalDaemon("a", tmp_path)
    with HomeLock(tmp_path):
        assert daemon.pid() == os.getpid()
    assert daemon.pid() is None


def test_interrupted_start_removes_only_a_new_mesh(tmp_path: Path) -> None:
    def launch(flags: object) -> None:
        raise KeyboardInterrupt

    folder = tmp_path / "mesh"
    for existed in (False, True):
        with pytest.raises(KeyboardInterrupt), creating(folder) as mesh:
            mesh.grow(LocalLayout.from_topology(2), None, launch)
        assert folder.exists() == existed
        with creating(folder):
            pass


def test_mesh_with_a_damaged_layout_can_be_removed(tmp_path: Path) -> None:
    with creating(tmp_path):
        (tmp_path / "node-1").mkdir()
        (tmp_path / LAYOUT).write_text("{")
    with pytest.raises(MeshError, match="meshd local down"):
        LocalMesh.from_folder(tmp_path)
    assert remove_mesh(tmp_path) == ["node-1"]


def test_daemon_that_does_not_answer_is_listed_but_fails_a_start(tmp_path: Path) -> None:
    with creating(tmp_path), HomeLock(tmp_path / "node-1"):
        mesh = LocalMesh.from_folder(tmp_path)
        assert mesh.view()[0][0]["state"] == "unresponsive"
        assert mesh.links.heal(None) == []
        with pytest.raises(MeshError, match="node-1 does not answer"):
            mesh.grow(mesh.layout, None, pytest.fail)
