"""Expands the file names, folders and wildcards in a job's `inputs` and `files` keys."""

import glob
import os
import re
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from functools import cache, partial
from pathlib import Path, PurePosixPath

from meshd.host.adapters.folder_archive import (
    ENTRIES_MAX,
    ArchiveError,
    Entry,
    archive_pieces,
    check_link,
    list_entries,
)
from meshd.host.jobfiles.content import Content, Extent
from protocols.bounds import FILE_BYTES_MAX, FILES_MAX, SPLIT_SHARDS_MAX
from protocols.errors import InputError
from protocols.jobspec import FILE_PATH

ARCHIVE_FILE = "files.tar"
"""Name of the one file that a stage is sent if its `files` travel as an archive."""

_BYTECODE = "__pycache__"
"""Name of Python's cache folders, which any import may rewrite. They are sent only if named."""


def expand_wildcards(folder: Path, names: tuple[str, ...]) -> tuple[str, ...]:
    """Expand the wildcards in `names`, relative to `folder`, as a shell does.

    Matches are sorted and hidden files are skipped. A name that matches nothing is kept as it is.
    """
    return tuple(
        match
        for name in names
        for match in ([] if (folder / name).exists() else _matches(folder, name)) or [name]
    )


def expand_inputs(folder: Path, names: tuple[str, ...]) -> tuple[str, ...]:
    """Expand the wildcards in `names`, and replace each folder with all the files below it."""
    inputs: list[str] = []
    for name in names:
        matches = expand_wildcards(folder, (name,))
        files = [file for match in matches for file in _input_files(folder, match)]
        inputs += list(dict.fromkeys(files)) or [name]
    return tuple(inputs)


def skipped_inputs(folder: Path, names: tuple[str, ...]) -> Iterator[str]:
    """Yield a warning for each folder in `names` with files that do not become inputs."""
    for name in expand_wildcards(folder, names):
        errors: list[OSError] = []
        hidden = []
        if not (folder / name).is_dir():
            continue
        for parent, folders, files in os.walk(folder / name, onerror=errors.append):
            hidden += [f"{parent}/{entry}" for entry in (*folders, *files) if entry[0] == "."]
            folders[:] = [entry for entry in folders if entry[0] != "."]
        if hidden:
            yield f"hidden files such as {min(hidden)!r} are not inputs: list those that should be"
        for error in errors[:1]:
            yield f"the files in {error.filename!r} are not inputs: {error.strerror}"


def _input_files(folder: Path, name: str) -> list[str]:
    if not (folder / name).is_dir():
        return [name]
    below = _matches(folder, f"{glob.escape(name.rstrip('/'))}/**")
    return [match for match in below if not (folder / match).is_dir()]


def _matches(folder: Path, pattern: str) -> list[str]:
    """Return the sorted matches of a glob, stopping once more files match than a job can have."""
    matches = []
    files = 0
    for match in glob.iglob(pattern, root_dir=folder, recursive=True):  # noqa: PTH207
        if _is_unnamed_bytecode(match, pattern):
            continue
        matches.append(match)
        files += not (folder / match).is_dir()
        if files > SPLIT_SHARDS_MAX:
            break
    return sorted(matches)


def _is_unnamed_bytecode(path: str, name: str) -> bool:
    """Return whether a path is in Python's cache, which the name or pattern has not asked for."""
    return _BYTECODE in path.split("/") and _BYTECODE not in name


def _is_skipped(folder: Path, name: str, skip: Callable[[str], bool] | None, path: str) -> bool:
    """Return whether a path below a name is Python's cache, a lock of Emacs, or not wanted."""
    is_lock = path.rpartition("/")[2].startswith(".#") and (folder / path).is_symlink()
    return is_lock or _is_unnamed_bytecode(path, name) or bool(skip and skip(path))


