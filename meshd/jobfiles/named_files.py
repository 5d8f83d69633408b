"""Expands the file names, folders and wildcards in a job's `inputs` and `files` keys."""

from __future__ import annotations

import glob
from collections.abc import Iterator
from itertools import islice
from pathlib import Path, PurePath, PurePosixPath

from protocols.bounds import FILE_BYTES_MAX, FILES_MAX, SHARDS_MAX

ENTRIES_MAX = 4_096
"""Maximum number of directory entries scanned for one folder in a job's `files`.

It is far above the number of files that a stage may have.
"""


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


def _input_files(folder: Path, name: str) -> list[str]:
    if not (folder / name).is_dir():
        return [name]
    below = _matches(folder, f"{glob.escape(name.rstrip('/'))}/**")
    return [match for match in below if not (folder / match).is_dir()]


def _matches(folder: Path, pattern: str) -> list[str]:
    """Return the sorted matches of a glob, stopping once more than `SHARDS_MAX` files match."""
    matches = []
    files = 0
    for match in glob.iglob(pattern, root_dir=folder, recursive=True):  # noqa: PTH207
        matches.append(match)
        files += not (folder / match).is_dir()
        if files > SHARDS_MAX:
            break
    return sorted(matches)


def collect_files(folder: Path, names: tuple[str, ...]) -> tuple[dict[str, Path], list[str]]:
    """Collect the files and folders that a job's `files` key lists.

    Names must stay inside `folder` and symbolic links are rejected, so a job ships only what its
    author can see there.

    Returns:
        The files, keyed by their paths relative to `folder`, and a message for every error.
    """
    files: dict[str, Path] = {}
    faults: list[str] = []
    for name in names:
        if fault := _name_fault(folder, name):
            faults.append(fault)
            continue
        path = folder / name
        inside = sorted(_files_below(path)) if path.is_dir() else [path]
        if len(inside) > FILES_MAX:
            faults.append(f"{name!r} holds more than {FILES_MAX} files")
            continue
        for file in inside:
            relative = file.relative_to(folder)
            if fault := _file_fault(folder, relative):
                faults.append(fault)
            else:
                files[relative.as_posix()] = file
    if len(files) > FILES_MAX:
        faults.append(f"there are {len(files)} files; a stage has at most {FILES_MAX}")
    return files, faults


def _name_fault(folder: Path, name: str) -> str:
    path = PurePosixPath(name)
    if path.is_absolute():
        return f"{name!r} is absolute; give a path relative to the job file's folder"
    if ".." in path.parts:
        return f'{name!r} leads out of the folder with ".."'
    if "\\" in name or any(ord(char) < 32 or ord(char) == 127 for char in name):
        return f"{name!r} has a backslash or a control character"
    if path == PurePosixPath("."):
        return "the job file's own folder cannot be sent; list the files and folders inside it"
    return _link_fault(folder, path) or (
        "" if (folder / path).exists() else f"there is no {name!r} in {folder}"
    )


def _file_fault(folder: Path, path: PurePath) -> str:
    if fault := _link_fault(folder, path):
        return fault
    if not (folder / path).is_file():
        return f"{str(path)!r} is not a regular file"
    if (folder / path).stat().st_size > FILE_BYTES_MAX:
        return f"{str(path)!r} exceeds the file size limit of {FILE_BYTES_MAX} bytes"
    return ""


def _link_fault(folder: Path, path: PurePath) -> str:
    """Return an error naming the outermost symbolic link in `path`, or "" if it has none."""
    for part in (*reversed(path.parents), path):
        if part.parts and (folder / part).is_symlink():
            return f"{str(part)!r} is a symbolic link; put the file itself there"
    return ""


def _files_below(folder: Path) -> Iterator[Path]:
    for path in islice(folder.rglob("*"), ENTRIES_MAX):
        if path.is_symlink() or not path.is_dir():
            yield path
