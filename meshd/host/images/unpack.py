"""Applies the layers of an untrusted image to a folder, without root.

The rules are those of the OCI image specification ("Applying Changesets") and of `umoci unpack
--rootless`: every file belongs to the caller, and a device becomes an empty file. Extended
attributes are dropped.

Nothing outside the folder can be changed, because the kernel never follows one of the image's
links. `resolve_inside` resolves an entry's parent as if the folder were the root, and the entry
itself is removed and created anew, never opened. Nobody else may write to the folder meanwhile.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from tarfile import TarInfo

from meshd.host.adapters.disk_space import disk_full
from meshd.host.images.layers import IMAGE_BYTES_MAX, ImageBudget, Layer, layer_entries
from meshd.host.images.paths import joined, normalised, remove_tree, resolve_inside
from meshd.host.images.tar_stream import reporting_damage
from protocols.errors import InputError

_WHITEOUT = ".wh."
"""Prefix of the name of an entry that deletes a file of the lower layers."""

_OPAQUE = ".wh..wh..opq"
"""Name of the entry that deletes everything that the lower layers have in its folder."""

_IMPLIED_FOLDER = (0o755, 0.0)
"""The mode and modification time of a folder that no layer lists."""


def unpack_layers(
    layers: Sequence[Layer],
    target: Path,
    bytes_max: int = IMAGE_BYTES_MAX,
    check: Callable[[], None] = lambda: None,
) -> int:
    """Apply layers to a new or empty folder, and return an upper bound on its size in bytes.

    After a failure, the caller removes the folder with `remove_tree`. To refuse an image before
    anything is written, call `measure_layers` first.

    Args:
        layers: The layers, lowest first.
        target: Its parent must be closed to other users, because set-user-ID bits are kept.
        check: Is called often, and may raise an exception to cancel the work.

    Raises:
        MeshError: "bad-image", "image-too-large" or "disk-full".
    """
    budget = ImageBudget(bytes_max, check)
    tree = _Tree(target, budget)
    name = "/"
    try:
        target.mkdir(mode=0o700, exist_ok=True)
        for number, layer in enumerate(layers, 1):
            tree.upper.clear()
            with reporting_damage(f"layer {number} of the image"):
                for entry, chunks in layer_entries(layer, budget):
                    name = entry.name
                    tree.apply(entry, chunks)
        tree.finish()
    except OSError as error:
        if error.errno in (errno.ENOSPC, errno.EDQUOT):
            raise disk_full(target.parent) from None
        raise InputError("bad-image", f"cannot unpack {name[:200]!r}: {error.strerror}") from None
    return budget.size


class _Tree:
    """A root file system under construction. Paths are relative to its root and free of links."""

    def __init__(self, root: Path, budget: ImageBudget) -> None:
        self.upper: set[str] = set()
        """The paths that the current layer has written, and their parents. Whiteouts spare them."""
        self._root = root
        self._budget = budget
        self._folders: dict[str, tuple[int, float]] = {"": _IMPLIED_FOLDER}
        """The mode and time of every folder. They are set last, so that folders stay writable."""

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
                self.upper.add(path)
                path = path.rpartition("/")[0]
        else:
            raise ValueError("its root is not a folder")

    def finish(self) -> None:
        """Set the modes and times of the folders, children first."""
        for path, (mode, mtime) in sorted(self._folders.items(), reverse=True):
            self._budget.check()
            os.utime(self._root / path, (mtime, mtime))
            (self._root / path).chmod(mode)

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
            if path in self.upper:
                paths += self._children(path)
            else:
                self._remove(path)

    def _remove(self, path: str) -> None:
        """Remove a path if it exists, and forget the folders at and below it."""
        if path in self._folders:
            for folder in remove_tree(self._root / path):
                del self._folders[str(folder.relative_to(self._root))]
        else:
            # This fails on a folder that is known by another spelling, where case is ignored.
            with suppress(FileNotFoundError, NotADirectoryError):
                (self._root / path).unlink()

    def _make_parents(self, path: str) -> None:
        """Create the folders of a path that the layer has not listed, in place of any file."""
        missing = []
        while path not in self._folders:
            missing.append(path)
            path = path.rpartition("/")[0]
        for folder in reversed(missing):
            self._budget.spend(0, entries=1)
            self._remove(folder)
            (self._root / folder).mkdir(mode=0o700)
            self._folders[folder] = _IMPLIED_FOLDER

    def _create(self, path: str, entry: TarInfo, chunks: Iterator[bytes]) -> None:
        """Replace whatever is at a path with an entry. Only a folder merges with a folder."""
        place = self._root / path
        mode = entry.mode & 0o7777
        if entry.isdir():
            if path not in self._folders:
                self._remove(path)
                place.mkdir(mode=0o700)
            self._folders[path] = (mode, entry.mtime)
            return
        self._remove(path)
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
