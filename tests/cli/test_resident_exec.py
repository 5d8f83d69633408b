"""`meshd resident exec` on real daemons, one of which has a disk that is full to its last byte."""

import os
import shutil
import subprocess
from contextlib import ExitStack

import pytest

from meshd.client import Mesh
from tests.cli.conftest import MESHD, WITHIN_S, Homes, meshd, up
from tests.patience import until

pytestmark = [pytest.mark.long, pytest.mark.linux("mounts a tmpfs")]


@pytest.fixture
def homes(tmp_path_factory):
    """Yield the homes of a station, and of a satellite whose only disk is a small tmpfs."""
    folder = tmp_path_factory.mktemp("exec")
    ground = folder / "ground"
    disk = folder / "disk"
    disk.mkdir()
    mount = ["mount", "-t", "tmpfs", "-o", "size=40m,nr_inodes=1000", "none", disk]
    if subprocess.run(mount, check=False, capture_output=True).returncode:
        pytest.skip("mounting a tmpfs needs root")
    with ExitStack() as cleanup:
        cleanup.callback(subprocess.run, ["umount", "--lazy", disk], check=True)
        address = up(ground, "--name", "ground")["addresses"][0]
        cleanup.callback(meshd, "down", home=ground)
        (disk / "tmp").mkdir()
        flags = ("--name", "sat", "--allow-command", "--slots", "0", "--bootstrap", address)
        up(disk / "sat", *flags, TMPDIR=str(disk / "tmp"))
        cleanup.callback(meshd, "down", home=disk / "sat")
        until(lambda: len(Mesh(ground).nodes()) == 2, WITHIN_S)
        yield ground, disk / "sat"


def fill(path) -> None:
    with path.open("wb", buffering=0) as file, pytest.raises(OSError, match="No space"):
        file.writelines(bytes(4_096) for _ in range(20_000))


def test_a_command_repairs_a_full_disk(homes, tmp_path) -> None:
    home, sat = homes
    ground = Mesh(home)

    def beside(script: str):
        where = ("--home", str(home), "--on", "sat")
        return meshd("resident", "exec", "fire", *where, "--", "sh", "-c", script)

    def result(script: str, **options) -> bytes:
        job = ground.exec_resident("fire", ["sh", "-c", script], on="sat", **options)
        ground.wait(job)
        return ground.result(job)[0]

    def problems() -> list[str]:
        return [each["code"] for each in ground.resident("fire")["nodes"][0]["problems"]]

    failed_job = 6  # The exit code of `meshd job run`.
    ground.start_resident("fire", ["false"], on="sat", env={"WORD": "private"})
    until(lambda: ground.resident("fire")["nodes"][0]["restarts"], WITHIN_S)
    (folder,) = (path for path in (sat / "resident-data").iterdir() if path.is_dir())
    picture = os.urandom(200_000)
    (folder / "picture").write_bytes(picture)
    assert result("cat $MESHD_FOLDER/picture") == picture
    ground.stop_resident("fire")

    fill(folder / "spool")
    until(lambda: shutil.disk_usage(sat).free == 0, WITHIN_S)
    listing = beside("cd $MESHD_FOLDER; echo looking$WORD >&2; du -a; seq 1000")
    assert (listing.code, listing.err) == (0, "looking\n")
    assert "./spool" in listing.out
    assert listing.out.endswith("999\n1000\n")
    until(lambda: "disk-full" in problems(), WITHIN_S)
    assert result("head -c 16384 $MESHD_FOLDER/picture") == picture[:16_384]
    too_much = beside("cat $MESHD_FOLDER/picture >/dev/null; seq 10000")
    assert too_much.code == failed_job
    assert "the command has run, but its node has no room for its output" in too_much.err
    failed = beside("echo no such table >&2; exit 3")
    assert failed.code == failed_job
    assert "exit code 3" in failed.err
    assert shutil.disk_usage(sat).free == 0

    (tmp_path / "mend.sh").write_text('rm -v "$MESHD_FOLDER/spool"')
    assert b"removed" in result("sh mend.sh", files=["mend.sh"], folder=tmp_path)
    until(lambda: "disk-full" not in problems(), WITHIN_S)

    script = "touch $MESHD_FOLDER/begun; sleep 2; wc -c <$MESHD_FOLDER/picture"
    job = ground.exec_resident("fire", ["sh", "-c", script], on="sat")
    until((folder / "begun").exists, WITHIN_S)
    ground.remove_resident("fire")
    ground.wait(job)
    assert ground.result(job) == [b"200000\n"]
    until(lambda: not folder.exists(), WITHIN_S)


