"""Judges whether the caller has what a function has looked for on its worker in vain."""

import errno
import fnmatch
import itertools
import os
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

from meshd.apps.executor.environment import is_inheritable
from meshd.apps.executor.worker.environment import withheld_message
from meshd.apps.executor.worker.frames import Lookup

SEARCHED_FOLDERS_MAX = 1_000
"""Maximum number of subfolders in which a file is sought that a worker's listing has lacked."""


def lookup_error(lookup: Lookup, root: Path, is_new: Callable[[str], bool]) -> Exception | None:
    """Return the error of a function whose lookup would have found something in the caller.

    Args:
        root: The caller's working directory.
        is_new: Takes a path, and returns whether the function could not have expected it.
    """
    if lookup.kind == "variable":
        is_lacked = lookup.name in os.environ and is_inheritable(lookup.name)
        return RuntimeError(withheld_message(lookup.name)) if is_lacked else None
    with suppress(OSError, ValueError):
        for name in _names(lookup, root):
            if not is_new(name) and _real(root, name).exists():
                is_inside = not name.startswith(("/", "~/", "../"))
                remedy = "name it in `files`"
                if not is_inside:
                    remedy += " and use a relative path, or give the node --share"
                message = f"the function looked for a path that workers lack; {remedy}"
                return OSError(errno.ENOENT, message, name)
    return None


def _real(root: Path, name: str) -> Path:
    return Path.home() / name[2:] if name.startswith("~/") else root / name


def _names(lookup: Lookup, root: Path) -> Iterator[str]:
    """Yield the paths that a lookup would have found in the caller, if they exist."""
    if lookup.kind == "miss":
        yield lookup.name
        return
    folder = _real(root, lookup.name)
    *parents, pattern = lookup.pattern.split("/")
    is_deep = pattern == "**" or any(set(part) & set("*?[") for part in parents)
    absent = {each.name for each in folder.iterdir()} - {*lookup.entries.split("/")}
    for name in filter(_is_data, sorted(absent)):
        if (folder / name / "pyvenv.cfg").exists():
            continue
        if fnmatch.fnmatch(name, pattern or "*"):
            yield str(Path(lookup.name, name))
        elif is_deep:
            for inner, _, files in itertools.islice((folder / name).walk(), SEARCHED_FOLDERS_MAX):
                found = filter(_is_data, fnmatch.filter(files, pattern))
                yield from (str(Path(lookup.name, inner.relative_to(folder), x)) for x in found)


def _is_data(name: str) -> bool:
    """Hidden files are never meant, and modules travel in another way."""
    return not name.startswith((".", "__pycache__")) and not name.endswith(".py")
