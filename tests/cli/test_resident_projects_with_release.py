"""A real daemon of the last release never performs a dry run, and runs a project's table."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest

from meshd.client import MeshError
from tests.cli.conftest import WITHIN_S
from tests.patience import until
from tests.released.mixed_mesh import MixedMesh

pytestmark = [pytest.mark.long, pytest.mark.extended]

PROJECT = """
[project]
name = "ships"
version = "0.1.0"

[tool.meshd.resident.ships]
program = "ships:main"
on = "old"
library = "asyncio"
"""

SHIPS = """
import asyncio
from importlib.metadata import version

async def main(client):
    print("version", version("ships"))
    await asyncio.sleep(600)
"""


def test_it_refuses_a_dry_run_and_runs_the_package(tmp_path: Path) -> None:
    (tmp_path / "src").mkdir()
    (tmp_path / "src" / "ships.py").write_text(SHIPS)
    (tmp_path / "pyproject.toml").write_text(PROJECT)
    with closing(MixedMesh(tmp_path, "0.9.0")) as mesh:
        mesh.start("old", "--allow-command", released=True)
        old = mesh["old"]
        with pytest.raises(MeshError, match="upgrade"):
            old.start_resident("ships", project=tmp_path, dry_run=True)
        assert old.residents() == []

        (warning,) = old.start_resident("ships", project=tmp_path)["warnings"]
        assert "ignores 'library'" in warning
        until(lambda: "version 0.1.0" in old.resident_logs("ships")[0]["log"], WITHIN_S)

        with pytest.raises(MeshError, match="upgrade"):
            old.update_resident("ships", project=tmp_path, env={"LIMIT": "7"}, dry_run=True)
        assert old.resident("ships")["version"] == 1
