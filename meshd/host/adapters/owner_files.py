"""Reads and writes the files that say to which resident program each folder belongs."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

import msgspec

from meshd.core.folder_owner import FolderOwner
from meshd.host.adapters.atomic_file import write_atomically
from meshd.host.adapters.home_folder import RESIDENT_DATA, resident_folder
from meshd.host.adapters.user_files import read_user_text
from protocols.errors import MALFORMED, MeshError


def owner_path(folder: Path) -> Path:
    """Return the file that names a folder's owner. It is outside the program's reach."""
    return folder.with_name(f"{folder.name}.owner")


def record_owner(home: Path, owner: FolderOwner) -> None:
    """Record a folder's first or new owner. If the disk is full, the next run tries again."""
    folder = resident_folder(home, owner.program)
    with suppress(OSError, MeshError):
        known = _read_owner(folder)
        if known is None or (known.origin, known.takeover) != (owner.origin, owner.takeover):
            folder.parent.mkdir(mode=0o700, exist_ok=True)
            write_atomically(owner_path(folder), msgspec.json.encode(owner))


def folder_owners(home: Path) -> dict[Path, FolderOwner | None]:
    """Return each resident program's folder in a home, with its owner if that is recorded."""
    folders = sorted(path for path in (home / RESIDENT_DATA).glob("*-*") if path.is_dir())
    return {folder: _read_owner(folder) for folder in folders}


def _read_owner(folder: Path) -> FolderOwner | None:
    try:
        owner = msgspec.json.decode(read_user_text(owner_path(folder)), type=FolderOwner)
    except (OSError, MeshError, *MALFORMED):
        return None
    return owner if owner.program == folder.name else None
