"""Who gets what from the dashboard's server, and `meshd top`. No browser is needed."""

import gzip
import hashlib
import os
import pty
import re
import subprocess
import termios
from collections.abc import Iterator
from pathlib import Path

import httpx
import psutil
import pytest

from meshd.cli.top import screen
from meshd.dashboard.page import PAGE
from meshd.queries.scene import shard_history
from tests.cli.conftest import MESHD, meshd
from tests.dashboard.browser import daemon
from tests.dashboard.page_client import client_of


@pytest.fixture(scope="module")
def home(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    folder = tmp_path_factory.mktemp("page")
    with daemon(folder, "--name", "alone"):
        yield folder


def client(home: Path, *flags: str) -> httpx.Client:
    return client_of(meshd("dashboard", "--no-open", *flags, home=home).out.strip())


def test_the_committed_page_is_small_and_built_from_its_source() -> None:
    files = sorted(
        str(path)
        for path in (PAGE.parent / "web/src").rglob("*")
        if path.suffix in (".js", ".jsx", ".css")
    )
    source = b"".join(Path(name).read_bytes() for name in files)
    assert hashlib.sha256(source).hexdigest().encode() in PAGE.read_bytes(), "run: make page"
    assert not re.search(rb"(?i)innerHTML|outerHTML|insertAdjacentHTML", source)
    assert len(gzip.compress(PAGE.read_bytes())) < 300_000


@pytest.mark.long
def test_only_its_own_page_with_a_token_gets_answers(home: Path) -> None:
    page = client(home)
    for headers, status in (
        ({}, 200),
        ({"host": "localhost:9", "origin": "http://localhost:9"}, 200),  # through ssh -L
        ({"authorization": ""}, 401),
        ({"authorization": "Bearer é".encode()}, 401),
        ({"host": "localhost.example.org"}, 403),
        ({"origin": "http://127.0.0.1:9"}, 403),
        ({"origin": "null"}, 403),
    ):
        assert page.get("/v1/scene", headers=headers).status_code == status, headers
    sockets = psutil.Process(page.get("/v1/id").json()["pid"]).net_connections()
    assert {each.laddr.ip for each in sockets} == {"127.0.0.1"}
    assert page.post("/v1/dashboard").status_code == 404


@pytest.mark.long
def test_a_read_token_sees_and_cannot_touch(home: Path) -> None:
    page = client(home, "--read-only")
    assert page.get("/v1/scene").json()["me"] == "alone"
    assert {page.post(path).status_code for path in ("/v1/stop", "/job-files", "/session")} == {403}


@pytest.mark.long
def test_the_token_on_a_browsers_command_line_works_once(home: Path, tmp_path: Path) -> None:
    meshd("dashboard", home=home, BROWSER=f"sh -c 'echo $0 >{tmp_path}/asked' %s")
    page = client_of((tmp_path / "asked").read_text().strip())
    assert [page.get("/session").status_code for _ in range(2)] == [200, 401]


@pytest.mark.long
def test_closing_ends_the_tokens(home: Path) -> None:
    old = client(home)
    assert meshd("dashboard", "--close", home=home).code == 0
    assert client(home, "--port", str(old.base_url.port)).get("/v1/id").status_code == 200
    assert old.get("/v1/id").status_code == 401


@pytest.mark.long
def test_an_upload_stays_in_its_folder_and_faults_need_a_laboratory(home: Path) -> None:
    page, outside = client(home), str(home / "outside.toml")
    cid = page.put("/v1/blobs", content=b"x").json()["cid"]
    assert (
        page.post("/job-files", json={"job": outside, "files": {outside: cid}}).status_code == 400
    )
    assert not Path(outside).exists()
    assert (
        page.post("/v1/faults", json={"nodes": ["alone"]}).json()["error"]["code"]
        == "no-laboratory"
    )


@pytest.mark.long
def test_shards_stay_on_the_timeline_across_a_restart(tmp_path: Path) -> None:
    (tmp_path / "a.toml").write_text('kind = "command"\ncommand = ["sleep", "0.1"]\nshards = 3')
    bars = []
    for life in range(2):
        with daemon(tmp_path / "home", "--allow-command") as address:
            assert (
                life
                or meshd("job", "submit", str(tmp_path / "a.toml"), home=tmp_path / "home").code
                == 0
            )
            bars.append(
                sorted(
                    row[1:5] + row[8:9]
                    for row in client_of(address).get("/v1/scene").json()["shards"]
                )
            )
    assert bars[0] == bars[1] and [(row[1], row[-1]) for row in bars[0]] == [
        (0, "ok"),
        (1, "ok"),
        (2, "ok"),
    ]


def test_a_reader_gets_the_bars_that_changed() -> None:
    history = shard_history.ShardHistory()
    for shard in range(3):
        history.on_step(1, "j", "held", shard, "a", "")
    history.on_step(2, "j", "finished", 0, "a", "")
    seen = history.version
    history.on_step(3, "j", "held", 1, "b", "")
    history.on_step(4, "j", "cancelled", None, "", "")
    assert sorted(
        (bar.shard, bar.node, bar.finished_s, bar.code) for bar in history.since(seen)
    ) == [(1, "a", 3, "moved"), (1, "b", 4, "cancelled"), (2, "a", 4, "cancelled")]


@pytest.mark.long
def test_top_fits_the_screen_with_trouble_first(home: Path) -> None:
    now = meshd("top", "--json", home=home).json
    now["nodes"] = [*now["nodes"] * 99, now["nodes"][0] | {"name": "lost", "state": "gone"}]
    lines = screen(now, now, 24)
    assert len(lines) == 24 and lines[3].split()[:2] == ["lost", "gone"] and "and 84 more" in lines
    now["nodes"][-1] |= {"slots": 2, "running": 2}
    assert "2/2" not in screen(now, now, 24)[3]


@pytest.mark.long
def test_top_follows_and_gives_the_terminal_back(home: Path) -> None:
    ours, theirs = pty.openpty()
    settings, shown = termios.tcgetattr(theirs), b""
    with subprocess.Popen(
        [*MESHD, "top", "--interval", "0.1", "--home", home], stdin=theirs, stdout=theirs
    ) as top:
        os.close(theirs)
        while shown.count(b"LINK TO") < 3:
            shown += os.read(ours, 9_999)
        os.write(ours, b"q")
        while not shown.endswith(b"\x1b[?1049l"):
            shown += os.read(ours, 9_999)
    assert top.returncode == 0 and termios.tcgetattr(ours) == settings
    os.close(ours)
