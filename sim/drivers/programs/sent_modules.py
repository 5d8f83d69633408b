"""Limits the imports of a simulated resident program to its sent files and installed libraries.

A satellite has none of the developer's own files, so a simulation must not prove a version with
them. They can be reached through `sys.path`, through the finder of an editable install, or because
the test has imported them already. All three routes are closed while the program takes a step.
"""

import json
import os
import pkgutil
import sys
import sysconfig
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from functools import cache
from importlib import metadata
from importlib.machinery import ModuleSpec, PathFinder
from pathlib import Path
from types import ModuleType
from typing import Any
from urllib.parse import unquote, urlsplit

import trio
from packaging.requirements import InvalidRequirement, Requirement
from packaging.utils import canonicalize_name

from meshd.base.distribution import DISTRIBUTION

_SHARED_MODULES = {*sys.stdlib_module_names, "meshd", "protocols", "sim", "trio"}
"""The modules that no file of a program hides, because the code that runs it needs them."""

_DEBUGGERS = ("debugpy", "pydev", "_pydev")
"""The prefixes of the modules of editors' debuggers, which run in a step but are not installed."""


class RequiredLibraries:
    """The libraries that some requirements need, which count as installed even if editable."""

    def __init__(self, requirements: Iterable[str]) -> None:
        self.distributions = {DISTRIBUTION}
        """The names of the distributions. Every node has meshd itself."""
        self.modules: set[str] = set()
        """The names of the top-level modules."""
        seen: set[tuple[str, str]] = set()
        pending = [(text, "") for text in requirements]
        while pending:
            text, extra_of_parent = pending.pop()
            with suppress(InvalidRequirement, metadata.PackageNotFoundError):
                wanted = Requirement(text)
                if wanted.marker and not wanted.marker.evaluate({"extra": extra_of_parent}):
                    continue
                name = canonicalize_name(wanted.name)
                for extra in ("", *sorted(wanted.extras)):
                    if (name, extra) not in seen and name != DISTRIBUTION:
                        seen.add((name, extra))
                        found = metadata.distribution(name)
                        self.distributions.add(name)
                        self.modules.update(_modules_of(found))
                        pending += [(each, extra) for each in found.requires or ()]


