"""The trace of a simulation: a running hash of all events and effects.

The same seed always gives the same hash, regardless of `PYTHONHASHSEED`.
"""

import hashlib
import zlib
from collections import deque
from collections.abc import Callable, Sequence
from struct import Struct
from typing import TypeAlias

import msgspec

from meshd.core import Effect, Event, FrameReceived, PlanLoaded, RosterLoaded, SendFrame, TimerFired
from meshd.node.recording.tags import TAGS
from protocols.bounds import CHUNK_BYTES_MAX
from protocols.types import SECOND, Instant

LINE_CHARACTERS_MAX = 240
"""Length at which a human-readable trace line is truncated."""

BUFFER_BYTES = 1 << 16
"""Size at which the buffer of packed entries is hashed, about once per thousand entries."""

ENTRY_FORMAT = "<qiHqI"
"""The `struct` format of a trace entry's header: time, node, type code, number, body length."""

NAME_ENTRY = 0
"""The type code of an entry that defines a new code: `number` is the code, the body its name."""

SUMMARY = b"summary of "
"""The start of the text that stands for a body as large as a full piece of a blob.

Such a body is recorded by its length and checksum, or a job with gigabytes of input would spend
most of its run on hashing and compressing the same bytes at every hop.
"""


TraceSink: TypeAlias = Callable[[bytes], None]


class Trace:
    """A running hash of every event delivered to a node and every effect it returned, in order.

    Each entry is a header (time, node, type code, number, body length) followed by a body. A type
    gets its code on first use, and an entry with its name is written then, so a trace is
    self-describing. Frames and timer events, which are nine in ten entries, are packed without
    further encoding; other bodies are msgpack. The last `lines_max` entries are also kept as
    readable text in `lines`.
    """

    sink: TraceSink | None = None
    """An optional callback, such as a file's `write`, that receives all hashed bytes in order."""
    is_hashed = True
    """Whether events and effects are hashed. Otherwise they are only counted."""

    def __init__(self, lines_max: int = 0) -> None:
        self._hash = hashlib.blake2b(digest_size=16)
        self._buffer = bytearray()
        self._head = Struct(ENTRY_FORMAT).pack
        self._encode = msgspec.msgpack.Encoder().encode
        self._codes: dict[tuple[str, type], int] = {}
        self._lines_max = lines_max
        self.lines: deque[str] = deque(maxlen=lines_max)
        self.count = 0

    @property
    def hash(self) -> str:
        """The hexadecimal digest of all entries so far, or "" if they are not hashed."""
        self._flush()
        return self._hash.hexdigest() if self.is_hashed else ""

    def add_event(self, at: Instant, node: int, event: Event) -> None:
        self._add(at, node, "<", (event,))

    def add_effects(self, at: Instant, node: int, effects: list[Effect]) -> None:
        self._add(at, node, ">", effects)

    def type_code(self, direction: str, kind: type) -> int:
        """Return the code of an event type (direction "<") or an effect type (direction ">").

        On first use, this assigns the code and writes an entry with the type's name.
        """
        code = self._codes.get((direction, kind))
        if code is None:
            code = self._codes[direction, kind] = len(self._codes) + 1
            name = f"{direction}{TAGS[kind]}".encode()
            self.add_entry(0, -1, NAME_ENTRY, code, name)
        return code

    def add_entry(self, at: Instant, node: int, code: int, number: int, body: bytes = b"") -> None:
        """Append a raw entry to the trace. For a frame, `number` is the id of its link."""
        if len(body) >= CHUNK_BYTES_MAX:
            body = b"%b%d bytes with CRC-32 %08x" % (SUMMARY, len(body), zlib.crc32(body))
        buffer = self._buffer
        buffer += self._head(at, node, code, number, len(body))
        if body:
            buffer += body
        if len(buffer) >= BUFFER_BYTES:
            self._flush()

    def _flush(self) -> None:
        self._hash.update(self._buffer)
        if self.sink is not None:
            self.sink(bytes(self._buffer))
        self._buffer.clear()

    def _add(self, at: Instant, node: int, direction: str, items: Sequence[Event | Effect]) -> None:
        self.count += len(items)
        if not self.is_hashed:
            return
        for what in items:
            kind = type(what)
            code = self._codes.get((direction, kind)) or self.type_code(direction, kind)
            if type(what) is FrameReceived or type(what) is SendFrame:
                self.add_entry(at, node, code, what.link, what.frame)
            elif kind is TimerFired:
                self.add_entry(at, node, code, 0)
            else:
                self.add_entry(at, node, code, 0, self._body(what))
            if self._lines_max:
                line = f"{at / SECOND:.9f} {node} {direction} {what!r}"
                self.lines.append(line[:LINE_CHARACTERS_MAX])

    def _body(self, what: Event | Effect) -> bytes:
        """Encode an event or effect other than a frame or timer event.

        A contact plan or roster is represented by its digest, which identifies its contents.
        """
        match what:
            case PlanLoaded():
                return what.plan.digest.encode()
            case RosterLoaded():
                return what.roster.digest.encode()
            case _:
                return self._encode(what)


class NoTrace(Trace):
    """A trace that ignores all events and effects, used in the `packets` and `paths` modes."""

    def add_event(self, at: Instant, node: int, event: Event) -> None:
        return

    def add_effects(self, at: Instant, node: int, effects: list[Effect]) -> None:
        return
