"""The files that `inputs` and `files` of a job stand for: by name, folder or wildcard."""

from __future__ import annotations

import glob
from collections.abc import Iterator
from itertools import islice
from pathlib import Path, PurePath, PurePosixPath

from protocols.bounds import FILE_BYTES_MAX, FILES_MAX, SHARDS_MAX

ENTRIES_MAX = 4_096
"""Entries read of a folder in `files`: far more than a stage may have."""


def expand_wildcards(folder: Path, names: tuple[str, ...]) -> tuple[str, ...]:
    """As a shell does: in order of names, without hidden ones; what matches nothing stays."""
    return tuple(
        match
        for name in names
        for match in ([] if (folder / name).exists() else _matches(folder, name)) or [name]
    )


def expand_inputs(folder: Path, names: tuple[str, ...]) -> tuple[str, ...]:
    """The same, with each folder replaced by all files below it."""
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
    """The search ends with the first file beyond what a job may have."""
    matches = []
    files = 0
    for match in glob.iglob(pattern, root_dir=folder, recursive=True):  # noqa: PTH207
        matches.append(match)
        files += not (folder / match).is_dir()
        if files > SHARDS_MAX:
            break
    return sorted(matches)


def collect_files(folder: Path, names: tuple[str, ...]) -> tuple[dict[str, Path], list[str]]:
    """The files below `folder` that `files` names, by their relative paths; and every fault.

    A name stays below the folder and no link is followed: a job carries what its author sees there.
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
        return f"{name!r} is absolute; name it from the job file's folder"
    if ".." in path.parts:
        return f'{name!r} leads out of the folder with ".."'
    if "\\" in name or any(ord(letter) < 32 or ord(letter) == 127 for letter in name):
        return f"{name!r} has a backslash or a control character"
    if path == PurePosixPath("."):
        return "name files and folders in the job file's folder, not the folder itself"
    return _link_fault(folder, path) or (
        "" if (folder / path).exists() else f"there is no {name!r} in {folder}"
    )


def _file_fault(folder: Path, path: PurePath) -> str:
    if fault := _link_fault(folder, path):
        return fault
    if not (folder / path).is_file():
        return f"{str(path)!r} is no plain file"
    if (folder / path).stat().st_size > FILE_BYTES_MAX:
        return f"{str(path)!r} is larger than a file may be ({FILE_BYTES_MAX})"
    return ""


def _link_fault(folder: Path, path: PurePath) -> str:
    """Names the first part of the path that is a link, from the outside in."""
    for part in (*reversed(path.parents), path):
        if part.parts and (folder / part).is_symlink():
            return f"{str(part)!r} is a symbolic link; put the file itself there"
    return ""


def _files_below(folder: Path) -> Iterator[Path]:
    for path in islice(folder.rglob("*"), ENTRIES_MAX):
        if path.is_symlink() or not path.is_dir():
            yield path
