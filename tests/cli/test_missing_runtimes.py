"""A real daemon whose environment lacks onnxruntime or wasmtime takes only the other work."""

import site
import subprocess
import venv
from pathlib import Path

import pytest
from wasmtime import wat2wasm

from meshd.client import Mesh
from meshd.examples import DIGITS
from tests.cli.conftest import meshd
from tests.patience import HUNG_S

pytestmark = [pytest.mark.long, pytest.mark.extended]


def python_without(package: str, folder: Path) -> Path:
    """Return an interpreter that can import all of this one's packages, except for one."""
    venv.create(folder, symlinks=True)
    (packages,) = folder.glob("lib/*/site-packages")
    (packages / "others.pth").write_text(
        f"import site; site.addsitedir({site.getsitepackages()[0]!r})\n"
        f"import sys; sys.modules[{package!r}] = None\n"
    )
    return folder / "bin/python"


def write_jobs(folder: Path) -> dict[str, str]:
    """Write a job file for each runtime, and return their paths by kind."""
    module = '(module (func (export "_start")) (memory (export "memory") 1))'
    (folder / "idle.wasm").write_bytes(wat2wasm(module))
    (folder / "wasm.toml").write_text('model = "idle.wasm"')
    (folder / "onnx.toml").write_text(
        f'model = "{DIGITS}/digits.onnx"\ninput = "{DIGITS}/images.npy"'
    )
    return {kind: str(folder / f"{kind}.toml") for kind in ("onnx", "wasm")}


@pytest.mark.parametrize(
    ("package", "kind", "other"), [("wasmtime", "wasm", "onnx"), ("onnxruntime", "onnx", "wasm")]
)
def test_a_node_offers_only_the_installed_runtimes(package, kind, other, tmp_path: Path) -> None:
    python = python_without(package, tmp_path / "environment")
    home = tmp_path / "home"
    jobs = write_jobs(tmp_path)

    def run(*words: str, code: int = 0) -> str:
        line = [python, "-m", "meshd.cli", *words, "--home", home]
        done = subprocess.run(line, capture_output=True, text=True, timeout=HUNG_S, check=False)
        assert done.returncode == code and "Traceback" not in done.stderr, done
        return done.stdout + done.stderr

    assert f"lacks {package}" in run("doctor")
    run("up", "--detach", "--name", "bare")
    try:
        assert [node["kinds"] for node in Mesh(home).nodes()] == [[other]]
        assert f"runs {other} (lacks {package})" in meshd("status", home=home).out
        assert f"lacks {package}" in meshd("doctor", home=home).out
        refusal = meshd("job", "submit", jobs[kind], home=home).err
        assert f"install {package} on one, and restart it [no-candidates]" in refusal
        # A command needs onnxruntime to check a job's inputs, but submits a module unchecked.
        code = {"onnx": 2, "wasm": 5}[kind]
        assert f"install {package}" in run("job", "submit", jobs[kind], code=code)
        assert len(Mesh(home).run(jobs[other])) == 1
    finally:
        meshd("down", home=home)
