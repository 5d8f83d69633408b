"""Refuses a simulated resident program the files and the network that its sandbox would lack.

The program runs in the test's process, so an audit hook (PEP 578) takes the kernel's place. It sees
what the program does through Python, but not what C libraries and subprocesses do. It reveals
mistakes, and protects nothing.
"""

import errno
import os
import socket
import sys
import tempfile
from collections.abc import Iterable
from functools import cache
from pathlib import Path
from types import FrameType
from typing import Any

from meshd.host.workers.sandbox.mounts import DEVICE_LINKS, DEVICES, TERMINAL, is_within
from meshd.host.workers.sandbox.policy import Sandbox, platform_paths
from sim.drivers.programs.local_ports import is_local
from sim.drivers.programs.program_run import CURRENT_RUN
from sim.drivers.programs.user_lines import package_of

__tracebackhide__ = True  # pytest then shows a user's frames without these between them.

NO_NETWORK = 'a node with --sandbox strict gives programs no network; pass sandbox="basic"'
"""The explanation of a refused connection."""

_NO_SHARE = 'a node needs --share for this path; pass share=["PATH"] or share=["PATH:rw"]'
"""The explanation of a refused file."""

_CHANGES = {"os.mkdir": 1, "os.remove": 1, "os.rmdir": 1, "os.rename": 2, "sqlite3.connect": 1}
"""The audit events that change files, each with the number of its leading paths."""

_EVENTS = frozenset({"open", "os.listdir", "os.scandir", "socket.getaddrinfo", *_CHANGES})
"""All audit events that are checked."""

_EXEMPT = ("meshd", "sim", "importlib", "_frozen_importlib", "linecache")
"""The packages that use the test's files for a program, as they would not on a daemon."""


class ResidentSandbox:
    """The paths that one run of a resident program may use.

    Args:
        code: The folder with the program's files, which is its working directory.
        lasting: The program's own folder.
    """

    def __init__(self, sandbox: Sandbox, code: Path, lasting: Path) -> None:
        _install_hook()
        self.is_offline = sandbox.level == "strict"
        self._code = str(code)
        writable = [share.path for share in sandbox.shares if share.is_writable]
        devices = (*DEVICES, *DEVICE_LINKS, TERMINAL, "/dev/pts", "/dev/shm")
        self._writable = _spellings([code, lasting, *writable, *devices])
        self._readable = _spellings([*platform_paths(), *(each.path for each in sandbox.shares)])
        self._temporary = _spellings(["/tmp", tempfile.gettempdir()])

    def check(self, event: str, arguments: tuple[Any, ...], caller: FrameType) -> None:
        """Raise the OSError that the program would get on a daemon for an audited call."""
        if not self._is_program(caller):
            return
        if event == "socket.getaddrinfo":
            if self.is_offline and arguments[0] and not is_local((os.fsdecode(arguments[0]),)):
                raise socket.gaierror(socket.EAI_AGAIN, f"No name resolution ({NO_NETWORK})")
            return
        flags = arguments[2] if event == "open" else 0
        writes = event in _CHANGES or bool(flags & (os.O_WRONLY | os.O_RDWR | os.O_CREAT))
        for path in arguments[: _CHANGES.get(event, 1)]:
            if isinstance(path, str | bytes | os.PathLike):  # It may also be a descriptor.
                name = os.path.abspath(os.fsdecode(path))  # noqa: PTH100 - it also removes ".."
                self._check_path(name, writes=writes, is_new_folder=event == "os.mkdir")

    def _check_path(self, path: str, *, writes: bool, is_new_folder: bool) -> None:
        if _is_in(path, self._writable) or path in self._temporary:
            return
        if _is_in(path, self._readable):
            if writes:
                raise OSError(errno.EROFS, f"Read-only file system ({_NO_SHARE})", path)
        elif (writes and str(Path(path).parent) in self._temporary) or (
            is_new_folder and _is_in(path, self._temporary)
        ):
            self._writable.add(path)  # A daemon's program has an empty /tmp of its own.
        else:
            raise OSError(errno.ENOENT, f"No such file or directory ({_NO_SHARE})", path)

    def _is_program(self, frame: FrameType | None) -> bool:
        """Return whether a call comes from the program's code, directly or through libraries."""
        while frame is not None and package_of(frame) not in _EXEMPT:
            if frame.f_code.co_filename.startswith(self._code):
                return True
            frame = frame.f_back
        return False


@cache
def _install_hook() -> None:
    sys.addaudithook(_audit)  # Python cannot remove a hook, so all simulations share this one.


def _audit(event: str, arguments: tuple[Any, ...]) -> None:
    if event in _EVENTS and (sandbox := getattr(CURRENT_RUN.get(), "sandbox", None)):
        sandbox.check(event, arguments, sys._getframe(1))


def _spellings(paths: Iterable[Path | str]) -> set[str]:
    """Return paths as they were given, and without symbolic links."""
    return {name for path in paths for name in (str(path), os.path.realpath(path))}


def _is_in(path: str, folders: Iterable[str]) -> bool:
    return any(is_within(path, folder) for folder in folders)
