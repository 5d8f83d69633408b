"""Finds the files that calls save in the worker's folder, and sends them to the caller.

inotify(7) names the paths that have changed. Where it is missing, the whole folder is compared with
its last known state after each call. An audit hook (PEP 578) adds how Python code opened a file,
which tells a file that replaces the caller's from one that continues it.
"""

import os
import select
import stat
import struct
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

from .frames import FILE_PART_BYTES, FROM_JOB, FileChange, FrameKind
from .importer import HOLLOW
from .lookups import READS, Lookups, is_read
from .pipe import Pipe
from .probes import KERNEL_FOLDERS
from .stray_files import NAMINGS, StrayFiles, written_path

_AUDITED = READS | NAMINGS | {"os.rename", "os.remove"}
"""The audit events that concern files."""

_EVENT = struct.Struct("iIII")
"""The start of an inotify event: its watch, its mask, its cookie and the length of its name."""

_MASK = 0x2 | 0x8 | 0x40 | 0x80 | 0x100 | 0x200
"""IN_MODIFY, IN_CLOSE_WRITE, IN_MOVED_FROM, IN_MOVED_TO, IN_CREATE and IN_DELETE."""


class _Known(NamedTuple):
    """A file as it was when it was last sent or received."""

    inode: int
    size: int
    modified_at: int
    version: str


class _Inotify:
    """Reports the paths that have changed, or the whole folder if the system cannot tell."""

    def __init__(self) -> None:
        self._folders: dict[int, str] = {}
        self._descriptor = -1
        self._poll = select.poll()
        with suppress(ImportError, AttributeError, OSError):
            import ctypes  # Some images have a Python without it.

            self._libc = ctypes.CDLL(None)
            self._descriptor = self._libc.inotify_init1(os.O_CLOEXEC)
        if self._descriptor >= 0:
            self._poll.register(self._descriptor, select.POLLIN)

    def watch(self, folder: str) -> None:
        if self._descriptor >= 0:
            number = self._libc.inotify_add_watch(self._descriptor, os.fsencode(folder), _MASK)
            self._folders[number] = folder
            if number < 0:  # The user's watches are used up.
                self._descriptor = -1

    def is_quiet(self) -> bool:
        return self._descriptor >= 0 and not self._poll.poll(0)

    def changed(self) -> list[str] | None:
        """Return the paths that have changed since the last time, or None if any may have."""
        if self._descriptor < 0:
            return None
        paths = []
        while self._poll.poll(0):
            events = os.read(self._descriptor, 1 << 16)
            offset = 0
            while offset < len(events):
                number, _, _, length = _EVENT.unpack_from(events, offset)
                offset += _EVENT.size + length
                if number not in self._folders:  # The queue has overflowed.
                    return None
                if name := os.fsdecode(events[offset - length : offset].rstrip(b"\0")):
                    paths.append(f"{self._folders[number]}/{name}")
        return paths


