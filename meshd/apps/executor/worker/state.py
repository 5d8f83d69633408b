"""Keeps state between calls: stored values, and the globals of the caller's script.

Pickles name the functions `stored_value` and `script_globals`, and call them while they are loaded.
"""

from __future__ import annotations

import pickle
import sys
from types import ModuleType
from typing import Any

from .frames import ALIGNMENT, HEADER


class StoredValues:
    """The values of `MeshExecutor.put` that this worker has received, each loaded on first use."""

    def __init__(self) -> None:
        self._received: dict[str, bytearray | str] = {}
        self._loaded: dict[str, Any] = {}

    def add(self, cid: str, data: bytearray | str) -> None:
        """Keep the bytes of a value, or the reason why they could not be fetched."""
        self._received[cid] = data

    def drop(self, cid: str) -> None:
        self._received.pop(cid, None)
        self._loaded.pop(cid, None)

    def get(self, cid: str) -> Any:
        """Return a value. Its arrays are read-only views of the received bytes.

        Raises:
            OSError: If the node could not fetch the value.
        """
        if cid not in self._loaded:
            data = self._received[cid]
            if isinstance(data, str):
                raise OSError(data)
            body, *buffers = _split(memoryview(data).toreadonly())
            self._loaded[cid] = pickle.loads(body, buffers=buffers)
        return self._loaded[cid]


def _split(data: memoryview) -> list[memoryview]:
    """Split a stored value into its pickle and its out-of-band buffers (PEP 574).

    Each piece follows a block of `ALIGNMENT` bytes that starts with the piece's length.
    """
    pieces = []
    offset = 0
    while offset < len(data):
        _, length = HEADER.unpack_from(data, offset)
        offset += ALIGNMENT
        pieces.append(data[offset : offset + length])
        offset += length + -length % ALIGNMENT
    return pieces


class ScriptGlobals:
    """The one global namespace that all functions of the caller's `__main__` share on a worker.

    cloudpickle sends a function with the caller's values of the globals that it uses, and loading
    it assigns them. That would erase what an initializer has set up. As in a process pool, a global
    therefore belongs to the worker once the initializer has used it or a call has assigned it.
    """

    def __init__(self) -> None:
        self.module = ModuleType("__main__")
        self._names = vars(self.module)
        self._sent = dict(self._names)
        """The globals as they were after the last load, to detect assignments by calls."""
        self._owned: set[str] = set()
        self._kept: dict[str, Any] | None = None
        """The worker's own globals while a pickle that assigns globals is being loaded."""

    def install(self) -> None:
        """Make this namespace the `__main__` module, so that calls can pickle its functions."""
        sys.modules["__main__"] = self.module

    def open(self) -> dict[str, Any]:
        """Return the namespace to a pickle that is about to assign globals in it."""
        names = self._names
        if self._kept is None:
            sent = self._sent
            self._owned.update(n for n in names if n not in sent or sent[n] is not names[n])
            self._kept = {name: names[name] for name in self._owned if name in names}
        return names

    def loads(self, data: bytes) -> Any:
        """Unpickle a function or its arguments, and keep the worker's own globals."""
        try:
            return pickle.loads(data)
        finally:
            if self._kept is not None:
                self._names.update(self._kept)
                self._sent = dict(self._names)
                self._kept = None

    def own_all(self) -> None:
        """Make every current global the worker's own. Call this after the initializer."""
        self._owned.update(self._names)


VALUES = StoredValues()
"""The stored values of this worker process."""

SCRIPT = ScriptGlobals()
"""The globals of the caller's script in this worker process."""


def stored_value(cid: str) -> Any:
    """Return the value that replaces a `StoredValue` in a call."""
    return VALUES.get(cid)


def script_globals(package: str | None) -> dict[str, Any]:
    """Return the globals for a function of the caller's script, which belongs to `package`."""
    names = SCRIPT.open()
    names["__package__"] = package
    return names
