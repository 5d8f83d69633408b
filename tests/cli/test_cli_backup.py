"""Tests `meshd backup`, `meshd restore` and `meshd up --restored` with real daemons."""

import json
import shutil
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from meshd.client import Mesh, local_mesh
from meshd.examples import DIGITS
from meshd.host.adapters.identity import load_or_create
from meshd.host.adapters.store import Store
from meshd.host.backup.home_files import matches
from tests import patience
from tests.cli.conftest import WITHIN_S, meshd, up
from tests.host.backup.listed_files import LISTED_FILES
from tests.host.backup.used_home import UsedHome

pytestmark = pytest.mark.long


@pytest.fixture(autouse=True)
def stop_daemons(tmp_path: Path) -> Iterator[None]:
    yield
    for lock in tmp_path.glob("*/lock"):
        meshd("down", home=lock.parent)


def run(home: Path, command: str, *more: object) -> Any:
    done = meshd(*command.split(), *map(str, more), MESHD_HOME=str(home))
    assert done.code == 0, done
    return done.json if "--json" in command else done.out


def submit(home: Path, job: str, script: str) -> None:
    file = home.parent / "job.json"
    command = ["sh", "-c", script]
    file.write_text(
        json.dumps({"name": job, "kind": "command", "command": command, "range": [0, 1]})
    )
    run(home, "job submit --detach --id", job, file)


def await_status(home: Path, job: str, status: str) -> None:
    patience.until(lambda: run(home, "job show --json", job)["status"] == status, WITHIN_S)


def back_up_under_load(home: Path, backup: Path) -> tuple[list[str], int]:
    """Back up while files and letters arrive. Return the letters, and how many came before."""
    sent: list[str] = []
    stop = threading.Event()

    def load() -> None:
        mesh = Mesh(home)
        while not stop.is_set() and len(sent) < 500:
            mesh.publish(f"load/{len(sent)}", b"load/%d" % len(sent) * 4_000)
            sent.append(mesh.send("a", b"hello"))

    with ThreadPoolExecutor(1) as pool:
        loading = pool.submit(load)
        try:
            patience.until(lambda: len(sent) > 3 or loading.done(), WITHIN_S)
            before = len(sent)
            run(home, "backup", backup)
        finally:
            stop.set()
        loading.result()
    return sent, before


def create_home(home: Path) -> None:
    with closing(Store(home / "store.db")) as store:
        store.open()
    load_or_create(home / "identity.key")
    (home / "blobs").mkdir()


def test_only_a_backup_of_the_local_mesh_is_restored_into_it(tmp_path: Path) -> None:
    default = tmp_path / "default"
    node = local_mesh.node_home(default / local_mesh.FOLDER, 1)
    create_home(node)
    (node.parent / local_mesh.MARKER).touch()
    run(default, "backup", tmp_path / "local")
    assert run(default, "restore --force --json", tmp_path / "local")["home"] == str(node)
    create_home(tmp_path / "other")
    run(tmp_path / "other", "backup", tmp_path / "foreign")
    assert run(default, "restore --force --json", tmp_path / "foreign")["home"] == str(default)


def test_a_restore_warns_that_withdrawn_access_is_back(tmp_path: Path) -> None:
    home = tmp_path / "a"
    create_home(home)
    (home / "users.json").write_text("{}")
    run(home, "backup", tmp_path / "backup")
    done = meshd("restore", str(tmp_path / "backup"), home=tmp_path / "new")
    assert done.code == 0 and "access is as it was at the backup (users)" in done.err


def test_a_restore_warns_unless_it_keeps_the_revocations(tmp_path: Path) -> None:
    with closing(UsedHome(tmp_path)) as home:
        home.back_up()
    for target, is_kept in ((home.path, True), (home.new, False)):
        done = meshd("restore", str(home.backup), "--force", "--json", home=target)
        assert done.json["revocations_kept"] is is_kept
        assert ("meshd operator revoke" in done.err) is not is_kept


@pytest.mark.extended
def test_an_operator_is_led_from_a_damaged_row_to_a_sound_backup(tmp_path: Path) -> None:
    home, nightly, other = (tmp_path / name for name in ("a", "nightly", "other"))
    up(home, "--name", "a")
    run(home, "letter send a 12:04:00")
    run(home, "down")
    run(home, "backup", nightly)
    store = home / "store.db"
    store.write_bytes(store.read_bytes().replace(b"12:04:00", b"12:05:00"))
    for folder in (nightly, other):
        done = meshd("backup", str(folder), "--force", home=home)
        assert done.code == 1 and "mail/" in done.err and "--discard-damaged-rows" in done.err
    assert "is intact" in run(home, "restore --check", nightly)
    checked = meshd("restore", "--check", str(other), home=home)
    assert checked.code == 1 and "is damaged" in checked.out
    assert run(tmp_path / "new", "restore --json", other)["damaged_rows"]
    assert "deleted 1 damaged row" in meshd("up", "-d", "--discard-damaged-rows", home=home).err
    assert run(home, "backup --force --json", nightly)["damaged_rows"] == []


