"""Records the data files that a run reads, so that a sweep repeats the run once they change.

A script can open any file, so its inputs are observed with an audit hook instead of declared. The
hook cannot see into a subprocess, whose inputs are taken to be the files that its command names.
"""

import glob
import hashlib
import os
import re
import sys
import traceback
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import cache, lru_cache
from pathlib import Path
from typing import Any

from meshd.orbits.kernels.cache import cache_roots
from sim.scenario.script_modules import OUR_PACKAGES

_SYSTEM_FOLDERS = ("/dev", "/etc", "/proc", "/sys", "/usr/lib", "/usr/share")
"""The folders whose files belong to the machine, and not to a study."""

_NATIVE_FILE = re.compile(rb"""["']([^"'\n\0]+\.(?:parquet|feather|h5|hdf5|nc|db|sqlite3?))["']""")
"""Pattern for the quoted name of a file that a library may open without Python's knowledge."""

_COMMAND_EVENTS = ("subprocess.Popen", "os.system", "os.posix_spawn")
"""The audit events that start another program."""

_WORD = re.compile(r"""[^\s"'`=,;:<>|&(){}]+""")
"""Pattern for a word of a command or a script."""

_QUOTED = re.compile(r"""["']([^"'\n]+)["']""")
"""Pattern for a text in quotes, such as a path with spaces. It captures the text."""

_SCRIPT_SUFFIXES = (".sh", ".bash", ".py", ".r", ".jl", ".js", ".pl", ".awk", ".sql", "")
"""The suffixes, in lower case, of the files in which a subprocess may find the names of others."""

_SCRIPT_BYTES_MAX = 100_000
"""Size above which a file is not searched for the names of other files."""

_DIGESTS_CACHED_MAX = 4_096
"""Number of files whose digests a process remembers, so that many runs hash each only once."""

_recordings: list[DataFiles] = []
"""The records of the runs that are under way in this process."""


class DataFiles:
    """The files that one run has read, and the folders that its script has listed.

    Args:
        folder: The folder of the scenario.
        copy: The temporary folder from which the script runs.
        original: The script's own folder, for whose entries those of the copy stand.
    """

    def __init__(self, folder: Path, copy: Path, original: Path) -> None:
        self._folder = folder.resolve()
        self._copy = copy.resolve()
        self._original = original.resolve()
        self._read: dict[Path, str] = {}
        self._written: set[Path] = set()

    @contextmanager
    def recording(self, sources: Iterable[bytes]) -> Iterator[None]:
        """Record what is opened during a block, and the native files that some sources name."""
        _install_hook()
        for name in _NATIVE_FILE.findall(b"\n".join(sources)):
            for place in (Path(), self._original):
                self.add(place / os.fsdecode(name))
        _recordings.append(self)
        try:
            yield
        finally:
            _recordings.remove(self)

    def add_command(self, words: Iterable[str], cwd: Path) -> None:
        """Note the files that a command names, also by a pattern, by their folder or in scripts."""
        names = [name for word in words for name in (word, *_names_in(word))]
        pending = [cwd / name for name in names] + [cwd / "Makefile"] * ("make" in names)
        pending += [Path(each, "*") for each in pending if each.is_dir()]
        seen: set[Path] = set()
        while pending:
            pattern = str(pending.pop())
            for path in map(Path, (pattern, *glob.glob(pattern))):  # noqa: PTH207
                if path not in seen and path.is_file() and _is_users(path.resolve()):
                    seen.add(path)
                    self.add(path, is_named=True)
                    pending += [cwd / name for name in _names_in(_script_text(path))]

    def add(self, path: Path, *, is_written: bool = False, is_named: bool = False) -> None:
        """Note the present content of a file or folder that the run is about to use.

        Args:
            is_named: Whether a command names the file, in which case Python code counts too.
        """
        is_data = is_named or path.suffix not in (".py", ".pyc")
        path = Path(os.path.realpath(path))
        if path.is_relative_to(self._copy):
            path = self._original / path.relative_to(self._copy)
        if is_written:
            self._written.add(path)
        elif path not in self._read and is_data and _is_users(path):
            self._read[path] = ""  # Hashing the file opens it again.
            self._read[path] = _digest_of(path)

    def digests(self) -> dict[str, str]:
        """Return the digest of each input, by its path relative to the scenario's folder."""
        return {
            os.path.relpath(path, self._folder): digest
            for path, digest in sorted(self._read.items())
            if digest and path not in self._written and path.exists()
        }


