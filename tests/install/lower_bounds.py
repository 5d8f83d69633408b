"""Install the oldest version of each dependency that pyproject.toml allows, and try them all.

This is the step `lower-bounds` of `make long`. It covers the extras for users too, and asks the
package index. Arguments replace the tests that it runs by default.
"""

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
    "tests/apps/serving/test_model_endings.py": "anyio libp2p multiaddr",
    "tests/apps/serving/test_model_folders.py": "huggingface-hub ml-dtypes safetensors",
    "tests/apps/serving/test_tools_and_schemas.py": "llguidance",
    "tests/cli/test_cli_maintenance.py": "click h11 psutil tomlkit",
    "tests/cli/test_cli_watch.py::test_the_tcp_port_for_metrics_serves_nothing_else": (
        "hypercorn prometheus-client"
    ),
    "tests/daemon/api/test_auth.py": "biscuit-python",
    "tests/daemon/api/test_control.py": "msgspec starlette",
    "tests/host/adapters/test_packet_cipher.py": "cryptography",
    "tests/host/dependencies/test_environments.py": "packaging uv",
    "tests/host/gpus/test_device_lender.py": "nvidia-ml-py",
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
    "tests/sim/drivers/test_clocks.py": "outcome trio",
    "tests/sim/drivers/test_standard_library.py": "time-machine",
    "tests/sim/drivers/test_real_waits.py": "sniffio",
    "tests/sim/report/test_sweep.py::test_a_dask_cluster_gives_the_same_table": "distributed",
}
"""The tests that run, each with the dependencies that it was chosen to exercise."""

REPRODUCTIONS = (
    "tests/experiments/test_released_experiments.py"
    "::test_a_script_of_a_release_takes_the_same_way[0.11.0-leader-lost]",
    "tests/host/adapters/test_packet_auth.py",
    "tests/released/test_recordings.py"
    "::test_a_recording_opens_whole_and_replays_up_to_the_first_changed_decision",
)
"""Further tests, which show that traces, keys and recordings do not depend on the versions."""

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


def try_versions(constraints: list[str], tests: list[str]) -> int:
    """Run tests in a new environment, and return pytest's exit code.

    Args:
        constraints: Requirements such as "trio==0.32.0". Otherwise uv takes the latest versions.
        tests: The tests to run, or none for the smoke tests and the reproductions.
    """
    with tempfile.TemporaryDirectory(prefix="meshd-bounds-") as folder:
        _install(Path(folder), constraints)
        tests = tests or [*SMOKE_TESTS, *REPRODUCTIONS]
        command = [f"{folder}/bin/python", "-m", "pytest", "-rfEs", *tests]
        return subprocess.run(command, cwd=ROOT, check=False).returncode


def _install(environment: Path, constraints: list[str]) -> None:
    """Create an environment with meshd and the tools. uv explains any conflict among them."""
    lock = (ROOT / "requirements.lock").read_text(encoding="utf-8")
    locked = dict(re.findall(r"^([\w-]+)==(\S+)", lock, re.MULTILINE))
    tools = [f"{name}=={locked[name]}" for name in TOOLS]
    project = f".[{','.join(EXTRAS)}]"
    _uv("venv", "--python", sys.executable, str(environment))
    # An override in pyproject.toml would replace a plain requirement, but not a constraint.
    file = environment / "constraints.txt"
    file.write_text("\n".join([*constraints, *tools]), encoding="utf-8")
    options = ("--python", str(environment / "bin/python"), "--constraints", str(file))
    _uv("pip", "install", *options, "--editable", project, *TOOLS)


def _uv(*arguments: str) -> None:
    variables = {"UV_SYSTEM_CERTS": "1", **os.environ}
    subprocess.check_call([find_uv_bin(), *arguments], cwd=ROOT, env=variables)


if __name__ == "__main__":
    # With `--resolution lowest-direct`, the latest pyOpenSSL would bring the latest cryptography.
    oldest = [f"{name}=={bound}" for name, bound in lower_bounds().items()]
    sys.exit(try_versions(oldest, sys.argv[1:]))
