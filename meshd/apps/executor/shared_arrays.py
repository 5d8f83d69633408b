"""Recognizes arrays that forked workers would share, and applies what calls write to them."""

import itertools
import mmap
import sys
import weakref
from dataclasses import dataclass
from typing import Any

from meshd.apps.executor.worker.shared_memory import ArrayWrites

_SERIALS: weakref.WeakKeyDictionary[Any, int] = weakref.WeakKeyDictionary()
"""A number for each mapping, because a later mapping may have the same address."""

_NUMBERS = itertools.count()
"""The source of those numbers."""

_ARRAYS: weakref.WeakValueDictionary[str, SharedArray] = weakref.WeakValueDictionary()
"""The arrays that unfinished calls or an initializer use, by their tokens."""


@dataclass(frozen=True, eq=False)
class SharedArray:
    """A writable NumPy array in shared memory, which a call keeps alive until it is answered."""

    token: str
    array: Any


def shared_array(array: Any) -> SharedArray | None:
    """Return the record of a NumPy array if a forked worker's writes to it would be shared."""
    if array.base is None or not array.flags.writeable or not array.nbytes:
        return None
    owner = array
    while (base := owner.obj if type(owner) is memoryview else _base_of(owner)) is not None:
        owner = base
    if isinstance(owner, mmap.mmap):
        if "ACCESS_COPY" in repr(owner):
            return None
    elif type(owner := getattr(owner, "_wrapper", None)).__module__ != "multiprocessing.heap":
        return None
    serial = _SERIALS.setdefault(owner, next(_NUMBERS))
    token = f"{serial} {array.ctypes.data} {array.shape} {array.strides} {array.dtype}"
    return _ARRAYS.setdefault(token, SharedArray(token, array))


def _base_of(owner: object) -> Any:
    return getattr(owner, "base", None)


def apply_writes(writes: ArrayWrites) -> str:
    """Write the elements that calls have changed, and return why some are lost, or ""."""
    token, indexes, old, new = writes
    shared = _ARRAYS.get(token)
    if shared is None:
        message = "a call wrote to a memmap or shared array that an earlier call had received"
        return f"{message}, and the writes are lost; pass the array to each call that writes to it"
    numpy = sys.modules["numpy"]
    array = numpy.asarray(shared.array)
    name = getattr(shared.array, "filename", None) or "in shared memory"
    if not array.flags.writeable or _is_closed(array):
        return f"the writes of a call to the memmap {name} are lost, because it has been closed"
    positions = numpy.frombuffer(indexes, "<i8")
    is_stale = array.flat[positions].tobytes() != old
    array.flat[positions] = numpy.frombuffer(new, array.dtype)
    if not is_stale:
        return ""
    message = f"several calls wrote to the same elements of the memmap {name}, each in its own copy"
    return f"{message}, so all but the last write are lost; give each call its own elements"


def _is_closed(array: Any) -> bool:
    """Return whether an array's memory has been unmapped, which NumPy does not prevent."""
    while _base_of(array) is not None:
        array = array.base
    return isinstance(array, mmap.mmap) and array.closed
