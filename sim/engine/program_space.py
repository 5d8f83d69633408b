"""The space that resident programs take on the disk of a simulated host."""

from dataclasses import dataclass, field

from meshd.core.folder_quota import FolderUse

ROOM_BYTES = 1 << 30
"""Free space that a simulated disk has for programs' folders. Blobs and rows take none of it."""

CLEARED_BYTES = 1 << 50
"""Space that `clear-disk` adds to a disk, which is more than the limit of any folder."""


@dataclass(slots=True)
class ProgramSpace:
    """The folders of the resident programs on one disk, which outlast a crash of its node."""

    folders: dict[str, FolderUse] = field(default_factory=dict)
    """The use of each folder, by the key of its program."""
    room_bytes: int = ROOM_BYTES
    is_taken: bool = False
    """Whether another writer has all the free space, as under the fault `fill-disk`."""

    @property
    def free_bytes(self) -> int:
        used = sum(use.size for use in self.folders.values())
        return 0 if self.is_taken else max(0, self.room_bytes - used)

    def clear(self) -> None:
        """Make room on the disk, without deleting any program's files."""
        self.is_taken = False
        self.room_bytes = ROOM_BYTES + CLEARED_BYTES
