"""Resolves and removes paths in an untrusted file tree, without following links out of it."""

import errno
import os
import posixpath
import stat
from pathlib import Path

IMAGE_PATH_BYTES_MAX = 1_024
"""Maximum length of a path inside an image, after its symbolic links have been resolved."""

SYMLINKS_MAX = 40
"""Maximum number of symbolic links that are followed in one path, as in Linux."""


def resolve_inside(root: Path, path: str) -> str:
    """Resolve the symbolic links in a path as if `root` were "/", and return it relative to `root`.

    Parts that do not exist are kept. The result for the root itself is "".

    Raises:
        OSError: If the path is too long or has too many links.
    """
    resolved = ""
    waiting = path.split("/")[::-1]
    links = 0
    while waiting:
        part = waiting.pop()
        if part == "..":
            resolved = posixpath.dirname(resolved)
        elif part not in ("", "."):
            child = joined(resolved, part)
            if not stat.S_ISLNK(mode_of(root / child)):
                resolved = child
                continue
            links += 1
            if links > SYMLINKS_MAX:
                raise OSError(errno.ELOOP, os.strerror(errno.ELOOP))
            link = (root / child).readlink()
            waiting += reversed(str(link).split("/"))
            resolved = "" if link.is_absolute() else resolved
    return resolved


def remove_tree(path: Path) -> None:
    """Remove a file or a whole folder, whatever its modes."""
    waiting = [path]
    folders = []
    while waiting:
        path = waiting.pop()
        mode = mode_of(path)
        if stat.S_ISDIR(mode):
            path.chmod(0o700)
            folders.append(path)
            waiting += path.iterdir()
        elif mode:
            path.unlink()
    for folder in reversed(folders):
        folder.rmdir()


def normalised(name: str) -> str:
    """Return a name in an archive as a relative path. A leading ".." stays at the root."""
    return posixpath.normpath(f"/{name}").lstrip("/")


def joined(parent: str, name: str) -> str:
    """Join two parts of a path inside an image, or raise `OSError` if the result is too long."""
    path = posixpath.join(parent, name)
    if len(os.fsencode(path)) > IMAGE_PATH_BYTES_MAX:
        raise OSError(errno.ENAMETOOLONG, f"the path has more than {IMAGE_PATH_BYTES_MAX:,} bytes")
    return path


def mode_of(path: Path) -> int:
    """Return the type and mode of a path itself, not of a link's target, or 0 if it is missing."""
    try:
        return path.lstat().st_mode
    except FileNotFoundError, NotADirectoryError:
        return 0
