"""A simulated resident program is refused the files and the network that a satellite would lack."""

import socket
from pathlib import Path

import pytest

from meshd.client import Job
from protocols.errors import MeshError
from sim import Simulation
from sim.scenario.errors import ScenarioError
from tests.sim.drivers.lone_program import PAIR

pytestmark = pytest.mark.long

PROGRAM = """
import json, os, pathlib, socket, sqlite3, tempfile, time
def main(client):
    outcomes = []
    for statement in {statements!r}:
        try:
            exec(statement)
            outcomes.append("")
        except OSError as error:
            outcomes.append(str(error))
    (client.folder / "outcomes").write_text("\\n".join(outcomes))
    time.sleep(1000)
"""


@pytest.fixture
def data(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "data").mkdir()
    (tmp_path / "data/file").write_text("text")
    return tmp_path / "data"


def errors_of(*statements: str, **options: object) -> list[str]:
    """Run statements in a resident program, and return the OSError of each, or ""."""
    Path("probe.py").write_text(PROGRAM.format(statements=statements))
    with Simulation(PAIR, 1, allow_commands=True, **options) as mesh:
        mesh.run_for(5)
        mesh.client("a").start_resident("probe", "probe:main", on=["b"], files=["probe.py"])
        mesh.run_for(5)
        return (mesh.resident_folder("b", "probe") / "outcomes").read_text().split("\n")


def test_ordinary_uses_of_files_and_sockets_work(data: Path) -> None:
    statements = (
        "open('own', 'w').close(); open('/etc/passwd').close(); open(os.devnull, 'w').close()",
        "with tempfile.TemporaryDirectory() as d: pathlib.Path(d, 'a').touch()",
        "tempfile.NamedTemporaryFile().close(); tempfile.TemporaryFile().close()",
        "sqlite3.connect(client.folder / 'db').close(); import wave",
        "with socket.create_server(('localhost', 0)) as s: "
        "socket.create_connection(s.getsockname()).close()",
    )
    assert errors_of(*statements) == [""] * len(statements)


@pytest.mark.parametrize(("suffix", "refused"), [(None, 4), ("", 2), (":rw", 0)])
def test_the_tests_files_need_a_share(data: Path, suffix: str | None, refused: int) -> None:
    errors = errors_of(
        f"open('{data}/new', 'w').close()",
        f"sqlite3.connect('{data}/db').close()",
        f"pathlib.Path('{data}/file').read_text()",
        f"os.listdir('{data}')",
        share=[] if suffix is None else [f"{data}{suffix}"],
    )
    assert ["--share" in error for error in errors] == [True] * refused + [False] * (4 - refused)


@pytest.mark.parametrize("level", ["strict", "basic"])
def test_the_tests_server_needs_the_level_basic(data: Path, level: str) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        statement = f"socket.create_connection({server.getsockname()}).close()"
        (error,) = errors_of(statement, sandbox=level)
    assert 'sandbox="basic"' in error if level == "strict" else not error


def test_an_explicit_host_network_is_refused(data: Path) -> None:
    Path("probe.py").write_text(PROGRAM.format(statements=()))
    with Simulation(PAIR, 1, allow_commands=True) as mesh:
        mesh.run_for(5)
        client = mesh.client("a")
        with pytest.raises(MeshError, match='sandbox="basic"'):
            client.submit(Job(command=["true"], network="host"))
        with pytest.raises(MeshError, match='sandbox="basic"'):
            client.start_resident(
                "probe", "probe:main", on=["b"], files=["probe.py"], network="host"
            )


@pytest.mark.parametrize("options", [{"sandbox": "on"}, {"share": ["/"]}, {"share": ["absent"]}])
def test_bad_settings_are_refused(data: Path, options: dict[str, object]) -> None:
    with pytest.raises(ScenarioError, match=r"sandbox|share"):
        Simulation(PAIR, 1, **options)
