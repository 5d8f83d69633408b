"""Install the oldest version of each dependency that pyproject.toml allows, and try them all.

This is the step `lower-bounds` of `make long`. It covers the extras for users too, and asks the
package index. Arguments replace the tests that it runs by default.
"""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path

from packaging.requirements import Requirement
from packaging.version import Version
from uv import find_uv_bin

ROOT = Path(__file__).parents[2]

PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]

EXTRAS = {name: each for name, each in PROJECT["optional-dependencies"].items() if name != "dev"}
"""The requirements of each extra that is meant for users."""

SMOKE_TESTS = {
    "tests/apps/executor/test_encoding.py": "cloudpickle",
    "tests/apps/serving/test_decoder_stages.py": "jinja2 onnx onnxruntime tokenizers",
    "tests/apps/serving/test_model_endings.py": "anyio cryptography libp2p multiaddr trio",
    "tests/apps/serving/test_model_folders.py": "huggingface-hub ml-dtypes safetensors",
    "tests/apps/serving/test_tools_and_schemas.py": "llguidance",
    "tests/cli/test_cli_maintenance.py": "h11 psutil tomlkit typer",
    "tests/cli/test_cli_watch.py::test_the_tcp_port_for_metrics_serves_nothing_else": (
        "hypercorn prometheus-client"
    ),
    "tests/daemon/api/test_auth.py": "biscuit-python",
    "tests/daemon/api/test_control.py": "msgspec starlette",
    "tests/host/dependencies/test_environments.py": "packaging uv",
    "tests/host/jobfiles/test_inputs_and_files.py": "protobuf",
    "tests/host/workers/test_wasm.py": "wasmtime",
    "tests/orbits/contacts/test_obstructions.py": "numpy pillow",
    "tests/orbits/sky/test_formats.py": "defusedxml sgp4",
    "tests/orbits/sky/test_frames.py::test_the_frame_of_2000_against_skyfield": "skyfield",
    "tests/research/test_paper_results.py::test_a_sweep_is_frames_and_figures": (
        "fonttools matplotlib pandas rich"
    ),
    "tests/research/test_traffic_flows.py::test_on_a_line_fairness_costs_the_sum_a_quarter": (
        "scipy"
    ),
    "tests/routing/test_snapshot.py::test_against_networkx": "networkx numba",
    "tests/sim/report/test_sweep.py::test_a_dask_cluster_gives_the_same_table": "distributed",
    "tests/sim/report/test_trace_file.py::test_the_file_is_what_was_hashed": "backports-zstd",
}
"""The tests that run, each with the dependencies that it was chosen to exercise."""

TOOLS = ("hypothesis", "jsonschema", "openai", "pytest", "pytest-trio", "pytest-xdist")
"""The developers' packages that the smoke tests import. They keep their locked versions."""


def lower_bounds() -> dict[str, Version | None]:
    """Return the oldest allowed version of each dependency, or None if it has no lower bound."""
    lines = [*PROJECT["dependencies"], *(line for extra in EXTRAS.values() for line in extra)]
    bounds = {}
    for requirement in map(Requirement, lines):
        lower = (each for each in requirement.specifier if each.operator in (">=", "==", "~="))
        bounds[requirement.name] = max((Version(each.version) for each in lower), default=None)
    return bounds


def install(environment: Path) -> dict[str, Version]:
    """Create an environment with the oldest dependencies, and return the versions in it."""
    lock = (ROOT / "requirements.lock").read_text(encoding="utf-8")
    locked = dict(re.findall(r"^([\w-]+)==(\S+)", lock, re.MULTILINE))
    tools = [f"{name}=={locked[name]}" for name in TOOLS]
    project = f".[{','.join(EXTRAS)}]"
    python = ("--python", str(environment / "bin/python"))
    _uv("venv", "--python", sys.executable, str(environment))
    _uv("pip", "install", *python, "--resolution", "lowest-direct", "--editable", project, *tools)
    packages = json.loads(_uv("pip", "list", *python, "--format", "json"))
    return {package["name"]: Version(package["version"]) for package in packages}


def _uv(*arguments: str) -> bytes:
    variables = {"UV_SYSTEM_CERTS": "1", **os.environ}
    return subprocess.check_output([find_uv_bin(), *arguments], cwd=ROOT, env=variables)


def main(tests: list[str]) -> int:
    with tempfile.TemporaryDirectory(prefix="meshd-oldest-") as folder:
        installed = install(Path(folder))
        untried = [
            f"{name}: the lower bound is {bound}, but the oldest that installs is {installed[name]}"
            for name, bound in lower_bounds().items()
            if installed[name] != bound
        ]
        if untried:
            sys.exit("\n".join([*untried, "Raise these bounds in pyproject.toml."]))
        command = [f"{folder}/bin/python", "-m", "pytest", "-rfEs", *(tests or SMOKE_TESTS)]
        return subprocess.run(command, cwd=ROOT, check=False).returncode


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
