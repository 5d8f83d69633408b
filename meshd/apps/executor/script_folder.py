"""Saves the files of calls in the script's folder, and passes them on to later calls.

A call's files are staged while they arrive, and are committed with its answer, so a call that runs
again after the loss of a worker has its effect once. Conflicts are detected optimistically: a file
is replaced only if the caller has not changed it since the call was submitted.
"""

import errno
import itertools
import os
import shutil
import sys
import tempfile
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple, TypeAlias

from meshd.apps.executor.lacked_paths import lookup_error
from meshd.apps.executor.worker.frames import FROM_JOB, FileChange, Lookup

FORWARDED_BYTES_MAX = 64 << 20
"""Total size of the files of other workers' calls that one worker holds."""

FORWARDED_LOG_BYTES_MAX = 1 << 20
"""Size up to which a file that calls append to is forwarded, which happens after each change."""

MIRRORED_FOLDERS_MAX = 256
"""Maximum number of the script's subfolders, nearest first, that are created on workers."""

_LISTED_ENTRIES = 10_000
"""Number of directory entries after which the search for subfolders ends."""

_WATCHED = 3
"""Number of recently changed paths, besides the folder, that are checked between calls."""

_SURVEY_S = 1.0
"""Time after which the folder is surveyed again, even if the watched paths have not changed."""

_TICK_NS = 10_000_000
"""An upper bound on the tick of the clock from which Linux takes the times of files."""

_COARSE_CLOCK = 5 if sys.platform == "linux" else time.CLOCK_REALTIME
"""The clock of file times, CLOCK_REALTIME_COARSE, which the `time` module does not name."""

_Signature: TypeAlias = tuple[int, int, int, int] | None
"""The inode, size, modification time and change time of a file, or None if it is missing."""


class FolderMark(NamedTuple):
    """The moment at which a call was submitted."""

    file_time: int = 0
    """A time that the change time of no earlier write exceeds."""
    changes: int = 0
    """The length of the folder's journal then."""


class _Saved(NamedTuple):
    """A file as this executor last wrote or saw it."""

    signature: _Signature
    version: str
    """The name under which workers know these contents."""
    is_callers: bool = False
    """Whether the caller has changed the file since a call saved it."""
    is_log: bool = False
    """Whether the last call that changed the file has appended to it."""


@dataclass
class _Staged:
    """The contents of a file, which wait under a hidden name for the answer to their call."""

    path: Path | None = None
    error: OSError | None = None

    def discard(self) -> None:
        if self.path is not None:
            self.path.unlink(missing_ok=True)


@dataclass
class WorkerFiles:
    """The files that are arriving from one worker, and those that it has been sent."""

    arriving: _Staged = field(default_factory=_Staged)
    staged: dict[int | None, list[tuple[FileChange, _Staged]]] = field(default_factory=dict)
    """The changes of each unanswered call, by its number."""
    committed: int = 0
    """The number of this worker's changes that have been handled."""
    position: int = 0
    """The length of the journal up to which the worker has been sent files."""
    versions: dict[str, str] = field(default_factory=dict)
    sizes: dict[str, int] = field(default_factory=dict)
    """The size of each file that has been forwarded to the worker."""
    lookups: dict[int | None, list[Lookup]] = field(default_factory=dict)
    """The lookups of each unanswered call."""
    lost: dict[int | None, OSError] = field(default_factory=dict)
    """The error of each unanswered call that has saved a file in vain."""
    lasting_error: Exception | None = None
    """The reason why all calls must fail, which is that an import has lacked something."""

    @property
    def has_news(self) -> bool:
        """Whether any answer needs a commit."""
        return bool(self.staged or self.lookups or self.lost or self.lasting_error)

    def on_saved(self, number: int | None, change: FileChange) -> None:
        """Assign the contents that have arrived to a change of a call."""
        self.staged.setdefault(number, []).append((change, self.arriving))
        self.arriving = _Staged()

    def discard(self) -> None:
        """Delete the files of the calls that the worker has not answered."""
        self.arriving.discard()
        for _, staged in itertools.chain(*self.staged.values()):
            staged.discard()