def collect_files(
    folder: Path, names: tuple[str, ...], skip: Callable[[str], bool] | None = None
) -> tuple[dict[str, Entry], list[str]]:
    """Collect the files and folders that a job's `files` key lists, with everything below them.

    Names and symbolic links must stay inside `folder`, so a job ships only what its author can see
    there. A link is sent as a copy of what it leads to.

    Args:
        skip: Says of each path whether it is left out, with everything below it.

    Returns:
        The files and folders, keyed by their paths relative to `folder`, and a message for every
        error.
    """
    entries: dict[str, Entry] = {}
    faults: list[str] = []
    for name in names:
        path = PurePosixPath(name)
        if path.is_absolute() and path.is_relative_to(folder.absolute()):
            path = path.relative_to(folder.absolute())
        if fault := _name_fault(folder, name, path):
            faults.append(fault)
            continue
        try:
            for parent in reversed(path.parents[:-1]):
                if (folder / parent).is_symlink():
                    check_link(folder, str(parent))
            is_skipped = partial(_is_skipped, folder, name, skip)
            found = list_entries(folder, [str(path)], skip=is_skipped, follows_links=True)
        except ArchiveError as error:
            faults.append(error.message)
            continue
        found.sort(key=lambda entry: entry.path.split("/"))
        entries |= {entry.path: entry for entry in found}
    if len(entries) > ENTRIES_MAX:
        faults.append(f"there are more than {ENTRIES_MAX:,} files and folders")
    faults += [
        f"{entry.path!r} exceeds the file size limit of {FILE_BYTES_MAX} bytes"
        for entry in entries.values()
        if entry.size > FILE_BYTES_MAX
    ]
    return entries, faults


class ListingCache:
    """Collects each list of names only once, for all steps that check and build one job."""

    def __init__(self) -> None:
        self.collect = cache(collect_files)


def fits_file_list(entries: Collection[Entry]) -> bool:
    """Return whether the files are few enough, and their names plain enough, to list in a job."""
    paths = [entry.path for entry in entries if not entry.is_folder]
    return len(paths) <= FILES_MAX and all(
        len(path) <= 255 and is_unicode(path) and re.search(FILE_PATH, path) for path in paths
    )


def is_unicode(text: str) -> bool:
    """Return whether a name or argument from the system was valid UTF-8."""
    return text.isascii() or not any("\ud800" <= char <= "\udfff" for char in text)


def needs_archive(folder: Path, entries: Collection[Entry]) -> bool:
    """Return whether files must travel as an archive.

    A plain list of files cannot carry an empty folder, nor the executable bit of a file that does
    not look like a program.
    """
    if not fits_file_list(entries):
        return True
    parents = {entry.path.rpartition("/")[0] for entry in entries}
    return any(
        entry.path not in parents
        if entry.is_folder
        else entry.is_executable and not _is_program(folder / entry.path)
        for entry in entries
    )


def archive_of(folder: Path, entries: Collection[Entry]) -> Content:
    """Return the archive of files and folders, in which programs are marked as executable.

    Raises:
        InputError: "unreadable-file" if a file is unreadable, or is no longer as it was listed.
    """
    _check_sizes(folder, entries)
    marked = [
        entry._replace(is_executable=True)
        if entry.size and _is_program(folder / entry.path)
        else entry
        for entry in entries
    ]
    return Content(
        tuple(
            Extent(piece, 0, len(piece))
            if isinstance(piece, bytes)
            else Extent(piece[0], 0, piece[1])
            for piece in archive_pieces(folder, marked)
        )
    )


def _check_sizes(folder: Path, entries: Collection[Entry]) -> None:
    """Raise InputError "unreadable-file" unless each file still has the size of its entry."""
    for entry in entries:
        size = None
        with suppress(OSError):
            size = os.stat(f"{folder}/{entry.path}").st_size  # noqa: PTH116 (a `Path` is slow)
        if not entry.is_folder and size != entry.size:
            message = f"the job's file {entry.path!r} has just changed; finish writing it first"
            raise InputError("unreadable-file", message)


def _name_fault(folder: Path, name: str, path: PurePosixPath) -> str:
    if path.is_absolute():
        return f"{name!r} is absolute; give a relative path inside {folder.absolute()}"
    if ".." in path.parts:
        return f'{name!r} leads out of the folder with ".."'
    if "\0" in name:
        return f"{name!r} has a NUL character"
    if path == PurePosixPath("."):
        return "the job file's own folder cannot be sent; list what is inside it, or write '*'"
    return "" if os.path.lexists(folder / path) else f"there is no {name!r} in {folder}"


def _is_program(path: Path) -> bool:
    from meshd.host.workers.child.run_folder import is_program

    try:
        return is_program(path)
    except OSError as error:
        raise InputError("unreadable-file", f"cannot read {path}: {error.strerror}") from None
