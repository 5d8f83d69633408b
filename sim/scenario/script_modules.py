"""Finds the modules and packages beside an experiment script that it imports, without running it.

They are part of the experiment: a sweep hashes them and sends them to its workers, and a run's
folder keeps a copy. `sim.drivers.scripts.script_loader` makes exactly these importable.
"""

import ast
import site
import sys
from collections.abc import Iterator
from contextlib import suppress
from importlib.machinery import PathFinder
from importlib.util import find_spec
from pathlib import Path

from protocols.errors import InputError

OUR_PACKAGES = ("meshd", "protocols", "sim")
"""The top-level packages of meshd, which a script's folder may hold but can never replace."""

_IMPORTERS = ("import_module", "__import__")
"""Names of the functions that import a module whose name is given as text."""


def own_modules(script: Path) -> dict[str, bytes]:
    """Return the source of each file that a script imports from its folder, also indirectly.

    A package counts with all its Python files. If a module's name is computed at run time, every
    Python file beside the script counts. An installed module has precedence over a file of its
    name.

    Returns:
        The contents of the files, by their paths relative to the script's folder.

    Raises:
        InputError: "unreadable-file" if a file exists but cannot be read.
    """
    return _search(script)[0]


def hidden_module_warnings(script: Path) -> list[str]:
    """Return a warning for each file beside a script that an installed module of its name hides."""
    return [
        f"`import {path.stem}` finds the installed module; rename {path} to import that file"
        for path in _search(script)[1]
    ]


def _search(script: Path) -> tuple[dict[str, bytes], list[Path]]:
    """Return the script's own modules, and the files that installed modules hide."""
    found: dict[str, bytes] = {}
    hidden = []
    seen: set[str] = set()
    pending = [_read(script)] if script.is_file() else []
    while pending:
        for name in sorted(set(_imported_names(pending.pop(), script)) - seen):
            seen.add(name)
            file = script.parent / f"{name}.py"
            if not _is_installed(name):
                for path in _files_of(script.parent, name):
                    pending.append(_read(path))
                    found[path.relative_to(script.parent).as_posix()] = pending[-1]
            elif file != script and file.is_file():
                hidden.append(file)
    return found, hidden


def _imported_names(source: bytes, script: Path) -> Iterator[str]:
    """Yield the top-level name of every module that a source may import."""
    try:
        tree = ast.parse(source)
    except SyntaxError, ValueError:  # Importing the file reports this.
        return
    for node in ast.walk(tree):
        match node:
            case ast.Import(names=aliases):
                yield from (alias.name.partition(".")[0] for alias in aliases)
            case ast.ImportFrom(module=str(module), level=0):
                yield module.partition(".")[0]
            case ast.Call(func=ast.Name(id=name) | ast.Attribute(attr=name)) if name in _IMPORTERS:
                yield from _names_in_call(node, script)


def _names_in_call(call: ast.Call, script: Path) -> Iterator[str]:
    match call.args:
        case [ast.Constant(str(text)), *_]:
            yield text.partition(".")[0]
        case [ast.JoinedStr([ast.Constant(str(text)), *_]), *_] if "." in text:
            yield text.partition(".")[0]
        case _:
            yield from (path.stem for path in script.parent.glob("*.py") if path != script)
            yield from (path.parent.name for path in script.parent.glob("*/__init__.py"))


def _is_installed(name: str) -> bool:
    if name in sys.stdlib_module_names or name in OUR_PACKAGES:
        return True
    spec = PathFinder.find_spec(name, site.getsitepackages())
    return spec is not None and spec.origin is not None


def _files_of(folder: Path, name: str) -> list[Path]:
    """Return the files of a top-level module or package in `folder`, chosen as Python does."""
    package = folder / name
    if not name.isidentifier():
        return []
    if not (package / "__init__.py").is_file():
        if (module := folder / f"{name}.py").is_file():
            return [module]
        with suppress(ValueError):  # A plain folder gives way to a package anywhere on the path.
            if not package.is_dir() or ((spec := find_spec(name)) and spec.origin):
                return []
    return [
        path
        for path in sorted(package.rglob("*.py"))
        if path.is_file() and not any(part[0] == "." for part in path.relative_to(folder).parts)
    ]


def _read(path: Path) -> bytes:
    try:
        return path.read_bytes()
    except OSError as error:
        raise InputError("unreadable-file", f"cannot read {path}: {error.strerror}") from None
