"""The minor version of the running Python, which decides where its pickled functions can run."""

from __future__ import annotations

import sys


def python_version() -> str:
    """Return the minor version of this process's Python, such as "3.12"."""
    return f"{sys.version_info.major}.{sys.version_info.minor}"
