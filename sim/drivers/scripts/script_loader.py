"""Imports an experiment script with the modules beside it, and locates its errors in them."""

import sys
import threading
import traceback
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from importlib.machinery import FileFinder, ModuleSpec, SourceFileLoader
from importlib.util import module_from_spec
from pathlib import Path
from types import CodeType, ModuleType
from typing import Any

from meshd.base.names import did_you_mean
from protocols.errors import MeshError
from sim.scenario.errors import ScenarioError
from sim.scenario.script_modules import own_modules

_ONE_SCRIPT = threading.RLock()
"""Held while a script is loaded, because the threads of a Dask worker share `sys.modules`."""


class Script:
    """An experiment's Python file, and the import hook that finds the modules beside it.

    Args:
        modules: The paths of those modules, relative to the script's folder.
    """

    def __init__(self, path: Path, modules: Sequence[str]) -> None:
        self.path = path
        self._folder = path.absolute().parent
        self._shown = {str(self._folder / name): path.parent / name for name in modules}
        """The path that messages show for each file, by the file name in its code objects."""
        self._shown[str(path.absolute())] = path
        self._names = {Path(name).parts[0].removesuffix(".py") for name in modules}
        name = f"experiment_{path.stem}"
        file = str(path.absolute())
        spec = ModuleSpec(name, _UncachedLoader(name, file), origin=file)
        spec.has_location = True
        self.module = module_from_spec(spec)

    @property
    def experiment(self) -> Callable[..., Any]:
        """The script's `experiment` function. Raises `ScenarioError` if there is none."""
        experiment: Callable[..., Any] | None = getattr(self.module, "experiment", None)
        if not callable(experiment):
            raise ScenarioError(f"{self.path} defines no `experiment`", "script")
        return experiment

    def owns_module(self, name: str) -> bool:
        """Return whether the module with this dotted name is the script or lies beside it."""
        return name == self.module.__name__ or name.partition(".")[0] in self._names

    def owns_file(self, file: str) -> bool:
        """Return whether a code object's file name is that of the script or one of its modules."""
        return file in self._shown

    def place(self, file: str, line: int | None) -> str:
        """Format a line of code as `FILE:LINE`, with the path by which the user knows the file."""
        return f"{self._shown.get(file, file)}:{line}"

    def find_spec(
        self, name: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """Find a module beside the script. This is the interface of `sys.meta_path`."""
        if not self.owns_module(name):
            return None
        folder = next(iter(path or ()), str(self._folder))
        return FileFinder(folder, (_UncachedLoader, [".py"])).find_spec(name)

    def frames_of(self, error: BaseException) -> list[traceback.FrameSummary]:
        """Return the frames of an error's traceback that are the script's, outermost first."""
        frames = traceback.extract_tb(error.__traceback__)
        own = [frame for frame in frames if self.owns_file(frame.filename)]
        return own or (self.frames_of(error.__cause__) if error.__cause__ else [])

    def describe(self, error: BaseException) -> str:
        """Describe an error in one message, which begins with the innermost line of the script."""
        frames = self.frames_of(error)
        places = [self.place(frame.filename, frame.lineno) for frame in frames]
        what = _error_text(error, frames[-1].line if frames else "")
        if isinstance(error, SyntaxError) and self.owns_file(error.filename or ""):
            places.append(self.place(error.filename or "", error.lineno))
            what = error.msg
        if not places:
            return f"{self.path}: {what}"
        callers = [place for place in places if place.startswith(f"{self.path}:")]
        is_in_module = callers and callers[-1] != places[-1]
        return f"{places[-1]}: {what}" + (f" (called from {callers[-1]})" if is_in_module else "")


@contextmanager
def loaded_script(path: Path) -> Iterator[Script]:
    """Execute a script's file, and let it import the modules beside it until the block ends.

    The modules are executed anew for each block and forgotten afterwards, so no state passes from
    one run to the next. The script's folder is not put on `sys.path`, where its files could replace
    those that meshd imports.

    Raises:
        ScenarioError: If the file is missing or raises an exception. The message gives the line.
    """
    if not path.is_file():
        raise ScenarioError(f"cannot read {path}", "script")
    with _ONE_SCRIPT:
        script = Script(path, list(own_modules(path)))
        others = _forget_modules(script)
        sys.modules[script.module.__name__] = script.module  # `dataclass` and `pickle` look here.
        sys.meta_path.insert(0, script)
        try:
            try:
                assert script.module.__loader__ is not None
                script.module.__loader__.exec_module(script.module)  # type: ignore[attr-defined]
            except (Exception, SystemExit) as error:  # noqa: BLE001 - the user's code
                raise ScenarioError(script.describe(error)) from None
            yield script
        finally:
            sys.meta_path.remove(script)
            _forget_modules(script)
            sys.modules.update(others)


def _forget_modules(script: Script) -> dict[str, ModuleType]:
    """Remove the modules that have the names of a script's own from `sys.modules`; return them."""
    return {name: sys.modules.pop(name) for name in list(sys.modules) if script.owns_module(name)}


class _UncachedLoader(SourceFileLoader):
    """A loader without `__pycache__`, which misses an edit of the same size within a second."""

    def get_code(self, fullname: str) -> CodeType:
        return self.source_to_code(self.get_data(self.path), self.path)


def _error_text(error: BaseException, line: str | None) -> str:
    """Describe an error by its type and message, or by its line of source if it has no message."""
    if isinstance(error, MeshError):
        return error.message
    if isinstance(error, SystemExit):
        return f"the script called sys.exit({error.code!r}); use `return` to end it without failure"
    text = f"{type(error).__name__}: {str(error) or line}"
    if isinstance(error, AttributeError) and error.name:
        return text + nearest_member(error.name, error.obj)
    return text


def nearest_member(name: str, owner: object) -> str:
    """Return a hint at the public attribute of `owner` that is spelt most like `name`, or ""."""
    return did_you_mean(name, [each for each in dir(owner) if not each.startswith("_")])
