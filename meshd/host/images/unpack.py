"""Applies the layers of an untrusted image to a folder, without root.

The rules are those of the OCI image specification ("Applying Changesets") and of `umoci unpack
--rootless`: every file belongs to the caller, and a device becomes an empty file. Extended
attributes are dropped.

Nothing outside the folder can be changed, because the kernel never follows one of the image's
links. `resolve_inside` resolves an entry's parent as if the folder were the root, and the entry
itself is removed and created anew, never opened. Nobody else may write to the folder meanwhile.

An undo log lets an unpacked image become another one that has the same lower layers. It lists the
changes of each layer, and holds what they removed. Sharing files between two images by hard links
would be simpler, but programs see the number of links, and gzip refuses a file that has several.
"""

import errno
import json
import os
import stat
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from tarfile import TarInfo
from typing import Literal, NamedTuple, TypeAlias

from meshd.host.adapters.disk_space import disk_full
from meshd.host.images.layers import (
    IMAGE_BYTES_MAX,
    AppliedLayer,
    ImageBudget,
    Layer,
    layer_entries,
)
from meshd.host.images.paths import joined, mode_of, normalised, remove_tree, resolve_inside
from meshd.host.images.tar_stream import reporting_damage
from protocols.errors import InputError

_WHITEOUT = ".wh."
"""Prefix of the name of an entry that deletes a file of the lower layers."""

_OPAQUE = ".wh..wh..opq"
"""Name of the entry that deletes everything that the lower layers have in its folder."""

_IMPLIED_FOLDER = (0o755, 0.0)
"""The mode and modification time of a folder that no layer lists."""

_Folders: TypeAlias = dict[str, tuple[int, float]]
"""The mode and modification time of folders, by their paths."""


class _Change(NamedTuple):
    """One step of a layer, as the undo log records it."""

    kind: Literal["created", "removed", "updated"]
    path: str
    folders: _Folders
    """The earlier state of the folders that the step removed or updated."""


def unpack_layers(
    layers: Sequence[Layer],
    target: Path,
    bytes_max: int = IMAGE_BYTES_MAX,
    check: Callable[[], None] = lambda: None,
    *,
    undo_log: Path | None = None,
    kept: Sequence[AppliedLayer] = (),
) -> int:
    """Apply layers to a new or empty folder, and return an upper bound on its size in bytes.

    After a failure, the caller removes the folder with `remove_tree`. To refuse an image before
    anything is written, call `measure_layers` first.

    Args:
        layers: The layers, lowest first.
        target: Its parent must be closed to other users, because set-user-ID bits are kept.
        check: Is called often, and may raise an exception to cancel the work.
        undo_log: A folder beside `target` that receives the undo log.
        kept: The start of `applied_layers(undo_log)`, if `target` holds an image that begins with
            the same layers. These are not read, and that image's other layers are undone.

    Raises:
        MeshError: "bad-image", "image-too-large" or "disk-full".
    """
    budget = ImageBudget(bytes_max, check, kept)
    tree = _Tree(target, budget, undo_log)
    name = "/"
    try:
        tree.open(kept)
        for number, layer in enumerate(layers[len(kept) :], len(kept) + 1):
            with reporting_damage(f"layer {number} of the image"):
                for entry, chunks in layer_entries(layer, budget):
                    name = entry.name
                    tree.apply(entry, chunks)
            tree.end_layer()
        tree.finish()
    except OSError as error:
        if error.errno in (errno.ENOSPC, errno.EDQUOT):
            raise disk_full(target.parent) from None
        raise InputError("bad-image", f"cannot unpack {name[:200]!r}: {error.strerror}") from None
    return budget.size


def applied_layers(undo_log: Path) -> list[AppliedLayer]:
    """Return the totals after each layer of an unpacked image, or raise OSError or ValueError."""
    return [AppliedLayer(*each) for each in json.loads((undo_log / "totals").read_bytes())]


