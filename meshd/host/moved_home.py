"""Keeps the settings that name a file in a home valid after the home has been moved or restored."""

import json
import re
from collections.abc import Collection, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from meshd.host.adapters.atomic_file import write_atomically
from meshd.host.config import read_settings, write_settings
from protocols.errors import MeshError

HOME_PATHS = "home-paths.json"
"""Name of the file that lists the paths under which a home was last started."""

JOINED_TRUST = "operator-????????.toml"
"""Pattern of the names of the trust files that `meshd up --join` writes into a home."""


def follow_move(home: Path) -> list[str]:
    """Point the saved settings at a home's present path, and return the keys that have changed.

    Raises:
        MeshError: "bad-config" or "unwritable-file" if the settings cannot be read or changed.
    """
    settings = read_settings(home)
    # Release 0.11.0 records no path, but a trust file from `--join` shows where the home was.
    trust = settings.get("trust")
    files = (Path(str(each)) for each in (trust if isinstance(trust, list) else ()))
    joined = (each for each in files if each.match(JOINED_TRUST) and (home / each.name).exists())
    paths = {*_recorded_paths(home), *(str(each.parent) for each in joined if not each.exists())}
    former = [path for path in paths if Path(path).resolve() != home.resolve()]
    if changes := moved_settings(settings, former, home):
        write_settings(home, changes)
        record_path(home)
    return list(changes)


def record_path(home: Path) -> None:
    """Record the paths that lead to a home, if its disk allows that."""
    recorded = _recorded_paths(home)
    aliases = (path for path in recorded if Path(path).resolve() == home.resolve())
    if (paths := sorted({*aliases, str(home), str(home.resolve())})) != recorded:
        with suppress(MeshError):
            write_atomically(home / HOME_PATHS, json.dumps(paths).encode())


def moved_settings(
    settings: Mapping[str, Any], old_homes: Collection[str], home: Path
) -> dict[str, Any]:
    """Return the settings that name a file in one of `old_homes`, with paths in `home` instead."""
    if not old_homes:
        return {}
    # A path begins a value, or follows the "=" of a link rule or the "@" of a place.
    old = re.compile(rf"(?<![^\s=@:,;])(?:{'|'.join(map(re.escape, old_homes))})(?=/)")

    def moved(value: Any) -> Any:
        if isinstance(value, list | tuple):
            return type(value)(map(moved, value))
        return old.sub(lambda _: str(home), value) if isinstance(value, str) else value

    return {key: moved(value) for key, value in settings.items() if moved(value) != value}


def _recorded_paths(home: Path) -> list[str]:
    with suppress(OSError, ValueError, TypeError):  # A damaged record must not prevent a start.
        paths = json.loads((home / HOME_PATHS).read_bytes())
        return [path for path in paths if Path(path).is_absolute() and "\0" not in path]
    return []
