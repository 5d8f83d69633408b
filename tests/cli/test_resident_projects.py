"""The table of a resident program in pyproject.toml, for commands and for Python calls."""

import asyncio
import json
from pathlib import Path

import pytest

from meshd.client import AsyncMesh, Mesh
from meshd.client.connection import Client
from meshd.client.resident_project import ResidentProject
from protocols.bounds import FILES_MAX
from protocols.errors import InputError
from sim import Simulation
from tests.cli.conftest import WITHIN_S, Homes, meshd
from tests.patience import until

HEADER = """\
[project]
name = "Ship-Watch"
version = "0.1.0"

[tool.meshd.resident.ships]
"""

PROGRAM = 'program = "ships.onboard:main"\n'

ONBOARD = """
import json, os, time
from importlib.metadata import version
from importlib.resources import files

from .edition import EDITION

def main(client):
    size = len((files("ships") / "data" / "model.bin").read_bytes())
    print(json.dumps([EDITION, size, version("ship-watch"), os.environ["LIMIT"]]))
    time.sleep(86_400)
"""

STAR = {
    "members": ["ground", "s-1", "s-2"],
    "cables": [{"between": ["ground", "s-1"]}, {"between": ["ground", "s-2"]}],
    "duration": "1h",
}


def make_project(folder: Path, table: str = PROGRAM, root: str = "src") -> Path:
    package = folder / root / "ships"
    (package / "data").mkdir(parents=True)
    (package / "data" / "model.bin").write_bytes(bytes(200_000))
    (package / "__init__.py").touch()
    (package / "edition.py").write_text('EDITION = "first"')
    (package / "onboard.py").write_text(ONBOARD)
    (folder / "pyproject.toml").write_text(HEADER + table)
    return folder


def built(folder: Path, warn=pytest.fail, **given):
    project = ResidentProject.from_folder(folder, "ships", given)
    return project.build(Client(folder), ["s-*"], warn).spec


def last_lines(client) -> list:
    logs = [row["log"].splitlines() for row in client.resident_logs("ships")]
    return [json.loads(lines[-1]) for lines in logs if lines and lines[-1].startswith('["')]


@pytest.mark.parametrize(("root", "env"), [("src/", {"PYTHONPATH": "src"}), ("", None)])
def test_the_package_travels_with_its_data_and_version(tmp_path, root, env):
    spec = built(make_project(tmp_path, root=root))
    names = ("__init__.py", "data/model.bin", "edition.py", "onboard.py")
    paths = [f"{root}ship_watch-0.1.0.dist-info/METADATA", *(f"{root}ships/{n}" for n in names)]
    assert [file["path"] for file in spec["files"]] == paths
    assert spec.get("env") == env


