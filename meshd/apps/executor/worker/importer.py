"""Imports the caller's own modules on a worker, from copies of their files.

A package is copied whole, into a temporary folder, when it is first imported. Python's own finders
load it from there, so `pkgutil`, `importlib.resources` and paths built from `__file__` all work.
"""

import errno
import importlib.abc
import importlib.util
import linecache
import os
import queue
import sys
import tempfile
from collections.abc import Callable, Iterable, Sequence
from contextlib import AbstractContextManager, nullcontext
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from pathlib import Path
from types import CodeType, ModuleType
from typing import Any, TypeAlias

from .frames import FrameKind
from .pipe import Pipe

HOLLOW: set[str] = set()
"""The absolute paths of the caller's folders that exist on this worker without their files."""

ModuleFiles: TypeAlias = dict[str, tuple[str, bytes | None]]
"""The files of a top-level module or package, by their paths below a folder of `sys.path`.

Each has its path on the caller's machine, and its contents. A key that ends in "/" is a folder.
Data that was left out has no contents, and its path is relative to the caller's working folder.
"""

ModuleReply: TypeAlias = ModuleFiles | str | None
"""A module's files, the reason why it must not be imported, or None if the caller lacks it."""


def working_folders() -> tuple[str, ...]:
    """Return this process's working directory, its temporary folder and its home."""
    return tuple(os.path.realpath(each) for each in (".", tempfile.gettempdir(), str(Path.home())))


class CopyImporter(importlib.abc.MetaPathFinder):
    """The import hook for the caller's own modules, which take precedence over the node's.

    Args:
        folder: The folder in which the copies are made, instead of the temporary folder.
    """

    def __init__(
        self,
        fetch: Callable[[str], ModuleReply],
        names: Iterable[str] = (),
        folder: str | None = None,
    ) -> None:
        self.names = frozenset(names)
        """The top-level names of the modules and packages that the caller provides."""
        self.around_import: Callable[[str], AbstractContextManager[object]] = nullcontext
        """Takes a module's name, and returns the context in which the module is executed."""
        self.refused: frozenset[str] = frozenset()
        """The modules that must not be imported, because their variables may be out of date."""
        self.depth = 0
        """The number of the caller's modules that are being executed."""
        self._fetch = fetch
        self._parent = folder
        self._working_folders = working_folders()
        self._callers_roots: dict[str, str] = {}
        """The caller's folder from which each top-level module comes, by its name in the copy."""
        self._job_folder = Path.cwd()
        self._root = ""
        self._copied: set[str] = set()
        self._origins: dict[str, str] = {}
        """The path on the caller's machine of each copied file."""
        self._left_out: tuple[str, ...] = ()
        """The path, followed by a slash, of each file or folder that was too large to be copied."""

    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        if fullname in self.refused:
            message = f"the job lacks the variables of {fullname}, which its code does not name"
            raise RuntimeError(f"{message}; import it in the job's function")
        if fullname in self.names and fullname not in self._copied:
            reply = self._fetch(fullname)
            if isinstance(reply, str):
                raise ImportError(reply, name=fullname)
            if reply is not None:
                self._copy(fullname, reply)
        if fullname.partition(".")[0] not in self._copied:
            return None
        spec = PathFinder.find_spec(fullname, path or [self._root])
        if spec is not None and spec.origin in self._origins and spec.origin.endswith(".py"):
            spec.loader = _CopyLoader(fullname, spec.origin, self._origins[spec.origin], self)
        elif spec is not None and spec.origin is None and path is None:
            # A namespace package may have further portions among the node's packages.
            whole = PathFinder.find_spec(fullname, [self._root, *sys.path])
            return whole if whole is not None and whole.origin is None else spec
        return spec

    def folders(self, root: str, callers: Sequence[str]) -> tuple[tuple[str, str], ...]:
        """Return `Surroundings.folders`, given the caller's import root and `working_folders`."""
        pairs = [(self._root or "/", root), *zip(self._working_folders, callers, strict=True)]
        return tuple(sorted(pairs, key=lambda pair: -len(pair[0])))

    def origins_of(self, path: str) -> list[str]:
        """Return the caller's paths for which a path among the copies may stand."""
        if not self._root or not f"{path}/".startswith(f"{self._root}/"):
            return []
        rest = path.removeprefix(self._root)
        root = self._callers_roots.get(f"{rest}/".split("/")[1])
        return [
            each + rest for each in ([root] if root else sorted({*self._callers_roots.values()}))
        ]

    def _copy(self, name: str, files: ModuleFiles) -> None:
        if not self._root:
            self._create_root()
        for key, (origin, contents) in sorted(files.items()):
            path = Path(self._root, key)
            if path.is_symlink():
                path.unlink()
            if key.endswith("/"):
                path.mkdir(exist_ok=True)
            elif contents is None:
                self._leave_out(path, [self._job_folder / name for name in (origin, key)])
            else:
                path.write_bytes(contents)
                self._origins[str(path)] = origin
                self._callers_roots[key.partition("/")[0]] = origin.removesuffix(f"/{key}")
        sys.path_importer_cache.pop(self._root, None)  # The finder has cached the folder's entries.
        self._copied.add(name)

    def _create_root(self) -> None:
        """Create the folder of the copies, in which the job's `files` appear beside the modules."""
        entries = list(self._job_folder.iterdir())
        self._root = os.path.realpath(tempfile.mkdtemp(prefix=".modules-", dir=self._parent))
        for entry in entries:
            # A link to the job's own temporary folder would make a cycle.
            if entry.suffix != ".py" and not Path(self._root).is_relative_to(entry.resolve()):
                Path(self._root, entry.name).symlink_to(entry)
        sys.path.append(self._root)  # Processes that `multiprocessing` spawns inherit it.

    def _leave_out(self, path: Path, places: list[Path]) -> None:
        """Link to data among the job's `files`. If it is not there, using it raises an error."""
        sent = [place for place in places if place.exists() and str(place) not in HOLLOW]
        path.symlink_to((sent or places[-1:])[0])
        if not sent:
            if not self._left_out:
                sys.addaudithook(self._refuse_left_out)
            self._left_out += (f"{path}/",)

    def _refuse_left_out(self, event: str, arguments: tuple[Any, ...]) -> None:
        if event in ("open", "os.listdir", "os.scandir"):
            path = arguments[0]
            if isinstance(path, str | Path) and f"{path}/".startswith(self._left_out):
                message = "the package has too much data to send it all; name this in `files`"
                raise OSError(errno.EFBIG, message, os.path.relpath(path, self._root))


