"""Packs the files that a program has left in `out/`, other than its result and its checkpoint."""

import os
from pathlib import Path

from meshd.host.adapters.folder_archive import ArchiveError, archive_pieces, list_entries, pack
from meshd.host.workers.child.run_folder import RunFolder
from protocols.bounds import BLOB_BYTES_MAX
from protocols.errors import MeshError

OUT_FILES_BYTES_MAX = BLOB_BYTES_MAX
"""Maximum size of the archive of the files that one shard leaves in `out/`."""

_NAMES_LISTED_MAX = 5
"""Maximum number of names in the note about files that were written outside `out/`."""

_SCRATCH_PREFIXES = (".", "tmp", "__pycache__")
"""Prefixes of the caches and temporary files that programs leave, as `HOME` and `TMPDIR` are here.
"""


def names_in_work(folder: RunFolder) -> set[str]:
    """Return the names in the working directory, other than caches and temporary files."""
    try:
        names = [path.name for path in folder.work.iterdir()]
    except OSError:  # the program has removed its folder, or made it unreadable
        return set()
    return {name for name in names if not name.startswith(_SCRATCH_PREFIXES)}


def report_stray_files(folder: RunFolder, before: set[str]) -> None:
    """Say in a program's stderr if it has created files, but none where they would be returned.

    Args:
        before: The result of `names_in_work` before the program started.
    """
    stray = sorted(names_in_work(folder) - before)
    if not stray or folder.out_archive.exists() or folder.result.exists():
        return
    listed = ", ".join(map(repr, stray[:_NAMES_LISTED_MAX]))
    more = f" and {len(stray) - _NAMES_LISTED_MAX:,} more" * (len(stray) > _NAMES_LISTED_MAX)
    _log(folder, f"[only files in out/ are returned, so these are discarded: {listed}{more}]\n")


def pack_out_files(folder: RunFolder) -> None:
    """Write the archive to `folder.out_archive`, unless the program has left no such files.

    Raises:
        MeshError: "out-files-limit" if the files are too large, too many or unreadable.
    """
    out = folder.out
    if out.is_symlink() or not out.is_dir() or not any(out.iterdir()):
        return
    _resolve_links(folder, out)
    own = (folder.result, folder.state)
    names = [path.name for path in out.iterdir() if path not in own or path.is_dir()]
    if not names:
        return
    try:
        entries = list_entries(out, names)
        pieces = archive_pieces(out, entries)
        size = sum(len(piece) if isinstance(piece, bytes) else piece[1] for piece in pieces)
        if size > OUT_FILES_BYTES_MAX:
            message = f"they have {size:,} bytes, and the limit is {OUT_FILES_BYTES_MAX:,}"
            raise ArchiveError("folder-limit", message)
        with folder.out_archive.open("xb") as archive:
            pack(out, entries, archive)
    except ArchiveError as error:
        message = f"its files in out/ cannot be returned: {error.message}"
        raise MeshError("out-files-limit", message) from None


def _resolve_links(folder: RunFolder, out: Path) -> None:
    """Leave only files and folders in `out`, which is all that an archive can hold.

    A symbolic link to a file of the working directory becomes that file. Any other link, and any
    pipe or socket, is removed and reported in the program's stderr.
    """
    work = folder.work.resolve()
    folders = [str(out)]
    while folders:
        try:
            entries = list(os.scandir(folders.pop()))
        except OSError:  # `list_entries` names the folder that cannot be read
            continue
        for entry in entries:
            if entry.is_dir(follow_symlinks=False):
                folders.append(entry.path)
            elif not entry.is_file(follow_symlinks=False):
                path = Path(entry)
                target = Path(os.path.realpath(path))
                is_own_file = target.is_relative_to(work) and target.is_file()
                path.unlink()
                if is_own_file and path != folder.result:
                    path.hardlink_to(target)
                    continue
                name = str(path.relative_to(folder.work))
                _log(folder, f"[{name!r} is not returned, because it is not a regular file]\n")


def _log(folder: RunFolder, text: str) -> None:
    flags = os.O_WRONLY | os.O_APPEND | os.O_NOFOLLOW | os.O_NONBLOCK
    with os.fdopen(os.open(folder.stderr, flags), "ab") as stderr:
        stderr.write(text.encode())
