"""Finds what calls write to their copies of the caller's memory-mapped and shared arrays."""

import sys
import weakref
from collections.abc import Callable, Iterator
from typing import Any, TypeAlias

PIECE_BYTES = 1 << 20
"""Size of the pieces in which an array is compared, and in which its changes are sent."""

ArrayWrites: TypeAlias = tuple[str, bytes, bytes, bytes]
"""An array's token, the flat indexes that changed (as "<i8"), and their old and new contents."""

COPIES: list[tuple[str, Any, Any]] = []
"""The token of each array that calls may write to, the array, and its last known contents."""


def track(token: str, array: Any) -> Any:
    """Return the copy of a shared array, and remember its contents. Pickles call this."""
    COPIES.append((token, array, _rows(array).copy()))
    return array


def read_only(array: Any) -> Any:
    """Return the copy of a shared array in a stored value, which calls must not change."""
    array.flags.writeable = False
    return array


def take_writes() -> Iterator[ArrayWrites]:
    """Yield the changes since the last time, and forget the arrays that nothing else refers to."""
    for _ in range(len(COPIES)):
        token, array, known = COPIES.pop(0)
        reference = weakref.ref(array)
        yield from _changes(token, _rows(array), known)
        del array
        if (array := reference()) is not None:
            COPIES.append((token, array, known))


def _rows(array: Any) -> Any:
    """Return the bytes of an array with a row for each element, so that NaN equals itself."""
    flat = sys.modules["numpy"].ascontiguousarray(array).reshape(-1)
    return flat.view("u1").reshape(-1, array.itemsize)


def _changes(token: str, rows: Any, known: Any) -> Iterator[ArrayWrites]:
    step = max(1, PIECE_BYTES // known.shape[1])
    for start in range(0, len(known), step):
        new = rows[start : start + step].copy()  # The next call may be writing already.
        old = known[start : start + step]
        if (differs := new != old).any():
            (changed,) = differs.any(axis=1).nonzero()
            indexes = (changed + start).astype("<i8")
            yield token, indexes.tobytes(), old[changed].tobytes(), new[changed].tobytes()
            old[:] = new


def attach(name: str, build: Callable[..., Any], arguments: tuple[Any, ...]) -> Any:
    """Rebuild an object of `multiprocessing` that connects to something on the caller's machine."""
    try:
        return build(*arguments)
    except Exception as error:
        message = f"this worker cannot reach the script's {name} of multiprocessing"
        raise RuntimeError(f"{message}; pass values as arguments and return results") from error
