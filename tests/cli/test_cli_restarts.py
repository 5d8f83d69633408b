"""Tests settings that persist across restarts, and reports on names, clocks and copied homes."""

import plistlib
import re
import shutil
import socket
import sys
import tomllib
from collections.abc import Iterator
from pathlib import Path

import pytest

from meshd.cli import unit
from meshd.examples import DIGITS
from meshd.host.adapters.address import in_base58
from tests.cli.conftest import meshd, up
from tests.patience import until


@pytest.fixture
def homes(tmp_path: Path) -> Iterator[list[Path]]:
    folders = [tmp_path / name for name in "abcd"]
    yield folders
    for home in folders:
        meshd("down", home=home)


def problems(home: Path) -> list[str]:
    return [problem["code"] for problem in meshd("status", "--json", home=home).json["problems"]]


@pytest.mark.long
def test_a_closed_node_stays_closed_from_any_folder(
    homes: list[Path], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    home = homes[0]
    node = meshd("id", home=home).out.strip()
    (home / "config.toml").write_text("# the gateway\nslots = 3  # one core stays free\n")
    monkeypatch.chdir(tmp_path)
    meshd("operator", "init", "acme")
    meshd("operator", "sign", node, "--out", "g.cert", MESHD_OPERATOR="acme")
    closed = ("--trust", "acme/operator.toml", "--certificate", "g.cert", "--accept-jobs", "yes")
    up(home, "--name", "g", *closed, "--allow-command", "--slots", "2", "--speed", "2")
    meshd("down", home=home)
    monkeypatch.chdir("/")
    said = meshd("up", "--detach", home=home).err.splitlines()
    first, second = (line for line in said if line.startswith("from config.toml: "))
    assert "may run commands" in first and "name=g" in second
    status = meshd("status", "--json", home=home).json
    assert [status[key] for key in ("id", "name", "open", "speed")] == [node, "g", False, 1]
    assert (home / "config.toml").read_text().startswith("# the gateway\nslots = 2  # one core")


@pytest.mark.long
def test_a_free_port_of_a_short_address_is_taken_again(homes: list[Path]) -> None:
    before = up(homes[0], "--listen", "127.0.0.1:0")["addresses"]
    meshd("down", home=homes[0])
    assert up(homes[0])["addresses"] == before


@pytest.mark.long
def test_a_start_that_fails_is_not_remembered(homes: list[Path]) -> None:
    assert meshd("up", "-d", "--constellation", "iridum", home=homes[0]).code == 4
    run = meshd("up", "-d", "--listen", "192.0.2.77:4001", home=homes[0])
    assert "is not an address of this machine" in run.err and "[cannot-listen]" in run.err
    assert not (homes[0] / "config.toml").exists()


@pytest.mark.long
def test_settings_are_set_shown_and_unset(tmp_path: Path) -> None:
    (tmp_path / "config.toml").write_text("slotz = 4\n")
    for words in (
        "unset slotz",
        "set constellation iridium",
        "set stations London,Sydney",
        "set city London",
        "set satellite iridium-1-1",
        "set allow-command true",
        "set listen 127.0.0.1:4001",
        "set slots 4",
        "unset slots",
    ):
        assert meshd("config", *words.split(), home=tmp_path).code == 0
    for words in (
        "set slots many",
        "set slot 1",
        "set name a b",
        "set epoch soon",
        "set announce 0.0.0.0:1",
    ):
        assert meshd("config", *words.split(), home=tmp_path).code == 2
    assert tomllib.loads((tmp_path / "config.toml").read_text()) == {
        "constellation": "iridium",
        "stations": ["London", "Sydney"],
        "satellite": "iridium-1-1",
        "allow_command": True,
        "listen": ["/ip4/127.0.0.1/tcp/4001"],
    }
    shown = meshd("config", "show", "--json", home=tmp_path, MESHD_NAME="x").json
    assert [tuple(shown[key].values()) for key in ("name", "allow_command", "slots")] == [
        ("x", "MESHD_NAME"),
        (True, "config.toml"),
        (1, "default"),
    ]


def test_macos_gets_a_job_of_launchd(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(sys, "platform", "darwin")
    unit.unit(home=tmp_path / "a & b")
    job = plistlib.loads(capsys.readouterr().out.encode())
    assert job["ProgramArguments"][-3:] == ["up", "--home", str(tmp_path / "a & b")]
    assert Path(job["StandardErrorPath"]).parent.is_dir() and "UserName" not in job


@pytest.mark.long
def test_names_short_addresses_and_both_forms_of_an_id_connect(homes: list[Path]) -> None:
    from cid import make_cid
    from libp2p.peer.id import ID

    up(homes[0])
    b = up(homes[1], "--listen", "localhost:0")
    port = b["addresses"][0].split("/")[4]
    cid = make_cid(1, "libp2p-key", ID.from_base58(b["id"]).to_bytes()).encode("base32").decode()
    assert cid.startswith("bafz") and in_base58(cid) == b["id"]
    for where in (f"/dns4/localhost/tcp/{port}", f"localhost:{port}", f"127.0.0.1:{port}"):
        assert meshd("connect", f"{where}/p2p/{cid}", home=homes[0]).code == 0
        assert meshd("disconnect", cid, "--json", home=homes[0]).json["was_linked"]
    hint = meshd("connect", f"127.0.0.1:{port}", home=homes[0]).err
    assert f"/ip4/127.0.0.1/tcp/{port}/p2p/" in hint


@pytest.mark.long
def test_each_connect_reports_its_own_address(homes: list[Path]) -> None:
    up(homes[0])
    b = up(homes[1])
    meshd("connect", b["addresses"][0], home=homes[0])
    meshd("down", home=homes[1])
    with socket.socket() as deaf:
        deaf.bind(("127.0.0.1", 0))
        address = f"/ip4/127.0.0.1/tcp/{deaf.getsockname()[1]}/p2p/{b['id']}"
        assert meshd("connect", address, home=homes[0]).err.startswith(f"meshd: {address}: ")


@pytest.mark.long
def test_a_node_that_takes_no_jobs_of_others_runs_its_own(homes: list[Path]) -> None:
    a = up(homes[0], "--name", "a", "--accept-jobs", "no")
    up(homes[1], "--slots", "0")
    meshd("connect", a["addresses"][0], home=homes[1])
    job = ("job", "submit", str(DIGITS / "digits.job.toml"), "--shards", "2")
    assert meshd(*job, home=homes[0]).code == 0
    assert "a would need --accept-jobs yes" in meshd(*job, home=homes[1]).err


@pytest.mark.long
def test_a_joining_node_gets_the_flags_of_the_mission_clock(homes: list[Path]) -> None:
    clock = ("--epoch", "2026-01-01T00:00:00Z", "--speed", "60")
    address = up(homes[0], *clock)["addresses"][0]
    up(homes[1], *clock)
    warning = meshd("connect", address, home=homes[1]).err
    doctor = meshd("doctor", home=homes[1]).out
    assert "clock-mismatch" in doctor and "NTP" not in doctor
    (flags,) = re.findall(r"this daemon with (--epoch \S+ --speed 60);", warning)
    meshd("down", home=homes[1])
    up(homes[1], *flags.split())
    assert meshd("connect", address, home=homes[1]).err == ""
    assert problems(homes[0]) == problems(homes[1]) == []


@pytest.mark.long
@pytest.mark.extended
@pytest.mark.parametrize("same_neighbour", [True, pytest.param(False, marks=pytest.mark.long)])
def test_both_daemons_of_a_copied_home_report_it(homes: list[Path], same_neighbour: bool) -> None:
    a, b, original, copy = homes
    addresses = [up(home)["addresses"][0] for home in (a, b, original)]
    for address in addresses[1:]:
        meshd("connect", address, home=a)
    copy.mkdir()
    shutil.copy(original / "identity.key", copy)
    up(copy)
    meshd("connect", addresses[0 if same_neighbour else 1], home=copy)
    until(lambda: problems(original) == problems(copy) == ["duplicate-key"], 120)
    assert "two daemons run with the same key" in meshd("doctor", home=original).out
    assert "link-down" not in meshd("events", home=original).out


@pytest.mark.long
def test_a_point_south_of_the_equator_is_no_option() -> None:
    words = ("region", "show", "--constellation", "iridium", "--at", "2026-06-21T12:00:00Z")
    places = ("-17.8,179.9", "17.8S,179.9E")
    south, named = (meshd(*words, place).out.replace(place, "").split() for place in places)
    assert south == named != []
    assert "No such option" in meshd(*words, "London", "--jsn").err
