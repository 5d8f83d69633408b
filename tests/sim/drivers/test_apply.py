"""A project is applied to a simulated fleet without lasers, edited, pruned and reverted."""

import shutil
from pathlib import Path

import pytest

import meshd.examples
from protocols.errors import InputError, MeshError
from sim import Simulation

# Singapore sees s-1-1 for the first hour, and s-1-2 only in the third.
FLEET = {
    "constellation": "D:8000:0:2/1/0",
    "stations": ["Singapore"],
    "link": {"isl": "none"},
    "duration": "8h",
}
CABLES = {
    "members": ["g", "a", "b"],
    "cables": [{"between": ["g", "a"]}, {"between": ["g", "b"]}, {"between": ["a", "b"]}],
    "duration": "2h",
}
DIGITS = Path(meshd.examples.__file__).parent / "digits" / "digits.onnx"
HEAD = '[project]\nname = "harbour"\nversion = "1.0"\n'
TABLES = {
    "resident": """
[tool.meshd.resident.watch]
program = "watch:main"
on = ["{on}"]
healthy-after = "10s"
""",
    "standing": """
[tool.meshd.standing.sizes]
program = ["wc", "-c"]
published = "frames/*"
on = ["{on}"]
""",
    "service": """
[tool.meshd.service.total]
program = ["sh", "total.sh"]
file = "total.sh"
interval = "never"
""",
    "model": """
[tool.meshd.model.digits]
program = "digits.onnx"
on = ["{on}"]
""",
}
WATCH = "import time\n\ndef main(client):\n    time.sleep(1e6)\n"
TOTAL = "read sum; for each; do sum=$((sum + each)); done; echo $((sum))\n"


def write(folder: Path, on: str, *kinds: str) -> Path:
    """Write the project anew, as a checkout would, with the tables of some or all kinds."""
    tables = "".join(TABLES[kind] for kind in kinds or TABLES)
    (folder / "pyproject.toml").write_text(HEAD + tables.replace("{on}", on))
    (folder / "watch.py").write_text(WATCH)
    shutil.copy(DIGITS, folder)
    (folder / "total.sh").write_text(TOTAL)
    return folder


def edit(path: Path, old: str, new: str) -> None:
    assert old in path.read_text()
    path.write_text(path.read_text().replace(old, new))


def actions(plan) -> dict[str, str]:
    return {item["name"]: item["action"] for item in plan["items"] if item["action"] != "none"}


def item_of(plan, name: str):
    return next(item for item in plan["items"] if item["name"] == name)


def commands(plan) -> list[str]:
    return [each["command"] for item in plan["items"] for each in item["attention"]]


def states(client) -> dict[str, tuple[str, int]]:
    nodes = client.resident("watch")["nodes"]
    return {node["node_name"]: (node["state"], node["version"]) for node in nodes}


