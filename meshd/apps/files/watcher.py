"""Publishes the files that appear in watched folders.

Folders are polled, which works on every file system and finds what appeared while the daemon was
down. Each entry is either published or pending with a reason, and a refused file is retried.
"""

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Callable
from contextlib import closing, suppress
from pathlib import Path

import msgspec
import trio
from msgspec.structs import replace

from meshd.apps.files.publisher import check_name, check_room, publish
from meshd.apps.files.schema import PendingFile, WatchedFolder, WatchFolderRequest
from meshd.core import Note
from meshd.daemon.context import DaemonContext
from meshd.daemon.saved_files import SavedFile
from meshd.host.adapters.watched_folder import (
    BEING_WRITTEN,
    FileVersion,
    delete_version,
    read_complete,
    scan_folder,
)
from protocols.errors import InputError, MeshError, NotFound

WATCHES_MAX = 16
"""Maximum number of folders that one daemon watches."""

SCAN_S = 1.0
"""Interval between two scans of a folder, unless its settling time is shorter."""

SCAN_SHARE = 0.05
"""Largest share of time spent scanning one folder. A large one is scanned less often."""

RETRY_S = 10.0
"""Delay before a file that could not be published is tried again."""

TEMPORARY_NAME = "temporary-name"
"""The code of a file whose name says that its writer will rename it when it is complete."""

TEMPORARY_SUFFIXES = (".tmp", ".part", ".partial")
"""The endings of temporary names. A name or a folder that starts with a dot is also temporary."""


class SavedWatch(msgspec.Struct):
    """The part of a folder's watch that survives a restart."""

    settings: WatchFolderRequest
    taken: dict[str, FileVersion] = {}
    """The published version of each file in the folder, which is not published a second time."""


class FolderWatches:
    """The watched folders of one daemon, each with a task of its own, and their saved file."""

    def __init__(self, context: DaemonContext, path: Path, nursery: trio.Nursery) -> None:
        self._context = context
        self._nursery = nursery
        self._saved = SavedFile(path, list[SavedWatch], context.restore_failures)
        self._watchers: dict[str, FolderWatcher] = {}

    def view(self) -> list[WatchedFolder]:
        return [watcher.view() for _, watcher in sorted(self._watchers.items())]

    def restore(self) -> None:
        advice = "watch the folders again with `meshd file watch FOLDER`"
        for saved in self._saved.restore("no folder is watched", advice) or ():
            self._start(saved)

    def add(self, request: WatchFolderRequest) -> None:
        """Start to watch a folder, or change the settings of its watch.

        Raises:
            MeshError: "bad-folder", "bad-file-name", "watches-full" or "unwritable-file".
        """
        folder = self._checked_folder(request.folder)
        prefix = folder.name if request.prefix is None else request.prefix.rstrip("/")
        if prefix:
            check_name(prefix, "prefix")
        saved = SavedWatch(replace(request, folder=str(folder), prefix=prefix))
        others = {key: each.saved for key, each in self._watchers.items()}
        earlier = others.pop(str(folder), None)
        if earlier is not None and earlier.settings.prefix == prefix:
            saved.taken = earlier.taken
        if len(others) >= WATCHES_MAX:
            raise MeshError("watches-full", f"{WATCHES_MAX} folders are watched; stop one first")
        for other in others.values():
            _check_apart(saved.settings, other.settings)
        self._saved.write([*others.values(), saved])
        self._stop(str(folder))
        self._start(saved)

    def remove(self, folder: str) -> None:
        """Stop watching a folder. Its files stay published.

        Raises:
            MeshError: "not-watched" or "unwritable-file".
        """
        if folder not in self._watchers and "\0" not in folder:
            folder = os.path.realpath(folder)
        if folder not in self._watchers:
            raise NotFound("not-watched", f"{folder} is not watched; see `meshd file watch`")
        self._saved.write([each.saved for key, each in self._watchers.items() if key != folder])
        self._stop(folder)

    def _checked_folder(self, text: str) -> Path:
        # `Path.is_dir` raises for a name that is too long or may not be read.
        if not (Path(text).is_absolute() and os.path.isdir(text)):  # noqa: PTH112
            raise InputError("bad-folder", f"{text} is not the absolute path of a folder")
        folder = Path(text).resolve()
        if _overlap(folder, self._context.home.resolve()):
            message = f"{folder} overlaps the daemon's home, which holds its key; choose another"
            raise InputError("bad-folder", message)
        return folder

    def _start(self, saved: SavedWatch) -> None:
        watcher = self._watchers[saved.settings.folder] = FolderWatcher(self._context, saved)
        self._nursery.start_soon(watcher.run, self._save)

    def _stop(self, folder: str) -> None:
        if watcher := self._watchers.pop(folder, None):
            watcher.stop()

    def _save(self) -> None:
        self._saved.write([watcher.saved for watcher in self._watchers.values()])


def _overlap(one: Path, other: Path) -> bool:
    return one.is_relative_to(other) or other.is_relative_to(one)


def _check_apart(new: WatchFolderRequest, other: WatchFolderRequest) -> None:
    """Refuse a watch that could take the same files as another, or give the same names."""
    if _overlap(Path(new.folder), Path(other.folder)):
        raise InputError("bad-folder", f"{new.folder} overlaps {other.folder}, which is watched")
    if _overlap(Path(new.prefix or ""), Path(other.prefix or "")):
        message = f"its files could replace those of {other.folder}, which has the prefix"
        raise InputError("bad-folder", f"{message} {other.prefix!r}; choose another --prefix")


