"""The name and version of meshd's Python distribution, and the packages that it can do without."""

from __future__ import annotations

import sys
from functools import cache
from importlib.util import find_spec

from protocols.errors import MeshError

DISTRIBUTION = "meshd-orbit"
"""The distribution name. It differs from the import name, as `meshd` on PyPI is another project."""

RUNTIME_PACKAGES = {"onnx": "onnxruntime", "wasm": "wasmtime"}
"""The package that runs each kind of work. Commands need none."""


@cache
def installed_version() -> str:
    """Return the version of meshd that was installed when this process first asked."""
    from importlib.metadata import version  # takes 20 ms, and most commands do not need it

    return version(DISTRIBUTION)


@cache
def has_runtime(kind: str) -> bool:
    """Return whether the package that runs a kind of work is installed, without importing it.

    The first answer holds for the life of the process, as the kinds that a daemon advertises do.
    """
    return kind not in RUNTIME_PACKAGES or find_spec(RUNTIME_PACKAGES[kind]) is not None


def missing_runtime(kind: str) -> MeshError:
    """Return the error to raise if the package that runs a kind of work is not installed."""
    package = RUNTIME_PACKAGES[kind]
    message = f"work of kind {kind!r} needs the package {package}; install it with: "
    return MeshError("missing-extra", f"{message}{sys.executable} -m pip install {package}")


def missing_models_extra() -> MeshError:
    """Return the error to raise if the `models` extra is missing, with the command to
    install it.
    """
    packages = "huggingface-hub jinja2 llguidance safetensors tokenizers"
    message = f"language models need the extra {DISTRIBUTION}[models]; install it with: "
    return MeshError("missing-extra", f"{message}{sys.executable} -m pip install {packages}")
