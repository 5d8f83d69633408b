"""Reconstructs the files on a disk after a crash at any point in a log of disk operations.

After a **kill**, every earlier operation is visible. After a **power loss**, synced data survives,
and each unsynced write is kept, lost, or torn at a 512-byte sector boundary. Creations, renames and
deletions survive independently of each other. A directory entry is durable once its folder has been
synced or, as on journalling file systems, once a newly created file has itself been synced.
That also settles the deletion of an earlier file with the same name, which had to come first.
"""

import random
import struct
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

ACKNOWLEDGED = "acknowledged"
"""The name of the file to which the workload appends a line for each acknowledged write."""

_HEADER = struct.Struct("<cHHQI")
"""Layout of the header of a log entry, which matches `struct Header` in recorder.c."""

_SECTOR = 512
"""Number of bytes that the modelled disk writes atomically."""


@dataclass(frozen=True, slots=True)
class DiskOperation:
    """One file system operation in the log that recorder.c writes."""

    what: str
    """The operation: c create, w write, t truncate, s sync, r rename, d delete or m mkdir."""
    path: str
    other: str
    offset: int
    data: bytes


def read_log(path: Path) -> list[DiskOperation]:
    """Parse a log from recorder.c, and return its operations in order."""
    return list(_entries(path.read_bytes()))


def _entries(log: bytes) -> Iterator[DiskOperation]:
    at = 0
    while at < len(log):
        what, path, other, offset, length = _HEADER.unpack_from(log, at)
        parts = []
        at += _HEADER.size
        for size in (path, other, length):
            parts.append(log[at : at + size])
            at += size
        yield DiskOperation(what.decode(), parts[0].decode(), parts[1].decode(), offset, parts[2])


def promises(operations: list[DiskOperation]) -> list[str]:
    """Return the acknowledgement lines that the workload wrote during these operations."""
    writes = (
        operation.data.decode()
        for operation in operations
        if operation.what == "w" and operation.path == ACKNOWLEDGED
    )
    return "".join(writes).splitlines()


@dataclass(slots=True)
class _File:
    safe: bytearray = field(default_factory=bytearray)
    unsafe: list[DiskOperation] = field(default_factory=list)


class Disk:
    """A model of one folder's durable and unsynced state, to which logged operations are
    applied.
    """

    def __init__(self) -> None:
        self.folders: list[str] = []
        self._seen: dict[str, _File] = {}
        """The files by name, as a running process sees them."""
        self._safe: dict[str, _File] = {}
        self._names: list[tuple[DiskOperation, _File]] = []
        """The changes to directory entries that a power loss could still undo."""

    def do(self, operation: DiskOperation) -> None:
        match operation.what:
            case "m":
                self.folders.append(operation.path)
            case "c":
                self._seen[operation.path] = _File()
                self._names.append((operation, self._seen[operation.path]))
            case "r":
                self._seen[operation.other] = self._seen.pop(operation.path)
                self._names.append((operation, self._seen[operation.other]))
            case "d":
                self._names.append((operation, self._seen.pop(operation.path)))
            case "s":
                self._sync(operation.path)
            case _:
                self._seen[operation.path].unsafe.append(operation)

    def _sync(self, path: str) -> None:
        file = self._seen.get(path)
        pending = []
        if file is not None:
            for operation in file.unsafe:
                _apply(file.safe, operation)
            file.unsafe = []
        is_new = any(target is file and each.what == "c" for each, target in self._names)
        for operation, target in self._names:
            if (file is None and _inside(path, operation)) or (is_new and operation.path == path):
                _rename(self._safe, operation, target)
            else:
                pending.append((operation, target))
        self._names = pending

    def killed(self) -> dict[str, bytes]:
        """Return the content of each file if the process were killed now, with the machine still
        up.
        """
        return {path: _content(file, file.unsafe) for path, file in self._seen.items()}

    def unpowered(self, rng: random.Random) -> dict[str, bytes]:
        """Return the content of each file after a power loss now, with random unsynced changes
        lost.
        """
        names = dict(self._safe)
        for operation, target in self._names:
            if rng.random() < 0.5:
                _rename(names, operation, target)
        content: dict[int, bytes] = {}
        for _, file in sorted(names.items()):
            if id(file) not in content:
                content[id(file)] = _content(file, _surviving(file.unsafe, rng))
        return {path: content[id(file)] for path, file in sorted(names.items())}


def _surviving(unsafe: list[DiskOperation], rng: random.Random) -> Iterator[DiskOperation]:
    for operation in unsafe:
        luck = rng.random()
        if luck < 0.45:
            yield operation
        elif luck < 0.65 and len(operation.data) > _SECTOR:
            length = rng.randrange(len(operation.data) // _SECTOR + 1) * _SECTOR
            yield DiskOperation("w", operation.path, "", operation.offset, operation.data[:length])


def _content(file: _File, further: list[DiskOperation] | Iterator[DiskOperation]) -> bytes:
    content = bytearray(file.safe)
    for operation in further:
        _apply(content, operation)
    return bytes(content)


def _apply(content: bytearray, operation: DiskOperation) -> None:
    if operation.what == "t":
        del content[operation.offset :]
        content.extend(bytes(operation.offset - len(content)))
        return
    content.extend(bytes(max(0, operation.offset - len(content))))
    content[operation.offset : operation.offset + len(operation.data)] = operation.data


def _rename(names: dict[str, _File], operation: DiskOperation, target: _File) -> None:
    if operation.what == "d":
        names.pop(operation.path, None)
    elif operation.what == "c":
        names[operation.path] = target
    elif names.get(operation.path) is target:
        names[operation.other] = names.pop(operation.path)


def _inside(folder: str, operation: DiskOperation) -> bool:
    return (operation.other or operation.path).rpartition("/")[0] == folder


def lay_out(files: dict[str, bytes], folders: list[str], root: Path) -> None:
    """Write a crash image's files and folders into the new directory `root`."""
    root.mkdir(mode=0o700)
    for folder in folders:
        (root / folder).mkdir(mode=0o700, parents=True, exist_ok=True)
    for path, content in files.items():
        (root / path).write_bytes(content)
        (root / path).chmod(0o600)