def test_the_metadata_fits_beside_the_most_files(tmp_path):
    make_project(tmp_path)
    for number in range(FILES_MAX - 4):
        (tmp_path / "src" / "ships" / f"{number}.txt").write_text(str(number))
    assert len(built(tmp_path)["files"]) <= FILES_MAX


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ('healthy_after = "1m"', "healthy_after'; did you mean healthy-after"),
        ('ports = ["orders"]', "ports'; did you mean port"),
        ('watchdog = "soon"', "watchdog: not a duration"),
        ('watchdog = "90y"', "watchdog: .*takes 0 to"),
        ('memory = "much"', "memory: 'much' is not a size"),
        ("memory = 0", "memory: "),
        ("folder-size = 0", "folder-size: "),
        ('library = "asyncoi"', "library: .*did you mean asyncio"),
        ("env = { LIMIT = 1.10 }", "env.LIMIT: .*put the value in quotes"),
        ('env = { "A B" = "1" }', "env.A B: .*name of a variable"),
        ('env = { KEY = "1" }\nsecret = "KEY"', "env.KEY: a secret takes"),
        ('file = ["absent.txt"]', "file: there is no 'absent.txt'"),
        ('with = ["no such thing!"]', "with: .*neither a requirement"),
        (f'port = "{"p" * 300}"', "port: "),
        ("on = [1]", r"on\[0\]: "),
        ('user = "root"', "user: .*image"),
    ],
)
def test_a_mistake_is_named_with_its_line_and_key(tmp_path, line, message):
    with pytest.raises(InputError, match=rf"toml, line 7: .*tool.meshd.resident.ships.{message}"):
        built(make_project(tmp_path, PROGRAM + line))


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ("onboard:main", "onboard:mian", "line 6: .*ships.program: .*did you mean main"),
        ("onboard:main", "onbaord:main", "line 6: .*ships.program: .*did you mean ships.onboard"),
        ('main"', 'main"\nlibrary = "trio"', "`library` needs an async function"),
        (PROGRAM, "", "ships.program: it is missing"),
        ("resident.ships", "resident.ship", "no table .*did you mean ship"),
        ("resident.ships", "residents.ships", "did you mean resident"),
        ("tool.meshd", "tools.meshd", "did you mean tool.meshd.resident"),
        ("tool.meshd", "meshd", "did you mean tool.meshd.resident"),
        ('"0.1.0"', "0.1", "line 3: project.version"),
    ],
)
def test_a_mistake_around_the_keys_is_explained(tmp_path, old, new, message):
    path = make_project(tmp_path) / "pyproject.toml"
    path.write_text(path.read_text().replace(old, new))
    with pytest.raises(InputError, match=message):
        built(tmp_path)


def test_a_package_in_two_places_is_refused(tmp_path):
    make_project(make_project(tmp_path), root="")
    with pytest.raises(InputError, match="may mean src/ships and ships"):
        built(tmp_path)


def test_what_would_not_reach_the_nodes_gets_a_warning(tmp_path):
    make_project(tmp_path, PROGRAM + '[tool.meshd.resident.ships.env]\nwatchdog = "5m"')
    path = tmp_path / "pyproject.toml"
    path.write_text(path.read_text().replace("\n\n", '\ndependencies = ["meshd>=0.9", "h3"]\n'))
    (tmp_path / "src" / "charts.py").touch()
    (tmp_path / "src" / "ships" / "edition.py").write_text("import charts")
    warnings = []
    built(tmp_path, warnings.append)
    slipped, dependencies, sibling = warnings
    assert "env.watchdog: this only sets a variable" in slipped
    assert "must have h3;" in dependencies
    assert "imports src/charts.py, which is not sent along: add it to `file`" in sibling


def test_arguments_override_keys_and_variables_merge(tmp_path, monkeypatch):
    table = 'env = { A = 1, B = "2", C = "3" }\nport = "a"\nwatchdog = "1m"\nsecret = ["K", "L"]'
    make_project(tmp_path, PROGRAM + table)
    monkeypatch.setenv("K", "from the environment")
    given = {"env": {"B": "7", "C": None, "L": "given"}, "ports": ["b"]}
    spec = built(tmp_path, **given)
    assert spec["env"] == {"A": "1", "B": "7", "PYTHONPATH": "src"}
    assert spec["resident"] == {"function": "ships.onboard:main", "ports": ["b"], "watchdog_s": 60}
    secrets = ResidentProject.from_folder(tmp_path, "ships", given).secrets
    assert secrets == {"K": "from the environment", "L": "given"}


