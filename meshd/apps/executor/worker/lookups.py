"""Notes the paths and environment variables that calls look for, and which their caller may have.

Code that finds nothing often goes on with a default or an empty list. Only the caller can tell
whether it would have found more, so each such lookup is reported to it.
"""

import os
import sys
from contextlib import suppress
from pathlib import Path
from typing import Any

from .environment import GUARD
from .frames import Lookup
from .importer import HOLLOW, CopyImporter
from .probes import KERNEL_FOLDERS, is_called_by_user, watch_probes

MISSED_MAX = 65_536
"""Maximum number of paths that a worker remembers as looked for in vain, oldest forgotten first."""

LISTED_MAX = 10_000
"""Number of entries beyond which a folder outside the worker's own is taken to be complete."""

GLOBS = ("glob.glob", "pathlib.Path.glob")
"""The audit events that announce the pattern for which folders are about to be listed."""

READS = frozenset({"open", "os.listdir", "os.scandir", *GLOBS})
"""The audit events with which code looks for files."""

_SYSTEM = (*KERNEL_FOLDERS, "/usr/", "/bin/", "/sbin/", "/lib/", "/lib64/")
"""The folders that describe a machine, in which a worker's own answers are the right ones."""

_FILE_MODULES = frozenset(
    {"os", "posixpath", "genericpath", "pathlib", "glob", "shutil", "configparser", "fileinput"}
    | {"gzip", "bz2", "lzma", "compression", "codecs", "zipfile", "tarfile"}
)
"""The packages of the standard library that look only at the paths which they are given."""


def is_read(event: str, arguments: tuple[Any, ...]) -> bool:
    """Return whether an audit event looks for a file, and does not write to one."""
    return event in READS and (event != "open" or not arguments[2] & (os.O_WRONLY | os.O_RDWR))


class Lookups:
    """The lookups that have not been reported yet."""

    def __init__(self, importer: CopyImporter) -> None:
        self._importer = importer
        self._root = f"{str(Path.cwd()).rstrip('/')}/"
        self._home = f"{os.path.realpath(Path.home())}/"
        self._temporary = f"{os.path.realpath(os.environ.get('TMPDIR', '/tmp'))}/"
        self._pattern = "*"
        self._is_checking = False
        self._has_listed_root = False
        self._waiting: dict[Lookup, None] = {}
        self.missed: dict[str, None] = {}
        """The absolute paths in the worker's folder that calls have looked for in vain."""
        self.hollow_listings: dict[str, None] = {}
        """The caller's folders that a library has listed, although their files are not here."""

    def install(self) -> None:
        """Watch the lookups for which there is no audit event."""
        watch_probes(self._on_probe)
        GUARD.on_missing = lambda name: self._add("variable", name)

    def audit(self, event: str, arguments: tuple[Any, ...]) -> None:
        """Note an event for which `is_read` holds."""
        if event in GLOBS:
            self._pattern = str(arguments[event != "glob.glob"])
        elif not self._is_checking:
            self._is_checking = True
            try:
                with suppress(TypeError, ValueError, OSError):  # The name may be a descriptor.
                    name = os.fsdecode(arguments[0] or ".")
                    (self._on_read if event == "open" else self._on_listing)(name)
            finally:
                self._is_checking = False

    @property
    def has_news(self) -> bool:
        """Whether there is anything to report."""
        return bool(self._waiting or self.hollow_listings)

    def take(self) -> list[Lookup]:
        """Return the lookups since the last time."""
        self._has_listed_root = False
        taken = list(self._waiting)
        for lookup in taken:
            del self._waiting[lookup]
        return taken

    def _add(self, kind: str, name: str, entries: str = "", pattern: str = "") -> None:
        self._waiting[Lookup(kind, name, entries, pattern, self._importer.depth > 0)] = None

    def _is_inside(self, path: str) -> bool:
        """Return whether an absolute path is in the folder that stands for the caller's."""
        others = (self._home, self._temporary, *KERNEL_FOLDERS)
        return f"{path}/".startswith(self._root) and not f"{path}/".startswith(others)

    def _spellings(self, name: str, path: str) -> list[str]:
        """Return the names under which the caller would look for a path, if it matters to it."""
        if "/__pycache__" in path or f"{path}/".startswith((*_SYSTEM, f"{sys.prefix}/")):
            return []
        if origins := self._importer.origins_of(path):
            return origins
        if f"{path}/".startswith(self._home):
            return [f"~/{path[len(self._home) :]}"]
        if path.startswith(f"{self._root}.meshd-"):  # The temporary folder has random names.
            return []
        if self._is_inside(path) or not name.startswith("/"):
            return [os.path.relpath(path, self._root)]
        return [path]

    def _on_probe(self, name: Any) -> None:
        # Libraries are left out, because some test a path only before they replace its file.
        with suppress(TypeError, ValueError, OSError):
            name = os.fsdecode(name)
            path = os.path.abspath(name)  # noqa: PTH100 (`Path` would be slower)
            if self._is_users(path) and not os.access(path, os.F_OK, follow_symlinks=False):
                self._miss(name, path)

    def _is_users(self, path: str) -> bool:
        return is_called_by_user(None if self._is_inside(path) else _FILE_MODULES)

    def _on_read(self, name: str) -> None:
        path = os.path.abspath(name)  # noqa: PTH100 (`Path` would be slower)
        if self._is_inside(path):
            if not os.access(path, os.F_OK, follow_symlinks=False):
                self._miss(name, path)
        elif not path.startswith(_SYSTEM) and self._is_users(path) and not _is_readable(path):
            self._miss(name, path)

    def _miss(self, name: str, path: str) -> None:
        if self._is_inside(path):
            self.missed[path] = None
            if len(self.missed) > MISSED_MAX:
                del self.missed[next(iter(self.missed))]
        for spelling in self._spellings(name, path):
            self._add("miss", spelling)

    def _on_listing(self, name: str) -> None:
        path = os.path.realpath(name)
        if not self._is_users(path):
            if path in HOLLOW:
                self.hollow_listings[os.path.relpath(path, self._root)] = None
            return
        is_root = f"{path.rstrip('/')}/" == self._root
        self._has_listed_root |= is_root
        if self._has_listed_root and path.startswith(f"{self._root}.meshd-"):
            return  # A walk has entered the home or the temporary folder, and means neither.
        entries = []
        with suppress(OSError):  # `glob` and `os.walk` take this for an empty folder.
            entries = os.listdir(path)  # noqa: PTH208 (only the names are needed)
        # A folder that came with the job, or that a call has made, is complete.
        is_complete = self._is_inside(path) and bool(entries) and path not in HOLLOW
        if (is_complete and not is_root) or len(entries) > LISTED_MAX:
            return
        pattern = self._pattern if _is_globbing() else "*"
        for spelling in self._spellings(name, path):
            self._add("list", spelling, "/".join(sorted(entries)), pattern)


def _is_readable(path: str) -> bool:
    """Return whether a path exists, and the sandbox lets a worker read it if it is a file."""
    try:
        if Path(path).stat().st_size:  # Opening a named pipe would wake its writer.
            os.close(os.open(path, os.O_RDONLY))
    except OSError:
        return False
    return True


def _is_globbing() -> bool:
    """Return whether the listing that is being audited serves the module `glob`."""
    frame = sys._getframe(1)
    while frame.f_back is not None and frame.f_globals.get("__package__") == __package__:
        frame = frame.f_back
    return frame.f_globals.get("__name__") == "glob"
