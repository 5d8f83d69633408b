"""The options --sandbox, --share and --network on real daemons."""

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from meshd.client import Mesh
from meshd.host.config import FILE, SHARE_FILE, load_config, read_settings
from meshd.host.workers.sandbox.support import kernel_support
from tests import patience
from tests.cli.conftest import CommandRun, meshd, up

pytestmark = [pytest.mark.long, pytest.mark.linux("the sandbox")]


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Callable[..., Path]]:
    """Yield a function that starts a daemon which accepts commands, and returns its home."""
    if obstacle := kernel_support().obstacle:
        pytest.skip(obstacle)
    homes = []

    def start_daemon(name: str, *flags: str) -> Path:
        homes.append(tmp_path / name)
        up(homes[-1], "--name", name, "--allow-command", *flags)
        return homes[-1]

    yield start_daemon
    for home in homes:
        meshd("down", home=home)


def run(home: Path, *words: str) -> CommandRun:
    return meshd("job", "run", "--retries=0", *words, MESHD_HOME=str(home))


@pytest.mark.parametrize(
    ("share", "fault"),
    [
        ("{home}", "holds meshd's keys"),
        ("{home}/blobs:rw", "holds meshd's keys"),
        ("{folder}/link", "holds meshd's keys"),
        ("{folder}/data/meshd/operator", "holds meshd's keys"),
        ("{folder}/absent", "no such folder or device"),
        ("{folder}:wr", "no such folder or device"),
        ("/", "would undo the sandbox"),
        (":rw", "takes a folder or a device"),
    ],
)
def test_a_bad_share_is_refused(tmp_path: Path, share: str, fault: str) -> None:
    home = tmp_path / "a"
    (tmp_path / "link").symlink_to(home)
    share = share.format(home=home, folder=tmp_path)
    refused = meshd("up", "-d", "--share", share, home=home, XDG_DATA_HOME=f"{tmp_path}/data")
    assert (refused.code, fault in refused.err) == (2, True), refused


def test_a_share_of_the_last_release_is_read_and_may_go_missing(start, tmp_path: Path) -> None:
    home = tmp_path / "a"
    home.mkdir()
    (home / SHARE_FILE).write_text(f'share = ["{tmp_path}/camera"]\n')
    start("a")
    assert load_config(home, {}, {}).share == (f"{tmp_path}/camera",)
    assert "will not find it" in meshd("config", "set", "share", "/absent:rw", home=home).err
    assert read_settings(home, [FILE])["share"] == ["/absent:rw"]
    assert meshd("config", "unset", "share", home=home).code == 0
    assert load_config(home, {}, {}).share == ()


def test_a_systemd_unit_leaves_the_shares_in_reach(tmp_path: Path) -> None:
    unit = meshd("unit", home=tmp_path, MESHD_SHARE="/srv/maps,/srv/results:rw").out
    assert f"ReadWritePaths={tmp_path} -/srv/results\n" in unit


def test_only_a_node_with_a_network_runs_an_explicit_network_host(start) -> None:
    strict = start("strict")
    on_host = ("--network", "host", "--")
    assert "--sandbox basic" in run(strict, *on_host, "true").err
    resident = meshd(
        "resident", "run", "p", "--on=strict", *on_host, "true", MESHD_HOME=str(strict)
    )
    assert resident.code and "--sandbox basic" in resident.err
    basic = start("basic", "--sandbox", "basic")
    assert meshd("connect", meshd("id", "--address", home=basic).out.strip(), home=strict).code == 0
    patience.until(lambda: run(strict, *on_host, "true").code == 0, 30)
    ran = run(strict, "--shards=4", *on_host, "printenv", "MESHD_WORKER_NODE")
    assert ran.out.split() == ["basic"] * 4


def test_a_resident_program_gets_the_shares_and_is_told_what_it_lacks(start, tmp_path) -> None:
    (tmp_path / "camera").mkdir()
    for name in ("camera/picture", "notes"):
        (tmp_path / name).write_text(name)
    home = start("a", "--share", f"{tmp_path}/camera")
    mesh = Mesh(home)
    mesh.start_resident(
        "reader", ["sh", "-c", f"cat {tmp_path}/camera/picture; echo; sleep 600"], on=["a"]
    )
    mesh.start_resident("lacking", ["cat", f"{tmp_path}/notes"], on=["a"])
    patience.until(lambda: "camera/picture" in str(mesh.resident_logs("reader")), 30)
    patience.until(lambda: "--share PATH" in str(mesh.resident("lacking")), 30)
    words = ("resident", "exec", "reader", "--on=a", "--", "cat", f"{tmp_path}/camera/picture")
    assert "camera/picture" in meshd(*words, MESHD_HOME=str(home)).out


def test_a_local_mesh_takes_both_options_and_gives_them_to_new_daemons(start, tmp_path) -> None:
    (tmp_path / "data").mkdir()
    (tmp_path / "data/file").write_text("shared")
    parent = tmp_path / "mesh"
    try:
        options = ("--share", f"{tmp_path}/data", "--sandbox", "basic")
        assert meshd("local", "up", "1", *options, home=parent).code == 0
        assert "another --sandbox" in meshd("local", "up", "--sandbox", "off", home=parent).err
        second = meshd("local", "up", "2", "--json", home=parent).json["nodes"][1]
        words = ("--on", "node-2", "--network", "host", "--", "cat", f"{tmp_path}/data/file")
        assert run(Path(second["home"]), *words).out.strip() == "shared"
    finally:
        meshd("local", "down", home=parent)
