"""A satellite's installation is small, does a node's work, and explains what it lacks."""

import json
import shlex
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from meshd.examples import DIGITS
from meshd.orbits.sky.formats.obstruction_map import PNG_SIGNATURE
from tests import patience
from tests.install.conftest import run

pytestmark = [pytest.mark.long, pytest.mark.extended]

SIZE_MAX_MIB = 470

SATELLITE = "--constellation iridium --stations London,Sydney --satellite iridium-4-2"

FILES = {
    "pyproject.toml": """
[project]
name = "harbour"
version = "1.0"

[tool.meshd.resident.watch]
program = "harbour.onboard:main"
on = ["*"]
with = ["six"]
""",
    "harbour/__init__.py": "",
    "harbour/onboard.py": """
import time, six

def main(client):
    print("on board", flush=True)
    time.sleep(600)
""",
    "rules.py": """
def rarely(view, here, destination):
    if here < 0:
        return next(iter(view.graph[here]))
    return view.shortest_path(here, destination)
""",
    "links.py": "import networkx\ndef links(view): return []\n",
}
"""A project whose resident function has a dependency, and two rules that need networkx."""


class Node:
    """Runs the commands of an installation in a project's folder."""

    def __init__(self, prefix: Path, folder: Path) -> None:
        self.prefix = prefix
        self.folder = folder

    def __call__(self, line: str) -> str:
        return run(*self._words(line), cwd=self.folder)

    def refusal(self, line: str) -> str:
        done = subprocess.run(
            self._words(line),
            cwd=self.folder,
            capture_output=True,
            text=True,
            timeout=patience.HUNG_S,
        )
        assert done.returncode and "Traceback" not in done.stderr, done.stderr
        return done.stderr

    @contextmanager
    def daemon(self, options: str) -> Iterator[list[str]]:
        """Run a daemon, and yield the kinds of work that it advertises."""
        self(f"meshd up --detach --allow-command {options}")
        try:
            yield sorted(json.loads(self("meshd status --json"))["kinds"])
        finally:
            self("meshd down")

    def _words(self, line: str) -> list[str]:
        return shlex.split(f"{self.prefix}/bin/{line}")


def test_a_node_works_without_its_parts_and_gains_them(
    sources: Path,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    node = Node(tmp_path / "prefix", tmp_path / "project")
    (node.folder / "harbour").mkdir(parents=True)
    for name, text in FILES.items():
        (node.folder / name).write_text(text)
    (node.folder / "roof.png").write_bytes(PNG_SIGNATURE)
    monkeypatch.setenv("MESHD_HOME", str(tmp_path / "home"))
    monkeypatch.delenv("PYTHONPATH", raising=False)
    run("make", "install", "PARTS=node", f"PREFIX={node.prefix}", cwd=sources)
    assert int(run("du", "-sm", node.prefix, cwd=tmp_path).split()[0]) <= SIZE_MAX_MIB

    for line, package in {
        "meshsim run quickstart": "matplotlib",
        f"meshd up --detach {SATELLITE} --routing rules.py:rarely": "networkx",
        f"meshd up --detach {SATELLITE} --isl links.py:links": "networkx",
        "meshd up --detach --constellation iridium --stations A=1,2@roof.png --city A": "pillow",
    }.items():
        refusal = node.refusal(line)
        assert "[missing-extra]" in refusal and f"'{package}" in refusal, line

    with node.daemon(SATELLITE) as kinds:
        assert kinds == ["command"]
        assert "hello" in node("meshd job run -- echo hello")
        assert "iridium-" in node("meshd route London Sydney --constellation iridium")
        assert "onnx" in node.refusal(f"meshd job submit {DIGITS / 'digits.job.toml'}")
        node("meshd apply")
        deadline = time.monotonic() + patience.HUNG_S
        while "on board" not in node("meshd resident logs watch"):
            assert time.monotonic() < deadline
            time.sleep(0.5)

    run("make", "install", "PARTS=node runtimes", f"PREFIX={node.prefix}", cwd=sources)
    with node.daemon("") as kinds:
        assert kinds == ["command", "onnx", "wasm"]
        node(f"meshd job submit {DIGITS / 'digits.job.toml'}")