class WorkerFolder:
    """The worker's working directory, which stands for the script's folder.

    Args:
        private: The temporary and the home folder, which stay on the worker.
    """

    def __init__(self, pipe: Pipe, lookups: Lookups, private: tuple[str, ...]) -> None:
        self._pipe = pipe
        self._lookups = lookups
        self._strays = StrayFiles(private)
        self._root = str(Path.cwd()).rstrip("/")
        self._inotify = _Inotify()
        self._files: dict[str, _Known] = {}
        self._folders: dict[str, set[str]] = {}
        """The paths of the entries of each known folder."""
        apart = (f"{folder}/" for folder in private if not self._root.startswith(folder))
        self._ignored: tuple[str, ...] = (*KERNEL_FOLDERS, *apart)
        """The folders whose files never come back, such as those of a container image."""
        self._replaced: set[str] = set()
        self._appending: set[str] = set()
        self._is_scanning = False
        self._sent = 0
        """The number of changes that have been sent."""
        self._sent_as: dict[str, int] = {}
        self._name = os.urandom(8).hex()

    def install(self) -> None:
        """Record the job's files, and start to watch what calls look for and save."""
        if not self._root:  # The worker's folder is the root of an image.
            own = {"in", "out", "files", *(entry.name for entry in Path("files").glob("*"))}
            folders = (each for each in Path.cwd().iterdir() if each.is_dir())
            self._ignored += tuple(f"{each}/" for each in folders if each.name not in own)
        for path, status in list(self._differences(self._root)):
            if status is not None and stat.S_ISREG(status.st_mode):
                self._remember(path, status, FROM_JOB)
        for folder in self._strays.folders:
            self._inotify.watch(folder.rstrip("/"))
        self._lookups.install()

    def audit(self, event: str, arguments: tuple[Any, ...]) -> None:
        """Note how a call uses a path. This is the audit hook."""
        if event not in _AUDITED or self._is_scanning:
            return
        if event in NAMINGS:
            self._strays.on_naming(arguments[0])
        elif is_read(event, arguments):
            self._lookups.audit(event, arguments)
        elif path := written_path(event, arguments):
            if path.startswith(f"{self._root}/") and not path.startswith(self._ignored):
                self._note_write(path, arguments[2] if event == "open" else os.O_TRUNC)
            else:
                self._strays.on_write(path)

    def _note_write(self, path: str, flags: int) -> None:
        if flags & os.O_TRUNC:
            self._replaced.add(path)
        if flags & os.O_APPEND:
            self._appending.add(path)
        else:
            self._appending.discard(path)

    def is_quiet(self) -> bool:
        """Return whether nothing is known to have happened since the changes were last sent."""
        return not (self._lookups.has_news or self._strays.written) and self._inotify.is_quiet()

    def send_changes(self, number: int | None) -> None:
        """Send what has changed as the effects of a call, or of the initializer for None."""
        if self.is_quiet() or self._pipe.is_inherited:  # A forked child leaves the events alone.
            return
        self._is_scanning = True
        try:
            self._send_findings(number)
            paths = self._inotify.changed()
            for changed in [self._root] if paths is None else sorted(set(paths)):
                if f"{changed}/".startswith(f"{self._root}/"):
                    for path, status in list(self._differences(changed)):
                        self._send(number, path, status)
        finally:
            self._is_scanning = False
            self._replaced.clear()

    def _send_findings(self, number: int | None) -> None:
        """Report what a call has looked for in vain, and what it has saved outside the folder."""
        while self._lookups.hollow_listings:
            name, _ = self._lookups.hollow_listings.popitem()
            message = f"a library lists the folder {name}, whose files are not on the worker"
            self._pipe.send(FrameKind.WARNING, f"{message}; name it in `files`")
        for lookup in self._lookups.take():
            self._pipe.send(FrameKind.LOOKUP, (number, *lookup))
        for stray in self._strays.take():
            if number is not None:  # What the initializer saves is meant for later calls.
                self._pipe.send(FrameKind.OUTSIDE, (number, *stray))

    def _differences(self, path: str) -> Iterator[tuple[str, os.stat_result | None]]:
        """Yield each new or changed path at or below `path`, and with None each deleted one."""
        if f"{path}/".startswith(self._ignored) or path.endswith("/__pycache__"):
            return
        status = None
        with suppress(OSError):
            status = os.lstat(path or "/")
        is_folder = status is not None and stat.S_ISDIR(status.st_mode)
        siblings = self._folders.get(path.rpartition("/")[0], set()) if path else set()
        if path in self._folders and not is_folder:
            for entry in sorted(self._folders.pop(path)):
                yield from self._differences(entry)
            yield f"{path}/", None
        known = self._files.get(path)
        if known is not None and (status is None or is_folder):
            yield path, None
        if status is None:
            siblings.discard(path)
            return
        siblings.add(path)
        if is_folder:
            yield from self._differences_within(path, status)
        elif known is None or known[:3] != (status.st_ino, status.st_size, status.st_mtime_ns):
            yield path, status

    def _differences_within(
        self, folder: str, status: os.stat_result
    ) -> Iterator[tuple[str, os.stat_result | None]]:
        if folder not in self._folders:
            self._folders[folder] = set()
            yield f"{folder}/", status
        self._inotify.watch(folder)
        with suppress(OSError), os.scandir(f"{folder}/") as listing:
            self._folders[folder].update(entry.path for entry in listing)
        for entry in sorted(self._folders[folder]):
            yield from self._differences(entry)

    def _send(self, number: int | None, path: str, status: os.stat_result | None) -> None:
        known = self._files.pop(path, None)
        version = f"{self._name}-{self._sent}"
        if path.endswith("/"):
            kind = "rmdir" if status is None else "mkdir"
        elif status is None:
            kind = "delete"
        else:
            try:
                kind = self._send_contents(path, status, known)
            except OSError as error:
                message = f"{self._relative(path)}, which a call has saved, stays on the worker"
                self._pipe.send(FrameKind.WARNING, f"{message}: {error.strerror or error}")
                kind = "discard"
            self._remember(path, status, version)
        self._sent += 1
        self._sent_as[path.rstrip("/")] = self._sent
        mode = 0 if status is None else status.st_mode & 0o777
        base = "" if known is None else known.version
        change = FileChange(self._relative(path), kind, base, version, mode)
        self._pipe.send(FrameKind.SAVED, (number, *change))

    def _send_contents(self, path: str, status: os.stat_result, known: _Known | None) -> str:
        """Send a file, or what has been appended to it, and return the kind of change."""
        if not stat.S_ISREG(status.st_mode):
            raise OSError("only ordinary files and folders come back, and no symbolic links")
        # A call that had looked for the file would have built on it, had it been there.
        is_unaware = known is None and path in self._lookups.missed
        self._lookups.missed.pop(path, None)
        kind = "replace" if path in self._replaced and not is_unaware else "edit"
        has_grown = known is None or (known.inode == status.st_ino and known.size < status.st_size)
        with Path(path).open("rb") as file:
            if kind == "edit" and path in self._appending and has_grown:
                kind = "append"
                file.seek(0 if known is None else known.size)
            while part := file.read(max(0, min(FILE_PART_BYTES, status.st_size - file.tell()))):
                self._pipe.send(FrameKind.FILE_PART, part)
        return kind

    def _remember(self, path: str, status: os.stat_result, version: str) -> None:
        modified_at = status.st_mtime_ns
        if version != FROM_JOB and stat.S_ISREG(status.st_mode):
            # File times are coarse, so a write within the same tick would otherwise not show.
            with suppress(OSError):
                os.utime(path, ns=(status.st_atime_ns, modified_at - 1_000))
                modified_at = os.lstat(path).st_mtime_ns
        self._files[path] = _Known(status.st_ino, status.st_size, modified_at, version)

    def _relative(self, path: str) -> str:
        return path[len(self._root) + 1 :].rstrip("/")

    def receive(self, seen: int, entries: list[tuple[str, str, bytes | bool | None]]) -> None:
        """Take over the caller's folders and saved files, as `FrameKind.FILES` describes them."""
        self._is_scanning = True
        for name, version, contents in entries:
            path = f"{self._root}/{name}"
            if self._sent_as.get(path, 0) > seen:  # This worker has a later version.
                continue
            try:
                self._receive(Path(path), version, contents)
            except OSError as error:
                self._pipe.send(FrameKind.WARNING, f"{name} did not reach a worker: {error}")
        self._is_scanning = False

    def _receive(self, path: Path, version: str, contents: bytes | bool | None) -> None:
        if contents is None:
            self._files.pop(str(path), None)
            if path.is_dir():
                path.rmdir()
                self._folders.pop(str(path), None)
            else:
                path.unlink(missing_ok=True)
            return
        folders = [path, *path.parents] if isinstance(contents, bool) else path.parents
        for folder in reversed(folders):
            if not folder.exists():
                folder.mkdir()
                self._folders[str(folder)] = set()
                self._folders.get(str(folder.parent), set()).add(str(folder))
                self._inotify.watch(str(folder))
                if contents is True and folder == path:
                    HOLLOW.add(str(folder))
        if isinstance(contents, bytes):
            path.write_bytes(contents)
            self._remember(str(path), path.stat(), version)
            self._folders.get(str(path.parent), set()).add(str(path))
