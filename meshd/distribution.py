"""The name under which meshd is installed, and its version."""

from __future__ import annotations

DISTRIBUTION = "meshd-orbit"
"""`meshd` on the package index is another project. Commands and imports are called meshd."""


def installed_version() -> str:
    from importlib.metadata import version  # 20 ms, which most commands do without

    return version(DISTRIBUTION)
