"""The format of a backup: a folder of files, and a manifest that lists the hash of each.

The manifest is JSON, and includes the hash of its own content. The hashes reveal damage and
edits, but are no signature: whoever can write a backup can also read the node's key in it.
"""

from pathlib import Path

import msgspec

from meshd.host.adapters.lost_store import BACKUP_MANIFEST
from meshd.host.adapters.user_files import read_user_text
from meshd.host.backup.home_files import KEY
from protocols.cid import cid_of
from protocols.errors import MALFORMED, MeshError
from protocols.types import NodeId

FORMAT = 1
"""Version of the backup format that this release writes and reads."""

SNAPSHOT = "store.snapshot"
"""Name of the store's copy in a backup. No release starts in a used home without `store.db`."""


class BackupFile(msgspec.Struct, frozen=True, omit_defaults=True):
    """The size and hash of one file in a backup."""

    size: int
    cid: str
    is_executable: bool = False


class BackupManifest(msgspec.Struct, frozen=True):
    """The description of a complete backup."""

    node: str
    homes: list[str]
    """The path of the original home as it was given, and with its links resolved."""
    made_at: str
    """The time of the snapshot by the system clock, in UTC."""
    files: dict[str, BackupFile]
    """Every file by its path within the backup."""
    damaged: list[str]
    """The pinned blobs that were damaged or missing in the home, and the files that are lacking."""
    skipped: list[str]
    """The user's entries that are left out: other homes, links to folders and special files.

    An entry that is `damaged` too is a file or a folder that could not be copied.
    """

    @property
    def lacking_files(self) -> list[str]:
        """The files and folders that should be in the backup, but could not be copied."""
        return sorted(set(self.damaged).intersection(self.skipped))

    @property
    def damaged_blobs(self) -> list[str]:
        """The pinned blobs that are left out, because they were damaged or missing in the home."""
        return sorted(set(self.damaged).difference(self.skipped))

    @property
    def size(self) -> int:
        """The total size of the files, in bytes."""
        return sum(file.size for file in self.files.values())

    def encode(self) -> bytes:
        """Return the content of the manifest's file."""
        content = msgspec.json.encode(self, order="sorted")
        return msgspec.json.encode(_Envelope(FORMAT, cid_of(content), msgspec.Raw(content)))


class FolderSummary(msgspec.Struct, frozen=True):
    """The folders of resident programs that a backup has or lacks, by the keys of the programs."""

    included: tuple[str, ...] = ()
    left_out: tuple[str, ...] = ()
    """The programs that the backup's store knows, but whose folders it lacks."""
    changed: tuple[str, ...] = ()
    """The files that changed while they were copied, so that their copies may be inconsistent."""


class CheckedBackup(msgspec.Struct, frozen=True):
    """A backup whose files match its manifest, and whose rows have been verified."""

    manifest: BackupManifest
    damaged_rows: tuple[str, ...]
    """The keys of the rows that were already damaged in the home."""
    folders: FolderSummary
    operator: NodeId | None = None
    """The operator that has certified the node, or None if there is none."""
    has_operator_key: bool = False

    @property
    def is_intact(self) -> bool:
        """Whether the backup has every blob, row and file, and none of them may be torn."""
        return not (self.manifest.damaged or self.damaged_rows or self.folders.changed)


class _Envelope(msgspec.Struct, frozen=True):
    format: int
    cid: str
    backup: msgspec.Raw


def read_manifest(folder: Path) -> BackupManifest:
    """Read and verify the manifest of a backup, but not the files that it lists.

    Raises:
        MeshError: "bad-backup" if the manifest is missing, damaged or of a later format.
    """
    path = folder / BACKUP_MANIFEST
    if not path.is_file():
        message = (
            f"{folder} is not a complete backup: there is no {path}; name a folder that `meshd "
            "backup` wrote, or start any other copy of a home with `meshd up --restored`"
        )
        raise MeshError("bad-backup", message)
    try:
        envelope = msgspec.json.decode(read_user_text(path), type=_Envelope)
        if envelope.format != FORMAT:
            message = f"{path} has format {envelope.format}, not {FORMAT}; upgrade meshd"
            raise MeshError("bad-backup", message)
        manifest = msgspec.json.decode(envelope.backup, type=BackupManifest)
    except MALFORMED as error:
        raise damaged_backup(path, f"cannot be parsed ({error})") from None
    if cid_of(msgspec.json.encode(manifest, order="sorted")) != envelope.cid:
        raise damaged_backup(path, "has been altered")
    for name in manifest.files:
        if "\0" in name or {"", ".", ".."} & set(name.split("/")):
            raise damaged_backup(path, f"lists {name!r}, which is outside the backup")
    if not {KEY, SNAPSHOT} <= manifest.files.keys():
        raise damaged_backup(path, "lacks the key or the store")
    return manifest


def damaged_backup(path: Path, fault: str) -> MeshError:
    """Return the "bad-backup" error for a file of a backup, given what is wrong with it."""
    message = f"the backup is damaged: {path} {fault}; copy it again, or use another backup"
    return MeshError("bad-backup", message)
