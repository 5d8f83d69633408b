"""The folders and devices that the setting `share` gives a node's programs."""

import os
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

from meshd.host.config import SandboxLevel
from protocols.errors import InputError

_TOO_WIDE = (Path("/"), Path("/dev"))
"""The folders that cannot be shared, because a program could read whole disks through them."""

_KERNEL = (Path("/proc"), Path("/dev/pts"))
"""The folders that lead to other processes' files and terminals, and so cannot be shared."""


class SandboxSettings(NamedTuple):
    """The settings `sandbox` and `share`, for nodes that have no configuration of their own."""

    level: SandboxLevel = "strict"
    share: tuple[str, ...] = ()


DEFAULT_SANDBOX = SandboxSettings()
"""The settings of a node that has been given neither."""


class Share(NamedTuple):
    """One entry of the setting `share`."""

    path: Path
    """The absolute path as it was given, which may contain symbolic links."""
    is_writable: bool

    @classmethod
    def parse(cls, text: str) -> Share:
        """Read PATH, PATH:ro or PATH:rw, and raise InputError "bad-config" if there is no path."""
        path = text[:-3] if text.endswith((":ro", ":rw")) else text
        if not path or "\0" in path:
            message = f"--share takes a folder or a device as PATH or PATH:rw, not {text!r}"
            raise InputError("bad-config", message)
        return cls(Path(os.path.abspath(os.path.expanduser(path))), text.endswith(":rw"))  # noqa: PTH100, PTH111

    def __str__(self) -> str:
        return f"{self.path}:rw" if self.is_writable else str(self.path)

    @property
    def real(self) -> Path:
        """The path without symbolic links."""
        return Path(os.path.realpath(self.path))

    def check(self, private: Iterable[Path]) -> None:
        """Raise InputError "bad-config" if the share is too wide or lies in a `private` folder."""
        real = self.real
        if real in _TOO_WIDE or any(map(real.is_relative_to, _KERNEL)):
            advice = "name each folder or device that programs need, or use --sandbox off"
            raise InputError("bad-config", f"--share {self} would undo the sandbox; {advice}")
        for folder in filter(real.is_relative_to, private):
            message = f"--share {self} lies in {folder}, which holds meshd's keys or other jobs"
            raise InputError("bad-config", f"{message}; move the files to a folder outside it")
