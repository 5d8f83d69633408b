"""Opens a file in a job's folder without following the symbolic links that the job has made.

The daemon is not confined. If it followed a link, a job could make it read or empty any file.
"""

import errno
import os
import stat
from pathlib import Path
from typing import BinaryIO


def open_beneath(folder: Path, path: Path, *, writable: bool = False) -> BinaryIO:
    """Open the existing regular file `path`, which must lie below the trusted `folder`.

    Raises:
        OSError: If the file is missing or is not a regular file, or if any part of its path below
            `folder` is a symbolic link.
    """
    *parents, name = path.relative_to(folder).parts
    flags = (os.O_RDWR if writable else os.O_RDONLY) | os.O_NONBLOCK
    current = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    for part, how in (*((parent, os.O_DIRECTORY) for parent in parents), (name, flags)):
        outer = current
        try:
            current = os.open(part, how | os.O_NOFOLLOW, dir_fd=outer)
        finally:
            os.close(outer)
    if not stat.S_ISREG(os.fstat(current).st_mode):
        os.close(current)
        raise FileNotFoundError(errno.ENOENT, "there is no regular file", str(path))
    return os.fdopen(current, "r+b") if writable else os.fdopen(current, "rb")