@pytest.mark.parametrize("is_named", [False, True])
def test_a_hidden_file_travels_only_if_it_is_named(tmp_path, is_named):
    listed = ["data", *["src/ships/.env"] * is_named]
    make_project(tmp_path, PROGRAM + f'on = "s-*"\nfile = {listed!r}')
    for name in ("src/ships/.env", "src/ships/a/.git/b", "src/ships/a/c", "data/.key", "data/d"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(name)
    warnings = []
    project = ResidentProject.from_folder(tmp_path, "ships", {})
    files = project.build(Client(tmp_path), ["s-1"], warnings.append).spec["files"]
    paths = {file["path"] for file in files}
    assert {"src/ships/a/c", "data/d"} <= paths
    assert {path for path in paths if "/." in path} == set(listed[1:])
    (warning,) = (each for each in warnings if "hidden" in each)
    assert "data/.key" in warning and (".env" in warning) != is_named


def test_a_dry_run_uploads_nothing(tmp_path, monkeypatch):
    make_project(tmp_path, PROGRAM + 'on = "s-*"\nlibrary = "asyncio"')
    (tmp_path / "src" / "ships" / "onboard.py").write_text("async def main(client): ...")
    bodies = []

    def post(_client, _path, **body):
        bodies.append(body)
        return {"nodes": [], "warnings": []}

    monkeypatch.setattr(Client, "post", post)
    Mesh(tmp_path).start_resident("ships", project=tmp_path, dry_run=True)
    (body,) = bodies
    assert body["dry_run"]
    assert 200_000 in body["blob_sizes"].values()
    assert body["spec"]["env"]["MESHD_LIBRARY"] == "asyncio"


@pytest.mark.long
def test_simulated_nodes_run_the_table_and_an_update_returns_no_node(tmp_path):
    table = 'on = ["s-1", "s-2"]\nenv = { LIMIT = 3 }\nhealthy-after = "5s"'
    make_project(tmp_path, PROGRAM + table)
    with Simulation(STAR, allow_commands=True) as mesh:
        mesh.run_for(10)
        ground = mesh.client("ground")
        ground.start_resident("ships", project=tmp_path)
        mesh.run_for(30)
        assert last_lines(ground) == [["first", 200_000, "0.1.0", "3"]] * 2
        ground.stop_resident("ships", on="s-2")
        (tmp_path / "src" / "ships" / "edition.py").write_text('EDITION = "second"')
        ground.update_resident("ships", project=tmp_path, warn=pytest.fail)
        mesh.run_for(30)
        assert [line[0] for line in last_lines(ground)] == ["second", "first"]
        (tmp_path / "pyproject.toml").write_text(HEADER + PROGRAM + table.replace('"s-1", ', ""))
        warnings = []
        ground.update_resident("ships", project=tmp_path, warn=warnings.append)
        assert "`on` lacks s-1" in warnings[0]


@pytest.mark.long
def test_the_commands_read_the_table_unless_only_a_variable_changes(
    mesh: Homes, tmp_path, monkeypatch
):
    table = 'on = "nobody"\nenv = { LIMIT = 3 }\nhealthy-after = "1s"\nnetwork = "none"'
    monkeypatch.chdir(make_project(tmp_path, PROGRAM + table))
    alice = Mesh(mesh["alice"])

    def resident(*words: str):
        run = meshd("resident", *words, "--home", str(mesh["alice"]))
        assert run.code == 0, run.err
        return run

    def runs(edition: str, limit: str) -> None:
        until(lambda: last_lines(alice) == [[edition, 200_000, "0.1.0", limit]], WITHIN_S)

    start = ("run", "ships", "--on", "carol", "--network", "host")
    assert "kB would cross" in resident(*start, "--dry-run").err
    assert "ships" not in [each["name"] for each in alice.residents()]
    assert "kB will cross" in resident(*start).err
    runs("first", "3")
    Path("src/ships/edition.py").write_text('EDITION = "second"')
    assert "no file has to cross" in resident("update", "ships", "-e", "LIMIT=7").err
    runs("first", "7")
    Path("pyproject.toml").write_text(HEADER + PROGRAM + table.replace("nobody", "carol"))
    changes = resident("update", "ships", "--dry-run").out
    assert "src/ships/edition.py changed" in changes
    assert "network" in changes
    assert alice.resident("ships")["version"] == 2
    client = AsyncMesh(mesh["alice"])
    asyncio.run(client.update_resident("ships", project=".", network="host"))
    runs("second", "3")
    resident("stop", "ships")
    resident("rm", "ships")
    until(lambda: not alice.residents(), WITHIN_S)
