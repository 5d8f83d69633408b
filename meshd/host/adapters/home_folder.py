"""Locates the daemon's home folder. Every command imports this module, so it stays light."""

import os
from collections.abc import Mapping
from pathlib import Path

HOME_VARIABLE = "MESHD_HOME"
"""Environment variable that selects the daemon's home folder."""

PROGRAM_DATA = "program-data"
"""Name of the folder, inside a daemon's home, in which users' programs keep their own files."""

RESIDENT_DATA = "resident-data"
"""Name of the folder, inside a daemon's home, that holds the folder of each resident program."""


def resident_folder(home: Path, program: str) -> Path:
    """Return the path of the folder of the resident program with this key."""
    return home / RESIDENT_DATA / program


def home_folder(flag: Path | None = None, environ: Mapping[str, str] | None = None) -> Path:
    """Return the daemon's home: `flag` (--home), else $MESHD_HOME, else meshd's XDG data folder."""
    env = os.environ if environ is None else environ
    if flag is not None:
        return flag.expanduser().absolute()
    if env.get(HOME_VARIABLE):
        return Path(env[HOME_VARIABLE]).expanduser().absolute()
    data = env.get("XDG_DATA_HOME") or "~/.local/share"
    return Path(data).expanduser().absolute() / "meshd"