def test_a_backup_under_load_restores_one_instant_at_another_path(tmp_path: Path) -> None:
    home, backup, new = (tmp_path / name for name in ("a", "backup", "new"))
    gate = tmp_path / "gates/gate"
    gate.parent.mkdir()
    node = up(home, "--name", "a", "--allow-command", "--share", str(gate.parent))["id"]
    run(home, "job run --id done -- echo result")
    run(home, "standing run count --published camera/* --on a -- wc -c")
    wait = f"for i in $(seq 900); do [ -e {gate} ] && break; sleep 0.1; done"
    submit(home, "open", wait)
    sent, before = back_up_under_load(home, backup)
    assert [path for path in home.iterdir() if not matches(path.name, LISTED_FILES)] == []
    run(home, "job cancel open")
    run(home, "down")
    shutil.rmtree(home)
    assert "meshd restore" in meshd("up", "-d", "--new-store", home=backup).err

    restored = run(new, "restore --json", backup)
    assert up(new)["id"] == node
    assert run(new, "status --json")["restored"]["backup_at"] == restored["backup_at"]
    letters = [each["letter"] for each in restored["letters"]]
    assert len(letters) >= before and letters == sent[: len(letters)]
    mesh = Mesh(new)
    assert mesh.read()[0].body == b"hello"
    files = mesh.files("load/*")["files"]
    assert len(files) - len(letters) in (0, 1)
    for file in files:
        assert (new / "blobs" / file["cid"]).read_text() == file["name"] * 4_000
    assert run(new, "job result done") == "result\n"
    assert restored["jobs"] == ["open"]
    await_status(new, "open", "unknown")
    gate.touch()
    run(new, "job retry open")
    await_status(new, "open", "completed")
    mesh.publish("camera/1", b"picture")
    assert "camera/1" in run(new, "standing follow count --count 1 --out", tmp_path / "out")


@pytest.mark.extended
def test_a_restored_node_learns_of_a_later_cancel_and_serves_its_model(tmp_path: Path) -> None:
    home = tmp_path / "a"
    addresses: list[str] = []
    for name in "abc":
        facts = up(tmp_path / name, "--name", name, "--allow-command", "--slots", "2")
        for address in addresses:
            run(tmp_path / name, "connect", address)
        addresses.append(facts["addresses"][0])
    run(home, "model serve --on a", DIGITS / "digits.onnx")
    submit(home, "open", "sleep 300")
    patience.until(lambda: len(Mesh(home).job("open")["guardians"]) == 3, WITHIN_S)
    back_up_under_load(home, tmp_path / "backup")
    run(home, "job cancel open")
    run(home, "letter send b first --stream s")
    run(home, "down")
    assert run(home, "restore --json --force", tmp_path / "backup")["jobs"] == ["open"]
    up(home)
    await_status(home, "open", "cancelled")
    run(home, "letter send b second --stream s")
    assert run(tmp_path / "b", "letter recv --raw --count 2 --timeout 60s") == "firstsecond"
    run(home, "model infer digits --input", DIGITS / "images.npy")


@pytest.mark.extended
def test_a_declared_rollback_is_neither_saved_nor_repeated(tmp_path: Path) -> None:
    home = tmp_path / "a"
    assert "not a restored home" in meshd("up", "-d", "--restored", home=home).err
    up(home, "--name", "a")
    assert run(home, "status --json")["restored"] is None
    letter = Mesh(home).send("a", b"hello")
    assert "home-in-use" in meshd("up", "-d", "--restored", home=home).err
    run(home, "down")
    assert letter in meshd("up", "-d", "--restored", home=home).err
    declared_ns = (home / "restored.json").stat().st_mtime_ns
    run(home, "restart")
    assert (home / "restored.json").stat().st_mtime_ns == declared_ns
    assert "restored" not in (home / "config.toml").read_text()
    assert "a copy declared with --restored" in run(home, "status")


@pytest.mark.extended
def test_a_program_from_after_the_backup_finds_its_folder_without_a_store(tmp_path: Path) -> None:
    home, backup, seen = (tmp_path / name for name in ("a", "backup", "seen"))
    script = f"printf x >>$MESHD_FOLDER/data; cp $MESHD_FOLDER/data {seen}; exec sleep 1000"
    up(home, "--name", "a", "--allow-command", "--share", f"{tmp_path}:rw")
    run(home, "backup", backup)
    run(home, "resident run fire --on a -- sh -c", script)
    patience.until(seen.exists, WITHIN_S)
    run(home, "down")
    (home / "store.db").unlink()
    run(home, "restore --force", backup)
    up(home)
    run(home, "resident run fire --on a -- sh -c", script)
    patience.until(lambda: seen.read_text() == "xx", WITHIN_S)
    run(home, "resident stop fire")
    run(home, "resident rm fire")
    patience.until(lambda: not any((home / "resident-data").iterdir()), WITHIN_S)