class ScriptFolder:
    """The caller's working directory, as the calls of one executor change it."""

    def __init__(self, warn: Callable[[str], None]) -> None:
        self.root = Path.cwd()
        self._warn = warn
        self._lock = threading.RLock()
        self._saved: dict[str, _Saved] = {}
        self._folders: dict[str, bool] = {}
        """Whether each subfolder has files that workers lack."""
        self._journal: list[str] = []
        """The path of each change that workers must follow, in order."""
        self._watched: dict[str, _Signature] = {}
        self._surveyed_at = -_SURVEY_S
        self.opened = self.mark()

    def mark(self) -> FolderMark:
        """Return the present moment.

        File times are coarse, so a write within the next `_TICK_NS` may count as an earlier one. A
        call that replaces such a file then wins, as it would in a process pool.
        """
        return FolderMark(time.time_ns(), len(self._journal))

    def open(self) -> None:
        """Mark the moment at which the job's files are read, so that every later edit shows."""
        self.refresh(is_forced=True)
        time.sleep(_TICK_NS / 1e9)
        self.opened = FolderMark(time.clock_gettime_ns(_COARSE_CLOCK), len(self._journal))

    # --- the caller's changes -------------------------------------------------------------------

    def refresh(self, *, is_forced: bool = False) -> None:
        """Look for new subfolders, and for the caller's changes to the files of calls."""
        is_due = is_forced or time.monotonic() >= self._surveyed_at + _SURVEY_S
        if not is_due and all(_signature(path) == old for path, old in self._watched.items()):
            return
        with self._lock:
            found = dict(itertools.islice(_subfolders(self.root), MIRRORED_FOLDERS_MAX))
            self._journal += [name for name in found if name not in self._folders]
            self._folders |= found
            names = list(self._saved)[0 if is_due else -MIRRORED_FOLDERS_MAX :]
            now = {name: _signature(f"{self.root}/{name}") for name in (*found, *names)}
            for name in names:
                if now[name] != self._saved[name].signature:
                    self._record(name, os.urandom(8).hex(), is_callers=True)
            for name in sorted(self._folders.keys() - found.keys(), reverse=True):
                if not (self.root / name).is_dir():
                    self._forget_folder(name)
            recent = sorted(now, key=lambda name: (now[name] or (0,))[-1])[-_WATCHED:]
            paths = [f"{self.root}/{name}" for name in ("", *recent)]
            self._watched = {path: _signature(path) for path in paths}
            self._surveyed_at = time.monotonic()

    def _forget_folder(self, name: str) -> None:
        self._folders.pop(name, None)
        self._journal.append(name)

    def _record(
        self, name: str, version: str, *, is_callers: bool = False, is_log: bool = False
    ) -> None:
        before = self._saved.pop(name, None)
        is_log |= is_callers and before is not None and before.is_log
        self._saved[name] = _Saved(_signature(self.root / name), version, is_callers, is_log)
        self._journal.append(name)

    # --- from workers ---------------------------------------------------------------------------

    def stage(self, worker: WorkerFiles, part: bytes) -> None:
        """Write the next piece of the file that is arriving. An error waits for the commit."""
        staged = worker.arriving
        try:
            if staged.path is None:
                descriptor, name = tempfile.mkstemp(prefix=".meshd-part-", dir=self.root)
                os.close(descriptor)
                staged.path = Path(name)
            if staged.error is None:
                with staged.path.open("ab") as file:
                    file.write(part)
        except OSError as error:
            staged.error = error
            staged.discard()

    def _check(
        self, worker: WorkerFiles, number: int | None, since: FolderMark
    ) -> Exception | None:
        """Return an error if a call has looked in vain for something that the caller had."""

        def is_new(name: str) -> bool:
            if name.startswith("/"):  # A call may wait for a file in a folder that its node shares.
                return (_signature(name) or (0,))[-1] > since.file_time
            return name in self._saved or name in self._folders

        failure = worker.lasting_error
        for lookup in worker.lookups.pop(number, ()):
            error = lookup_error(lookup, self.root, is_new)
            failure = failure or error
            if lookup.is_lasting:
                worker.lasting_error = worker.lasting_error or error
        return failure

    def commit(
        self, worker: WorkerFiles, number: int | None, since: FolderMark
    ) -> Exception | None:
        """Apply the changes of a call, and return the first reason for which it must fail."""
        lost = worker.lost.pop(number, None)
        failure = self._check(worker, number, since) or lost
        for change, staged in worker.staged.pop(number, ()):
            with self._lock:
                try:
                    fault = self._apply(worker, change, staged, since)
                    failure = failure or fault
                except OSError as error:
                    message = f"a call's file cannot be saved in {self.root}: {error.strerror}"
                    failure = failure or OSError(error.errno, message, change.path)
                finally:
                    staged.discard()
                    worker.committed += 1
        return failure

    def _inside(self, name: str) -> Path:
        """Return the real path of a file, or raise OSError if it is not below the folder."""
        path = Path(os.path.realpath(self.root / name))
        if self.root not in path.parents or Path(name).is_absolute() or ".." in Path(name).parts:
            raise OSError(errno.EACCES, "its path, or a symbolic link in it, leads out of there")
        return path

    def _apply(
        self, worker: WorkerFiles, change: FileChange, staged: _Staged, since: FolderMark
    ) -> OSError | None:
        """Apply a change, and return an error if it conflicts with a file of the caller."""
        if change.kind == "discard":
            return None
        target = self._inside(change.path)
        if change.kind == "mkdir":
            target.mkdir(parents=True, exist_ok=True)
            self._folders.setdefault(change.path, False)
            self._journal.append(change.path)
            return None
        if change.kind == "rmdir":
            with suppress(OSError):  # Other calls, or the caller, have files in it.
                target.rmdir()
                self._forget_folder(change.path)
            return None
        is_current = self._is_current(change, target)
        version = change.version
        if change.kind == "append":
            _append(self._contents(staged), target, change.mode)
            version = version if is_current else f"{version}+"
        elif not is_current and (reason := self._conflict(change, target, since)):
            return OSError(errno.EEXIST, self._keep_aside(change, staged, reason))
        elif change.kind == "delete":
            (self.root / change.path).unlink(missing_ok=True)
        else:
            _replace(self._contents(staged), target, change.mode)
        self._record(change.path, version, is_log=change.kind == "append")
        if change.path not in worker.sizes:  # Otherwise an older version may be on its way.
            worker.versions[change.path] = change.version
        return None

    def _contents(self, staged: _Staged) -> Path:
        if staged.path is None and staged.error is None:  # An empty file has no pieces.
            self.stage(WorkerFiles(staged), b"")
        if staged.error is not None:
            raise staged.error
        assert staged.path is not None
        return staged.path

    def _is_current(self, change: FileChange, target: Path) -> bool:
        """Return whether a call began with the file as it is now."""
        signature = _signature(target)
        if signature is None:
            return not change.base
        if (saved := self._saved.get(change.path)) is not None:
            return (saved.signature, saved.version) == (signature, change.base)
        return change.base == FROM_JOB and signature[-1] < self.opened.file_time

    def _conflict(self, change: FileChange, target: Path, since: FolderMark) -> str:
        """Return why a call that has not seen a file may not replace or delete it, or ""."""
        signature = _signature(target)
        if signature is None:
            return ""
        saved = self._saved.get(change.path)
        is_from_call = saved is not None and saved.signature == signature and not saved.is_callers
        if not is_from_call and signature[-1] >= since.file_time:
            return "your program has changed it since the call was submitted"
        if change.kind == "replace" or (change.kind == "delete" and is_from_call):
            return ""
        return "the call did not have its present contents, and may have meant to add to them"

    def _keep_aside(self, change: FileChange, staged: _Staged, reason: str) -> str:
        """Keep a call's version of a file under another name, and return the error's message."""
        if change.kind == "delete":
            return f"a call deleted {change.path}, which is kept because {reason}"
        names = (f"{change.path}.from-call-{count}" for count in itertools.count(1))
        name = next(name for name in names if not os.path.lexists(self.root / name))
        _replace(self._contents(staged), self._inside(name), change.mode)
        return f"{change.path} is kept because {reason}; the call's version is {name}"

    # --- to workers -----------------------------------------------------------------------------

    def updates(self, worker: WorkerFiles, changes: int) -> tuple[int, list[object]]:
        """Return the message of `FrameKind.FILES` that brings a worker up to a journal's length."""
        with self._lock:
            # A path's last change decides its place, so files go before their deleted folder.
            names = reversed(dict.fromkeys(reversed(self._journal[worker.position : changes])))
            worker.position = max(worker.position, changes)
            entries: list[object] = []
            room = FORWARDED_BYTES_MAX - sum(worker.sizes.values())
            for name in names:
                saved = self._saved.get(name)
                if name in self._folders:
                    entries.append((name, "", self._folders[name]))
                elif saved is None:
                    entries.append((name, "", None))
                elif worker.versions.get(name) != saved.version:
                    available = room + worker.sizes.get(name, 0)
                    limit = min(available, FORWARDED_LOG_BYTES_MAX) if saved.is_log else available
                    contents = self._read(name, limit)
                    if contents is None and saved.is_log and saved.signature is not None:
                        continue  # The worker may have its copy open, and must keep it.
                    room = available
                    worker.versions[name] = saved.version
                    worker.sizes[name] = len(contents or b"")
                    room -= worker.sizes[name]
                    entries.append((name, saved.version, contents))
            return worker.committed, entries

    def _read(self, name: str, room: int) -> bytes | None:
        with suppress(OSError):  # The file has been deleted.
            path = self._inside(name)
            if path.stat().st_size <= room:
                return path.read_bytes()
            self._warn(
                f"calls have saved more than {FORWARDED_BYTES_MAX >> 20} MiB of files, or appended "
                f"to one beyond {FORWARDED_LOG_BYTES_MAX >> 20} MiB; all of it comes back, but "
                "later calls on other workers cannot read the rest, so pass them such data as "
                "arguments"
            )
        return None


