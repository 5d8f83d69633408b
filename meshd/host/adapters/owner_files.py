"""Reads and writes the files that say to which resident program each folder belongs.

Each file has a checksum, since a flipped bit could otherwise give a folder to another origin. A
damaged file names no owner, and is written anew at the program's next start.
"""

import os
import zlib
from contextlib import suppress
from pathlib import Path

import msgspec

from meshd.core.folder_owner import FolderOwner
from meshd.host.adapters.atomic_file import write_atomically
from meshd.host.adapters.home_folder import RESIDENT_DATA, resident_folder
from meshd.host.adapters.terminal import print_warning
from meshd.host.adapters.user_files import read_user_text
from protocols.errors import MALFORMED, MeshError


class OwnerRecord(msgspec.Struct, frozen=True):
    """The content of an owner file, which is stored as JSON."""

    owner: FolderOwner
    checksum: int
    """The CRC-32 of the owner's JSON."""

    @classmethod
    def from_owner(cls, owner: FolderOwner) -> OwnerRecord:
        return cls(owner, zlib.crc32(msgspec.json.encode(owner)))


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
            write_atomically(owner_path(folder), msgspec.json.encode(OwnerRecord.from_owner(owner)))


def folder_owners(home: Path) -> dict[Path, FolderOwner | None]:
    """Return each resident program's folder in a home, with its owner if that is recorded."""
    folders = sorted(path for path in (home / RESIDENT_DATA).glob("*-*") if path.is_dir())
    return {folder: _read_owner(folder) for folder in folders}


def _read_owner(folder: Path) -> FolderOwner | None:
    """Return a folder's owner, or None if none is recorded. A damaged file causes a warning."""
    path = owner_path(folder)
    if not os.path.lexists(path):
        return None
    try:
        record = msgspec.json.decode(read_user_text(path), type=OwnerRecord)
    except MeshError as error:
        cause = error.message
    except (OSError, *MALFORMED) as error:
        cause = str(error)
    else:
        if record != OwnerRecord.from_owner(record.owner):
            cause = "its checksum is wrong"
        elif record.owner.program != folder.name:
            cause = "it describes another folder"
        else:
            return record.owner
    print_warning(
        f"cannot use {path} ({cause}); its folder is kept, and the program's next start writes it "
        "anew. Until then, a restore finds the folder only if the backup knows the program"
    )
    return None
