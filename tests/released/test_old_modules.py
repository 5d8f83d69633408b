"""Every module path of every release imports, and gives the objects of today."""

from __future__ import annotations

import subprocess
import sys
from importlib import import_module
from pathlib import Path

import pytest

from meshd.base.old_names import _table
from tests.released.mixed_mesh import since

DELETED = (
    "meshd.scheduler.jobs.coordinator.unpassed_files",
    "meshd.host.adapters.home_age",
    "meshd.host.workers.sandbox.namespace_cache",
)
"""The modules that are gone without a successor. The manual has never named them."""


def python(*words: str) -> str:
    done = subprocess.run([sys.executable, "-P", *words], capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.long
@pytest.mark.parametrize("version", since("0.1.0"))
def test_every_module_of_a_release_imports_and_none_runs_twice(version: str):
    listed = Path(__file__).parent / version / "modules.txt"
    names = [name for name in listed.read_text().split() if not name.endswith("__main__")]
    names = [name for name in names if name not in DELETED]
    assert len(names) > 300
    program = """
import importlib, sys
for name in sys.argv[1:]:
    importlib.import_module(name)
ours = {id(m): m for name, m in sys.modules.items() if name.startswith(("meshd.", "sim."))}
files = [vars(m)["__file__"] for m in ours.values() if vars(m).get("__file__")]
print(len(files) - len(set(files)))
"""
    assert python("-c", program, *names) == "0\n"


@pytest.mark.long
def test_every_name_in_the_table_exists():
    rows = [old.split(":") for old in _table() if ":" in old]
    assert len(rows) > 20
    assert all(getattr(import_module(module), name) is not None for module, name in rows)


def test_an_old_path_gives_the_same_objects():
    assert import_module("meshd.jobs.sink") is import_module("meshd.scheduler.jobs.sink.sink")
    assert import_module("meshd.sky").Sky is import_module("meshd.orbits.sky").Sky


def test_a_module_that_never_existed_is_not_found():
    with pytest.raises(ModuleNotFoundError, match=r"meshd\.jobs\.nothing"):
        import_module("meshd.jobs.nothing")


@pytest.mark.long
def test_an_old_module_runs_as_a_program():
    assert python("-m", "meshd.adapters.compiler") == ""
