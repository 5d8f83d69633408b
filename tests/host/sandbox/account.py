"""An account for the sandbox's tests, with a home folder and an installation of meshd of its own.

If the tests run as root, the account can be an unprivileged one. It may then be unable to reach the
tests' Python, so it gets copies. Nothing outside the account's folder is changed.
"""

import os
import shutil
import stat
import subprocess
import sys
import sysconfig
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import meshd

UNPRIVILEGED = os.geteuid() or 65534
"""The uid of the tests' user, or that of `nobody` if the tests run as root."""

_LIBRARY = f"lib/python{sys.version_info.major}.{sys.version_info.minor}"
"""The folder of the standard library, relative to a Python's prefix."""


@dataclass(frozen=True)
class Account:
    """A user, and the folder that holds all of that user's files."""

    uid: int
    folder: Path

    @property
    def python(self) -> Path:
        return self.folder / "venv/bin/python"

    @property
    def libraries(self) -> dict[str, str]:
        """The variable with which a copied interpreter finds its shared library."""
        return {"LD_LIBRARY_PATH": str(self.folder / "python/lib")}

    def install(self) -> None:
        """Create the account's folders, and a virtual environment with a copy of meshd."""
        packages = self.folder / "venv" / _LIBRARY / "site-packages"
        for name in ("home/.local/share/meshd", "home/.cache/meshd", "tmp", "run", "kernels"):
            (self.folder / name).mkdir(mode=0o700, parents=True)
        unneeded = shutil.ignore_patterns("node_modules", "web", "*.nbi", "*.nbc")
        for name in ("meshd", "protocols"):
            shutil.copytree(
                Path(meshd.__path__[0]).with_name(name), packages / name, ignore=unneeded
            )
        self.python.parent.mkdir()
        self.own(self.folder)  # before any hard links exist, whose owner must not change
        interpreter = self._interpreter()
        self.python.symlink_to(interpreter)
        (self.folder / "venv/pyvenv.cfg").write_text(f"home = {interpreter.parent}\n")
        others = Path(sysconfig.get_path("purelib"))
        if not self._can_reach(others):
            others = shutil.copytree(others, self.folder / "site-packages", copy_function=_link)
        (packages / "libraries.pth").write_text(f"{others}\n")

    def own(self, path: Path) -> Path:
        """Give a file or a tree of the account's folder to the account, and return its path."""
        if self.uid != os.geteuid():
            for each in (path, *path.rglob("*")):
                os.chown(each, self.uid, self.uid, follow_symlinks=False)
        return path

    def start(self, *arguments: str | Path, **options: Any) -> subprocess.Popen[str]:
        """Start the account's Python with these arguments, as the account's user."""
        names = {"HOME": "home", "TMPDIR": "tmp", "XDG_RUNTIME_DIR": "run"}
        environment = {name: str(self.folder / place) for name, place in names.items()}
        environment |= {"NUMBA_CACHE_DIR": str(self.folder / "kernels"), "PATH": os.defpath}
        if self.uid != os.geteuid():
            options |= {"user": self.uid, "group": self.uid, "extra_groups": []}
        return subprocess.Popen(
            [self.python, "-P", *arguments],
            env=environment | self.libraries,
            cwd=self.folder,
            text=True,
            **options,
        )

    def _interpreter(self) -> Path:
        real = Path(sys.executable).resolve()
        if self._can_reach(real.parent):
            return real
        base = Path(sys.base_prefix)
        copy = self.folder / "python"
        unneeded = shutil.ignore_patterns("site-packages", "test", "config-*", "*.opt-?.pyc")
        shutil.copytree(base / _LIBRARY, copy / _LIBRARY, ignore=unneeded, copy_function=_link)
        for library in base.glob("lib/*.so*"):
            _link(library.resolve(), copy / "lib" / library.name)
        (copy / "bin").mkdir()
        _link(real, copy / "bin/python")
        return copy / "bin/python"

    def _can_reach(self, folder: Path) -> bool:
        is_public = all(each.stat().st_mode & stat.S_IXOTH for each in (folder, *folder.parents))
        return is_public or self.uid == os.geteuid()


def _link(source: Path | str, target: Path | str) -> None:
    try:
        os.link(source, target)
    except OSError:  # another file system
        shutil.copy2(source, target)
