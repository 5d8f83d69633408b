"""Detects that a module's file has been edited since this process imported it.

Python keeps neither the source of a module nor the time of its import. The file is therefore
compared with what the import left behind: the cached bytecode, and the module's own contents.
"""

import ast
import inspect
import marshal
import os
import sys
import time
import warnings
from collections.abc import Iterator
from contextlib import suppress
from importlib.machinery import SourceFileLoader
from pathlib import Path
from types import CodeType, FunctionType, ModuleType

from meshd.apps.executor.worker.definitions import code_within

_PYC_HEADER_BYTES = 16
"""Length of the header of a file of cached bytecode (PEP 552)."""


def is_edited(module: ModuleType, path: str, source: bytes) -> bool:
    """Return whether `source`, the contents of `path`, is not what a module was imported from."""
    started_at = _process_start()
    loader = vars(module).get("__loader__")  # Other loaders, such as pytest's, rewrite the code.
    if type(loader) is not SourceFileLoader or Path(path).stat().st_ctime_ns < started_at:
        return False
    try:
        with warnings.catch_warnings(action="ignore"):
            code = compile(source, path, "exec", dont_inherit=True)
    except SyntaxError, ValueError:
        return True
    compiled = set(code_within(code))
    # A reload keeps the functions that were deleted from the file, so those prove nothing.
    names = {each.co_qualname for each in compiled} - {"<lambda>"}
    loaded = (each for each in _loaded_code(module) if each.co_filename == path)
    if any(each.co_qualname in names and each not in compiled for each in loaded):
        return True
    if not sys.dont_write_bytecode:
        with suppress(OSError, EOFError, ValueError, TypeError):
            cached = Path(vars(module).get("__cached__") or "").read_bytes()
            return bool(marshal.loads(cached[_PYC_HEADER_BYTES:]) != code)
    # A program may assign to a constant, so this is evidence only if the file is known to be new.
    return started_at > 0 and _has_other_constants(module, source)


def _process_start() -> int:
    """Return the Unix time of this process's start, rounded up, or 0 on a system without /proc."""
    with suppress(OSError, AttributeError):
        ticks = int(Path("/proc/self/stat").read_bytes().rpartition(b")")[2].split()[19])
        booted_at = time.time_ns() - time.clock_gettime_ns(time.CLOCK_BOOTTIME)
        return booted_at + (ticks + 1) * 10**9 // os.sysconf("SC_CLK_TCK")
    return 0


def _loaded_code(module: ModuleType) -> Iterator[CodeType]:
    """Yield the code of a module's functions and methods."""
    for value in list(vars(module).values()):
        members = list(vars(value).values()) if issubclass(type(value), type) else [value]
        for member in members:
            is_method = type(member) in (staticmethod, classmethod)
            inner = member.__func__ if is_method else member
            function = inspect.getattr_static(inner, "__wrapped__", inner)
            if type(function) is FunctionType:
                yield function.__code__


def _has_other_constants(module: ModuleType, source: bytes) -> bool:
    """Return whether a name that the source binds only once, to a literal, has another value."""
    tree = ast.parse(source)
    names = (node for node in ast.walk(tree) if isinstance(node, ast.Name))
    bound = [node.id for node in names if not isinstance(node.ctx, ast.Load)]
    for statement in tree.body:
        match statement:
            case ast.Assign([ast.Name(name)], ast.Constant(value)) | ast.AnnAssign(
                ast.Name(name), _, ast.Constant(value)
            ) if value is not None and bound.count(name) == 1:
                loaded = vars(module).get(name, value)  # The import may still be under way.
                if type(loaded) is not type(value) or loaded != value:
                    return True
    return False
