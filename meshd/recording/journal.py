"""Records the events and effects of a running node. The bytes wait here until `take`."""

from __future__ import annotations

import zlib
from collections.abc import Callable
from typing import ParamSpec

import msgspec

from meshd.core import Effect, Event, PlanLoaded
from meshd.recording.entries import RecordedEvent, RecordingEnd, RecordingHeader, Summary, Why
from meshd.recording.events import encode_event
from meshd.recording.plans import encode_plan
from meshd.recording.stream import frame_entry
from meshd.recording.tags import TAGS
from protocols.types import Instant

WAITING_BYTES_MAX = 256 << 20
"""If the disk is this far behind, the journal ends ("behind") and the node continues."""

Arguments = ParamSpec("Arguments")

_encode = msgspec.msgpack.Encoder().encode


class Journal:
    """The driver calls `begin` and `end` around each event, and `take` for the bytes."""

    def __init__(self, header: RecordingHeader) -> None:
        self._waiting = bytearray(frame_entry(header))
        self._plans: set[str] = set()
        self._open: tuple[Event, Instant] | None = None
        self._proofs: list[bytes] = []
        self.events = 0
        self.ended: Why | None = None

    def record_proofs(self, prove: Callable[Arguments, bytes]) -> Callable[Arguments, bytes]:
        """Wrap a signer or an authenticator so that its results are recorded."""

        def recorded(*arguments: Arguments.args, **keywords: Arguments.kwargs) -> bytes:
            proof = prove(*arguments, **keywords)
            self._proofs.append(proof)
            return proof

        return recorded

    def begin(self, event: Event, now: Instant) -> None:
        """The node is about to handle this event."""
        self._proofs.clear()
        self._open = (event, now)

    def end(self, effects: list[Effect]) -> None:
        """The node has handled the event, with these effects."""
        self._close_event(tuple(map(summary, effects)))

    def close(self, why: Why) -> None:
        """End the recording. An event without its `end` is one at which the node failed."""
        if self.ended is None:
            self._close_event(None)
            self.ended = why
            self._waiting += frame_entry(RecordingEnd(why))

    def take(self) -> bytes:
        """All entries since the last call, framed."""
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
    """The tag and checksum of an effect, equal on every computer."""
    data = _encode(effect)
    if data[:2] == b"\xde\x00" and data[2] < 16:  # msgspec sizes a map's head with unset fields
        data = bytes([0x80 | data[2]]) + data[3:]
    return TAGS[type(effect)], zlib.crc32(data)
