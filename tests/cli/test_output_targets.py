"""Every command that writes a file takes the targets that any Unix tool takes."""

import os
import subprocess
import sys
from contextlib import chdir
from functools import partial
from pathlib import Path
from typing import NamedTuple

import numpy as np
import pytest
from click.testing import CliRunner

import sim.cli
from meshd.cli import build_app
from meshd.examples import DIGITS
from sim.fuzz.seed_run import SeedResult
from sim.fuzz.shrinker import Shrinker
from tests.cli.conftest import MESHD, meshd, up
from tests.cli.output_targets import TARGETS, existing, process_substitution
from tests.cli.starlink_server import SECRET, starlink_server
from tests.docs.reference_cli import visible_commands

SKY = "--constellation iridium --at 2026-01-01T00:00:00Z"


class Writer(NamedTuple):
    words: str
    """The command's arguments, up to the path of its output."""
    ending: str
    start: bytes
    """Bytes that occur near the start of the output."""


WRITERS = {
    "meshd blob get": Writer("{cid} --home {home} -o", ".bin", b"42"),
    "meshd job result": Writer("answer --home {home} -o", ".txt", b"42"),
    "meshd service state": Writer("keeper --home {home} -o", ".txt", b"42"),
    "meshd model infer": Writer("digits --input x.npy --home {home} -o", ".npz", b"PK"),
    "meshd operator sign": Writer("{id} --operator acme -o", ".cert", b"meshd certificate"),
    "meshd operator adopt": Writer("{id} --operator acme -o", ".toml", b"# Copy this file"),
    "meshd starlink terminals": Writer("--url {url} --client-id id -o", ".csv", b"name"),
    "meshd export": Writer(f"ion {SKY} --for 10s -o", ".ionrc", b"#"),
    "meshd topology": Writer(f"{SKY} --for 10s -o", ".plan", b"meshd"),
    "meshd route": Writer(f"London Sydney {SKY} --timeline 2s --plot", ".svg", b"<?xml"),
    "meshsim plot": Writer("run --figure latency -o", ".svg", b"<?xml"),
    "meshsim figure": Writer("run -o", ".svg", b"<?xml"),
    "meshsim shrink": Writer("-o", ".toml", b"name"),
}


def invoke(line: str, *more: str | Path) -> str:
    program, *words = line.split()
    app = sim.cli.app if program == "meshsim" else build_app(*words[:2])
    result = CliRunner().invoke(app, [*words, *map(str, more)], catch_exceptions=False)
    assert result.exit_code == 0, result.output
    return result.stdout


@pytest.fixture(scope="module")
def sources(tmp_path_factory):
    """Make something for each command to write, and yield the values of the table's fields."""
    folder = tmp_path_factory.mktemp("sources")
    home = folder / "home"
    node = up(home, "--name", "alone", "--allow-command")["id"]
    try:
        with chdir(folder):
            Path("state").write_text("42\n")
            np.save("x.npy", np.load(DIGITS / "images.npy")[:1])
            invoke("meshd operator init acme")
            invoke("meshsim run quickstart -o run")
            invoke(f"meshd job run --home {home} --id answer -- echo 42")
            invoke(f"meshd service run keeper --home {home} --state state --interval never -- cat")
            invoke(f"meshd model serve --home {home} --on alone", DIGITS / "digits.onnx")
            cid = invoke(f"meshd blob put state --home {home}").strip()
        with starlink_server() as server:
            yield {"folder": folder, "home": home, "cid": cid, "id": node, "url": server.url}
    finally:
        meshd("down", home=home)


def test_the_table_has_every_command_that_writes_a_file():
    offering = {
        name
        for name, command in visible_commands().items()
        for option in command.params
        if "- for stdout" in (option.help or "") or "--plot" in option.opts
    }
    assert offering == WRITERS.keys()


@pytest.mark.long
@pytest.mark.parametrize("name", WRITERS)
def test_a_command_writes_to_every_kind_of_target(name, sources, tmp_path, monkeypatch):
    monkeypatch.chdir(sources["folder"])
    monkeypatch.setenv("STARLINK_CLIENT_SECRET", SECRET)
    monkeypatch.setattr("sim.cli.swarm.run_scenario", lambda *_: SeedResult(1, violated="one"))
    monkeypatch.setattr(Shrinker, "run", lambda self: self.scenario)
    writer = WRITERS[name]
    write = partial(invoke, f"{name} {writer.words.format(**sources)}")
    for target in TARGETS:
        if target is process_substitution and name == "meshd route":
            continue  # Only the ending of --plot gives its format.
        (folder := tmp_path / target.__name__).mkdir()
        data = target(folder, writer.ending, write)
        assert writer.start in data[:100] and b"old content" not in data, target.__name__
        assert not list(folder.glob(".*"))


@pytest.mark.long
def test_the_path_of_stdout_gets_only_the_data_and_appends(sources, tmp_path):
    words = ["export", "ion", *SKY.split(), "--for", "10s", "-o"]
    assert meshd(*words, "/dev/stdout").out == meshd(*words, "-").out
    log = tmp_path / "log"
    log.write_text("earlier\n")
    with log.open("ab") as file:
        command = [*MESHD, "blob", "get", sources["cid"], "--home", sources["home"]]
        subprocess.run([*command, "-o", "/dev/stdout"], stdout=file, check=True)
    assert log.read_text() == "earlier\n42\n"


@pytest.mark.long
def test_a_file_of_out_keeps_the_mode_of_the_one_that_it_replaces(sources, tmp_path):
    (tmp_path / "shard-0000").mkdir()
    private = existing(tmp_path / "shard-0000" / "notes", 0o600)
    words = ("--home", sources["home"])
    invoke("meshd job run --id notes", *words, "--", "sh", "-c", "echo new > out/notes")
    invoke("meshd job result notes", *words, "--out-files", tmp_path)
    assert (private.read_text(), private.stat().st_mode & 0o777) == ("new\n", 0o600)


@pytest.mark.long
@pytest.mark.linux
@pytest.mark.parametrize(
    ("line", "status"),
    [("-m meshd.cli --help", 1), ("-u -m meshd.cli version --json", 1), ("-m sim.start ls", 2)],
)
def test_a_full_disk_behind_stdout_gives_one_message(line, status):
    with Path("/dev/full").open("wb") as full:
        command = [sys.executable, *line.split()]
        ended = subprocess.run(command, stdout=full, stderr=subprocess.PIPE, text=True, check=False)
    assert ended.returncode == status
    (message,) = ended.stderr.splitlines()
    assert message.endswith(
        "cannot write standard output: No space left on device [unwritable-file]"
    )


@pytest.mark.long
def test_a_reader_that_has_left_gets_no_message():
    reader, writer = os.pipe()
    os.close(reader)
    with os.fdopen(writer, "wb") as pipe:
        ended = subprocess.run(
            [*MESHD, "version"], stdout=pipe, stderr=subprocess.PIPE, check=False
        )
    assert (ended.returncode, ended.stderr) == (1, b"")


@pytest.mark.long
def test_ctrl_c_keeps_its_status_although_the_reader_leaves_too():
    source = """
import sys
from meshd.host.adapters.standard_output import checked_stdout
with checked_stdout(1):
    sys.stdout.write("still in the buffer")
    sys.exit(130)
"""
    reader, writer = os.pipe()
    os.close(reader)
    with os.fdopen(writer, "wb") as pipe:
        ended = subprocess.run([sys.executable, "-c", source], stdout=pipe, check=False)
    assert ended.returncode == 130
