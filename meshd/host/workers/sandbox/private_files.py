"""Finds the files in the system's folders that the daemon's user may read, but not every user.

A command runs as the daemon's user, so the kernel would let it read them. Under root they include
/etc/shadow and the host's keys. The folders are searched once, and inotify(7) reports what changes.

All of /usr takes seconds to search, and holds public packages. The search therefore covers the
folders of settings, and the upper levels of those in which an administrator installs software.
"""

import os
import stat
import struct
import threading
import time
from collections import deque
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress

from meshd.host.workers.sandbox.syscalls import call

SETTINGS = (b"/etc", b"/usr/etc", b"/usr/local/etc")
"""The folders that are searched completely."""

SOFTWARE = (b"/opt", b"/usr/local")
"""The folders that are searched breadth first, as far as `ENTRIES_MAX` allows."""

ENTRIES_MAX = 2000
"""Number of entries of `SOFTWARE` after which a search opens no further folder."""

_SEARCH_S = 10.0
"""Minimum interval between two searches if the user has no inotify instances or watches left."""

_CHANGES = 0x4 | 0x40 | 0x80 | 0x100 | 0x200
"""The events IN_ATTRIB, IN_MOVED_FROM, IN_MOVED_TO, IN_CREATE and IN_DELETE."""

_EVENT = struct.Struct("i8xI")
"""The watch and the length of the name in a `struct inotify_event`."""

_READ_BYTES = 65_536
"""Size of one read of events."""


class PrivateFiles:
    """The outermost private files and folders of the system.

    Args:
        skipped: The folders that need no search, because commands are given them.
    """

    def __init__(self, skipped: Collection[bytes]) -> None:
        self._skipped = skipped
        self._lock = threading.Lock()
        self._found: set[bytes] = set()
        self._watched: dict[int, bytes] = {}
        self._events = -1
        self._is_watching = False
        self._search_due = 0.0

    def paths(self) -> list[bytes]:
        """Return the paths as they are now, in order and free of symbolic links."""
        with self._lock:  # Daemons in the threads of one process share the search.
            if changed := set(self._changes()):
                self._found = set(filter(os.path.lexists, self._found - changed))
                self._search(changed, ENTRIES_MAX)
            if not self._is_watching and time.monotonic() >= self._search_due:
                self._search_all()
            return sorted(self._found)

    def _search_all(self) -> None:
        with suppress(OSError):
            if self._events < 0:
                self._events = call("inotify_init1", os.O_NONBLOCK | os.O_CLOEXEC)
        self._is_watching = self._events >= 0
        self._search_due = time.monotonic() + _SEARCH_S
        self._found.clear()
        self._search(map(os.path.realpath, SETTINGS), None)
        self._search(map(os.path.realpath, SOFTWARE), ENTRIES_MAX)

    def _search(self, paths: Iterable[bytes], entries_max: int | None) -> None:
        pending = deque(paths)
        entries = 0
        while pending:
            path = pending.popleft()
            with suppress(OSError):  # It has been removed, or this user cannot list it.
                if path in self._skipped or stat.S_ISLNK(mode := os.lstat(path).st_mode):
                    continue
                is_folder = stat.S_ISDIR(mode)
                needed = os.X_OK if is_folder else os.R_OK  # These equal the bits for other users.
                if not mode & needed:
                    if os.access(path, needed):
                        self._found.add(path)
                elif is_folder and (entries_max is None or entries < entries_max):
                    self._watch(path)
                    names = os.listdir(path)  # noqa: PTH208 - pathlib takes no bytes
                    pending += (path + b"/" + name for name in names)
                    entries += len(names)

    def _watch(self, folder: bytes) -> None:
        try:
            self._watched[call("inotify_add_watch", self._events, folder, _CHANGES)] = folder
        except OSError:
            self._is_watching &= not os.access(folder, os.R_OK)

    def _changes(self) -> Iterator[bytes]:
        """Yield the paths that have changed since the last call."""
        with suppress(OSError):  # No event is left.
            while data := os.read(self._events, _READ_BYTES):
                while data:
                    watch, length = _EVENT.unpack_from(data)
                    name = data[_EVENT.size : _EVENT.size + length].rstrip(b"\0")
                    data = data[_EVENT.size + length :]
                    if watch not in self._watched:  # The kernel has dropped events.
                        self._is_watching = False
                        self._search_due = 0.0
                    else:
                        yield (self._watched[watch] + b"/" + name).rstrip(b"/")