class _Tree:
    """A root file system under construction. Paths are relative to its root and free of links."""

    def __init__(self, root: Path, budget: ImageBudget, undo_log: Path | None) -> None:
        self._upper: set[str] = set()
        """The paths that the current layer has written, and their parents. Whiteouts spare them."""
        self._root = root
        self._budget = budget
        self._folders: _Folders = {"": _IMPLIED_FOLDER}
        """The mode and time of every folder. They are set last, so that folders stay writable."""
        self._log = undo_log
        self._applied: list[AppliedLayer] = []
        self._changes: list[_Change] = []
        """The steps of the current layer."""

    def open(self, kept: Sequence[AppliedLayer]) -> None:
        """Create an empty tree, or make a finished one writable and undo all but `kept` layers."""
        self._applied = list(kept)
        if self._log is None or not kept:
            for folder in filter(None, (self._root, self._log)):
                folder.mkdir(mode=0o700, exist_ok=True)
            return
        self._folders = json.loads((self._log / "folders").read_bytes())
        for path in sorted(self._folders):
            (self._root / path).chmod(0o700)
        for layer in reversed(range(len(kept), len(applied_layers(self._log)))):
            self._undo(self._log / str(layer))

    def apply(self, entry: TarInfo, chunks: Iterator[bytes]) -> None:
        """Apply one entry of a layer."""
        parent, name = self._locate(entry.name)
        if name == _OPAQUE:
            self._white_out(self._children(parent))
        elif name.startswith(_WHITEOUT):
            hidden = name.removeprefix(_WHITEOUT)
            if hidden in ("", ".", ".."):
                raise ValueError(f"the whiteout {entry.name[:200]!r} names no file")
            self._white_out([joined(parent, hidden)])
        elif name or entry.isdir():
            path = joined(parent, name)
            self._make_parents(parent)
            self._create(path, entry, chunks)
            while path:
                self._upper.add(path)
                path = path.rpartition("/")[0]
        else:
            raise ValueError("its root is not a folder")

    def end_layer(self) -> None:
        """Add the current layer to the undo log, and begin the next."""
        if self._log:
            (self._log / str(len(self._applied))).write_text(json.dumps(self._changes))
        self._applied.append(AppliedLayer(self._budget.size, self._budget.entries))
        self._changes.clear()
        self._upper.clear()

    def finish(self) -> None:
        """Complete the undo log, and set the modes and times of the folders, children first."""
        if self._log:
            (self._log / "folders").write_text(json.dumps(self._folders))
            (self._log / "totals").write_text(json.dumps(self._applied))
        for path, (mode, mtime) in sorted(self._folders.items(), reverse=True):
            self._budget.check()
            os.utime(self._root / path, (mtime, mtime))
            (self._root / path).chmod(mode)

    def _undo(self, record: Path) -> None:
        """Reverse the steps of the top layer, which the file `record` lists."""
        changes = [_Change(*each) for each in json.loads(record.read_bytes())]
        for step, change in reversed(list(enumerate(changes))):
            self._budget.check()
            if change.kind == "created":
                remove_tree(self._root / change.path)
                self._folders.pop(change.path, None)
            elif change.kind == "removed":
                record.with_suffix(f".{step}").rename(self._root / change.path)
            self._folders |= change.folders
        record.unlink()

    def _locate(self, name: str) -> tuple[str, str]:
        """Return an entry's parent, with its links resolved, and its last part."""
        parent, _, last = normalised(name).rpartition("/")
        if parent not in self._folders:
            parent = resolve_inside(self._root, parent)
        return parent, last

    def _children(self, path: str) -> list[str]:
        names = (self._root / path).iterdir() if path in self._folders else ()
        return [joined(path, child.name) for child in names]

    def _white_out(self, paths: list[str]) -> None:
        """Remove what the lower layers have at and below these paths."""
        while paths:
            self._budget.check()
            path = paths.pop()
            if path in self._upper:
                paths += self._children(path)
            else:
                self._remove(path)

    def _remove(self, path: str) -> None:
        """Remove a path if it exists, and forget the folders at and below it."""
        place = self._root / path
        mode = mode_of(place)
        if not mode:
            return
        if stat.S_ISDIR(mode) and path not in self._folders:
            # The folder is known by another spelling, on a file system that ignores case.
            raise OSError(errno.EISDIR, os.strerror(errno.EISDIR))
        folders: _Folders = {}
        waiting = [path]
        while waiting:
            if (each := waiting.pop()) in self._folders:
                waiting += self._children(each)
                folders[each] = self._folders.pop(each)
        if self._log:
            place.rename(self._log / f"{len(self._applied)}.{len(self._changes)}")
        else:
            remove_tree(place)
        self._changes.append(_Change("removed", path, folders))

    def _replace(self, path: str) -> Path:
        """Clear a path, at which the caller then creates something, and return its place."""
        self._remove(path)
        self._changes.append(_Change("created", path, {}))
        return self._root / path

    def _make_parents(self, path: str) -> None:
        """Create the folders of a path that the layer has not listed, in place of any file."""
        missing = []
        while path not in self._folders:
            missing.append(path)
            path = path.rpartition("/")[0]
        for folder in reversed(missing):
            self._budget.spend(0, entries=1)
            self._replace(folder).mkdir(mode=0o700)
            self._folders[folder] = _IMPLIED_FOLDER

    def _create(self, path: str, entry: TarInfo, chunks: Iterator[bytes]) -> None:
        """Replace whatever is at a path with an entry. Only a folder merges with a folder."""
        mode = entry.mode & 0o7777
        if entry.isdir():
            if path in self._folders:
                self._changes.append(_Change("updated", path, {path: self._folders[path]}))
            else:
                self._replace(path).mkdir(mode=0o700)
            self._folders[path] = (mode, entry.mtime)
            return
        place = self._replace(path)
        if entry.islnk():
            original = self._root / joined(*self._locate(entry.linkname))
            os.link(original, place, follow_symlinks=False)
            return
        if entry.issym():
            place.symlink_to(entry.linkname)
        elif entry.isfifo():
            os.mkfifo(place)
            place.chmod(mode)
        else:
            with place.open("xb") as file:
                file.writelines(chunks)
            place.chmod(mode)
        os.utime(place, (entry.mtime, entry.mtime), follow_symlinks=False)