class SentModules:
    """A program's view of the import system, which is the process's between `enter` and `leave`.

    In that time this object is the only entry of `sys.meta_path`, and asks the usual finders.

    Args:
        directory: The program's working directory, with the files that were sent.
        python_path: The program's `PYTHONPATH`, whose relative entries start at `directory`.
    """

    def __init__(self, directory: Path, python_path: str, required: RequiredLibraries) -> None:
        entries = (
            Path(os.path.normpath(directory / each)) for each in python_path.split(os.pathsep)
        )
        roots = [each for each in (directory, *entries) if each.is_relative_to(directory)]
        self._prefix = f"{directory}{os.sep}"
        self._required = required
        self._path = [*dict.fromkeys(map(str, roots)), *filter(_is_installed, sys.path)]
        self._finders: list[Any] = [self]
        self._outer_path = sys.path
        self._outer_finders = sys.meta_path
        self._private = {name for root in roots for name in _top_names(root)} - _SHARED_MODULES
        """The top-level names under which the program and the test have different modules."""
        self._private.add("__main__")
        self._own = {"__main__": ModuleType("__main__")}
        self._hidden: dict[str, ModuleType] = {}
        """The test's modules of those names, which are out of `sys.modules` during a step."""
        self._shared_names: set[str] = set()
        """The names in `sys.modules` that the program and the test are known to share."""
        self._count = -1
        """The size of `sys.modules` after the last switch. Only a change causes a new search."""

    def enter(self) -> None:
        self._hidden = self._take_private(self._hidden)
        sys.modules.update(self._own)
        self._outer_path = sys.path
        sys.path = self._path
        self._outer_finders = sys.meta_path
        sys.meta_path = self._finders
        self._count = len(sys.modules)

    def leave(self) -> None:
        self._own = self._take_private(self._own)
        sys.modules.update(self._hidden)
        if len(sys.meta_path) > 1:
            self._share_finders()
        self._path = sys.path
        sys.path = self._outer_path
        self._finders = sys.meta_path
        sys.meta_path = self._outer_finders
        self._count = len(sys.modules)

    def close(self) -> None:
        """Drop the globals of the sent modules, which closes the files among them."""
        for module in self._own.values():
            if (spec := _spec_of(module)) and str(spec.origin).startswith(self._prefix):
                vars(module).clear()
        for entry in list(sys.path_importer_cache):
            if f"{entry}{os.sep}".startswith(self._prefix):
                del sys.path_importer_cache[entry]

    # --- the finder -----------------------------------------------------------------------------

    def find_spec(
        self, name: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        self._count = -1
        is_exempt = self._is_exempt(name.partition(".")[0])
        for finder in tuple(self._outer_finders):
            find = getattr(finder, "find_spec", None)
            spec: ModuleSpec | None = find(name, path, target) if find else None
            # `PathFinder` searches only the program's own path, unlike the hook of an install.
            if spec and (is_exempt or finder is PathFinder or not _is_developers(spec)):
                return spec
        return PathFinder.find_spec(name, self._outer_path) if is_exempt and not path else None

    def find_distributions(self, *arguments: Any, **keys: Any) -> Iterator[metadata.Distribution]:
        """Yield what `importlib.metadata` may see, which excludes the developer's installs."""
        for finder in tuple(self._outer_finders):
            if find := getattr(finder, "find_distributions", None):
                for found in find(*arguments, **keys):
                    if (
                        not _editable_folder(found)
                        or canonicalize_name(found.name) in self._required.distributions
                    ):
                        yield found

    def invalidate_caches(self) -> None:
        for finder in self._outer_finders:
            if invalidate := getattr(finder, "invalidate_caches", None):
                invalidate()

    # --- whose module it is ---------------------------------------------------------------------

    def _take_private(self, last_taken: Iterable[str]) -> dict[str, ModuleType]:
        """Remove the private modules of one side from `sys.modules`, and return them."""
        loaded = sys.modules
        names = last_taken if len(loaded) == self._count else self._private_names()
        return {name: loaded.pop(name) for name in names if name in loaded}

    def _private_names(self) -> list[str]:
        """Return the names of the loaded modules that the other side of the switch must not see."""
        loaded = sys.modules.copy()
        names = sorted(loaded.keys() - self._shared_names)
        for name in names:
            if "." not in name and name not in self._private:
                spec = _spec_of(loaded[name])
                if self._is_sent(spec) or (not self._is_exempt(name) and _is_developers(spec)):
                    self._private.add(name)
        private = [name for name in names if name.partition(".")[0] in self._private]
        self._shared_names.update(set(names).difference(private))
        return private

    def _is_exempt(self, name: str) -> bool:
        is_required = name in self._required.modules and name not in self._private
        return is_required or name in _SHARED_MODULES or name.startswith(_DEBUGGERS)

    def _is_sent(self, spec: ModuleSpec | None) -> bool:
        return any(place.startswith(self._prefix) for place in _places_of(spec))

    def _share_finders(self) -> None:
        """Give the test the finders that libraries have added, since it shares those libraries."""
        position = 0
        for finder in tuple(sys.meta_path):
            if finder is self:
                position = len(self._outer_finders)
            elif finder.__module__.partition(".")[0] not in self._private:
                sys.meta_path.remove(finder)
                self._outer_finders.insert(position, finder)
                position += 1


def _top_names(root: Path) -> set[str]:
    """Return the names of the modules and packages in a folder, with namespace packages."""
    return {file.relative_to(root).parts[0].removesuffix(".py") for file in root.rglob("*.py")}


def _spec_of(module: object) -> ModuleSpec | None:
    """Return the spec of a module, without making a lazy one load itself."""
    if not issubclass(type(module), ModuleType):
        return None
    spec = object.__getattribute__(module, "__dict__").get("__spec__")
    return spec if isinstance(spec, ModuleSpec) else None


def _places_of(spec: ModuleSpec | None) -> list[str]:
    """Return the file of a module, or the folders of a namespace package."""
    if spec and spec.has_location and spec.origin:
        return [spec.origin]
    return list((spec and spec.submodule_search_locations) or ())


def _is_developers(spec: ModuleSpec | None) -> bool:
    return not all(map(_is_installed, _places_of(spec)))


def _is_installed(path: str) -> bool:
    """Return whether a file or folder belongs to Python or to an installed library."""
    folder = f"{path}{os.sep}"
    is_in_site = "/site-packages/" in folder or "/dist-packages/" in folder
    return is_in_site or folder.startswith(_library_folders())


@cache
def _library_folders() -> tuple[str, ...]:
    """Return the folders of the standard library, and the one with meshd's dependencies."""
    folders = [sysconfig.get_path(name) for name in ("stdlib", "platstdlib", "purelib", "platlib")]
    folders.append(str(Path(trio.__file__).parents[1]))
    return tuple(f"{folder}{os.sep}" for folder in folders)


def _editable_folder(distribution: metadata.Distribution) -> Path | None:
    """Return the project's folder if a distribution is installed as editable (PEP 610)."""
    with suppress(ValueError, KeyError, TypeError):
        source = json.loads(distribution.read_text("direct_url.json") or "{}")
        if source["dir_info"]["editable"]:
            return Path(unquote(urlsplit(source["url"]).path))
    return None


def _modules_of(distribution: metadata.Distribution) -> set[str]:
    """Return the top-level modules of a distribution, as far as an editable one shows them."""
    if names := distribution.read_text("top_level.txt"):
        return set(names.split())
    project = _editable_folder(distribution)
    if project is None:
        return {canonicalize_name(distribution.name).replace("-", "_")}
    files = (file for file in distribution.files or () if file.suffix == ".pth")
    lines = (line for file in files for line in file.read_text().splitlines())
    folders = [Path(line) for line in lines if line.startswith(os.sep)]
    return {name for each in folders or (project, project / "src") for name in _names_in(each)}


def _names_in(folder: Path) -> set[str]:
    """Return the modules of a folder, and its subfolders, which may be namespace packages."""
    modules = {each.name for each in pkgutil.iter_modules([str(folder)])}
    return modules | {each.name for each in folder.glob("*/")}
