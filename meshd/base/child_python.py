"""Starts child interpreters without the working folder on their module search path.

`python -m` and `python -c` search the working folder first. A user's `sim.py` or `random.py` there
would then be executed in place of our module or the standard library's.
"""

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager

_SAFE_PATH = "PYTHONSAFEPATH"
"""The environment variable that has the effect of the option -P."""

_OURS = "meshd"
"""The value that tells our setting of the variable from the user's. Python takes any value."""


def python_command(*arguments: str) -> list[str]:
    """Return the command line that runs this process's Python with the given arguments."""
    return [sys.executable, "-P", *arguments]


@contextmanager
def safe_path() -> Iterator[None]:
    """Protect the children that `multiprocessing` starts, as it writes its own command lines."""
    os.environ[_SAFE_PATH] = os.environ.get(_SAFE_PATH) or _OURS
    try:
        yield
    finally:
        end_safe_path()


def end_safe_path() -> None:
    """Undo `safe_path`, so that a user's script that this process starts finds its own modules."""
    if os.environ.get(_SAFE_PATH) == _OURS:
        del os.environ[_SAFE_PATH]
