"""Measures the waits of a new installation: the first demo, the first routes, and `make setup`.

Each command runs in a copy of the sources with an empty kernel cache. It has the bytecode that the
installer writes while it waits for packages. Of `make setup`, only the part after the installation
of the packages is measured, because the rest depends on the package index.
"""

import os
import shutil
import subprocess
import sys
import sysconfig
import tempfile
import time
from pathlib import Path

from tests.bench.measure import ROOT

CONSTELLATIONS = ("iridium", "starlink-1", "spacex-odc")
"""The constellations on which the first route is timed."""


class NewInstallation:
    """A copy of the sources in a folder, with caches of its own."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder

    def fill(self) -> None:
        """Copy the sources, and the bytecode of the standard library, which Python comes with."""
        skipped = shutil.ignore_patterns("__pycache__", "node_modules")
        for package in ("meshd", "protocols", "sim"):
            shutil.copytree(ROOT / package, self._folder / package, ignore=skipped)
        for file in Path(sysconfig.get_path("stdlib")).rglob("__pycache__/*.pyc"):
            if "site-packages" not in file.parts:
                place = self._folder.joinpath("bytecode", *file.parent.parent.parts[1:])
                place.mkdir(parents=True, exist_ok=True)
                shutil.copy(file, place)

    def seconds(self, module: str, *words: str) -> float:
        """Run a module as a program, and return how long it took."""
        environment = os.environ | {
            "PYTHONPATH": str(self._folder),
            "PYTHONPYCACHEPREFIX": str(self._folder / "bytecode"),
            "NUMBA_CACHE_DIR": str(self._folder / "kernels"),
            "XDG_CACHE_HOME": str(self._folder / "user"),
        }
        environment.pop("PYTHONDONTWRITEBYTECODE", None)
        command = [sys.executable, "-m", module, *words]
        started = time.monotonic()
        subprocess.run(command, cwd=self._folder, env=environment, stdout=sys.stderr, check=True)
        return round(time.monotonic() - started, 2)

    def forget_kernels(self) -> None:
        """Empty the kernel cache, and give a background compiler the time to notice and exit."""
        shutil.rmtree(self._folder / "kernels", ignore_errors=True)
        time.sleep(2)


def waits() -> dict[str, float]:
    """Return the seconds of each wait, keyed by its label."""
    seconds = {}
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        new = NewInstallation(Path(folder))
        new.fill()
        new.seconds("compileall", "-qq", "meshd", "protocols")
        new.seconds("meshd.demo.constellation")
        seconds["first make run"] = new.seconds("meshd.cli", "demo")
        route = ("meshd.cli", "route", "London", "Sydney", "--constellation")
        new.seconds("meshd.cli", "route", "--help")
        for name in CONSTELLATIONS:
            new.forget_kernels()
            seconds[f"first route on {name}"] = new.seconds(*route, name)
        new.forget_kernels()
        setup_s = new.seconds("meshd.host.adapters.compiler", "--lattice")
        seconds["make setup, after installing the packages"] = setup_s
        seconds["a later make run"] = new.seconds("meshd.cli", "demo")
    return seconds
