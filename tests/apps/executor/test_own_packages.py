"""Tests that the caller's own packages behave on a worker as they do in the caller."""

import importlib
import os
import subprocess
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path

import pytest

from meshd.apps.executor import own_modules
from meshd.apps.executor.own_modules import OwnModules
from tests.cli.conftest import meshd, up
from tests.patience import HUNG_S

pytestmark = pytest.mark.long

PROJECT = {
    "shop/__init__.py": "from . import tax\n",
    "shop/tax.py": "RATE = 19\ndef fail():\n    raise ValueError(RATE)\n",
    "shop/vat.txt": "19",
    "shop/.env": "secret",
    "shop/forms/de/letter.txt": "Guten Tag",
    "shop/plugins/__init__.py": "",
    "shop/plugins/card.py": "from ..tax import RATE\n",
    "space/one.py": "from .two import NAME\n",
    "space/note.txt": "note",
    "other/space/two.py": "NAME = 'two'\n",
    "beside.txt": "beside",
    "late.py": "VERSION = 1\n",
    "early.py": "VERSION = 1\n",
    "stale.py": "VERSION = 1\n",
    "survey.py": """
import importlib.resources, inspect, pathlib, pkgutil
def look(_=None):
    import shop.plugins.card, space.one
    return [
        [each.name for each in pkgutil.walk_packages(shop.__path__, "shop.")],
        pkgutil.get_data("shop", "vat.txt"),
        (importlib.resources.files("shop") / "forms/de/letter.txt").read_text(),
        (importlib.resources.files("space") / "note.txt").read_text(),
        pathlib.Path(shop.__file__).with_name("vat.txt").read_text(),
        pathlib.Path(shop.__file__).with_name("sent.bin").stat().st_size,
        pathlib.Path(__file__).with_name("beside.txt").read_text(),
        (shop.plugins.card.RATE, space.one.NAME, inspect.getsource(shop.tax.fail)),
    ]
""",
}
"""A project with a package, a namespace package in two portions, and single modules."""

SCRIPT = """
import importlib, os, pathlib, pkgutil, sys
sys.path.append(os.path.abspath("other"))
import early, shop, stale, survey
from meshd.client import Job, Mesh

def edit(name):
    pathlib.Path(name + ".py").write_text("VERSION = 22")

def version(name):
    return importlib.import_module(name).VERSION

files = ["beside.txt", "shop/sent.bin"]
expected = survey.look()
assert Mesh().run(Job(function=survey.look, items=[0], files=files, retries=0)) == [expected]
edit("stale")
with Mesh().executor(1, files=files, retries=0, wait_s=600) as pool:
    edit("early")
    assert pool.submit(survey.look).result() == expected
    assert shop.tax.__file__ in pool.submit(shop.tax.fail).exception().__cause__.text
    assert "`files`" in str(pool.submit(pkgutil.get_data, "shop", "large.bin").exception())
    assert pool.submit(pkgutil.get_data, "shop", ".env").exception()
    assert "stale was edited" in str(pool.submit(version, "stale").exception())
    importlib.reload(stale)
    assert list(pool.map(version, ["early", "late", "stale"])) == [1, 1, 22]
    edit("late")
    assert pool.submit(os._exit, 1).exception()
    assert list(pool.map(version, ["early", "late", "stale"])) == [1, 1, 22]
"""
"""A program that compares a job and a worker with itself, and edits its modules meanwhile."""


def write(folder: Path, files: Mapping[str, str]) -> None:
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)


@pytest.mark.extended
def test_workers_see_whole_packages_in_one_version(tmp_path: Path) -> None:
    project = tmp_path / "my project"
    large = "x" * (own_modules.PACKAGE_DATA_BYTES_MAX + 1)
    write(project, PROJECT | {"main.py": SCRIPT, "shop/large.bin": large, "shop/sent.bin": large})
    up(tmp_path / "home", "--allow-command", "--slots", "2")
    try:
        run = subprocess.run(
            [sys.executable, "main.py"],
            cwd=project,
            env=os.environ | {"MESHD_HOME": str(tmp_path / "home")},
            capture_output=True,
            text=True,
            timeout=HUNG_S,
            check=False,
        )
    finally:
        meshd("down", home=tmp_path / "home")
    assert run.returncode == 0, run.stderr


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """Return a folder on `sys.path` from which the test may import the module `mine`."""
    monkeypatch.syspath_prepend(tmp_path)
    yield tmp_path
    sys.modules.pop("mine", None)


def reply() -> object:
    modules = OwnModules()
    modules.names()
    return modules.source("mine")


@pytest.mark.extended
@pytest.mark.parametrize("has_bytecode", [True, pytest.param(False, marks=pytest.mark.linux)])
@pytest.mark.parametrize(
    "source",
    ["X = 1\n", "def f():\n    return 1\n", "class C:\n    @staticmethod\n    def f(): 1 / f\n"],
)
def test_module_is_refused_only_if_it_was_edited_after_its_import(
    folder: Path, monkeypatch: pytest.MonkeyPatch, source: str, has_bytecode: bool
) -> None:
    monkeypatch.setattr(sys, "dont_write_bytecode", not has_bytecode)
    write(folder, {"mine.py": source})
    importlib.import_module("mine")
    write(folder, {"mine.py": source})
    assert reply() == {"mine.py": (str(folder / "mine.py"), source.encode())}
    for edited in (source.replace("1", "2"), "def ("):
        write(folder, {"mine.py": edited})
        assert "mine was edited" in str(reply())


def test_reload_counts_until_a_worker_has_received_the_module(folder: Path) -> None:
    write(folder, {"mine.py": "X = 1"})
    module = importlib.import_module("mine")
    modules = OwnModules()
    modules.names()
    for source in ("X = 22", "X = 333"):
        write(folder, {"mine.py": source})
        importlib.reload(module)
        assert modules.source("mine") == {"mine.py": (str(folder / "mine.py"), b"X = 22")}


def test_walk_leaves_out_crowded_folders_and_ends_at_a_cycle(
    folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(own_modules, "PACKAGE_FILES_MAX", 3)
    write(folder / "mine", {"data/a": "", "data/b": "", "sub/code.py": "", "env/pyvenv.cfg": ""})
    (folder / "mine" / "loop").symlink_to(".")
    (folder / "mine" / "dangling").symlink_to("nowhere")
    files = reply()
    assert isinstance(files, dict)
    contents = {key: data for key, (_, data) in files.items()}
    assert contents == {"mine/": b"", "mine/data": None, "mine/sub/": b"", "mine/sub/code.py": b""}