class FolderWatcher:
    """Scans one folder, and publishes each file once it has stopped changing."""

    def __init__(self, context: DaemonContext, saved: SavedWatch) -> None:
        self._context = context
        self.saved = saved
        self._settings = saved.settings
        self._folder = Path(saved.settings.folder)
        self._life = trio.CancelScope()
        self._due: dict[str, tuple[FileVersion, float]] = {}
        """The latest version of each unpublished file, and the time at which it is tried."""
        self._pending: dict[str, MeshError] = {}
        """The reason why each entry is not published."""
        self._problem = ""

    def view(self) -> WatchedFolder:
        settings = self._settings
        reasons = sorted(self._pending.items())
        pending = [PendingFile(_text(path), why.code, why.message) for path, why in reasons]
        prefix = settings.prefix or ""
        return WatchedFolder(settings.folder, prefix, settings.move, settings.settle_s, pending)

    def stop(self) -> None:
        self._life.cancel()
        self._context.restore_failures.clear(self._folder)

    async def run(self, save: Callable[[], None]) -> None:
        """Watch the folder until `stop`, and call `save` whenever `saved` has changed."""
        stored = dict(self.saved.taken)
        with self._life:
            while True:
                began = trio.current_time()
                entries = await trio.to_thread.run_sync(scan_folder, self._folder)
                scan_s = trio.current_time() - began
                await self._take_all(entries)
                if self.saved.taken != stored:
                    # Until this succeeds, a restart would only publish some files a second time.
                    with suppress(MeshError):
                        save()
                        stored = dict(self.saved.taken)
                self._show_problem()
                await trio.sleep(max(min(SCAN_S, self._settings.settle_s), scan_s / SCAN_SHARE))

    async def _take_all(self, entries: dict[str, FileVersion | MeshError]) -> None:
        now = trio.current_time()
        if "." not in entries:  # The files of a folder that is missing for a while stay taken.
            self.saved.taken = {k: v for k, v in self.saved.taken.items() if k in entries}
        self._due = {path: due for path, due in self._due.items() if path in entries}
        self._pending = {path: why for path, why in self._pending.items() if path in entries}
        ready = []
        for path, entry in entries.items():
            if isinstance(entry, MeshError):
                self._set_pending(path, entry)
            elif self.saved.taken.get(path) == entry and not self._settings.move:
                self._pending.pop(path, None)
            elif path.endswith(TEMPORARY_SUFFIXES) or "/." in f"/{path}":
                self._set_pending(path, MeshError(TEMPORARY_NAME, "it has a temporary name"))
            elif path not in self._due or self._due[path][0] != entry:
                self._due[path] = (entry, now + self._settings.settle_s)
                self._set_pending(path, MeshError(BEING_WRITTEN, "it has changed lately"))
            elif self._due[path][1] <= now:
                ready.append((entry.modified_ns, path, entry))
        for _, path, version in sorted(ready):
            try:
                await self._take(path, version)
                del self._due[path], self._pending[path]
            except MeshError as error:
                delay_s = 0 if error.code == BEING_WRITTEN else RETRY_S
                self._due[path] = (version, trio.current_time() + delay_s)
                self._set_pending(path, error)

    async def _take(self, path: str, version: FileVersion) -> None:
        """Publish one version of a file, and then delete it if the watch moves its files."""
        context = self._context
        move = self._settings.move
        name = f"{self._settings.prefix}/{path}".removeprefix("/")

        async def chunks() -> AsyncIterator[bytes]:
            while chunk := await trio.to_thread.run_sync(next, content, b""):
                yield chunk

        if self.saved.taken.get(path) != version:
            check_name(name)
            check_room(context, name, version.size)
            context.blobs.make_room(version.size)
            with closing(read_complete(self._folder / path, version)) as content:
                # The published copy of a file that was moved is the only one.
                await publish(context, name, chunks(), may_replace=not move)
            self.saved.taken[path] = version
        if move:
            await trio.to_thread.run_sync(delete_version, self._folder / path, version)
            del self.saved.taken[path]

    def _set_pending(self, path: str, reason: MeshError) -> None:
        """Record why an entry is not published, and log an error unless it has been logged."""
        earlier = self._pending.get(path)
        self._pending[path] = reason
        if _is_error(reason) and (earlier is None or earlier.code != reason.code):
            fields = {"path": _text(self._folder / path), "code": reason.code}
            self._context.driver.report(Note("file-skipped", {**fields, "message": reason.message}))

    def _show_problem(self) -> None:
        """Make `meshd status` show a problem for as long as errors keep files unpublished."""
        path = min((path for path, why in self._pending.items() if _is_error(why)), default="")
        if not path:
            self._context.restore_failures.clear(self._folder)
        elif path != self._problem:
            message = f"{_text(self._folder / path)} is pending: {self._pending[path].message}"
            advice = "`meshd file watch` lists all such files, and they are retried"
            self._context.restore_failures.add(self._folder, "files-skipped", message, advice)
        self._problem = path


def _is_error(reason: MeshError) -> bool:
    return reason.code not in (BEING_WRITTEN, TEMPORARY_NAME)


def _text(path: str | Path) -> str:
    """Return a path as valid Unicode, with escapes for the bytes that are not UTF-8."""
    return os.fsencode(path).decode(errors="backslashreplace")
