"""The frames that a caller and its worker exchange: a kind, a length and a payload.

Unless its kind says otherwise, a payload is a pickled tuple of built-in types. Users' objects are
pickled separately inside it, so that one that cannot be loaded fails only its own call.
"""

import pickle
import struct
from collections.abc import Callable
from enum import IntEnum
from typing import NamedTuple, TypeAlias

HEADER = struct.Struct(">BQ")
"""The start of a frame: its kind in one byte, and the length of its payload in eight."""

PACKAGE = "meshd_worker"
"""The name of this package on a node."""

NODE_VARIABLE = "MESHD_WORKER_NODE"
"""The environment variable in which a worker finds the name of its node."""

INDEX_VARIABLE = "MESHD_WORKER_INDEX"
"""The environment variable in which a worker finds its index."""

PLAIN_TYPES = frozenset({int, float, bool, complex, type(None)})
"""The small immutable types whose values travel in a frame without a pickle of their own."""

PLAIN_LENGTH_MAX = 256
"""Maximum length of a string or bytes object that travels without a pickle of its own."""

ALIGNMENT = 64
"""The boundary, in bytes, on which each buffer of a stored value starts."""

FILE_PART_BYTES = 1 << 20
"""Size of the pieces in which a file that a call has saved is streamed."""

FROM_JOB = "job"
"""The version of a file that came with the worker's job."""

LogSettings: TypeAlias = tuple[dict[str, int], int, bool]
"""Loggers' levels by name, the level of `logging.disable`, and whether the root has a handler."""


class FrameKind(IntEnum):
    """The kinds of frame. Those below 16 go to the worker, and the others come from it."""

    SETUP = 1
    """The worker's environment variables, and the pickled call of its initializer or None."""
    BATCH = 2
    """Pickled functions, calls as (number, function index, arguments), and three settings.

    The settings say whether the batch is careful, whether its calls may be handed back, and after
    how many nanoseconds it is overdue.
    """
    FETCH = 3
    """The CID of a stored value, in ASCII. The node's daemon appends `BLOB` or `NO_BLOB`."""
    BLOB = 4
    """The raw bytes of the value that the last `FETCH` named."""
    NO_BLOB = 5
    """The reason, in UTF-8, why that value could not be fetched."""
    DROP = 6
    """The CID of a stored value that no call needs any more, in ASCII."""
    MODULES = 7
    """The top-level names of the caller's own modules."""
    SOURCE = 8
    """The reply to `IMPORT`: its question, and the answer."""
    STOP = 9
    """The numbers of calls to interrupt, or to hand back if they have not started."""
    LOGGING = 10
    """The caller's `LogSettings`."""
    SETTINGS = 11
    """The pickles of process settings by name, the `EnvironmentRules`, and the `Variables`."""
    FILES = 12
    """The number of the worker's changes that the caller has handled, and a list of entries.

    An entry is a path, a version and contents. The contents are None for a file to delete. For a
    folder, they say whether the caller has files in it.
    """
    READY = 16
    """None if the initializer has returned, or else its failure."""
    ANSWERS = 17
    """A list of (call number, run time in nanoseconds, `Outcome`, value)."""
    PART = 18
    """A call's number, and the next piece of its large pickled result."""
    HANDED_BACK = 19
    """The numbers of calls that will not run here, and the run time of the current call."""
    OUTPUT = 20
    """The file descriptor, 1 or 2, and the bytes that a call has written to it."""
    IMPORT = 21
    """A module's name, or else a snapshot's number, a method of `Caller` and its argument."""
    RECORD = 22
    """The attributes of a `logging.LogRecord`."""
    STATE = 23
    """Whether the calls answered so far have left state that a replacement would lack."""
    WARNING = 24
    """A message for the caller's log."""
    WRITES = 26
    """The `ArrayWrites` of calls to one shared array."""
    FILE_PART = 27
    """The next piece of the contents that the next `SAVED` describes."""
    SAVED = 28
    """A call's number, or None for the initializer, followed by the fields of a `FileChange`."""
    OUTSIDE = 29
    """A call's number, a file that it has saved elsewhere, and its inode if the file lasts."""
    SPLIT = 30
    """Pairs of a span's number and the number of calls that it keeps. The rest is a new span."""
    LOOKUP = 31
    """A call's number, or None for the initializer, followed by the fields of a `Lookup`."""


class Lookup(NamedTuple):
    """Something that a function has looked for on a worker, where its caller may have more."""

    kind: str
    """One of "miss" for a missing path, "list" for a folder, and "variable"."""
    name: str
    """The variable, or the path as the caller would spell it, which may start with "~/"."""
    entries: str
    """The names that the worker has in the folder, between slashes."""
    pattern: str
    """The pattern for which the folder was listed."""
    is_lasting: bool
    """Whether an import has looked, so that all later calls may depend on what it found."""


class FileChange(NamedTuple):
    """A change that a call has made to the worker's folder."""

    path: str
    kind: str
    """One of "replace", "append", "edit", "delete", "mkdir", "rmdir" and "discard".

    An edit is any write that is not known to have ignored the file's earlier contents.
    """
    base: str
    """The version of the file before the call, or "" if the worker did not have it."""
    version: str
    mode: int


class Outcome(IntEnum):
    """How the value in the answer to a call is to be read."""

    PLAIN = 0
    """The value is the result itself."""
    PICKLED = 1
    """The value is the end of the pickled result, after any `PART` frames."""
    RAISED = 2
    """The value is a failure: the pickled exception or None, its summary and its traceback."""


def is_plain(value: object) -> bool:
    """Return whether a value is small and immutable, and so needs no pickle of its own."""
    if type(value) is str or type(value) is bytes:
        return len(value) <= PLAIN_LENGTH_MAX
    return type(value) in PLAIN_TYPES


def raw_frame(kind: FrameKind, payload: bytes) -> bytes:
    """Return a frame whose payload is the given bytes."""
    return HEADER.pack(kind, len(payload)) + payload


def frame(kind: FrameKind, message: object) -> bytes:
    """Return a frame whose payload is the pickled message."""
    return raw_frame(kind, pickle.dumps(message, pickle.HIGHEST_PROTOCOL))


class FrameReader:
    """Splits a byte stream into frames.

    Args:
        read: Blocks until it can return the next bytes of the stream, or b"" at its end.
    """

    def __init__(self, read: Callable[[], bytes]) -> None:
        self._read = read
        self._unread = memoryview(b"")

    def next_frame(self) -> tuple[int, bytearray] | None:
        """Return the next frame's kind and payload, or None if the stream ends first."""
        header = self._take(HEADER.size)
        if header is None:
            return None
        kind, length = HEADER.unpack(header)
        payload = self._take(length)
        return None if payload is None else (kind, payload)

    def _take(self, length: int) -> bytearray | None:
        data = bytearray(length)
        filled = 0
        while filled < length:
            if not self._unread:
                self._unread = memoryview(self._read())
                if not self._unread:
                    return None
            piece = self._unread[: length - filled]
            data[filled : filled + len(piece)] = piece
            filled += len(piece)
            self._unread = self._unread[len(piece) :]
        return data
