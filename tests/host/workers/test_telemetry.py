"""Tests that no meshd process loads a dependency with its telemetry turned on."""

import os
import subprocess
import sys

import pytest

from meshd.base.telemetry import OPT_OUT_VARIABLES
from meshd.host.workers.process import worker_environment
from tests.patience import HUNG_S

SPY = """
import os, sys

class Spy:
    def find_spec(self, name, path, target=None):
        if name == sys.argv[1]:
            print(os.environ.get(sys.argv[2]), flush=True)
            os._exit(0)

sys.meta_path.insert(0, Spy())
"""
"""A script that prints an environment variable just before a library is imported, and exits."""


@pytest.mark.long
@pytest.mark.parametrize(
    ("library", "variable", "program"),
    [
        ("onnxruntime", "ORT_DISABLE_TELEMETRY", "import meshd.host.workers.child.onnx"),
        (
            "huggingface_hub",
            "HF_HUB_DISABLE_TELEMETRY",
            "from meshd.apps.serving.models.checkpoint import download; download('a/b')",
        ),
    ],
)
def test_telemetry_is_off_before_the_library_loads(library, variable, program):
    environment = {k: v for k, v in os.environ.items() if k not in OPT_OUT_VARIABLES}
    command = [sys.executable, "-c", SPY + program, library, variable]
    run = subprocess.run(command, env=environment, capture_output=True, timeout=HUNG_S, check=True)
    assert run.stdout == b"1\n"


def test_workers_opt_out_unless_the_operator_opts_in(monkeypatch, tmp_path):
    monkeypatch.delenv("ORT_DISABLE_TELEMETRY")
    monkeypatch.setenv("HF_HUB_DISABLE_TELEMETRY", "0")
    environment = worker_environment(tmp_path)
    assert environment["ORT_DISABLE_TELEMETRY"] == "1"
    assert environment["HF_HUB_DISABLE_TELEMETRY"] == "0"
