"""Writes result files and folders atomically, even on a disk that many machines share.

The data first goes to a draft: a hidden temporary file or folder next to the target, with a name
unique to the process. The draft is then renamed to the target.
"""

import os
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from meshd.host.adapters.atomic_file import draft_of, replacing_file
from meshd.host.adapters.scratch_folder import removed_on_signal
from protocols.errors import InputError


def unwritable(path: Path, error: OSError) -> InputError:
    """Convert an `OSError` from writing `path` into the error "folder-unwritable"."""
    return InputError("folder-unwritable", f"cannot write {path}: {error.strerror or error}")


def check_writable(folder: Path) -> None:
    """Check that files can be written in a folder or, if it is missing, in its nearest ancestor.

    Raises:
        InputError: "folder-unwritable" if a small test file cannot be written.
    """
    try:
        nearest = next(each for each in (folder, *folder.absolute().parents) if each.exists())
        with tempfile.TemporaryFile(dir=nearest, prefix=".", buffering=0) as probe:
            probe.write(bytes(4_096))
    except OSError as error:
        raise unwritable(folder, error) from None


def replace_file(path: Path, data: bytes) -> None:
    """Create or replace a file atomically.

    Raises:
        InputError: "folder-unwritable".
    """
    try:
        with replacing_file(path) as file:
            file.write(data)
    except OSError as error:
        raise unwritable(path, error) from None


@contextmanager
def replacing(path: Path) -> Iterator[Path]:
    """Yield an empty temporary folder that replaces `path` if the block ends without an error.

    If `path` cannot be renamed, the new files are moved into it one at a time instead.

    Raises:
        InputError: "folder-unwritable".
    """
    path = path.resolve()  # `.` has no name, and a symlink's target is what must be replaced
    fresh = draft_of(drafts_folder(path) / path.name)
    old = draft_of(path, "old")
    try:
        with removed_on_signal(fresh):
            fresh.mkdir(parents=True)
            yield fresh
        if fresh.parent == path:
            _move_up(fresh)
            return
        if path.exists():
            shutil.copymode(path, fresh)
            path.rename(old)
        fresh.rename(path)
    except OSError as error:
        raise unwritable(path, error) from None
    finally:
        shutil.rmtree(fresh, ignore_errors=True)
        if os.access(path, os.F_OK):
            shutil.rmtree(old, ignore_errors=True)


def drafts_folder(path: Path) -> Path:
    """Return the folder in which to create the temporary copy of the folder `path`.

    This is normally its parent. It is `path` itself if that cannot be renamed, as with a mounted
    container volume or the working directory.
    """
    path = path.resolve()
    if not os.access(path, os.X_OK):
        return path.parent
    is_fixed = path.is_mount() or path == Path.cwd() or not os.access(path.parent, os.W_OK)
    return path if is_fixed and path.is_dir() else path.parent


def _move_up(draft: Path) -> None:
    """Move a draft folder's files into its parent, in the order in which they were written."""
    for each in sorted(draft.iterdir(), key=lambda each: each.stat().st_mtime_ns):
        shutil.rmtree(draft.parent / each.name, ignore_errors=True)
        each.replace(draft.parent / each.name)