def test_a_command_repairs_a_disk_without_inodes(homes) -> None:
    home, sat = homes
    ground = Mesh(home)

    def problems() -> list[str]:
        return [each["code"] for each in ground.resident("fire")["nodes"][0]["problems"]]

    ground.start_resident("fire", ["false"], on="sat")
    until(lambda: ground.resident("fire")["nodes"][0]["restarts"], WITHIN_S)
    ground.stop_resident("fire")
    (folder,) = (path for path in (sat / "resident-data").iterdir() if path.is_dir())
    with pytest.raises(OSError, match="No space"):
        for number in range(1_000):
            (folder / f"{number}.tile").touch()
    assert shutil.disk_usage(sat).free > 20 << 20
    until(lambda: "disk-full" in problems(), WITHIN_S)
    job = ground.exec_resident(
        "fire", ["sh", "-c", 'rm "$MESHD_FOLDER"/*.tile; echo gone'], on="sat"
    )
    ground.wait(job)
    assert ground.result(job) == [b"gone\n"]
    until(lambda: "disk-full" not in problems(), WITHIN_S)


@pytest.mark.extended
def test_an_origin_completes_no_command_whose_output_it_has_only_in_memory(homes) -> None:
    _, home = homes
    sat = Mesh(home)
    sat.start_resident("fire", ["sleep", "600"], on="sat", healthy_after_s=0.1)
    until(lambda: sat.resident("fire")["status"] == "running", WITHIN_S)
    room_for_rows_only = 4 << 20
    (home / "filler").write_bytes(bytes(shutil.disk_usage(home).free - room_for_rows_only))
    job = sat.exec_resident("fire", ["echo", "done"], on="sat")
    ended = sat.wait(job)
    assert ended["status"] == "failed"
    assert "no room for its output" in ended["message"]


@pytest.mark.long
@pytest.mark.parametrize("size", [8, 3 << 20])
def test_piped_input_reaches_the_command_unchanged(tmp_path, size: int) -> None:
    data = os.urandom(size)
    up(tmp_path, "--name", "sat", "--allow-command")
    try:
        sat = Mesh(tmp_path)
        sat.start_resident("fire", ["sleep", "600"], on="sat", healthy_after_s=0.1)
        until(lambda: sat.resident("fire")["status"] == "running", WITHIN_S)
        words = ["resident", "exec", "fire", "--home", str(tmp_path), "--on", "sat", "--", "cat"]
        run = subprocess.run([*MESHD, *words], input=data, capture_output=True, check=True)
        assert run.stdout == data
        job = sat.exec_resident("fire", ["cat"], on="sat", stdin=data)
        sat.wait(job)
        assert sat.result(job) == [data]
    finally:
        meshd("down", home=tmp_path)


def test_a_command_ends_with_its_client_unless_it_is_detached(mesh: Homes) -> None:
    alice = Mesh(mesh["alice"])
    alice.start_resident("tended", ["sleep", "600"], on="carol")
    until(lambda: alice.resident("tended")["nodes"][0]["state"] == "proving", WITHIN_S)
    words = ("resident", "exec", "tended", "--home", str(mesh["alice"]), "--on", "carol")
    detached = meshd(*words, "--detach", "--", "sleep", "600").out.strip()
    command = [*MESHD, *words, "--", "sh", "-c", "echo begun; exec sleep 600"]
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE) as client:
        assert client.stdout.readline() == b"begun\n"
        client.kill()

    def states() -> dict[bool, str]:
        jobs = (each for each in alice.jobs() if each["name"] == "exec tended")
        return {each["job"] == detached: each["status"] for each in jobs}

    until(lambda: states() == {True: "running", False: "cancelled"}, WITHIN_S)
    alice.cancel(detached)
    alice.stop_resident("tended")
    alice.remove_resident("tended")
    until(lambda: "tended" not in [each["name"] for each in alice.residents()], WITHIN_S)