@pytest.fixture
def mesh(monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    with Simulation(CABLES, allow_commands=True) as mesh:
        mesh.run_for("10s")
        yield mesh


@pytest.mark.long
@pytest.mark.parametrize(  # A model's controller takes minutes to simulate for these six hours.
    "has_model", [False, pytest.param(True, marks=pytest.mark.extended)]
)
def test_a_project_is_edited_in_a_gap_survives_a_crash_and_is_reverted(tmp_path, has_model):
    kinds = [kind for kind in TABLES if has_model or kind != "model"]
    project = write(tmp_path, "s-1-1", *kinds)
    everything = {"total", "sizes", "watch"} | ({"digits"} if has_model else set())
    with Simulation(FLEET, allow_commands=True) as mesh:
        mesh.run_for("10s")
        ground = mesh.client("Singapore")
        assert actions(ground.diff(project)) == dict.fromkeys(everything, "start")
        assert (ground.residents(), ground.services()) == ([], [])
        assert actions(ground.apply(project)) == dict.fromkeys(everything, "start")
        assert ground.ask_service("total", "5")["text"] == "5\n"
        mesh.client("s-1-1").publish("frames/1", b"one\ntwo\n")
        mesh.run_for("80m")
        assert not ground.apply(project)["changed"]
        assert states(ground) == {"s-1-1": ("running", 1)}

        edit(project / "watch.py", "1e6", "2e6")
        edit(project / "total.sh", "+ each", "+ 10 * each")
        edit(project / "pyproject.toml", '"-c"', '"-l"')
        if has_model:
            edit(project / "pyproject.toml", '"digits.onnx"', '"digits.onnx"\nquota = 5')
        assert item_of(ground.diff(project), "total")["changes"] == ["file total.sh changed"]

        def crash_halfway(item):
            if item["name"] == "sizes":
                mesh.do({"do": "kill", "nodes": ["Singapore"], "for": "10s"})
                mesh.run_for("1s")

        with pytest.raises(MeshError, match="resident watch"):
            ground.apply(project, report=crash_halfway)
        mesh.run_for("30s")
        assert actions(ground.apply(project)) == {"watch": "update"}
        plan = ground.diff(project)
        assert not plan["changed"]
        assert [item_of(plan, name)["waiting"] for name in ("sizes", "watch")] == [["s-1-1"]] * 2
        assert commands(plan) == ["meshd service show total"]  # No node can take its trial turn.

        mesh.run_for("110m")
        assert actions(ground.apply(project)) == {"total": "update"}
        assert ground.ask_service("total", "1")["text"] == "15\n"
        mesh.run_for("3h")
        assert states(ground) == {"s-1-1": ("running", 2)}
        write(project, "s-1-1", *kinds)
        assert actions(ground.apply(project)) == dict.fromkeys(everything, "update")
        assert ground.ask_service("total", "1")["text"] == "16\n"
        assert next(ground.follow("sizes"))["data"].split() == [b"8"]


def test_one_invalid_table_keeps_all_from_starting(mesh, tmp_path):
    project = write(tmp_path, "a")
    edit(project / "pyproject.toml", 'on = ["a"]\nhealthy', 'on = ["nowhere"]\nhealthy')
    ground = mesh.client("g")
    with pytest.raises(MeshError, match=r"resident watch: .*nowhere"):
        ground.apply(project)
    assert ground.services() == []
    assert actions(ground.diff(write(project, "a"))).keys() == {"total", "digits", "sizes", "watch"}


def test_pruned_work_returns_with_its_data_and_other_work_is_left_alone(mesh, tmp_path):
    ground = mesh.client("g")
    ground.apply(write(tmp_path, "a"))
    ground.start_resident("other", "watch:main", files=["watch.py"], folder=tmp_path, on="a")
    ground.ask_service("total", "7")
    mesh.client("a").publish("frames/1", b"1")
    mesh.run_for("30s")

    (tmp_path / "pyproject.toml").write_text(HEAD)
    everything = {"total", "digits", "sizes", "watch"}
    assert actions(ground.apply(tmp_path, prune=True)) == dict.fromkeys(everything, "stop")
    mesh.run_for("30s")
    assert ground.diff(tmp_path, prune=True)["items"] == []
    assert ground.resident("other")["status"] == "starting"

    assert actions(ground.apply(write(tmp_path, "a"))).keys() == everything
    mesh.run_for("30s")
    assert not ground.diff(tmp_path)["changed"]
    assert ground.ask_service("total", "1")["text"] == "8\n"
    assert states(ground)["a"][0] == "running"
    mesh.client("a").publish("frames/2", b"22")
    results = ground.follow("sizes")
    assert [next(results)["data"].split() for _ in range(2)] == [[b"1"], [b"2"]]


def test_a_rolled_back_version_is_never_tried_again(mesh, tmp_path):
    ground = mesh.client("g")
    project = write(tmp_path, "a", "resident")
    ground.apply(project)
    mesh.run_for("30s")
    edit(project / "watch.py", "time.sleep(1e6)", "1 / 0")
    ground.apply(project)
    mesh.run_for("2m")
    assert states(ground) == {"a": ("rolled-back", 1)}
    for repair in (lambda: None, lambda: ground.revert_resident("watch", 1)):
        repair()
        mesh.run_for("1m")
        version = ground.resident("watch")["version"]
        plan = ground.apply(project)
        assert (plan["changed"], commands(plan)) == (False, ["meshd resident update watch"])
        assert ground.resident("watch")["version"] == version
    plan = ground.apply(write(project, "a", "resident"))
    assert not plan["needs_attention"]


def test_a_table_takes_nodes_out_and_back_but_respects_a_person(mesh, tmp_path):
    ground = mesh.client("g")
    ground.apply(write(tmp_path, "*", "resident"))
    mesh.run_for("30s")
    plan = ground.apply(write(tmp_path, "a", "resident"))
    assert "nodes taken out: b, g" in item_of(plan, "watch")["changes"]
    mesh.run_for("30s")
    assert [state for state, _ in states(ground).values()] == ["running", "stopped", "stopped"]
    assert not ground.diff(tmp_path)["changed"]
    ground.apply(write(tmp_path, "*", "resident"))
    mesh.run_for("30s")
    assert set(states(ground).values()) == {("running", 1)}

    ground.stop_resident("watch", on="b")
    mesh.client("a").stop_resident("watch")
    mesh.run_for("30s")
    plan = ground.apply(tmp_path)
    assert not plan["changed"]
    assert commands(plan) == [
        "meshd resident rm watch --here",
        "meshd resident update watch --on b",
    ]

    ground.stop_resident("watch")
    assert item_of(ground.diff(tmp_path), "watch")["changes"] == ["started again"]


@pytest.mark.parametrize(
    ("old", "new", "command"),
    [
        ("frames/*", "other/*", "meshd standing stop sizes"),
        ('on = ["*"]', 'on = ["a"]', "meshd standing stop sizes"),
        ('interval = "never"', 'interval = "never"\nguardians = 1', "meshd service stop total"),
    ],
)
def test_a_key_that_cannot_change_names_the_stop_that_helps(mesh, tmp_path, old, new, command):
    ground = mesh.client("g")
    ground.apply(write(tmp_path, "*", "standing", "service"))
    ground.ask_service("total", "3")
    edit(tmp_path / "pyproject.toml", old, new)
    plan = ground.apply(tmp_path)
    assert (plan["changed"], commands(plan)) == (False, [command])
    _, kind, _, name = command.split()
    getattr(ground, f"stop_{kind}")(name)
    mesh.run_for("30s")
    assert actions(ground.apply(tmp_path)).keys() == {name}
    plan = ground.diff(tmp_path)
    assert (plan["changed"], plan["needs_attention"]) == (False, False)
    assert ground.ask_service("total", "1")["text"] == "4\n"


def test_a_failed_trial_holds_up_only_the_pruning(mesh, tmp_path):
    ground = mesh.client("g")
    ground.apply(write(tmp_path, "a"))
    write(tmp_path, "a", "service", "standing")
    edit(tmp_path / "total.sh", "read sum", "exit 3")
    edit(tmp_path / "pyproject.toml", '"-c"', '"-l"')
    with pytest.raises(MeshError, match="service total: "):
        ground.apply(tmp_path, prune=True)
    assert actions(ground.diff(tmp_path, prune=True)) == {
        "total": "update",
        "digits": "stop",
        "watch": "stop",
    }


def test_work_of_another_project_is_left_alone_and_that_of_none_is_adopted(mesh, tmp_path):
    ground = mesh.client("g")
    project = write(tmp_path, "a", "standing", "service")
    edit(project / "pyproject.toml", HEAD, "")
    ground.apply(project)
    with pytest.raises(InputError, match="needs the project's name"):
        ground.apply(project, prune=True)
    plan = ground.apply(write(project, "a", "standing", "service"))
    assert [item["changes"] for item in plan["items"]] == [["project set to harbour"]] * 2
    assert ground.service("total")["updates"] == 1  # Its guardians have committed the project.
    edit(project / "pyproject.toml", "harbour", "airport")
    plan = ground.apply(project, prune=True)
    assert not plan["changed"]
    assert commands(plan) == ["meshd service update total", "meshd standing update sizes"]


def test_a_service_out_of_reach_holds_up_nothing_else(mesh, tmp_path):
    ground = mesh.client("g")
    ground.apply(write(tmp_path, "a", "service", "standing"))
    mesh.do({"do": "kill", "nodes": ["a", "b"]})
    mesh.run_for("1m")
    edit(tmp_path / "total.sh", "+ each", "- each")
    edit(tmp_path / "pyproject.toml", '"-c"', '"-l"')
    plan = ground.apply(tmp_path)
    assert actions(plan) == {"sizes": "update"}
    assert commands(plan) == ["meshd service show total"]


@pytest.mark.parametrize("guardians", [1, 3])
def test_a_services_project_is_known_at_every_daemon(mesh, tmp_path, guardians):
    write(tmp_path, "a", "service")
    edit(tmp_path / "pyproject.toml", "interval", f"guardians = {guardians}\ninterval")
    mesh.client("g").apply(tmp_path)
    mesh.client("g").ask_service("total", "100")
    assert not mesh.client("b").diff(tmp_path)["changed"]
    edit(tmp_path / "pyproject.toml", "harbour", "weather")
    (tmp_path / "total.sh").write_text("echo sunny\n")
    (item,) = mesh.client("b").apply(tmp_path)["items"]
    assert item["action"] == "none" and "project harbour" in item["attention"][0]["message"]
    assert mesh.client("g").ask_service("total", "1")["text"].strip() == "101"


def test_a_service_that_a_table_adopts_has_that_project_at_every_daemon(mesh, tmp_path):
    write(tmp_path, "a", "service")
    edit(tmp_path / "pyproject.toml", HEAD, "")
    mesh.client("g").apply(tmp_path)
    write(tmp_path, "a", "service")
    assert mesh.client("g").apply(tmp_path)["items"][0]["changes"] == ["project set to harbour"]
    assert mesh.client("b").service("total")["project"] == "harbour"


def test_a_program_that_a_node_has_refused_is_a_difference(mesh, tmp_path):
    write(tmp_path, "a", "resident")
    mesh.client("g").apply(tmp_path)
    mesh.run_for("1m")
    assert mesh.client("a").resident("watch")["project"] == "harbour"
    mesh.client("b").apply(tmp_path)
    mesh.run_for("1m")
    (attention,) = mesh.client("b").diff(tmp_path)["items"][0]["attention"]
    assert "a has refused it" in attention["message"] and "--take-over" in attention["command"]
    (tmp_path / "pyproject.toml").write_text(HEAD)
    assert mesh.client("a").diff(tmp_path, prune=True)["items"] == []


@pytest.mark.parametrize(
    ("kind", "name", "count", "limit"),
    [
        ("resident", "watch", 9, "resident programs on a, but there is room for 8"),
        ("standing", "sizes", 65, "standing jobs at this daemon, but there is room for 64"),
        ("service", "total", 65, "services that this daemon guards, but there is room for 64"),
        ("model", "digits", 17, "models that this daemon serves, but there is room for 16"),
    ],
)
def test_items_that_exceed_a_limit_together_are_refused_before_any_starts(
    mesh, tmp_path, kind, name, count, limit
):
    write(tmp_path, "a", kind)
    table = TABLES[kind].replace("{on}", "a")
    tables = [table.replace(f".{name}]", f".{name}-{number}]") for number in range(count)]
    (tmp_path / "pyproject.toml").write_text(HEAD + "".join(tables))
    with pytest.raises(MeshError, match=f"adds {count} {limit}"):
        mesh.client("g").apply(tmp_path)
    (tmp_path / "pyproject.toml").write_text(HEAD + "".join(tables[1:]))
    assert set(actions(mesh.client("g").diff(tmp_path)).values()) == {"start"}


@pytest.mark.parametrize("kind", ["resident", "standing", "service"])
def test_a_changed_file_is_named_also_inside_an_archive(mesh, tmp_path, kind):
    write(tmp_path, "a", kind)
    files = 'file = ["parts", "total.sh"]\n'
    text = (tmp_path / "pyproject.toml").read_text().replace('file = "total.sh"\n', "")
    (tmp_path / "pyproject.toml").write_text(text + files)
    (tmp_path / "parts").mkdir()
    for number in range(200):
        (tmp_path / "parts" / f"{number}.txt").write_text(f"part {number}")
    mesh.client("g").apply(tmp_path)
    (tmp_path / "parts" / "7.txt").write_text("part 0")
    (tmp_path / "parts" / "8.txt").rename(tmp_path / "parts" / "9a.txt")
    (item,) = mesh.client("g").diff(tmp_path)["items"]
    expected = ["parts/7.txt changed", "parts/8.txt removed", "parts/9a.txt added"]
    assert sorted(item["changes"]) == [f"file {each}" for each in expected]
