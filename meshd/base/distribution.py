"""The name of the Python distribution that meshd is installed from, and its version."""

from __future__ import annotations

import sys

from protocols.errors import MeshError

DISTRIBUTION = "meshd-orbit"
"""The distribution name. It differs from the import name, as `meshd` on PyPI is another project."""


def installed_version() -> str:
    """Return the version of meshd that is installed."""
    from importlib.metadata import version  # takes 20 ms, and most commands do not need it

    return version(DISTRIBUTION)


def missing_models_extra() -> MeshError:
    """Return the error to raise if the `models` extra is missing, with the command to
    install it.
    """
    packages = "huggingface-hub jinja2 llguidance safetensors tokenizers"
    message = f"language models need the extra {DISTRIBUTION}[models]; install it with: "
    return MeshError("missing-extra", f"{message}{sys.executable} -m pip install {packages}")
