"""Finds the files that calls save where they would be deleted with the worker, unseen.

Caches do not count: hidden files that a library writes in the home folder, what a library writes in
the temporary folder, and whatever `tempfile` has named.
"""

import os
import stat
import tempfile
import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

from .probes import KERNEL_FOLDERS, is_called_by_user

CANDIDATES_MAX = 1_000
"""Maximum number of written paths that are checked after a call."""

NAMINGS = frozenset({"tempfile.mkstemp", "tempfile.mkdtemp"})
"""The audit events with which `tempfile` announces a new name."""

_PRIVATE = {"TMPDIR": ".meshd-t", "HOME": ".meshd-h"}
"""The subfolders for temporary files and caches, which stay on the worker, by their variables."""

_SCRATCH_MAX = 65_536
"""Maximum number of names from `tempfile` that are remembered, oldest forgotten first."""


def move_private_folders() -> tuple[str, ...]:
    """Move the home and the temporary folder out of the working directory, and return both."""
    root = str(Path.cwd()).rstrip("/")
    entries = list(Path.cwd().iterdir())
    folders = []
    for variable, name in _PRIVATE.items():
        if os.path.realpath(os.environ.get(variable, "/tmp")) == root:
            Path(name).mkdir(exist_ok=True)
            os.environ[variable] = f"{root}/{name}"
            for entry in entries if variable == "HOME" else ():
                Path(name, entry.name).symlink_to(entry)
        folders.append(os.path.realpath(os.environ.get(variable, "/tmp")))
    tempfile.tempdir = None
    return tuple(folders)


def written_path(event: str, arguments: tuple[Any, ...]) -> str:
    """Return the real path that an audit event opens, renames to or removes, or ""."""
    if event == "open" or arguments[-1] == -1:  # Otherwise it has a `dir_fd`.
        with suppress(TypeError, ValueError, OSError):  # The argument may be a descriptor.
            path = os.path.realpath(os.fsdecode(arguments[event == "os.rename"]))
            if "/__pycache__/" not in path and not path.startswith(KERNEL_FOLDERS):
                return path
    return ""


def stray_message(name: str, remedy: str) -> str:
    """Return the message for a file that has been saved in vain."""
    return (
        f"the function has saved {name}, which would be deleted with its worker; {remedy}, or "
        "else delete it or let tempfile name it"
    )


class StrayFiles:
    """Watches the folders that end with the worker.

    Args:
        private: The temporary and the home folder.
        job_folder: The working directory of a job, in which only `out` is kept.
    """

    def __init__(self, private: tuple[str, ...], job_folder: str = "") -> None:
        self._temporary, self._home = (f"{folder}/" for folder in private)
        self._job_folder = job_folder and f"{job_folder}/"
        # A sandbox with namespaces has a read-only root, in whose file system /tmp is private.
        is_sandbox = os.statvfs("/").f_flag & os.ST_RDONLY
        self._device = Path("/").stat().st_dev if is_sandbox else None
        own = ["/tmp/"] if self._is_in_sandbox("/tmp") and self._temporary != "/tmp/" else []
        self.folders = [each for each in (self._job_folder, self._home, *own) if each.strip("/")]
        """The folders that are searched, since native code writes without an audit event."""
        self.written: dict[str, None] = {}
        self._scratch: dict[str, None] = {}
        self._reported: dict[str, int] = {}
        self._begun_at = time.time_ns() - 10_000_000  # The clock of file times is coarse.

    def on_naming(self, path: Any) -> None:
        """Note an event of `NAMINGS`."""
        self._scratch[os.path.realpath(os.fsdecode(path))] = None
        if len(self._scratch) > _SCRATCH_MAX:
            del self._scratch[next(iter(self._scratch))]

    def on_write(self, path: str) -> None:
        """Note that Python code is about to write to an absolute path that does not come back."""
        is_cache = path.startswith((self._temporary, f"{self._home}."))
        if len(self.written) < CANDIDATES_MAX and (not is_cache or is_called_by_user()):
            self.written[path] = None

    def take(self) -> list[tuple[str, int | None]]:
        """Return the files saved since the last time, with the inodes of those that will last."""
        written = self.written
        self.written = {}
        found = []
        for path in dict.fromkeys([*written, *self._search(self.folders)]):
            with suppress(OSError):  # The call has removed the file again.
                status = os.lstat(path)
                is_new = path in written or self._reported.get(path) != status.st_mtime_ns
                if is_new and stat.S_ISREG(status.st_mode) and not self._is_exempt(path):
                    self._reported[path] = status.st_mtime_ns
                    found.append(self._describe(path, status))
        return found

    def _describe(self, path: str, status: os.stat_result) -> tuple[str, int | None]:
        for folder, name in ((self._temporary, "$TMPDIR/"), (self._home, "~/")):
            if folder != "//" and path.startswith(folder):
                return name + path.removeprefix(folder), None
        if self._job_folder and path.startswith(self._job_folder):
            return path.removeprefix(self._job_folder), None
        return path, None if status.st_dev == self._device else status.st_ino

    def _is_in_sandbox(self, path: str) -> bool:
        with suppress(OSError):
            return Path(path).stat().st_dev == self._device
        return False

    def _is_exempt(self, path: str) -> bool:
        if self._job_folder and f"{path}/".startswith(f"{self._job_folder}out/"):
            return True
        return any(str(each) in self._scratch for each in (path, *Path(path).parents))

    def _search(self, folders: Iterable[str]) -> Iterator[str]:
        """Yield the visible files below some folders that are newer than this worker."""
        for folder in folders:
            with suppress(OSError):
                device = Path(folder).stat().st_dev
                for entry in list(os.scandir(folder)):
                    if entry.name.startswith((".", "__pycache__")) or self._is_exempt(entry.path):
                        continue
                    status = entry.stat(follow_symlinks=False)
                    if stat.S_ISDIR(status.st_mode) and status.st_dev == device:
                        yield from self._search([entry.path])
                    elif status.st_dev == device and status.st_mtime_ns >= self._begun_at:
                        yield entry.path
