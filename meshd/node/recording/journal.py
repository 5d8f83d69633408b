"""Records the events and effects of a running node in memory, until they are written to disk."""

import zlib
from collections.abc import Callable

import msgspec

from meshd.core import Effect, Event, PlanLoaded
from meshd.node.recording.cipher import RecordingCipher
from meshd.node.recording.entries import RecordedEvent, RecordingEnd, RecordingHeader, Summary, Why
from meshd.node.recording.events import encode_event
from meshd.node.recording.plans import encode_plan
from meshd.node.recording.stream import frame_entry
from meshd.node.recording.tags import TAGS
from protocols.cipher import Cipher
from protocols.types import Instant

WAITING_BYTES_MAX = 256 << 20
"""Maximum backlog of unwritten bytes. Beyond it, recording stops ("behind") but the node
runs on.
"""


_encode = msgspec.msgpack.Encoder().encode


class Journal:
    """An in-memory buffer of the encoded entries of a recording.

    The driver calls `begin` before the node handles an event and `end` afterwards. The writer calls
    `take` periodically to drain the buffer.
    """

    def __init__(self, header: RecordingHeader) -> None:
        self._waiting = bytearray(frame_entry(header))
        self._plans: set[str] = set()
        self._open: tuple[Event, Instant] | None = None
        self._proofs: list[bytes] = []
        self.events = 0
        """Number of events recorded so far."""
        self.ended: Why | None = None
        """The reason why the recording ended, or None while it continues."""

    def record_proofs[**Arguments](
        self, prove: Callable[Arguments, bytes]
    ) -> Callable[Arguments, bytes]:
        """Wrap a signing or MAC function so that its results are recorded with the current event.

        A replay reuses these results, and so does not need the node's private key.
        """

        def recorded(*arguments: Arguments.args, **keywords: Arguments.kwargs) -> bytes:
            proof = prove(*arguments, **keywords)
            self._proofs.append(proof)
            return proof

        return recorded

    def record_cipher(self, cipher: Cipher) -> Cipher:
        """Wrap a cipher so that its results are recorded with the current event, like proofs."""
        return RecordingCipher(cipher, self._proofs.append)

    def begin(self, event: Event, now: Instant) -> None:
        """Note that the node is about to handle `event` at mission time `now`."""
        self._proofs.clear()
        self._open = (event, now)

    def end(self, effects: list[Effect]) -> None:
        """Record the event passed to `begin`, together with the effects that it produced."""
        self._close_event(tuple(map(summary, effects)))

    def close(self, why: Why) -> None:
        """End the recording. An event that was begun but not ended is recorded as a crash."""
        if self.ended is None:
            self._close_event(None)
            self.ended = why
            self._waiting += frame_entry(RecordingEnd(why))

    def take(self) -> bytes:
        """Remove and return the length-prefixed entries that have accumulated since the
        last call.
        """
        entries = bytes(self._waiting)
        self._waiting.clear()
        return entries

    def _close_event(self, effects: tuple[Summary, ...] | None) -> None:
        if self._open is None or self.ended is not None:
            return
        (event, at) = self._open
        self._open = None
        if isinstance(event, PlanLoaded) and event.plan.digest not in self._plans:
            self._plans.add(event.plan.digest)
            self._waiting += frame_entry(encode_plan(event.plan))
        kind = TAGS[type(event)]
        body = msgspec.Raw(encode_event(event))
        self._waiting += frame_entry(RecordedEvent(at, kind, body, tuple(self._proofs), effects))
        self.events += 1
        if len(self._waiting) > WAITING_BYTES_MAX:
            self.close("behind")


def summary(effect: Effect) -> Summary:
    """Return the tag and the CRC-32 of an effect, which are the same on every computer."""
    data = _encode(effect)
    # msgspec counts unset fields when it chooses between the short and the long map header. Use
    # the short one wherever it fits, so that adding an unset field does not change the checksum.
    if data[:2] == b"\xde\x00" and data[2] < 16:
        data = bytes([0x80 | data[2]]) + data[3:]
    return TAGS[type(effect)], zlib.crc32(data)
