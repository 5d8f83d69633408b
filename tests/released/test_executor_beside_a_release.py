"""Executors work in programs of every release, and with a daemon of the latest release."""

import os
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from tests.patience import HUNG_S
from tests.released.mixed_mesh import LATEST, RELEASES, ROOT, MixedMesh

pytestmark = pytest.mark.long

WITH_EXECUTORS = [each for each in RELEASES if each not in ("0.1.0", "0.2.0")]

SCRIPT = """
import time
from meshd.client import Mesh

with Mesh().executor(1) as pool:
    print(sum(pool.map(lambda n: n * n, range(100))))
    time.sleep(2)  # The worker becomes idle.
    print(pool.submit(len, pool.put(bytes(2_000_000))).result())
"""
"""A program that uses calls, a pause and a stored value."""


@pytest.mark.extended
@pytest.mark.parametrize(
    ("version", "is_daemon_released"), [*((each, False) for each in WITH_EXECUTORS), (LATEST, True)]
)
def test_a_program_uses_the_daemon_of_the_other_release(
    tmp_path: Path, version: str, is_daemon_released: bool
) -> None:
    (tmp_path / "script.py").write_text(SCRIPT)
    with closing(MixedMesh(tmp_path, version)) as mesh:
        mesh.start("a", "--allow-command", released=is_daemon_released)
        tree = ROOT if is_daemon_released else mesh.tree
        variables = os.environ | {"MESHD_HOME": str(tmp_path / "a"), "PYTHONPATH": str(tree)}
        command = [sys.executable, str(tmp_path / "script.py")]
        run = subprocess.run(
            command, env=variables, capture_output=True, text=True, timeout=HUNG_S, check=False
        )
    assert run.stdout.split() == ["328350", "2000000"], run.stderr


SAVING = """
import decimal, pathlib
from meshd.client import Mesh

decimal.getcontext().prec = 2
with Mesh().executor(1) as pool:
    pool.submit(lambda: pathlib.Path("third").write_text(str(decimal.Decimal(1) / 3))).result()
"""
"""A program whose call needs a setting and saves a file."""


@pytest.mark.extended
def test_settings_and_files_need_nothing_from_a_daemon(tmp_path: Path) -> None:
    folder = tmp_path / "script"
    folder.mkdir()
    with closing(MixedMesh(tmp_path, LATEST)) as mesh:
        mesh.start("a", "--allow-command", released=True)
        variables = os.environ | {"MESHD_HOME": str(tmp_path / "a"), "PYTHONPATH": str(ROOT)}
        command = [sys.executable, "-c", SAVING]
        subprocess.run(command, cwd=folder, env=variables, timeout=HUNG_S, check=True)
    assert (folder / "third").read_text() == "0.33"


INITIALIZING = """
from meshd.client import Job, Mesh

def load(factor):
    global FACTOR
    FACTOR = factor

job = Job(function=lambda n: n * FACTOR, items=range(3), initializer=load, initargs=[3])
print(Mesh().run(job))
"""
"""A program whose function fails unless its initializer has run."""


@pytest.mark.extended
def test_a_released_daemon_never_skips_an_initializer(tmp_path: Path) -> None:
    with closing(MixedMesh(tmp_path, LATEST)) as mesh:
        mesh.start("a", "--allow-command", released=True)
        variables = os.environ | {"MESHD_HOME": str(tmp_path / "a"), "PYTHONPATH": str(ROOT)}
        command = [sys.executable, "-c", INITIALIZING]
        output = subprocess.check_output(command, cwd=tmp_path, env=variables, timeout=HUNG_S)
    assert output == b"[0, 3, 6]\n"