def _signature(path: str | Path) -> _Signature:
    try:
        status = os.lstat(path)
    except OSError:
        return None
    return status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns


def _subfolders(root: Path) -> Iterator[tuple[str, bool]]:
    """Yield the visible subfolders, breadth first, each with whether it has files."""
    waiting = deque([""])
    room = _LISTED_ENTRIES
    while waiting:
        name = waiting.popleft()
        entries = []
        with suppress(OSError), os.scandir(root / name) as listing:
            entries = list(itertools.islice(listing, max(1, room)))
        room -= len(entries)
        if any(entry.name == "pyvenv.cfg" for entry in entries) and name:
            continue
        folders = [entry.name for entry in entries if entry.is_dir(follow_symlinks=False)]
        visible = [each for each in sorted(folders) if not each.startswith((".", "__pycache__"))]
        waiting += [f"{name}/{each}".lstrip("/") for each in visible]
        if name:
            yield name, len(folders) < len(entries)


def _replace(contents: Path, target: Path, mode: int) -> None:
    """Move staged contents into place. A file that exists keeps its permissions."""
    target.parent.mkdir(parents=True, exist_ok=True)
    if target.is_dir():
        raise OSError(errno.EISDIR, os.strerror(errno.EISDIR))
    if target.exists():
        if not os.access(target, os.W_OK):
            raise OSError(errno.EACCES, os.strerror(errno.EACCES))
        mode = target.stat().st_mode
    contents.chmod(mode & 0o777)
    shutil.move(contents, target)


def _append(contents: Path, target: Path, mode: int) -> None:
    """Append staged contents to a file, wholly or not at all."""
    if not target.exists():
        _replace(contents, target, mode)
        return
    size = target.stat().st_size
    try:
        with contents.open("rb") as source, target.open("ab") as file:
            shutil.copyfileobj(source, file)
    except OSError:
        os.truncate(target, size)
        raise