def have_changed(digests: Mapping[str, str], folder: Path) -> bool:
    """Return whether any input of a saved run is different or gone, given the scenario's folder."""
    return any(_digest_of(folder.resolve() / name) != digest for name, digest in digests.items())


def _names_in(text: str) -> list[str]:
    """Return the words of a command or a script that may be paths or patterns of paths."""
    words = dict.fromkeys((*_WORD.findall(text), *_QUOTED.findall(text)))
    paths = (word for word in words if re.search(r"\w", word) and "\0" not in word)
    return [re.sub(r"^~/", f"{Path.home()}/", word) for word in paths]


def _script_text(path: Path) -> str:
    """Return the text of a file that may be a script, and otherwise ""."""
    with suppress(OSError):
        if path.suffix.lower() in _SCRIPT_SUFFIXES and path.stat().st_size <= _SCRIPT_BYTES_MAX:
            return os.fsdecode(path.read_bytes())
    return ""


def _digest_of(path: Path) -> str:
    """Return a hash of a file's content or of a folder's names, or "" for anything else."""
    try:
        if path.is_dir():
            names = sorted(each.name for each in path.iterdir())
            names = [name for name in names if not name.startswith((".", "__"))]
            return hashlib.sha256(os.fsencode("/".join(names))).hexdigest()
        status = path.stat()
        return _file_digest(path, status.st_ctime_ns, status.st_size) if path.is_file() else ""
    except OSError:
        return ""


@lru_cache(_DIGESTS_CACHED_MAX)
def _file_digest(path: Path, *version: int) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def _is_users(path: Path) -> bool:
    return not any(map(path.is_relative_to, _installation()))


@cache
def _installation() -> tuple[Path, ...]:
    """Return the folders of the system, of Python and its packages, and of meshd."""
    installed = (Path(each) for each in sys.path if "-packages" in each)
    ours = (Path(__file__).parents[2] / package for package in OUR_PACKAGES)
    folders = (*map(Path, _SYSTEM_FOLDERS), Path(os.__file__).parent, *installed, *ours)
    return tuple(folder.resolve() for folder in (*folders, *cache_roots()))


@cache
def _install_hook() -> None:
    sys.addaudithook(_audit)  # Python cannot remove a hook, so all runs share this one.


def _audit(event: str, arguments: tuple[Any, ...]) -> None:
    if _recordings and event in _COMMAND_EVENTS and _is_called_by_script():
        command = arguments[0] if event == "os.system" else arguments[1]
        words = [command] if isinstance(command, str | bytes) else command
        cwd = Path(os.fsdecode(arguments[2] or ".") if event == "subprocess.Popen" else ".")
        for recording in _recordings:
            recording.add_command(map(os.fsdecode, words), cwd)
    if not _recordings or event not in ("open", "os.listdir", "os.scandir"):
        return
    if isinstance(arguments[0], int) or (event != "open" and not _is_called_by_script()):
        return
    is_written = event == "open" and arguments[2] & os.O_ACCMODE == os.O_WRONLY
    for recording in _recordings:
        recording.add(Path(os.fsdecode(arguments[0] or ".")), is_written=is_written)


def _is_called_by_script() -> bool:
    """Return whether a user's code caused the audit event, and not an import or meshd itself."""
    for frame, _ in traceback.walk_stack(sys._getframe(2)):
        package = frame.f_globals.get("__name__", "").partition(".")[0]
        if package == "importlib" or package not in sys.stdlib_module_names:
            return package not in ("importlib", *OUR_PACKAGES)
    return False
