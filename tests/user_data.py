"""Keeps the daemons of tests and benchmarks away from the developer's own home and operator."""

import atexit
import os
import shutil
import tempfile
from pathlib import Path

PREFIX = "meshd-tests-"
"""Start of the name of a folder that takes the place of the user's data folder."""


def isolate_user_data() -> None:
    """Give this process and its children a temporary default home, unless they have one."""
    os.environ.pop("MESHD_OPERATOR", None)
    if not Path(os.environ.get("XDG_DATA_HOME", "")).name.startswith(PREFIX):
        os.environ["XDG_DATA_HOME"] = folder = tempfile.mkdtemp(prefix=PREFIX)
        owner = os.getpid()  # A forked command runs its parent's exit handlers too.
        atexit.register(lambda: os.getpid() == owner and shutil.rmtree(folder, ignore_errors=True))
