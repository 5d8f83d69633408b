"""Locks the home folder of a daemon, so that no other daemon uses it."""

import fcntl
import os
from contextlib import suppress
from pathlib import Path
from types import TracebackType

from protocols.errors import MeshError


class HomeLock:
    """An exclusive flock on a daemon's home folder, which the kernel releases on process exit."""

    def __init__(self, home: Path) -> None:
        self.home = home
        self._descriptor: int | None = None

    def acquire(self) -> None:
        """Create the home folder with mode 0700 if necessary, and lock it without blocking.

        Raises:
            MeshError: "home-in-use" if another daemon holds the lock, or "bad-home" if the folder
                cannot be used.
        """
        assert self._descriptor is None
        try:
            self.home.mkdir(mode=0o700, parents=True, exist_ok=True)
            self.home.chmod(0o700)
            descriptor = os.open(self.home / "lock", os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600)
        except OSError as error:
            message = f"cannot use {self.home} as a home: {error.strerror}; choose another folder"
            raise MeshError("bad-home", message) from error
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            holder = os.pread(descriptor, 20, 0).decode("ascii", "replace").strip() or "unknown"
            os.close(descriptor)
            message = (
                f"{self.home} is in use by another daemon, process {holder}; "
                f"stop it (kill {holder}) or give this one a home of its own (--home)"
            )
            raise MeshError("home-in-use", message) from None
        with suppress(OSError):  # the lock works without the pid; the store reports a full disk
            os.ftruncate(descriptor, 0)
            os.pwrite(descriptor, b"%d\n" % os.getpid(), 0)
        self._descriptor = descriptor

    def release(self) -> None:
        """Release the lock.

        The lock file is not deleted, because two processes could then lock two different files.
        """
        if self._descriptor is not None:
            os.close(self._descriptor)
            self._descriptor = None

    def __enter__(self) -> HomeLock:
        self.acquire()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.release()


def is_locked(home: Path) -> bool:
    """Return whether a process holds the `HomeLock` of a home."""
    try:
        with (home / "lock").open("rb") as file:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except OSError as error:
        return isinstance(error, BlockingIOError)
    return False