class CallerImporter(CopyImporter):
    """The import hook of an executor's worker, which asks the caller for a module's files."""

    def __init__(self, pipe: Pipe) -> None:
        super().__init__(self.request)
        self._pipe = pipe
        self._replies: dict[object, queue.SimpleQueue[Any]] = {}

    def on_source(self, question: object, reply: object) -> None:
        """Pass the caller's reply to the thread that is importing the module."""
        self._replies[question].put(reply)

    def request(self, question: object) -> Any:
        """Return the answer to a question of `FrameKind.IMPORT`, or None in a forked process."""
        if self._pipe.is_inherited:
            return None
        replies = self._replies.setdefault(question, queue.SimpleQueue())
        self._pipe.send(FrameKind.IMPORT, question)
        return replies.get()


class _CopyLoader(SourceFileLoader):
    """Loads the copy of a module so that tracebacks name the file on the caller's machine."""

    def __init__(self, fullname: str, path: str, origin: str, importer: CopyImporter) -> None:
        super().__init__(fullname, path)
        self._origin = origin
        self._importer = importer

    def exec_module(self, module: ModuleType) -> None:
        with self._importer.around_import(self.name):
            self._importer.depth += 1
            try:
                super().exec_module(module)
            finally:
                self._importer.depth -= 1

    def get_code(self, fullname: str) -> CodeType:
        text = importlib.util.decode_source(self.get_data(self.path))
        # An entry without a time is never checked on disk.
        linecache.cache[self._origin] = (len(text), None, text.splitlines(True), self._origin)
        return compile(text, self._origin, "exec", dont_inherit=True)
