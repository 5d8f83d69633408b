"""A wheel's programs behave on a node as they do after `pip install`."""

import subprocess
import sys
import zipfile
from importlib.util import find_spec
from pathlib import Path

import pytest
import trio

from meshd.base.python_version import python_platform, python_version
from meshd.host.dependencies.resolve import resolve
from meshd.host.workers.environments import EnvironmentCache
from meshd.host.workers.interpreters import own_interpreter
from tests.host.dependencies.wheels import make_wheel, offline_settings

pytestmark = pytest.mark.long

REPORT = """
import os, sys, pure, found_by_pth
print(ascii([__doc__, "é", sys.argv[1:], os.path.basename(sys.argv[0]), sys.stdin.read()]))
print(open(os.path.join(sys.prefix, "share/kit/table")).read(), sys.prefix == os.environ["PREFIX"])
sys.exit(3)
"""
"""The end of a program that prints what it can see of its start and of its installation."""

FUTURE = '"""Usage: kit."""\nfrom __future__ import annotations\n'

SCRIPTS = {
    "future": f"#!python\n{FUTURE}{REPORT}".encode(),
    "latin": f"#!python\n# -*- coding: latin-1 -*-\n{FUTURE}{REPORT}".encode("latin-1"),
    "windows": f"#!pythonw -u\n\n{FUTURE}{REPORT}".replace("\n", "\r\n").encode(),
    "line": b"#!python\n# It's a comment.\nimport sys; print(sys._getframe().f_lineno)",
    "shell": b'#!/bin/sh\necho "$1"',
    "elsewhere": b"#!/no/such/python\n",
}
"""The scripts in the wheel's `.data` folder, by name."""

PROGRAMS = (*SCRIPTS, "kit-tool", "kit-window", "not-executable")
"""The names of all the files that the wheel puts into `bin`."""


@pytest.fixture(scope="module")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    scripts = {f"kit-1.0.data/scripts/{name}": script for name, script in SCRIPTS.items()}
    entry_points = "[console_scripts]\nkit-tool = kit:A.run\n[gui_scripts]\nkit-window = kit:A.run"
    files = {
        **scripts,
        "kit.py": f"class A:\n    def run():\n        exec({REPORT!r})",
        "kit.pth": "kit_more\n",
        "kit_more/found_by_pth.py": "",
        "kit-1.0.data/platlib/pure.py": "",
        "kit-1.0.data/data/share/kit/table": "data",
        "kit-1.0.data/data/bin/not-executable": "#!python\n",
        "kit-1.0.dist-info/entry_points.txt": entry_points,
    }
    return make_wheel(tmp_path_factory.mktemp("index"), "kit", files=files, executable=scripts)


def behaviour(prefix: Path, links: Path) -> dict[str, object]:
    """Run each program through a symbolic link and without a PATH, and return what it did."""
    links.mkdir()
    outcomes: dict[str, object] = {}
    for name in PROGRAMS:
        (links / name).symlink_to(prefix / "bin" / name)
        environment = {"PATH": "/no/such", "PREFIX": str(prefix)}
        try:
            command = [links / name, "two words", ""]
            run = subprocess.run(command, input=b"in", capture_output=True, env=environment)
            outcomes[name] = (run.returncode, run.stdout, run.stderr)
        except OSError as error:
            outcomes[name] = type(error)
    return outcomes


@pytest.fixture(scope="module")
def after_pip(wheel: Path, tmp_path_factory: pytest.TempPathFactory) -> dict[str, object]:
    if not find_spec("pip"):
        pytest.skip("needs pip")
    prefix = tmp_path_factory.mktemp("pip").resolve() / "v"
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", prefix], check=True)
    pip = [sys.executable, "-m", "pip", "--isolated", "--python", prefix / "bin" / "python"]
    subprocess.run([*pip, "install", "-q", "--no-index", wheel], check=True)
    outcomes = behaviour(prefix, prefix.with_name("links"))
    assert outcomes["latin"] == (
        3,
        b"['Usage: kit.', '\\xe9', ['two words', ''], 'latin', 'in']\ndata True\n",
        b"",
    )
    return outcomes


@pytest.mark.extended
@pytest.mark.parametrize(
    ("caller", "home"),
    [
        pytest.param("", "h", id="usual paths"),
        pytest.param("it's mine", "long" * 60, id="long home"),
        pytest.param("long" * 40, "it's at hôme", id="home with spaces"),
    ],
)
def test_programs_behave_as_after_pip(
    caller: str, home: str, wheel: Path, after_pip, tmp_path_factory, monkeypatch
) -> None:
    folder = tmp_path_factory.mktemp("n").resolve()
    for name, value in offline_settings(wheel.parent, folder / "cache").items():
        monkeypatch.setenv(name, value)
    if caller:
        subprocess.run([sys.executable, "-m", "venv", "--without-pip", folder / caller], check=True)
    with monkeypatch.context() as submitter:
        if caller:
            submitter.setattr(sys, "executable", str(folder / caller / "bin" / "python"))
        (packed,) = resolve(["kit"], python_version(), python_platform())
    with zipfile.ZipFile(packed.path) as archive:
        scripts = {Path(n).name: archive.read(n) for n in archive.namelist() if "/scripts/" in n}
    assert scripts == SCRIPTS | {"windows": SCRIPTS["windows"].replace(b"w -u\r", b"")}

    async def install() -> Path:
        python = own_interpreter()[python_version()]
        cache = EnvironmentCache(folder / home)
        async with cache.using(python, {packed.cid: Path(packed.path)}) as prefix:
            return prefix

    assert behaviour(trio.run(install), folder / "links") == after_pip
