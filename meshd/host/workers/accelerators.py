"""Detects this machine's accelerators: the onnxruntime execution providers that work here."""

import os
import subprocess
import sys
from collections.abc import Collection, Iterable
from functools import cache
from importlib.util import find_spec
from pathlib import Path

from meshd.base.child_python import python_command
from meshd.base.distribution import has_runtime
from protocols.gpus import GPU_ACCELERATORS

PROBE_S = 120.0
"""Timeout of the subprocess that probes for accelerators."""

_DRIVER_VARIABLES = ("LD_LIBRARY_PATH", "HIP_VISIBLE_DEVICES")
"""Environment variables that workers inherit so that they can find GPUs and their libraries."""


def driver_environment() -> dict[str, str]:
    """Return the daemon's environment variables that select GPUs and locate their libraries."""
    return {name: os.environ[name] for name in _DRIVER_VARIABLES if name in os.environ}


def usable_accelerators(offered: Iterable[str], *, has_gpu: bool) -> tuple[str, ...]:
    """Return accelerators without those that need an NVIDIA GPU, unless there is one."""
    return tuple(name for name in offered if has_gpu or name not in GPU_ACCELERATORS)


def serving_accelerators(offered: Iterable[str], named: Collection[str]) -> tuple[str, ...]:
    """Return those of a node's accelerators that the replicas of served models may use.

    CoreML is detected on every Mac, but may compute in half precision, so that the answers would
    depend on the replica. It is used only if it was `named` with `meshd up --accelerator`.
    """
    return tuple(name for name in offered if name != "coreml" or name in named)


@cache
def detect_accelerators() -> tuple[str, ...]:
    """Return the short names, such as "cuda", of the accelerators that work here, best first.

    The probe runs in a subprocess, so that the daemon loads neither onnxruntime nor drivers. The
    result is empty if the probe crashes or times out.
    """
    if not has_runtime("onnx") or _is_cpu_build():
        return ()
    program = "from meshd.host.workers.child.onnx import *; print('\\n=', *working_accelerators())"
    try:
        answer = subprocess.run(
            python_command("-c", program), capture_output=True, timeout=PROBE_S, check=True
        )
    except OSError, subprocess.SubprocessError:  # a crashed or hung driver is unusable
        return ()
    return tuple(answer.stdout.rpartition(b"\n=")[2].decode().split())


def _is_cpu_build() -> bool:
    """Return whether onnxruntime is the CPU-only Linux build, which needs no probe."""
    spec = find_spec("onnxruntime")
    if sys.platform != "linux" or spec is None or spec.origin is None:
        return False
    package = Path(spec.origin).parent
    providers = {path.stem for path in package.glob("capi/libonnxruntime_providers_*")}
    is_variant = any(package.parent.glob("onnxruntime_*.dist-info"))
    return providers <= {"libonnxruntime_providers_shared"} and not is_variant
