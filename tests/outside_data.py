"""Finds the real data that some tests and benchmarks read, but which the repository cannot hold.

All of it is in one folder, which `MESHD_TEST_DATA` names. `CONTRIBUTING.md` lists the files and
their sources.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    import pytest

VARIABLE = "MESHD_TEST_DATA"
"""The environment variable that names the folder."""

DEFAULT = "../shared"
"""The folder that is used if the variable is unset or empty. It need not exist."""

ROOT = Path(__file__).parents[1]
"""The root of the checkout. A relative folder starts here, because tests change their directory."""

STARLINK = "catalog/starlink-2025-09-23.tle"
"""Starlink's whole catalogue of one day, with 8,325 element sets."""


def folder() -> Path:
    """Return the absolute path of the folder.

    Raises:
        NotADirectoryError: If the variable names a folder that does not exist. A misspelt name
            would otherwise skip every test that the variable was set for.
    """
    named = os.environ.get(VARIABLE)
    found = (ROOT / Path(named or DEFAULT).expanduser()).resolve()
    if named and not found.is_dir():
        raise NotADirectoryError(
            f"{VARIABLE} names {found}, which is not a folder. Correct the variable, or unset it."
        )
    return found


def path(name: str) -> Path:
    """Return the path of a file or a subfolder of the outside data, whether or not it exists."""
    return folder() / name


def reason_to_skip(*patterns: str) -> str | None:
    """Return a message that names the missing files, or None if none is missing.

    Args:
        patterns: Names of files within the folder, or glob patterns that must match some file.
    """
    within = folder()
    missing = ", ".join(pattern for pattern in patterns if not any(within.glob(pattern)))
    if not missing:
        return None
    return f"the folder that {VARIABLE} names lacks {missing} (see CONTRIBUTING.md)"


def needs(*patterns: str) -> pytest.MarkDecorator:
    """Return a mark that skips a test if `reason_to_skip` finds one of its files missing."""
    import pytest  # Benchmarks import this module too, and some measure their own memory.

    reason = reason_to_skip(*patterns)
    return pytest.mark.skipif(reason is not None, reason=reason or "")
