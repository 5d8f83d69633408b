"""The user's cache folder, in which clients keep what they could compute again."""

import os
import shutil
import time
from contextlib import suppress
from pathlib import Path

UNUSED_S = 14 * 86_400
"""Time after which a file that has not been written or touched is removed from the cache."""


def cache_folder(name: str) -> Path:
    """Return the path of a part of the cache, or raise `RuntimeError` if the user has no home."""
    return Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "meshd", name)


def remove_unused(folder: Path) -> None:
    """Remove the entries of a part of the cache that are older than `UNUSED_S`."""
    for path in folder.iterdir():
        with suppress(OSError):
            if time.time_ns() - path.stat().st_mtime_ns > UNUSED_S * 10**9:
                shutil.rmtree(path) if path.is_dir() else path.unlink()
