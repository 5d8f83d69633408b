"""Finds the Python interpreters that a node offers to jobs: its own, its PATH's, and named ones."""

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

import msgspec

from meshd.base.python_version import python_version
from meshd.host.adapters.user_files import read_user_text
from protocols.errors import InputError

PROBE_S = 30.0
"""Time within which an interpreter must report its version."""

_ON_PATH = re.compile(r"python(3\.(?:1[1-9]))")
"""Pattern of the programs on the PATH that are offered."""

_PROBE = """
import json, sys
is_usual = sys.implementation.name == "cpython" and sys.maxsize > 2**32 and "t" not in sys.abiflags
print(json.dumps({
    "version": "%d.%d" % sys.version_info[:2], "program": sys.executable, "prefix": sys.prefix,
    "base_program": sys._base_executable, "base_prefix": sys.base_prefix,
    "patch": sys.version_info.micro,
}) if is_usual and sys.version_info >= (3, 9) else "")
"""
"""The program with which an interpreter describes itself, if it can load ordinary wheels."""


class Interpreter(msgspec.Struct, frozen=True):
    """One installation of Python, which may be a virtual environment."""

    version: str
    """The minor version, such as "3.12"."""
    program: str
    prefix: str
    base_program: str
    """The program of the installation on which a virtual environment is based."""
    base_prefix: str
    patch: int = 0
    """The third part of the version, such as 7 for Python 3.12.7."""

    @property
    def folders(self) -> tuple[Path, ...]:
        """The paths that a sandboxed command must be able to read in order to run this Python."""
        base = (Path(self.base_prefix, name) for name in ("bin", "lib", "lib64"))
        own = Path(self.prefix) if self.prefix != self.base_prefix else Path(self.program).parent
        return tuple(path for path in (*base, own, Path(self.program)) if path.exists())


def own_interpreter() -> dict[str, Interpreter]:
    """Return the Python that runs this process, keyed by its version."""
    base = getattr(sys, "_base_executable", sys.executable)
    patch = sys.version_info.micro
    own = Interpreter(python_version(), sys.executable, sys.prefix, base, sys.base_prefix, patch)
    return {own.version: own}


def find_interpreters(named: Sequence[str], environ: Mapping[str, str]) -> dict[str, Interpreter]:
    """Return one interpreter for each minor version: a named one, else our own, else the PATH's.

    Raises:
        InputError: "bad-config" if a named path is no usable Python, or two have the same version.
    """
    found: dict[str, Interpreter] = {}
    for name in named:
        path = Path(name).expanduser()
        interpreter = _probe(path / "bin" / "python3" if path.is_dir() else path)
        if interpreter is None:
            hint = f", such as {full}" if (full := shutil.which(name)) and full != name else ""
            message = f"--python {name}: give the path of a 64-bit CPython 3.9 or later{hint}"
            raise InputError("bad-config", f"{message}; `meshd config unset python` forgets it")
        if (other := found.setdefault(interpreter.version, interpreter)) != interpreter:
            message = f"--python: {other.program} and {name} are both Python {other.version}"
            raise InputError("bad-config", f"{message}; name one for each version")
    found = own_interpreter() | found
    for version, program in _programs_on_path(environ):
        if version not in found and (interpreter := _probe(program)):
            found.setdefault(interpreter.version, interpreter)
    return found


def _programs_on_path(environ: Mapping[str, str]) -> Iterator[tuple[str, Path]]:
    """Yield each program named python3.N on the PATH, with the version in its name."""
    for entry in filter(os.path.isabs, environ.get("PATH", "").split(os.pathsep)):
        for folder in _behind_shims(Path(entry), environ):
            with suppress(OSError):
                for program in sorted(folder.glob("python3.*")):
                    if match := _ON_PATH.fullmatch(program.name):
                        yield match[1], program


def _behind_shims(folder: Path, environ: Mapping[str, str]) -> list[Path]:
    """Return a folder of the PATH or, for pyenv's shims, the folders of its selected versions.

    pyenv has a shim for each version that is not selected too, which takes 0.2 s to fail.
    """
    with suppress(OSError, InputError):
        if folder.name == "shims" and (folder.parent / "versions").is_dir():
            selected = environ.get("PYENV_VERSION", "").replace(":", " ")
            names = (selected or read_user_text(folder.parent / "version")).split()
            versions = sorted((folder.parent / "versions").iterdir(), key=_numbers_in, reverse=True)
            prefixes = tuple(f"{name}." for name in names)
            return [each / "bin" for each in versions if f"{each.name}.".startswith(prefixes)]
    return [folder]


def _numbers_in(folder: Path) -> tuple[list[int], str]:
    """Return the key that sorts folders by their versions, so that 3.11.10 follows 3.11.9."""
    return [int(number) for number in re.findall(r"[0-9]+", folder.name)], folder.name


def _probe(program: Path) -> Interpreter | None:
    """Ask a program which Python it is, and return None if it is no usable one."""
    try:
        probe = subprocess.run(
            [program.absolute(), "-I", "-c", _PROBE],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=PROBE_S,
            check=True,
        )
        return msgspec.json.decode(probe.stdout.strip().rpartition(b"\n")[2], type=Interpreter)
    except OSError, ValueError, subprocess.SubprocessError, msgspec.DecodeError:
        return None
