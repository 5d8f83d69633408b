"""The commands `diff` and `apply`, and the tables that `run` and `update` read."""

import json
from pathlib import Path

import pytest

from meshd.client.options.groups import options_of
from meshd.client.project.described import DescribedWork
from meshd.client.project.file import ProjectFile
from meshd.client.project.option_keys import GROUPS
from protocols.errors import InputError
from tests.cli.conftest import Homes, meshd

PROJECT = """
[project]
name = "quay"
version = "1"

[tool.meshd.standing.cranes]
program = ["./count.sh"]
published = "cranes/*"
on = "car*"
env = { UNIT = "c" }
memory = 256
"""


@pytest.fixture
def project(tmp_path, monkeypatch) -> Path:
    (tmp_path / "pyproject.toml").write_text(PROJECT)
    (tmp_path / "count.sh").write_text("#!/bin/sh\nwc -$UNIT\n")
    monkeypatch.chdir(tmp_path)
    return tmp_path


@pytest.mark.parametrize(
    ("kind", "line", "message"),
    [
        ("service", "turn_timeout = 3", "did you mean turn-timeout"),
        ("service", "cores = 0", "cores: expected `int` >= 1"),
        ("service", "json = true", "unknown key"),
        ("standing", 'program = "wc -c"', "program: expected `array`"),
        ("standing", 'existing = "yes"', "existing: expected `bool`"),
        ("model", "bits = 7", "bits: 7 is not one of"),
        ("model", "program = 3", "program: expected `str"),
    ],
)
def test_an_invalid_key_is_named_with_its_line(tmp_path, kind, line, message):
    (tmp_path / "pyproject.toml").write_text(f"[tool.meshd.{kind}.x]\n{line}")
    with pytest.raises(InputError, match=f"line 2: .*{message}"):
        ProjectFile.from_folder(tmp_path)


@pytest.mark.parametrize("kind", GROUPS)
def test_a_table_that_spells_out_the_defaults_equals_an_empty_one(tmp_path, kind):
    defaults = (each for each in options_of(GROUPS[kind]) if each.default is not None)
    keys = "\n".join(f"{each.key} = {json.dumps(each.default)}" for each in defaults)
    text = f"[tool.meshd.{kind}.empty]\n[tool.meshd.{kind}.full]\n{keys}"
    (tmp_path / "pyproject.toml").write_text(text)
    file = ProjectFile.from_folder(tmp_path)
    empty, full = (DescribedWork.from_table(file, kind, name) for name in ("empty", "full"))
    assert full.options == empty.options


def test_an_error_of_diff_never_has_the_code_of_a_difference(project, tmp_path):
    assert meshd("diff", home=tmp_path / "absent").code == 3
    (project / "pyproject.toml").unlink()
    assert meshd("diff", home=tmp_path / "absent").code == 2


@pytest.mark.long
def test_diff_sees_what_a_command_has_overridden_and_apply_undoes_it(mesh: Homes, project):
    def run(*words: str, code: int = 0):
        done = meshd(*words, home=mesh["alice"])
        assert done.code == code, done.err
        return done

    run("standing", "run", "cranes", "--time-limit", "1m", "-e", "MORE=1")
    (item,) = run("diff", "--json", code=1).json["items"]
    assert item["changes"] == ["time limit changed from 60 s to 600 s", "variable MORE removed"]
    assert "~ standing cranes is updated" in run("apply").out
    assert "nothing to change" in run("diff").err
    assert "./count.sh" in run("standing", "show", "cranes").out

    Path("pyproject.toml").write_text(PROJECT.replace("256", '"much"'))
    assert "line 11: tool.meshd.standing.cranes.memory: 'much'" in run("apply", code=2).err
    Path("pyproject.toml").write_text(PROJECT.replace("cranes/*", "ships/*"))
    for command in ("diff", "apply"):
        assert "meshd standing stop cranes" in run(command, code=8).out
    Path("pyproject.toml").write_text(PROJECT.partition("[tool")[0])
    assert "- standing cranes is stopped" in run("apply", "--prune").out
    run("standing", "rm", "cranes")
    assert "other daemons may have some" in (ls := run("standing", "ls")).out + ls.err
