"""Imports the caller's own modules on a worker, by asking the caller for their source."""

from __future__ import annotations

import importlib.abc
import importlib.util
import linecache
import queue
from collections.abc import Sequence
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import TypeAlias

from .frames import FrameKind
from .pipe import Pipe

ModuleSource: TypeAlias = tuple[str, bytes, bool]
"""A module's path on the caller's machine, its source, and whether it is a package."""


class CallerImporter(importlib.abc.MetaPathFinder, importlib.abc.Loader):
    """The import hook for the caller's own modules, which take precedence over the node's."""

    def __init__(self, pipe: Pipe) -> None:
        self.names: frozenset[str] = frozenset()
        """The top-level names of the modules and packages that the caller provides."""
        self._pipe = pipe
        self._replies: dict[str, queue.SimpleQueue[ModuleSource | None]] = {}

    def on_source(self, name: str, source: ModuleSource | None) -> None:
        """Pass the caller's reply to the thread that is importing the module."""
        self._replies[name].put(source)

    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        if fullname.partition(".")[0] not in self.names or self._pipe.is_inherited:
            return None
        replies = self._replies.setdefault(fullname, queue.SimpleQueue())
        self._pipe.send(FrameKind.IMPORT, fullname)
        found = replies.get()
        if found is None:
            return None
        origin, source, is_package = found
        spec = ModuleSpec(fullname, self, origin=origin, loader_state=source, is_package=is_package)
        spec.has_location = bool(origin)
        return spec

    def exec_module(self, module: ModuleType) -> None:
        spec = module.__spec__
        assert spec is not None and spec.origin is not None
        text = importlib.util.decode_source(spec.loader_state)
        # Tracebacks show the caller's lines. An entry without a time is never checked on disk.
        linecache.cache[spec.origin] = (len(text), None, text.splitlines(True), spec.origin)
        exec(compile(text, spec.origin, "exec", dont_inherit=True), vars(module))
